//! Conditions on a document's metadata.

use quorumsql_ai_sql::time::{parse_time, split_offset};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::batch::FieldTypes;

/// The metadata fields for tags, type and time of creation: this product's name, and the name in
/// ProxySQL's example.
const TAGS: [&str; 2] = ["tags", "Tags"];
const POST_TYPE: [&str; 2] = ["post_type_id", "PostTypeId"];
const CREATED: [&str; 2] = ["created_at", "CreationDate"];
/// The separators of tags in a text: `a,b`, `<a><b>`, `|a|b|`, `{a,b}` or `["a","b"]`.
const TAG_SEPARATORS: [char; 9] = [',', '<', '>', '|', '{', '}', '[', ']', '"'];

/// The documents that a search may find. All conditions must hold.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Filter {
    /// The document's id is one of these.
    pub doc_ids: Option<Vec<String>>,
    /// The document has at least one of these tags.
    pub tags_any: Option<Vec<String>>,
    /// The document has all of these tags.
    pub tags_all: Option<Vec<String>>,
    /// The document's type is one of these.
    pub post_type_ids: Option<Vec<String>>,
    /// The earliest time of creation, in microseconds since 1970.
    pub created_after: Option<i64>,
    /// The latest time of creation, in microseconds since 1970.
    pub created_before: Option<i64>,
    /// The document's metadata has these values.
    pub metadata: Map<String, Value>,
}

impl Filter {
    /// Whether a document with this metadata meets all conditions but `doc_ids`.
    pub(super) fn admits(&self, metadata: &str, types: &FieldTypes) -> bool {
        let fields: Map<String, Value> = serde_json::from_str(metadata).unwrap_or_default();
        let field = |names: [&str; 2]| names.iter().find_map(|name| fields.get(*name));
        let tags = field(TAGS).map(tags).unwrap_or_default();
        let is_tag = |tag: &String| tags.contains(tag);
        let is_type =
            |id: &String| field(POST_TYPE).is_some_and(|it| is_same_number(&text(it), id));
        let created = field(CREATED).and_then(Value::as_str).and_then(parse_time);
        let has_value = |(name, wanted): (&String, &Value)| match fields.get(name) {
            None | Some(Value::Null) => wanted.is_null(),
            Some(value) => !wanted.is_null() && is_equal(name, value, wanted, types),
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

/// Whether SQL's `=` holds for the field `name`. Collations are not applied.
fn is_equal(name: &String, stored: &Value, wanted: &Value, types: &FieldTypes) -> bool {
    let is_number = stored.is_number() || wanted.is_number() || types.decimals.contains(name);
    let (stored, wanted) = (text(stored), text(wanted));
    if stored == wanted {
        true
    } else if is_number {
        is_same_number(&stored, &wanted)
    } else if types.times.contains(name) {
        // A time without an offset is a local one.
        let is_local = split_offset(&wanted).1.is_empty();
        let stored = if is_local {
            split_offset(&stored).0
        } else {
            &stored
        };
        parse_time(stored).is_some_and(|time| parse_time(&wanted) == Some(time))
    } else {
        types.padded.contains(name) && stored.trim_end_matches(' ') == wanted.trim_end_matches(' ')
    }
}

fn is_same_number(one: &str, other: &str) -> bool {
    decimal(one).is_some_and(|number| decimal(other) == Some(number))
}

/// A number's sign, significant digits and power of ten. A double would merge large neighbours.
fn decimal(text: &str) -> Option<(bool, String, i64)> {
    let text = text.trim();
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let (digits, exponent) = (format!("{whole}{fraction}"), exponent.parse::<i32>().ok()?);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let digits = digits.trim_start_matches('0');
    let power = i64::from(exponent) + digits.len() as i64 - fraction.len() as i64;
    Some(match digits.trim_end_matches('0') {
        "" => Default::default(),
        significant => (text.starts_with('-'), significant.into(), power),
    })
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_are_compared_by_their_type() {
        let types = FieldTypes {
            decimals: vec!["price".into()],
            padded: vec!["team".into()],
            times: vec!["at".into()],
        };
        let at = || json!("2026-01-01 10:00:00.500-05:00");
        for (name, stored, wanted, expected) in [
            ("price", json!("5.00"), json!(5), true),
            ("price", json!("5.50"), json!("5.5"), true),
            ("price", json!("50.0"), json!(5), false),
            ("price", json!("-5"), json!(5), false),
            ("price", json!("0.00"), json!(-0.0), true),
            ("price", json!("0.00000010"), json!(1e-7), true),
            ("count", json!(5), json!(5.0), true),
            ("count", json!(1_u64 << 53), json!((1_u64 << 53) + 1), false),
            ("code", json!("1.10"), json!("1.1"), false),
            ("code", json!("dba "), json!("dba"), false),
            ("team", json!("dba  "), json!("dba"), true),
            ("team", json!("dba"), json!("dba "), true),
            ("team", json!(" dba "), json!("dba"), false),
            ("at", at(), json!("2026-01-01 10:00:00.5"), true),
            ("at", at(), json!("2026-01-01T15:00:00.5Z"), true),
            ("at", at(), json!("2026-01-01T10:00:00.5Z"), false),
        ] {
            let found = is_equal(&name.into(), &stored, &wanted, &types);
            assert_eq!(found, expected, "{stored} = {wanted}");
        }
    }
}
