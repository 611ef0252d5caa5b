//! Converts row keys between the vector index's text form and SQL.
//!
//! A generated literal has only hexadecimal digits between its quotes, so no `sql_mode` or
//! character set can change its meaning.

use data_encoding::HEXUPPER;
use quorumsql_wire::mysql::column::kind;
use quorumsql_wire::sql::quote::mysql_hex_string;

/// The kind of value in the indexed table's key column.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyType {
    /// An exact number. Never quoted: the server would compare a string as a double, which loses
    /// the precision of a large key.
    Number,
    /// `CHAR`, which the mode `PAD_CHAR_TO_FULL_LENGTH` pads with blanks.
    Padded,
    /// Any other character string, or a date or time.
    Text,
    /// A binary string, which the index stores as hexadecimal digits.
    Binary,
}

impl KeyType {
    /// Classifies a column by its MySQL protocol type and its `CHARSET()`. Returns `None` for
    /// unsupported types, such as `TIMESTAMP`, whose text depends on the session's time zone.
    pub fn of(column_type: u8, charset: &[u8]) -> Option<Self> {
        use kind::{
            BLOB, DATE, DATETIME, INT24, LONG, LONGLONG, NEWDECIMAL, SHORT, STRING, TIME, TINY,
            VAR_STRING, YEAR,
        };
        Some(match column_type {
            TINY | SHORT | INT24 | LONG | LONGLONG | NEWDECIMAL | YEAR => Self::Number,
            STRING | VAR_STRING | BLOB if charset == b"binary" => Self::Binary,
            STRING => Self::Padded,
            VAR_STRING | BLOB | DATE | DATETIME | TIME => Self::Text,
            _ => return None,
        })
    }

    /// The SQL to put before and after the column to select it as bytes, independent of
    /// `character_set_results`.
    pub(crate) fn selection(self) -> (&'static str, &'static str) {
        match self {
            Self::Binary => ("", ""),
            Self::Padded => ("CAST(RTRIM(CONVERT(", " USING utf8mb4)) AS BINARY)"),
            Self::Number | Self::Text => ("CAST(CONVERT(", " USING utf8mb4) AS BINARY)"),
        }
    }

    /// Converts a key that the server returned as bytes to the index's text form.
    pub fn text(self, value: Vec<u8>) -> Option<String> {
        match self {
            Self::Binary => Some(HEXUPPER.encode(&value)),
            Self::Number | Self::Padded | Self::Text => String::from_utf8(value).ok(),
        }
    }

    /// Converts a key from the index to a SQL literal. A key that is invalid for the column's type
    /// becomes `NULL`, which matches no row.
    pub(crate) fn literal(self, key: &str) -> String {
        let digits = key.strip_prefix('-').unwrap_or(key).replacen('.', "", 1);
        let is_number = !digits.is_empty() && digits.bytes().all(|it| it.is_ascii_digit());
        let is_hex = key.len().is_multiple_of(2) && key.bytes().all(|it| it.is_ascii_hexdigit());
        match self {
            Self::Number if is_number => key.to_owned(),
            Self::Binary if is_hex => format!("X'{key}'"),
            Self::Padded | Self::Text => mysql_hex_string(key),
            Self::Number | Self::Binary => "NULL".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::KeyType::{Binary, Number, Text};

    #[test]
    fn no_key_becomes_more_than_a_literal() {
        for (key_type, key, literal) in [
            (Number, "18446744073709551615", "18446744073709551615"),
            (Number, "-1.50", "-1.50"),
            (Number, "1 OR 1", "NULL"),
            (Number, "--1", "NULL"),
            (Number, ".", "NULL"),
            (Binary, "ff00", "X'ff00'"),
            (Binary, "f'", "NULL"),
            (Binary, "f", "NULL"),
            (Text, "'\\é", "_utf8mb4 X'275CC3A9'"),
        ] {
            assert_eq!(key_type.literal(key), literal);
        }
    }
}
