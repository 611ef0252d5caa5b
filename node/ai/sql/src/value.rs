//! The JSON of a column's values, for SQL tools and for the metadata of search hits. Pure.
//!
//! [`typed`] gives a value its JSON type, and an index or a sink stores that form. Whatever goes to
//! a client then passes [`for_client`].

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use quorumsql_ai_tool::{is_large_integer, parse_json_with, replace_numbers};
use serde_json::{Value, json};

use crate::raw::ValueKind;

/// How much of a binary value its summary shows.
pub const SUMMARY_BYTES: usize = 64;
/// The significant digits that tell any two doubles apart.
const DOUBLE_DIGITS: usize = 17;

/// The value that a server has printed as `text`. A value that JSON cannot hold exactly, such as a
/// decimal or `NaN`, stays a string.
pub fn typed(kind: ValueKind, text: &str) -> Value {
    let value = match kind {
        ValueKind::Boolean => Some((text == "t").into()),
        ValueKind::Integer | ValueKind::Bits => integer(text),
        ValueKind::Float => float(text),
        ValueKind::Json => parse_json_with(text.as_bytes(), json_number).ok(),
        _ => None,
    };
    value.unwrap_or_else(|| text.into())
}

/// Turns the integers that JavaScript would round into strings, also inside lists and objects.
pub fn for_client(mut value: Value) -> Value {
    replace_numbers(&mut value, &mut |number| {
        is_large_integer(number).then(|| number.to_string().into())
    });
    value
}

/// The value that a client gets for `text`.
pub fn encode(kind: ValueKind, text: &str) -> Value {
    for_client(typed(kind, text))
}

/// The digits of a value of MySQL's `BIT`.
pub fn bits_text(bytes: &[u8]) -> String {
    let number = bytes.iter().fold(0, |n, byte| n << 8 | u64::from(*byte));
    number.to_string()
}

/// The summary of a binary value of `length` bytes that begins with `head`.
pub fn binary_summary(head: &[u8], length: usize) -> Value {
    json!({"$bytes": length, "hex": HEXLOWER.encode(head)})
}

pub(crate) fn binary_in_base64(head: &[u8], length: usize) -> Value {
    json!({"$bytes": length, "base64": STANDARD.encode(head)})
}

/// The bytes of a binary value that a result has shown whole, in either form.
pub fn binary_bytes(value: &Value) -> Option<Vec<u8>> {
    let length = value["$bytes"].as_u64()?;
    let bytes = match value["hex"].as_str() {
        Some(digits) => HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()?,
        None => STANDARD.decode(value["base64"].as_str()?).ok()?,
    };
    (bytes.len() as u64 == length).then_some(bytes)
}

fn integer(text: &str) -> Option<Value> {
    let signed = text.parse::<i64>().map(Value::from);
    signed
        .or_else(|_| text.parse::<u64>().map(Value::from))
        .ok()
}

fn float(text: &str) -> Option<Value> {
    serde_json::Number::from_f64(text.parse().ok()?).map(Value::Number)
}

/// A number inside a JSON column, where PostgreSQL keeps any number of digits.
fn json_number(text: &str) -> Value {
    let mantissa = text.split(['e', 'E']).next().unwrap_or(text);
    let significant = mantissa.trim_matches(['-', '0', '.']);
    let digits = significant.bytes().filter(u8::is_ascii_digit).count();
    let number = if !text.contains(['.', 'e', 'E']) {
        integer(text)
    } else if digits <= DOUBLE_DIGITS {
        float(text)
    } else {
        None
    };
    number.unwrap_or_else(|| text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_gets_every_number_exactly() {
        use ValueKind::{Decimal, Float, Integer, Json};
        for (kind, text, expected) in [
            (Integer, "00042", json!(42)),
            (
                Integer,
                "18446744073709551615",
                json!("18446744073709551615"),
            ),
            (Decimal, "1.50", json!("1.50")),
            (Float, "0.30000000000000004", json!(0.1 + 0.2)),
            (Float, "-Infinity", json!("-Infinity")),
            (
                Json,
                r#"{"id": 9007199254740993, "n": [1, 2.50000000000000000000]}"#,
                json!({"id": "9007199254740993", "n": [1, 2.5]}),
            ),
            (
                Json,
                "[123456789012345678901]",
                json!(["123456789012345678901"]),
            ),
            (Json, "0.123456789012345678", json!("0.123456789012345678")),
        ] {
            assert_eq!(encode(kind, text), expected, "{text}");
        }
        // A sink's readers compare the stored form with numbers.
        assert_eq!(typed(Integer, "18446744073709551615"), json!(u64::MAX));
    }

    #[test]
    fn only_a_whole_binary_value_is_read_back() {
        for form in [binary_summary, binary_in_base64] {
            assert_eq!(binary_bytes(&form(b"\0\xff", 2)).unwrap(), b"\0\xff");
            assert_eq!(binary_bytes(&form(b"\0\xff", 3)), None);
        }
        assert_eq!(binary_bytes(&json!({"$bytes": 1, "hex": "zz"})), None);
    }
}
