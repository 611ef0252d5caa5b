//! Interprets the answers of `POST /embeddings`. Pure.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use quorumsql_ai_tool::first_chars;
use reqwest::StatusCode;
use reqwest::header::HeaderMap;
use serde::Deserialize;
use serde_json::Value;

use crate::vector::whole_floats;

/// The largest answer.
pub(super) const MAX_BYTES: usize = 32 << 20;
/// The longest pause that a service can ask for at once.
const MAX_HOLD: Duration = Duration::from_secs(120);
/// How much of a service's message is shown.
const MAX_MESSAGE_CHARS: usize = 400;
/// Where services put the message of an error. Any other answer is shown as it is.
const MESSAGE_PLACES: [&str; 7] = [
    "/error/message",
    "/error",
    "/message",
    "/detail",
    "/detail/0/msg",
    "/errors/0/message",
    "/0/error/message",
];

/// Why a request has returned no vectors. Each variant has a text for the source's status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    /// The service takes no requests now. The same request may succeed later.
    Transient(String),
    /// The service has failed, either on its own or because of one of the texts.
    Unclear(String),
    /// The service has not answered in time, either on its own or because of one of the texts.
    Timeout(String),
    /// The request is refused, perhaps for one of its texts.
    Input(String),
    /// No request will succeed until an operator acts.
    Permanent(String),
}

impl Fault {
    pub(super) fn is_outage(&self) -> bool {
        matches!(self, Self::Transient(_))
    }

    pub(super) fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::Transient(_) | Self::Unclear(_) | Self::Timeout(_)
        )
    }

    pub(super) fn may_be_caused_by_text(&self) -> bool {
        matches!(self, Self::Input(_) | Self::Unclear(_) | Self::Timeout(_))
    }

    pub(super) fn cause(&self) -> &str {
        let (Self::Transient(cause)
        | Self::Unclear(cause)
        | Self::Timeout(cause)
        | Self::Input(cause)
        | Self::Permanent(cause)) = self;
        cause
    }
}

#[derive(Deserialize)]
struct Answer {
    data: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    /// Some compatible servers omit the index, and keep the order of the texts.
    index: Option<usize>,
    embedding: Numbers,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Numbers {
    /// A server writes NaN as null.
    Floats(Vec<Option<f32>>),
    Base64(String),
}

impl Numbers {
    fn into_vector(self) -> Option<Vec<f32>> {
        match self {
            Self::Floats(all) => Some(all.iter().map(|it| it.unwrap_or(f32::NAN)).collect()),
            Self::Base64(text) => {
                let engine = base64::engine::general_purpose::STANDARD;
                whole_floats(&engine.decode(text).ok()?)
            }
        }
    }
}

/// The vectors of a successful answer to `count` texts, in their order.
pub(super) fn vectors(body: &[u8], count: usize) -> Result<Vec<Vec<f32>>, Fault> {
    // Python writes the NaN of one vector as a bare word, which spoils the whole answer.
    let malformed = |what: &str| Fault::Input(format!("its answer {what}"));
    let Answer { data } =
        serde_json::from_slice(body).map_err(|_| malformed("is not a list of embeddings"))?;
    if data.len() != count {
        let given = data.len();
        return Err(malformed(&format!("has {given} vectors for {count} texts")));
    }
    let mut vectors = vec![None; count];
    for (position, item) in data.into_iter().enumerate() {
        if let Some(place) = vectors.get_mut(item.index.unwrap_or(position)) {
            *place = item.embedding.into_vector().filter(|it| !it.is_empty());
        }
    }
    let vectors: Option<_> = vectors.into_iter().collect();
    vectors.ok_or_else(|| malformed("lacks the vector of a text"))
}

/// Classifies an error answer. The fault's text contains no part of `key`.
pub(super) fn fault(status: StatusCode, body: &[u8], key: Option<&str>) -> Fault {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let field = |pointer| json.pointer(pointer).and_then(Value::as_str);
    let body = String::from_utf8_lossy(body);
    let message = MESSAGE_PLACES.into_iter().find_map(field);
    let message = message.unwrap_or(&body);
    let text = match without_key(message, key) {
        message if message.is_empty() => format!("HTTP {status}"),
        message => format!("HTTP {status}: {message}"),
    };
    let is_unpaid =
        [field("/error/type"), field("/error/code")].contains(&Some("insufficient_quota"));
    match status.as_u16() {
        // OpenAI's message quotes both ends of the key.
        401 => Fault::Permanent(format!("HTTP {status}: check api_key_ref")),
        300..=399 => Fault::Permanent(format!("HTTP {status}: redirects are not followed")),
        407 => Fault::Permanent(format!("HTTP {status}: check the login of http_proxy")),
        429 if is_unpaid => Fault::Permanent(text),
        // This is how OpenAI refuses more tokens than a minute allows, and llama.cpp a long text.
        429 | 500 if message.contains("too large") => Fault::Input(text),
        409 | 429 | 503 => Fault::Transient(text),
        408 | 504 => Fault::Timeout(text),
        424 | 500.. => Fault::Unclear(text),
        // Gateways refuse a size or a text with any status, such as 403 for what looks like an
        // attack. A harmless text shows whether all requests fail.
        _ => Fault::Input(text),
    }
}

/// The beginning of `message`, without any word that shares six bytes in a row with `key`.
fn without_key(message: &str, key: Option<&str>) -> String {
    let key = key.unwrap_or_default().as_bytes();
    let width = key.len().clamp(1, 6);
    let shows_key = |word: &str| {
        let mut parts = word.as_bytes().windows(width);
        parts.any(|part| key.windows(width).any(|own| own == part))
    };
    let head = first_chars(message, MAX_MESSAGE_CHARS);
    let words = head.split(|character: char| character.is_whitespace() || character.is_control());
    let words = words.filter(|word| !word.is_empty());
    let words = words.map(|word| if shows_key(word) { "********" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

/// How long the service wants no further request: by `Retry-After`, or because one of OpenAI's rate
/// limits is used up.
pub(super) fn hold(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let header = |name: &str| headers.get(name)?.to_str().ok().map(str::trim);
    let number = |name| header(name)?.parse::<f64>().ok();
    let date = |name| httpdate::parse_http_date(header(name)?).ok();
    // A date is by the service's clock, which may differ from this node's.
    let until = |end: SystemTime| end.duration_since(date("date").unwrap_or(now)).ok();
    let reset = |allowance: &str| {
        let is_used_up = header(&format!("x-ratelimit-remaining-{allowance}"))? == "0";
        seconds(header(&format!("x-ratelimit-reset-{allowance}"))?).filter(|_| is_used_up)
    };
    let resets = || ["requests", "tokens"].into_iter().filter_map(reset);
    let seconds = number("retry-after-ms")
        .map(|ms| ms / 1000.0)
        .or_else(|| number("retry-after"))
        .or_else(|| Some(until(date("retry-after")?)?.as_secs_f64()))
        .or_else(|| resets().reduce(f64::max))?;
    Duration::try_from_secs_f64(seconds.clamp(0.0, MAX_HOLD.as_secs_f64())).ok()
}

/// Reads a time such as `6m0s`, `1.5s` or `20ms`.
fn seconds(mut text: &str) -> Option<f64> {
    let mut total = 0.0;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.find(char::is_alphabetic)?);
        let units = [("ms", 0.001), ("s", 1.0), ("m", 60.0), ("h", 3600.0)];
        let (unit, factor) = units.into_iter().find(|(unit, _)| rest.starts_with(unit))?;
        total += number.parse::<f64>().ok()? * factor;
        text = &rest[unit.len()..];
    }
    Some(total)
}
