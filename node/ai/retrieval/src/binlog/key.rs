//! Converts a key in a row image to the text that the index stores.

use data_encoding::HEXUPPER;
use mysql_common::binlog::value::BinlogValue;
use mysql_common::value::Value;
use quorumsql_ai_sql::time::mysql_timestamp;

/// The type of a key column. A row image shows neither signedness nor character set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum KeyType {
    /// `digits` is the width of a ZEROFILL column, else 0.
    Integer {
        bits: u32,
        is_unsigned: bool,
        digits: usize,
    },
    /// UTF-8 text, or a DECIMAL without a fraction, which the decoder returns as text.
    Utf8,
    /// A character set of which only the ASCII part is read.
    Ascii,
    /// `length` is the width of a BINARY column, whose trailing zeros are not logged; 0 for
    /// VARBINARY.
    Binary {
        length: usize,
    },
    /// MariaDB's type UUID.
    Uuid,
    Date,
    /// DATETIME or TIMESTAMP, with this many fractional digits.
    Time {
        digits: usize,
    },
}

impl KeyType {
    /// The type for a `COLUMN_TYPE` and a `CHARACTER_SET_NAME`; `None` if such keys cannot be
    /// decoded.
    pub(super) fn of(column_type: &str, charset: &str) -> Option<Self> {
        let mut parts = column_type.split(['(', ')', ' ']);
        let name = parts.next()?;
        let arguments = parts.next().unwrap_or_default();
        let length = arguments.parse();
        let is_filled = column_type.contains("zerofill");
        let length = length.unwrap_or(0);
        let integer = |bits| Self::Integer {
            bits,
            is_unsigned: column_type.contains("unsigned"),
            digits: if is_filled { length } else { 0 },
        };
        Some(match (name, charset) {
            ("tinyint", _) => integer(8),
            ("smallint", _) => integer(16),
            ("mediumint", _) => integer(24),
            ("int", _) => integer(32),
            ("bigint", _) => integer(64),
            ("decimal", _) if arguments.ends_with(",0") && !is_filled => Self::Utf8,
            ("char" | "varchar", "utf8" | "utf8mb3" | "utf8mb4") => Self::Utf8,
            (_, "ucs2" | "utf16" | "utf16le" | "utf32" | "swe7") => return None,
            ("char" | "varchar", _) => Self::Ascii,
            ("binary", _) => Self::Binary { length },
            ("varbinary", _) => Self::Binary { length: 0 },
            ("uuid", _) => Self::Uuid,
            ("date", _) => Self::Date,
            // A comment marks the format of MariaDB 5.3, which is logged without its length.
            ("datetime" | "timestamp", _) if !column_type.contains("/*") => {
                Self::Time { digits: length }
            }
            _ => return None,
        })
    }

    /// The stored texts that `value` may have; `None` if the value does not fit the type.
    pub(super) fn texts(self, value: &BinlogValue<'_>) -> Option<Vec<String>> {
        let BinlogValue::Value(value) = value else {
            return None;
        };
        let text = match (self, value) {
            // No document has a NULL key.
            (_, Value::NULL) => return Some(Vec::new()),
            (_, Value::Int(number)) => self.integer(number.cast_unsigned())?,
            (_, Value::UInt(number)) => self.integer(*number)?,
            (Self::Utf8, Value::Bytes(bytes)) => String::from_utf8(bytes.clone()).ok()?,
            (Self::Ascii, Value::Bytes(bytes)) if bytes.is_ascii() => {
                String::from_utf8(bytes.clone()).ok()?
            }
            (Self::Binary { length }, Value::Bytes(bytes)) => padded_hex(bytes, length),
            (Self::Date, Value::Date(year, month, day, ..)) => {
                format!("{year:04}-{month:02}-{day:02}")
            }
            (Self::Time { digits }, _) => time(value, digits)?,
            (Self::Uuid, Value::Bytes(bytes)) if bytes.len() <= 16 => return Some(uuids(bytes)),
            _ => return None,
        };
        Some(vec![text])
    }

    fn integer(self, stored: u64) -> Option<String> {
        let Self::Integer {
            bits,
            is_unsigned,
            digits,
        } = self
        else {
            return None;
        };
        let spare = u64::BITS - bits;
        Some(if is_unsigned {
            format!("{:0digits$}", stored << spare >> spare)
        } else {
            ((stored << spare).cast_signed() >> spare).to_string()
        })
    }
}

fn time(value: &Value, digits: usize) -> Option<String> {
    let (whole, fraction) = match value {
        Value::Date(year, month, day, hour, minute, second, microsecond) => (
            format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}"),
            format!("{microsecond:06}"),
        ),
        // A TIMESTAMP, as seconds since 1970. The library returns times after 2038 as negative
        // numbers.
        Value::Bytes(bytes) => {
            let text = std::str::from_utf8(bytes).ok()?;
            let (seconds, fraction) = text.split_once('.').unwrap_or((text, "000000"));
            (
                mysql_timestamp(seconds.parse::<i64>().ok()? as u32),
                fraction.into(),
            )
        }
        _ => return None,
    };
    Some(match fraction.get(..digits)? {
        "" => whole,
        fraction => format!("{whole}.{fraction}"),
    })
}

fn padded_hex(bytes: &[u8], length: usize) -> String {
    format!("{:0<width$}", HEXUPPER.encode(bytes), width = 2 * length)
}

/// Both possible spellings of a UUID. MariaDB stores the five groups in order or reversed,
/// depending on the UUID's version and on the server that created the table. A surplus key costs
/// only a lookup.
fn uuids(bytes: &[u8]) -> Vec<String> {
    let digits = padded_hex(bytes, 16).to_lowercase();
    let straight = [0..8, 8..12, 12..16, 16..20, 20..32];
    let reversed = [24..32, 20..24, 16..20, 12..16, 0..12];
    let texts = [straight, reversed].map(|groups| groups.map(|group| &digits[group]).join("-"));
    texts.into()
}
