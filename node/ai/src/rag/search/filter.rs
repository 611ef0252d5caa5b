//! Conditions on a document's metadata.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The fields that hold tags, the type and the time of creation: ours, and those of ProxySQL's
/// example.
const TAGS: [&str; 2] = ["tags", "Tags"];
const POST_TYPE: [&str; 2] = ["post_type_id", "PostTypeId"];
const CREATED: [&str; 2] = ["created_at", "CreationDate"];
/// What separates tags in a text: `a,b`, `<a><b>`, `|a|b|`, `{a,b}` or `["a","b"]`.
const TAG_SEPARATORS: [char; 9] = [',', '<', '>', '|', '{', '}', '[', ']', '"'];

/// The documents that a search may find. All conditions must hold.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Filter {
    /// Its id is one of these.
    pub doc_ids: Option<Vec<String>>,
    /// It has one of these tags.
    pub tags_any: Option<Vec<String>>,
    /// It has all of these.
    pub tags_all: Option<Vec<String>>,
    /// Its type is one of these.
    pub post_type_ids: Option<Vec<String>>,
    /// It was created at this microsecond since 1970, or later.
    pub created_after: Option<i64>,
    /// It was created at this microsecond, or earlier.
    pub created_before: Option<i64>,
    /// Its metadata has these values.
    pub metadata: Map<String, Value>,
}

impl Filter {
    /// Whether a document with this metadata meets all conditions but `doc_ids`.
    pub(super) fn admits(&self, metadata: &str) -> bool {
        let fields: Map<String, Value> = serde_json::from_str(metadata).unwrap_or_default();
        let field = |names: [&str; 2]| names.iter().find_map(|name| fields.get(*name));
        let tags = field(TAGS).map(tags).unwrap_or_default();
        let is_tag = |tag: &String| tags.contains(tag);
        let is_type = |id: &String| field(POST_TYPE).is_some_and(|it| text(it) == *id);
        let created = field(CREATED).and_then(Value::as_str).and_then(parse_time);
        let has_value = |(name, wanted): (&String, &Value)| match fields.get(name) {
            None | Some(Value::Null) => wanted.is_null(),
            Some(value) => !wanted.is_null() && text(value) == text(wanted),
        };
        let conditions = [
            self.tags_any.as_ref().map(|any| any.iter().any(is_tag)),
            self.tags_all.as_ref().map(|all| all.iter().all(is_tag)),
            self.post_type_ids
                .as_ref()
                .map(|any| any.iter().any(is_type)),
            self.created_after
                .map(|after| created.is_some_and(|at| at >= after)),
            self.created_before
                .map(|before| created.is_some_and(|at| at <= before)),
        ];
        !conditions.contains(&Some(false)) && self.metadata.iter().all(has_value)
    }
}

/// A value as text, so that `7` finds `"7"`: servers differ in which columns they call numbers.
fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Bool(flag) => u8::from(*flag).to_string(),
        other => other.to_string(),
    }
}

fn tags(value: &Value) -> Vec<String> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(items) => items.iter().map(text).collect(),
        other => {
            let text = text(other);
            let tags = text.split(TAG_SEPARATORS).map(str::trim);
            tags.filter(|tag| !tag.is_empty()).map(Into::into).collect()
        }
    }
}

/// The microseconds since 1970 of a time in RFC 3339, or of a date or a timestamp as a server
/// prints it. Without an offset it is in UTC.
pub fn parse_time(text: &str) -> Option<i64> {
    let (date, time) = text.split_once(['T', 't', ' ']).unwrap_or((text, "00:00"));
    let [year, month, day] = numbers(date, '-', [9999, 12, 31])?;
    let (clock, offset) = time.split_at(time.find(['Z', 'z', '+', '-']).unwrap_or(time.len()));
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, "0"));
    let [microseconds] = numbers(&format!("{fraction:0<6.6}"), '.', [999_999])?;
    let seconds_of = |text| numbers(text, ':', [23, 59, 60]).map(|[h, m, s]| h * 3600 + m * 60 + s);
    let east = match offset.split_at_checked(1) {
        None | Some(("Z" | "z", "")) => 0,
        Some(("+", offset)) => seconds_of(offset)?,
        Some(("-", offset)) => -seconds_of(offset)?,
        Some(_) => return None,
    };
    // In years that begin in March, the leap day is the last.
    let (year, month) = if month > 2 {
        (year, month - 3)
    } else {
        (year - 1, month + 9)
    };
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day;
    let seconds = (days - 719_469) * 86_400 + seconds_of(clock)? - east;
    (day > 0).then_some(seconds * 1_000_000 + microseconds)
}

/// Up to `N` numbers, each within its bound. The missing ones are 0.
fn numbers<const N: usize>(text: &str, separator: char, bounds: [u32; N]) -> Option<[i64; N]> {
    let mut numbers = [0; N];
    for (at, part) in text.split(separator).enumerate() {
        let number: u32 = part.parse().ok()?;
        *numbers.get_mut(at)? = (number <= bounds[at]).then_some(number)?.into();
    }
    Some(numbers)
}
