//! Brings arguments into the one form that rules, the audit and tools see.
//!
//! Models and their hosts quote numbers, send lists as JSON text, and fill the arguments that they
//! do not need with `""`. A spelling is converted if it has only one meaning for the parameter's
//! kind. Any other value stays as it is, for the check to refuse.

use serde_json::{Map, Value};

use crate::error::ToolError;
use crate::parameter::{Kind, Parameter, integer};

/// The longest JSON text that may stand for a value, and its deepest nesting. The caps on a
/// request's JSON do not see inside a string.
const MAX_JSON_TEXT_BYTES: usize = 16 << 10;
const MAX_JSON_TEXT_DEPTH: usize = 32;

/// Normalizes a call's arguments and their names. Fails if a name and its alias disagree.
pub(crate) fn normalize_arguments(
    parameters: &[Parameter<&str>],
    given: &mut Map<String, Value>,
) -> Result<(), ToolError> {
    normalize_members(parameters, given);
    for parameter in parameters {
        if let Some(alias) = parameter.alias
            && let Some(value) = given.remove(alias)
            && *given.entry(parameter.name).or_insert_with(|| value.clone()) != value
        {
            let expected = format!("left out if {} is given", parameter.name);
            return Err(ToolError::argument(alias, expected));
        }
    }
    Ok(())
}

/// Normalizes the members of `given`, and removes those that count as omitted. Hosts in strict mode
/// send every member that a schema has.
fn normalize_members(parameters: &[Parameter<&str>], given: &mut Map<String, Value>) {
    given.retain(|name, value| {
        let is_named =
            |parameter: &&Parameter<&str>| parameter.name == name || parameter.alias == Some(name);
        if let Some(parameter) = parameters.iter().find(is_named) {
            normalize(parameter.kind, value);
            if !parameter.required && is_omitted(parameter.kind, value) {
                return false;
            }
        }
        !value.is_null()
    });
}

fn is_omitted(kind: Kind, value: &Value) -> bool {
    match (kind, value) {
        (Kind::Literal(_) | Kind::Scalar, _) => false,
        (Kind::Object(..), Value::Object(members)) => members.values().all(|member| member == ""),
        // "none" may be the list's one item, such as a tag.
        (Kind::List(item, _), Value::String(text)) if item.admits(value) => text.trim().is_empty(),
        _ => value == "" || is_placeholder(value) && !kind.admits(value),
    }
}

