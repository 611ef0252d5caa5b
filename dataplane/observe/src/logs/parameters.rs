//! The values that are bound to a prepared statement, as a JSON array of strings and nulls.

use std::fmt::Write as _;

use data_encoding::HEXLOWER;
use quorumsql_wire::mysql::params::Value;

/// A value is truncated to this many bytes.
const MAX_VALUE: usize = 1024;
/// Once the array has this many bytes, further values are omitted.
const MAX_ARRAY: usize = 64 << 10;

/// A builder for the JSON array of a statement's parameter values.
#[derive(Default)]
pub struct Parameters(String);

impl Parameters {
    /// Adds a text value. A value that is not valid UTF-8 is written in hexadecimal.
    pub fn text(&mut self, value: &[u8]) {
        let start = &value[..value.len().min(MAX_VALUE)];
        let is_cut = start.len() < value.len();
        match str::from_utf8(start) {
            Err(error) if error.error_len().is_some() || !is_cut => self.binary(value),
            _ => self.add(Some(&String::from_utf8_lossy(start)), is_cut),
        }
    }

    /// Adds a binary value, in hexadecimal.
    pub fn binary(&mut self, value: &[u8]) {
        let mut digits = String::from("0x");
        HEXLOWER.encode_append(&value[..value.len().min(MAX_VALUE)], &mut digits);
        self.add(Some(&digits), value.len() > MAX_VALUE);
    }

    /// Adds a NULL.
    pub fn null(&mut self) {
        self.add(None, false);
    }

    /// Adds a value of MySQL's binary protocol, formatted as text.
    pub fn mysql(&mut self, value: Value<'_>) {
        let text = match value {
            Value::Null => return self.null(),
            Value::Bytes(bytes) => return self.text(bytes),
            Value::Int(number) => number.to_string(),
            Value::UInt(number) => number.to_string(),
            Value::Float(number) => number.to_string(),
            Value::Double(number) => number.to_string(),
            Value::DateTime {
                year,
                month,
                day,
                hour,
                minute,
                second,
                micros,
            } => format!(
                "{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}.{micros:06}"
            ),
            Value::Time {
                negative,
                days,
                hour,
                minute,
                second,
                micros,
            } => {
                let sign = if negative { "-" } else { "" };
                let hours = u64::from(days) * 24 + u64::from(hour);
                format!("{sign}{hours:02}:{minute:02}:{second:02}.{micros:06}")
            }
        };
        self.add(Some(&text), false);
    }

    fn add(&mut self, value: Option<&str>, is_cut: bool) {
        if self.0.len() < MAX_ARRAY {
            let rest = if is_cut { "..." } else { "" };
            let value = serde_json::Value::from(value.map(|value| format!("{value}{rest}")));
            let separator = if self.0.is_empty() { '[' } else { ',' };
            let _infallible = write!(self.0, "{separator}{value}");
        }
    }

    /// Returns the JSON array, or `None` if no value was added.
    pub fn finish(self) -> Option<String> {
        (!self.0.is_empty()).then(|| self.0 + "]")
    }
}
