//! A row of `genai_endpoints`.

use std::path::PathBuf;
use std::time::Duration;

use quorumsql_proto::ai;
use reqwest::Url;
use reqwest::header::HeaderName;

use super::plain_name;
use crate::batch::Pooling;

/// The longest prefix of a query or a passage.
pub const MAX_PREFIX_BYTES: usize = 1024;
/// Suffixes of query parameters that hold a secret. Such a `base_url` is refused, because it is
/// stored and shown.
const SECRET_PARAMETERS: [&str; 4] = ["key", "token", "secret", "password"];

/// A service or a folder that turns texts into vectors.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    /// `endpoint_id`.
    pub id: String,
    /// `base_url`.
    pub location: Location,
    /// The model of sources that name none.
    pub model: String,
    /// The key that `api_key_ref` refers to on this node, or why this node cannot read it.
    pub api_key: Result<Option<Secret>, String>,
    /// The timeout of one request, unless the source has its own.
    pub timeout: Duration,
    /// The most concurrent requests.
    pub max_inflight: usize,
    /// The most requests a second.
    pub max_rps: u32,
    /// Whether texts sent to this endpoint leave the organisation.
    pub is_cloud: bool,
    /// A PEM file with the authorities to trust instead of the system's.
    pub tls_ca: Option<PathBuf>,
    /// The model's window, in tokens.
    pub max_tokens: Option<u32>,
    /// The text before each query; `None` to take it from the model's files.
    pub query_prefix: Option<String>,
    /// The text before each chunk; `None` to take it from the model's files.
    pub passage_prefix: Option<String>,
    /// The pooling of a model in a folder; `None` to take it from the model's files.
    pub pooling: Option<Pooling>,
    /// The header that carries the key; `None` to choose it by the URL.
    pub api_key_header: Option<HeaderName>,
    /// The URL of the HTTP proxy, which may contain a login, or why this node cannot read the URL.
    pub proxy: Result<Option<Secret>, String>,
    pub(super) is_active: bool,
}

/// Where a model is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Location {
    /// An OpenAI-compatible service, such as `https://api.openai.com/v1`, perhaps with a query.
    Url(String),
    /// A folder with `model.onnx` and `tokenizer.json`.
    Folder(PathBuf),
}

/// A key or a URL with a login. `Debug` never prints it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("********")
    }
}

impl Endpoint {
    /// Parses a row.
    ///
    /// # Errors
    /// A text with the row, the column and the reason. The text quotes no value, because a value
    /// may be a key.
    pub fn parse(row: &ai::Endpoint) -> Result<Self, String> {
        let at = |column: &'static str| {
            move |why: String| format!("genai_endpoints ({}): {column} {why}", row.id)
        };
        if !row.tls_ca.is_empty() && !row.tls_ca.starts_with('/') {
            return Err(at("tls_ca")("must be an absolute path".into()));
        }
        let api_key = match (row.api_key.as_str(), row.api_key_error.as_str()) {
            ("", "") => Ok(None),
            (key, "") => Ok(Some(Secret(key.into()))),
            (_, why) => Err(format!(
                "the key of the endpoint {} cannot be read: {why}",
                row.id
            )),
        };
        let is_reference = ["env:", "file:/"]
            .iter()
            .any(|it| row.http_proxy.starts_with(it));
        let proxy = match row.proxy_error.as_str() {
            _ if row.http_proxy.is_empty() => Ok(None),
            _ if !is_reference => Ok(Some(proxy(&row.http_proxy).map_err(at("http_proxy"))?)),
            "" => proxy(&row.proxy_url).map(Some).map_err(at("http_proxy")),
            why => Err(format!("http_proxy cannot be read: {why}")),
        };
        Ok(Self {
            id: plain_name(&row.id).map_err(at("endpoint_id"))?,
            location: location(&row.base_url).map_err(at("base_url"))?,
            model: row.model.clone(),
            api_key,
            timeout: Duration::from_millis(row.timeout_ms.into()),
            max_inflight: row.max_inflight as usize,
            max_rps: row.max_rps,
            is_cloud: row.is_cloud,
            tls_ca: (!row.tls_ca.is_empty()).then(|| row.tls_ca.as_str().into()),
            max_tokens: (row.max_tokens > 0).then_some(row.max_tokens),
            query_prefix: prefix(row.query_prefix.as_deref()).map_err(at("query_prefix"))?,
            passage_prefix: prefix(row.passage_prefix.as_deref()).map_err(at("passage_prefix"))?,
            pooling: pooling(row).map_err(at("pooling"))?,
            api_key_header: header(&row.api_key_header).map_err(at("api_key_header"))?,
            proxy,
            is_active: row.active,
        })
    }
}

fn location(text: &str) -> Result<Location, String> {
    if let Some(folder) = text.strip_prefix("file:").filter(|it| it.starts_with('/')) {
        return Ok(Location::Folder(folder.into()));
    }
    let url = Url::parse(text).ok();
    let url = url
        .filter(|url| ["http", "https"].contains(&url.scheme()))
        .ok_or("must be http://…, https://… or file:/folder")?;
    let has_login = !url.username().is_empty() || url.password().is_some();
    let has_secret = url.query_pairs().any(|(name, _)| {
        SECRET_PARAMETERS
            .iter()
            .any(|it| name.to_lowercase().ends_with(it))
    });
    if has_login || has_secret || url.fragment().is_some() {
        return Err("must have no login, key or fragment; a key belongs in api_key_ref".into());
    }
    Ok(Location::Url(match url.query() {
        Some(_) => url.into(),
        None => url.as_str().trim_end_matches('/').into(),
    }))
}

fn proxy(text: &str) -> Result<Secret, String> {
    let url = Url::parse(text).ok().filter(|url| url.scheme() == "http");
    let url = url.ok_or("must be http://host:port, or env:NAME or file:/path with such a URL")?;
    Ok(Secret(url.into()))
}

fn prefix(text: Option<&str>) -> Result<Option<String>, String> {
    if text.is_some_and(|text| text.len() > MAX_PREFIX_BYTES) {
        return Err(format!("must have at most {MAX_PREFIX_BYTES} bytes"));
    }
    Ok(text.map(Into::into))
}

fn pooling(row: &ai::Endpoint) -> Result<Option<Pooling>, String> {
    match row.pooling.as_str() {
        "" => Ok(None),
        _ if !row.base_url.starts_with("file:") => Err("is only for a model in a folder".into()),
        "mean" => Ok(Some(Pooling::Mean)),
        "cls" => Ok(Some(Pooling::Cls)),
        _ => Err("must be mean or cls".into()),
    }
}

fn header(name: &str) -> Result<Option<HeaderName>, String> {
    if name.is_empty() {
        return Ok(None);
    }
    let name = HeaderName::try_from(plain_name(name)?);
    name.map(Some).map_err(|error| error.to_string())
}