/// Whether `value` is how some language writes "nothing".
fn is_placeholder(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => find_word(&["", "null", "none", "undefined"], text).is_some(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

fn normalize(kind: Kind, value: &mut Value) {
    if let Some(converted) = convert(kind, value) {
        *value = converted;
    }
    match (kind, value) {
        (Kind::Object(members, _), Value::Object(given)) => normalize_members(members, given),
        (Kind::List(item, _), Value::Array(items)) => {
            items.iter_mut().for_each(|value| normalize(*item, value));
        }
        _ => {}
    }
}

/// `value` in the JSON type of `kind`; `None` if it stays as it is.
fn convert(kind: Kind, value: &Value) -> Option<Value> {
    match kind {
        // These go to a statement, where `"5"` and `5` differ.
        Kind::Scalar | Kind::Either(Kind::Scalar, _) => None,
        // A fraction has lost its spelling: 1.10 arrives as 1.1.
        Kind::Text(_) | Kind::Literal(_) => {
            (value.is_i64() || value.is_u64()).then(|| value.to_string().into())
        }
        Kind::Integer(..) => integer(parse_text(value).as_ref().unwrap_or(value)).map(Value::from),
        Kind::Number(..) => parse_text(value).filter(Value::is_number),
        Kind::Flag => flag(value).map(Value::from),
        Kind::Choice(words) => find_word(words, value.as_str()?).map(Value::from),
        Kind::Object(..) | Kind::Json(_) => parse_text(value).filter(Value::is_object),
        Kind::List(..) if is_single_item(value) => Some(vec![value.clone()].into()),
        Kind::List(..) => parse_text(value).filter(Value::is_array),
        Kind::Either(first, second) => {
            let is_nested = |parsed: &Value| parsed.is_array() || parsed.is_object();
            match parse_text(value).filter(is_nested) {
                Some(parsed) if kind.admits(&parsed) => Some(parsed),
                _ if kind.admits(value) => None,
                _ => convert(*first, value).or_else(|| convert(*second, value)),
            }
        }
    }
}

fn flag(value: &Value) -> Option<bool> {
    let text = match value {
        Value::String(text) => text.trim().to_ascii_lowercase(),
        _ => integer(value)?.to_string(),
    };
    match text.as_str() {
        "true" | "yes" | "1" => Some(true),
        "false" | "no" | "0" => Some(false),
        _ => None,
    }
}

/// Whether `value`, in place of a list, can only be its one item. `"a,b"` may be one or two.
fn is_single_item(value: &Value) -> bool {
    let may_be_list = match value {
        Value::String(text) => text.contains(',') || text.trim_start().starts_with(['[', '{']),
        _ => value.is_array(),
    };
    !may_be_list && !is_placeholder(value)
}

fn find_word(words: &[&'static str], text: &str) -> Option<&'static str> {
    let mut words = words.iter().copied();
    words.find(|word| word.eq_ignore_ascii_case(text.trim()))
}

/// The value whose JSON text is the string `value`.
fn parse_text(value: &Value) -> Option<Value> {
    let text = value
        .as_str()
        .filter(|text| text.len() <= MAX_JSON_TEXT_BYTES)?;
    let parsed = serde_json::from_str(text).ok()?;
    (depth(&parsed) <= MAX_JSON_TEXT_DEPTH).then_some(parsed)
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Arguments;

    const NAMES: Kind = Kind::List(&Kind::NAME, 4);
    const VALUES: Kind = Kind::List(&Kind::Scalar, 4);
    const FORMAT: Kind = Kind::Choice(&["csv", "none"]);
    const OBJECT: Kind = Kind::Object(&[Parameter::required("name", Kind::NAME)], 99);

    /// What a tool sees of an optional argument: null if it is omitted, `None` if it is refused.
    fn seen(kind: Kind, given: &Value) -> Option<Value> {
        let given = Map::from_iter([("x".to_owned(), given.clone())]);
        let arguments = Arguments::check(&[Parameter::optional("x", kind)], given).ok()?;
        Some(arguments.value("x").cloned().unwrap_or_default())
    }

    #[test]
    fn a_spelling_with_one_meaning_is_accepted() {
        for (kind, spellings, meaning) in [
            (Kind::ID, json!(["5", " 5 ", "5.0", 5.0]), json!(5)),
            (Kind::ID, json!(["", " ", "null", "None"]), Value::Null),
            (Kind::Number(0.0, 1.0), json!(["0.5"]), json!(0.5)),
            (Kind::Flag, json!(["False", "no", "0", 0]), json!(false)),
            (Kind::Flag, json!(["true", 1]), json!(true)),
            (Kind::NAME, json!([2026]), json!("2026")),
            (Kind::NAME, json!([""]), Value::Null),
            (FORMAT, json!(["None"]), json!("none")),
            (FORMAT, json!([""]), Value::Null),
            (NAMES, json!(["7", "[\"7\"]", [7], 7]), json!(["7"])),
            (NAMES, json!(["", {}]), Value::Null),
            (OBJECT, json!(["", "{}", [], {"name": ""}]), Value::Null),
            (Kind::Either(&Kind::NAME, &NAMES), json!(["[]"]), json!([])),
        ] {
            for given in spellings.as_array().unwrap() {
                assert_eq!(seen(kind, given).as_ref(), Some(&meaning), "{given}");
            }
        }
    }

    #[test]
    fn a_value_that_fits_is_kept() {
        for (kind, given) in [
            (Kind::NAME, json!("null")),
            (Kind::Literal(8), json!("")),
            (VALUES, json!(["", "5", "[1]", null])),
            (Kind::Json(99), json!({"team": ""})),
            (Kind::Either(&Kind::ID, &Kind::NAME), json!("5")),
            (Kind::Either(&Kind::Scalar, &VALUES), json!("[1]")),
        ] {
            assert_eq!(seen(kind, &given), Some(given));
        }
    }

    #[test]
    fn a_doubtful_spelling_is_refused() {
        for (kind, spellings) in [
            (Kind::ID, json!(["010", "1,000", "1.5", "-1", "1e30", true])),
            (Kind::Flag, json!([2, "maybe"])),
            (Kind::NAME, json!([1.1, true, ["a"]])),
            (NAMES, json!(["a,b", "none", "['a']", "[1,2,3,4,5]"])),
        ] {
            for given in spellings.as_array().unwrap() {
                assert_eq!(seen(kind, given), None, "{given}");
            }
        }
    }
}
