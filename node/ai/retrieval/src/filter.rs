//! Conditions on a document's metadata. Pure.
//!
//! Stored and wanted values both become *terms*, and are equal if they share one. A store can
//! therefore index the terms.

use std::collections::{BTreeSet, HashSet};

use data_encoding::HEXUPPER;
use quorumsql_ai_sql::raw::ValueKind;
use quorumsql_ai_sql::time::{parse_time, split_offset};
use quorumsql_ai_sql::value::{binary_bytes, binary_summary, typed};
use quorumsql_ai_tool::large_integer;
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
    /// The metadata fields that are key columns, and so have a binary value as hexadecimal digits.
    #[serde(default)]
    pub key_fields: Vec<String>,
}

/// The part of a document's metadata that a condition is about.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Field {
    Tags,
    PostType,
    Created,
    Named(String),
}

/// A form of a value in which SQL's `=` is plain equality. Collations are not applied.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Term {
    Text(String),
    /// A `CHAR(n)` without its trailing blanks.
    Unpadded(String),
    Number(Decimal),
    /// A text that reads as a number. It equals that number, but no other text that reads the same.
    NumericText(Decimal),
    /// Microseconds since 1970.
    Instant(i64),
    /// A time with its offset ignored.
    LocalTime(i64),
    /// A list or an object, as [`canonical`] writes it.
    Json(String),
    /// The term that all lists and objects share.
    AnyJson,
}

/// A number's sign, significant digits and power of ten. A double would merge large neighbours.
type Decimal = (bool, String, i64);

/// A test on the terms of one field.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Condition {
    pub field: Field,
    pub test: Test,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Test {
    AnyOf(Vec<Term>),
    /// The field has an instant within these bounds, which are included.
    Between(i64, i64),
    /// The field has no term.
    IsNull,
}

impl Filter {
    /// All conditions but `doc_ids`. Repeated values count once, since each costs a pass over the
    /// documents that have it.
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let mut all = Vec::new();
        let mut add = |field, test| all.push(Condition { field, test });
        if let Some(tags) = &self.tags_any {
            let tags: BTreeSet<String> = tags.iter().cloned().collect();
            let terms = tags.into_iter().map(Term::Text);
            add(Field::Tags, Test::AnyOf(terms.collect()));
        }
        let tags_all: BTreeSet<&String> = self.tags_all.iter().flatten().collect();
        for tag in tags_all {
            add(Field::Tags, Test::AnyOf(vec![Term::Text(tag.clone())]));
        }
        if let Some(ids) = &self.post_type_ids {
            let terms: HashSet<Term> = ids.iter().map(|id| post_type(id)).collect();
            add(Field::PostType, Test::AnyOf(terms.into_iter().collect()));
        }
        if self.created_after.or(self.created_before).is_some() {
            let first = self.created_after.unwrap_or(i64::MIN);
            let last = self.created_before.unwrap_or(i64::MAX);
            add(Field::Created, Test::Between(first, last));
        }
        for (name, value) in &self.metadata {
            let test = match value {
                Value::Null => Test::IsNull,
                value => Test::AnyOf(match binary_bytes(value) {
                    Some(bytes) => binary_terms(bytes, self.key_fields.contains(name)),
                    None => wanted_terms(value),
                }),
            };
            add(Field::Named(name.clone()), test);
        }
        all
    }

    /// The metadata fields that must equal a list or an object, other than a binary value.
    pub(crate) fn json_fields(&self) -> impl Iterator<Item = &String> {
        let wanted = self.metadata.iter();
        let lists = wanted.filter(|(_, value)| is_nested(value) && binary_bytes(value).is_none());
        lists.map(|(name, _)| name)
    }
}

impl Field {
    /// The names that the field may have in a document's metadata.
    pub(crate) fn names(&self) -> Vec<&str> {
        match self {
            Self::Tags => TAGS.into(),
            Self::PostType => POST_TYPE.into(),
            Self::Created => CREATED.into(),
            Self::Named(name) => vec![name.as_str()],
        }
    }
}

/// Whether a document with this metadata meets all `conditions`.
pub(crate) fn meets(conditions: &[Condition], metadata: &str, types: &FieldTypes) -> bool {
    let fields = terms(metadata, types);
    conditions.iter().all(|condition| {
        let field = fields.iter().find(|(field, _)| *field == condition.field);
        let stored = field.map_or(&[][..], |(_, terms)| terms);
        match &condition.test {
            Test::AnyOf(wanted) => wanted.iter().any(|term| stored.contains(term)),
            Test::Between(first, last) => {
                matches!(stored, [Term::Instant(time)] if first <= time && time <= last)
            }
            Test::IsNull => stored.is_empty(),
        }
    })
}

/// The fields of a document's metadata that have terms.
pub(crate) fn terms(metadata: &str, types: &FieldTypes) -> Vec<(Field, Vec<Term>)> {
    let Ok(Value::Object(fields)) = serde_json::from_str(metadata) else {
        return Vec::new();
    };
    let field = |names: [&str; 2]| names.iter().find_map(|name| fields.get(*name));
    let tags = field(TAGS).map(tags).unwrap_or_default();
    let type_id = field(POST_TYPE).filter(|id| !id.is_null()).map(text);
    let created = field(CREATED).and_then(Value::as_str).and_then(parse_time);
    let mut all = vec![
        (Field::Tags, tags.into_iter().map(Term::Text).collect()),
        (
            Field::PostType,
            Vec::from_iter(type_id.as_deref().map(post_type)),
        ),
        (Field::Created, Vec::from_iter(created.map(Term::Instant))),
    ];
    for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
        let terms = stored_terms(&name, &value, types);
        all.push((Field::Named(name), terms));
    }
    all.retain(|(_, terms)| !terms.is_empty());
    all
}

