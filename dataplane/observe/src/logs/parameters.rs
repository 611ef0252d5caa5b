//! The values that are bound to a prepared statement, as a JSON array of strings and nulls.

use std::fmt::Write as _;

use quorumsql_wire::mysql::params::Value;

/// Most bytes of one value.
const MAX_VALUE: usize = 1024;
/// Bytes of the array behind which further values are left out.
const MAX_ARRAY: usize = 64 << 10;

/// An array that is being built.
#[derive(Default)]
pub struct Parameters(String);

impl Parameters {
    /// Adds a text; bytes that are no UTF-8 are written in hexadecimal.
    pub fn text(&mut self, value: &[u8]) {
        let start = &value[..value.len().min(MAX_VALUE)];
        let is_cut = start.len() < value.len();
        match str::from_utf8(start) {
            Err(error) if error.error_len().is_some() || !is_cut => self.binary(value),
            _ => self.add(Some(&String::from_utf8_lossy(start)), is_cut),
        }
    }

    pub fn binary(&mut self, value: &[u8]) {
        let mut digits = String::from("0x");
        for byte in value.iter().take(MAX_VALUE) {
            let _infallible = write!(digits, "{byte:02x}");
        }
        self.add(Some(&digits), value.len() > MAX_VALUE);
    }

    pub fn null(&mut self) {
        self.add(None, false);
    }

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

    /// `None` = there are no values.
    pub fn finish(self) -> Option<String> {
        (!self.0.is_empty()).then(|| self.0 + "]")
    }
}
