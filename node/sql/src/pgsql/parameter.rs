//! Decodes the parameters of Bind, in text or binary format.

use data_encoding::HEXLOWER_PERMISSIVE;
use quorumsql_errors::NodeError;
use quorumsql_wire::pgsql::backend::oid;
use quorumsql_wire::pgsql::frontend::Format;

use crate::database::{SqlError, Value};
use crate::value::from_bytes;

/// Types whose binary form is text.
const TEXT_TYPES: [u32; 7] = [oid::TEXT, oid::VARCHAR, 18, 19, 114, 705, 1042];
const INT2: u32 = 21;
const OID: u32 = 26;
const FLOAT4: u32 = 700;

/// Converts a parameter to a SQLite value.
pub(super) fn parameter(
    bytes: &[u8],
    type_oid: u32,
    format: Option<Format>,
) -> Result<Value, SqlError> {
    let invalid = || {
        SqlError::of(
            NodeError::AdminInvalidParameter
                .with(format!("invalid value for a parameter of type {type_oid}")),
        )
    };
    match format {
        Some(Format::Text) => {
            let text = std::str::from_utf8(bytes).map_err(|_| super::message::not_utf8())?;
            text_parameter(text, type_oid).ok_or_else(invalid)
        }
        Some(Format::Binary) if TEXT_TYPES.contains(&type_oid) => Ok(from_bytes(bytes)),
        Some(Format::Binary) => binary_parameter(bytes, type_oid).ok_or_else(invalid),
        None => Err(SqlError::of(
            NodeError::Malformed.with("unsupported format code"),
        )),
    }
}

fn text_parameter(text: &str, type_oid: u32) -> Option<Value> {
    match type_oid {
        INT2 | oid::INT4 | oid::INT8 | OID => text.trim().parse().ok().map(Value::Integer),
        FLOAT4 | oid::FLOAT8 | oid::NUMERIC => text
            .trim()
            .parse()
            .ok()
            .map(Value::Integer)
            .or_else(|| text.trim().parse().ok().map(Value::Real)),
        oid::BOOL => match text.trim().to_ascii_lowercase().as_str() {
            "t" | "true" | "on" | "yes" | "y" | "1" => Some(Value::Integer(1)),
            "f" | "false" | "off" | "no" | "n" | "0" => Some(Value::Integer(0)),
            _ => None,
        },
        oid::BYTEA => {
            let digits = text.strip_prefix("\\x")?;
            let bytes = HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()?;
            Some(Value::Blob(bytes))
        }
        _ => Some(Value::Text(text.into())),
    }
}

fn binary_parameter(bytes: &[u8], type_oid: u32) -> Option<Value> {
    match type_oid {
        INT2 => bytes
            .try_into()
            .ok()
            .map(|bytes| Value::Integer(i16::from_be_bytes(bytes).into())),
        oid::INT4 => bytes
            .try_into()
            .ok()
            .map(|bytes| Value::Integer(i32::from_be_bytes(bytes).into())),
        OID => bytes
            .try_into()
            .ok()
            .map(|bytes| Value::Integer(u32::from_be_bytes(bytes).into())),
        oid::INT8 => bytes
            .try_into()
            .ok()
            .map(|bytes| Value::Integer(i64::from_be_bytes(bytes))),
        FLOAT4 => bytes
            .try_into()
            .ok()
            .map(|bytes| Value::Real(f32::from_be_bytes(bytes).into())),
        oid::FLOAT8 => bytes
            .try_into()
            .ok()
            .map(|bytes| Value::Real(f64::from_be_bytes(bytes))),
        oid::BOOL => bytes.first().map(|byte| Value::Integer((*byte).into())),
        oid::BYTEA => Some(Value::Blob(bytes.to_vec())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_become_values_of_their_type() {
        for (bytes, type_oid, format, expected) in [
            (
                &b"42"[..],
                oid::INT4,
                Format::Text,
                Some(Value::Integer(42)),
            ),
            (b"\0\x2a", INT2, Format::Binary, Some(Value::Integer(42))),
            (
                b"\0\0\0\0\0\0\0\x2a",
                oid::INT8,
                Format::Binary,
                Some(Value::Integer(42)),
            ),
            (b"1.5", oid::NUMERIC, Format::Text, Some(Value::Real(1.5))),
            (b"t", oid::BOOL, Format::Text, Some(Value::Integer(1))),
            (
                b"\\x00ff",
                oid::BYTEA,
                Format::Text,
                Some(Value::Blob(vec![0, 255])),
            ),
            (
                b"x",
                oid::TEXT,
                Format::Binary,
                Some(Value::Text("x".into())),
            ),
            (b"x", oid::INT4, Format::Text, None),
            (b"\\x00f", oid::BYTEA, Format::Text, None),
            (b"\0", oid::INT8, Format::Binary, None),
            (b"\0\x01", oid::NUMERIC, Format::Binary, None),
        ] {
            assert_eq!(
                parameter(bytes, type_oid, Some(format)).ok(),
                expected,
                "{bytes:?} {type_oid}"
            );
        }
    }
}