/// The terms of a value of the field `name`. There is at least one.
fn stored_terms(name: &String, value: &Value, types: &FieldTypes) -> Vec<Term> {
    let text = text(value);
    if is_nested(value) {
        return vec![Term::Json(canonical(value)), Term::AnyJson];
    }
    let number = decimal(&text);
    if value.is_number() || types.decimals.contains(name) {
        return vec![number.map_or(Term::Text(text), Term::Number)];
    }
    let mut terms = Vec::from_iter(number.map(Term::NumericText));
    if types.times.contains(name) {
        terms.extend(parse_time(split_offset(&text).0).map(Term::LocalTime));
        terms.push(parse_time(&text).map_or(Term::Text(text), Term::Instant));
    } else if types.padded.contains(name) {
        terms.push(Term::Unpadded(text.trim_end_matches(' ').into()));
    } else {
        terms.push(Term::Text(text));
    }
    terms
}

/// The terms of all stored values that equal `value`, whatever the type of their field.
fn wanted_terms(value: &Value) -> Vec<Term> {
    if is_nested(value) {
        return vec![Term::Json(canonical(value))];
    }
    let text = text(value);
    let number = decimal(&text);
    let mut terms = Vec::from_iter(number.clone().map(Term::Number));
    if value.is_number() {
        terms.extend(number.map(Term::NumericText));
    } else {
        // A time without an offset is a local one.
        let is_local = split_offset(&text).1.is_empty();
        terms.extend(parse_time(&text).map(if is_local {
            Term::LocalTime
        } else {
            Term::Instant
        }));
        terms.push(Term::Unpadded(text.trim_end_matches(' ').into()));
        // SQL tools show a JSON column as its text.
        let parsed = Some(typed(ValueKind::Json, &text)).filter(is_nested);
        terms.extend(parsed.map(|value| Term::Json(canonical(&value))));
    }
    terms.push(Term::Text(text));
    terms
}

/// The terms of the forms in which metadata has a binary value.
fn binary_terms(bytes: Vec<u8>, is_key: bool) -> Vec<Term> {
    let mut terms = vec![Term::Json(canonical(&binary_summary(&bytes, bytes.len())))];
    if is_key {
        let of_mysql = HEXUPPER.encode(&bytes);
        let of_pgsql = format!("\\x{}", of_mysql.to_lowercase());
        terms.extend([of_mysql, of_pgsql].map(Term::Text));
    } else {
        terms.extend(String::from_utf8(bytes).ok().map(Term::Text));
    }
    terms
}

fn post_type(id: &str) -> Term {
    decimal(id).map_or_else(|| Term::Text(id.into()), Term::Number)
}

fn is_nested(value: &Value) -> bool {
    value.is_array() || value.is_object()
}

/// A text that equal JSON values share. A client may return `1.0` as `1`, members in another order,
/// and a large integer as the string that a hit has shown.
fn canonical(value: &Value) -> String {
    match value {
        Value::Array(items) => {
            let items: Vec<_> = items.iter().map(canonical).collect();
            format!("[{}]", items.join(","))
        }
        Value::Object(members) => {
            let member = |(name, value)| format!("{name:?}:{}", canonical(value));
            let mut members: Vec<_> = members.iter().map(member).collect();
            members.sort_unstable();
            format!("{{{}}}", members.join(","))
        }
        Value::Number(number) => format!("{:?}", decimal(&number.to_string())),
        Value::String(digits) if large_integer(digits).is_some() => {
            format!("{:?}", decimal(digits))
        }
        other => other.to_string(),
    }
}

fn decimal(text: &str) -> Option<Decimal> {
    let text = text.trim();
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{whole}{fraction}");
    let exponent = exponent.parse::<i32>().ok()?;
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
    fn repeated_values_count_once() {
        let conditions = |copies: usize| {
            let filter = Filter {
                tags_any: Some(vec!["disk".to_owned(); copies]),
                tags_all: Some(vec!["alarm".to_owned(); copies]),
                post_type_ids: Some(vec!["1".to_owned(); copies]),
                ..Filter::default()
            };
            filter.conditions()
        };
        assert_eq!(conditions(1).len(), 3);
        assert_eq!(conditions(1000), conditions(1));
    }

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
            ("code", json!("1.10"), json!(1.1), true),
            ("code", json!(true), json!(1), true),
            ("code", json!(""), Value::Null, false),
            ("price", json!("NaN"), json!("NaN"), true),
            ("team", json!("7  "), json!(7), true),
            ("at", json!("infinity"), json!("infinity"), true),
            ("code", json!("dba "), json!("dba"), false),
            ("team", json!("dba  "), json!("dba"), true),
            ("team", json!("dba"), json!("dba "), true),
            ("team", json!(" dba "), json!("dba"), false),
            ("at", at(), json!("2026-01-01 10:00:00.5"), true),
            ("at", at(), json!("2026-01-01T15:00:00.5Z"), true),
            ("at", at(), json!("2026-01-01T10:00:00.5Z"), false),
        ] {
            let mut filter = Filter::default();
            filter.metadata.insert(name.into(), wanted.clone());
            let metadata = json!({name: stored}).to_string();
            let found = meets(&filter.conditions(), &metadata, &types);
            assert_eq!(found, expected, "{stored} = {wanted}");
        }
    }
}
