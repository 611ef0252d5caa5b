//! Encodes results, errors and notices as PostgreSQL messages.

use data_encoding::HEXLOWER;
use quorumsql_errors::NodeError;
use quorumsql_wire::pgsql::backend::{self, Column as WireColumn, oid};
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};
use quorumsql_wire::pgsql::frontend::Format;

use crate::database::{Column, ColumnKind, Done, SqlError, Value};
use crate::lexer::{Kind, tokens};
use crate::value::{as_kind, text};

pub(super) fn not_utf8() -> SqlError {
    SqlError::of(NodeError::InvalidEncoding.with("invalid byte sequence for encoding \"UTF8\""))
}

pub(super) fn error_fields(error: &SqlError, fatal: bool) -> ErrorFields {
    let severity = if fatal {
        Severity::Fatal
    } else {
        Severity::Error
    };
    ErrorFields::with_code(severity, &error.pgsql_state, &*error.message)
}

pub(super) fn write_error(out: &mut Vec<u8>, error: &SqlError) {
    error_fields(error, false).encode(out);
}

pub(super) fn write_notices(out: &mut Vec<u8>, notices: &[String]) {
    for notice in notices {
        ErrorFields::warning(&**notice).encode(out);
    }
}

/// Writes the notices and the command tag of a statement without rows.
pub(super) fn write_done(out: &mut Vec<u8>, done: &Done, sql: &str) {
    write_notices(out, &done.notices);
    if let Some((message, detail)) = done.notice {
        let mut notice = ErrorFields::notice(message);
        notice.detail = Some(detail.into());
        notice.encode(out);
    }
    backend::command_complete(out, &tag(done, sql));
}

pub(super) fn write_columns(
    out: &mut Vec<u8>,
    columns: &[Column],
    format: impl Fn(usize) -> Option<Format>,
) {
    let columns: Vec<WireColumn> = columns
        .iter()
        .enumerate()
        .map(|(at, column)| WireColumn {
            format: i16::from(format(at) == Some(Format::Binary)),
            ..WireColumn::new(&column.name, type_oid(column.kind))
        })
        .collect();
    backend::row_description(out, &columns);
}

const fn type_oid(kind: ColumnKind) -> u32 {
    match kind {
        ColumnKind::Text => oid::TEXT,
        ColumnKind::Integer => oid::INT8,
        ColumnKind::Int4 => oid::INT4,
        ColumnKind::Numeric => oid::NUMERIC,
        ColumnKind::Real => oid::FLOAT8,
        ColumnKind::Blob => oid::BYTEA,
    }
}

pub(super) fn write_row(
    out: &mut Vec<u8>,
    columns: &[Column],
    row: &[Value],
    format: impl Fn(usize) -> Option<Format>,
) {
    let values: Vec<Option<Vec<u8>>> = row
        .iter()
        .zip(columns)
        .enumerate()
        .map(|(at, (value, column))| match format(at) {
            Some(Format::Binary) => binary(value, column.kind),
            _ => plain(value, column.kind),
        })
        .collect();
    backend::data_row(out, values.iter().map(Option::as_deref));
}

fn plain(value: &Value, kind: ColumnKind) -> Option<Vec<u8>> {
    if kind != ColumnKind::Blob {
        return text(value).map(std::borrow::Cow::into_owned);
    }
    let bytes = text(value)?;
    let mut hex = String::from("\\x");
    HEXLOWER.encode_append(&bytes, &mut hex);
    Some(hex.into_bytes())
}

fn binary(value: &Value, kind: ColumnKind) -> Option<Vec<u8>> {
    match as_kind(value, kind).as_ref() {
        Value::Null => None,
        Value::Integer(number) if kind == ColumnKind::Int4 => {
            let nearest =
                i32::try_from(*number).unwrap_or(if *number < 0 { i32::MIN } else { i32::MAX });
            Some(nearest.to_be_bytes().to_vec())
        }
        Value::Integer(number) if kind == ColumnKind::Numeric => Some(numeric(*number)),
        Value::Integer(number) => Some(number.to_be_bytes().to_vec()),
        Value::Real(number) => Some(number.to_be_bytes().to_vec()),
        Value::Text(text) => Some(text.as_bytes().to_vec()),
        Value::Blob(bytes) => Some(bytes.clone()),
    }
}

/// The binary form of `numeric`: count of digits, weight of the first, sign, scale, and the digits
/// to the base 10,000.
fn numeric(number: i64) -> Vec<u8> {
    let mut digits = Vec::new();
    let mut rest = number.unsigned_abs();
    while rest > 0 {
        digits.push((rest % 10_000) as u16);
        rest /= 10_000;
    }
    let count = digits.len() as u16;
    let sign = if number < 0 { 0x4000 } else { 0 };
    let head = [count, count.saturating_sub(1), sign, 0];
    let words = head.into_iter().chain(digits.into_iter().rev());
    words.flat_map(u16::to_be_bytes).collect()
}

/// The command tag: the statement's verb, with the row count where PostgreSQL has one.
fn tag(done: &Done, sql: &str) -> String {
    if !done.tag.is_empty() {
        return done.tag.clone();
    }
    let first = tokens(sql)
        .iter()
        .find(|token| token.kind == Kind::Word)
        .map_or(String::new(), |token| token.text.to_ascii_uppercase());
    match first.as_str() {
        "INSERT" | "REPLACE" => format!("INSERT 0 {}", done.affected),
        "UPDATE" | "DELETE" => format!("{first} {}", done.affected),
        // A write that begins with WITH is tagged UPDATE; finding the real verb would need a
        // parser.
        "WITH" => format!("UPDATE {}", done.affected),
        "CREATE" | "DROP" | "ALTER" => {
            let words: Vec<String> = tokens(sql)
                .iter()
                .filter(|token| token.kind == Kind::Word)
                .take(2)
                .map(|token| token.text.to_ascii_uppercase())
                .collect();
            words.join(" ")
        }
        _ => first,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_numbers_are_numeric_as_numeric_send_has_them() {
        assert_eq!(numeric(0), [0; 8]);
        assert_eq!(numeric(-20_003), [0, 2, 0, 1, 0x40, 0, 0, 0, 0, 2, 0, 3]);
    }

    #[test]
    fn tags_are_the_words_of_the_statement() {
        let done = Done {
            affected: 3,
            ..Done::default()
        };
        for (sql, expected) in [
            ("insert into t values (1)", "INSERT 0 3"),
            ("REPLACE INTO t VALUES (1)", "INSERT 0 3"),
            ("/* x */ DELETE FROM t", "DELETE 3"),
            ("LOAD MYSQL USERS TO RUNTIME", "LOAD"),
            ("CREATE TABLE t (a)", "CREATE TABLE"),
        ] {
            assert_eq!(tag(&done, sql), expected);
        }
    }

    #[test]
    fn values_have_a_text_and_a_binary_form() {
        let blob = Value::Blob(vec![0, 255]);
        assert_eq!(plain(&blob, ColumnKind::Blob), Some(b"\\x00ff".to_vec()));
        assert_eq!(
            binary(&Value::Text("7".into()), ColumnKind::Integer),
            Some(7_i64.to_be_bytes().to_vec())
        );
        assert_eq!(
            plain(&Value::Integer(7), ColumnKind::Text),
            Some(b"7".to_vec())
        );
        assert_eq!(
            binary(&Value::Integer(7), ColumnKind::Int4),
            Some(7_i32.to_be_bytes().to_vec())
        );
        assert_eq!(binary(&Value::Null, ColumnKind::Text), None);
    }
}
