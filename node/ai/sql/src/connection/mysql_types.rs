//! MySQL's column definitions, and the values and parameters of its binary protocol.

use quorumsql_wire::mysql::column::{flag, kind};
use quorumsql_wire::mysql::params::Value as Binary;
use quorumsql_wire::mysql::writer::Put;
use quorumsql_wire::mysql::{Reader, WireError};
use serde_json::Value;

use crate::rows::{Encoding, Field};

/// The collation of binary strings.
const BINARY_COLLATION: u16 = 63;

/// The column type of MySQL 9's vectors.
const VECTOR: u8 = 242;

const ENUM_FLAG: u16 = 0x100;
const SET_FLAG: u16 = 0x800;

/// The part of a column definition that is needed to decode a row of the binary protocol.
#[derive(Clone, Copy, Debug)]
pub(super) struct ColumnType {
    kind: u8,
    flags: u16,
    decimals: u8,
}

/// Reads a column definition.
pub(super) fn decode_column(payload: &[u8]) -> Result<(Field, ColumnType), WireError> {
    let mut reader = Reader::new(payload);
    for what in ["catalog", "schema", "table", "original table"] {
        reader.lenenc_bytes(what)?;
    }
    let name = String::from_utf8_lossy(reader.lenenc_bytes("name")?).into_owned();
    reader.lenenc_bytes("original name")?;
    reader.lenenc("length of the fixed fields")?;
    let is_binary = reader.u16("collation")? == BINARY_COLLATION;
    reader.u32("length")?;
    let column = ColumnType {
        kind: reader.u8("type")?,
        flags: reader.u16("flags")?,
        decimals: reader.u8("decimals")?,
    };
    let (type_name, encoding) = column.describe(is_binary);
    let field = Field {
        name,
        type_name: type_name.into(),
        encoding,
    };
    Ok((field, column))
}

impl ColumnType {
    fn describe(self, is_binary: bool) -> (&'static str, Encoding) {
        match self.kind {
            kind::TINY => ("tinyint", Encoding::Integer),
            kind::SHORT => ("smallint", Encoding::Integer),
            kind::INT24 => ("mediumint", Encoding::Integer),
            kind::LONG => ("int", Encoding::Integer),
            kind::LONGLONG => ("bigint", Encoding::Integer),
            kind::YEAR => ("year", Encoding::Integer),
            kind::FLOAT => ("float", Encoding::Float),
            kind::DOUBLE => ("double", Encoding::Float),
            0 | kind::NEWDECIMAL => ("decimal", Encoding::Text),
            kind::NULL => ("null", Encoding::Text),
            kind::DATE => ("date", Encoding::Text),
            kind::TIME => ("time", Encoding::Text),
            kind::DATETIME => ("datetime", Encoding::Text),
            kind::TIMESTAMP => ("timestamp", Encoding::Text),
            kind::BIT => ("bit", Encoding::Bits),
            kind::JSON => ("json", Encoding::Json),
            kind::GEOMETRY => ("geometry", Encoding::Binary),
            VECTOR => ("vector", Encoding::Vector),
            _ if self.flags & ENUM_FLAG != 0 => ("enum", Encoding::Text),
            _ if self.flags & SET_FLAG != 0 => ("set", Encoding::Text),
            kind::TINY_BLOB..=kind::BLOB if is_binary => ("blob", Encoding::Binary),
            kind::TINY_BLOB..=kind::BLOB => ("text", Encoding::Text),
            _ if is_binary => ("varbinary", Encoding::Binary),
            kind::STRING => ("char", Encoding::Text),
            _ => ("varchar", Encoding::Text),
        }
    }

    /// The size of a number in the binary protocol. All other values begin with their length.
    pub(super) fn fixed_size(self) -> Option<usize> {
        match self.kind {
            kind::TINY => Some(1),
            kind::SHORT | kind::YEAR => Some(2),
            kind::INT24 | kind::LONG | kind::FLOAT => Some(4),
            kind::LONGLONG | kind::DOUBLE => Some(8),
            _ => None,
        }
    }

    pub(super) fn is_temporal(self) -> bool {
        matches!(
            self.kind,
            kind::DATE | kind::TIME | kind::DATETIME | kind::TIMESTAMP
        )
    }

    /// A number or a time of the binary protocol, as the text protocol would have sent it.
    pub(super) fn to_text(self, bytes: &[u8]) -> Result<Vec<u8>, WireError> {
        let is_unsigned = self.flags & flag::UNSIGNED != 0;
        let value = Binary::decode(self.kind, is_unsigned, &mut Reader::new(bytes))?;
        let mut text = value.to_text().unwrap_or_default();
        if !self.is_temporal() || self.kind == kind::DATE {
            return Ok(text);
        }
        if !text.contains(&b':') {
            text.extend(b" 00:00:00");
        }
        // More than 6 decimals means that the number is not fixed.
        if (1..=6).contains(&self.decimals) {
            let point = text.iter().position(|byte| *byte == b'.');
            let end = point.unwrap_or(text.len()) + 1 + usize::from(self.decimals);
            text.extend(point.is_none().then_some(b'.'));
            text.resize(end, b'0');
        }
        Ok(text)
    }
}

/// Appends the parameters of a COM_STMT_EXECUTE.
pub(super) fn put_parameters(parameters: &[Value], out: &mut Vec<u8>) {
    if parameters.is_empty() {
        return;
    }
    let nulls = out.len();
    out.resize(nulls + parameters.len().div_ceil(8), 0);
    // This flag says that the parameters' types follow.
    out.u8(1);
    let mut values = Vec::new();
    for (at, parameter) in parameters.iter().enumerate() {
        let flags = if parameter.is_u64() && !parameter.is_i64() {
            0x80
        } else {
            0
        };
        let kind = put_value(parameter, &mut values);
        if kind == kind::NULL {
            out[nulls + at / 8] |= 1 << (at % 8);
        }
        out.extend([kind, flags]);
    }
    out.extend(values);
}

/// Appends one parameter's value, and returns its type.
fn put_value(parameter: &Value, out: &mut Vec<u8>) -> u8 {
    let signed = parameter.as_i64().or(parameter.as_bool().map(i64::from));
    if let Some(bits) = signed.map(i64::cast_unsigned).or(parameter.as_u64()) {
        out.u64(bits);
        kind::LONGLONG
    } else if let Some(number) = parameter.as_f64() {
        out.u64(number.to_bits());
        kind::DOUBLE
    } else if let Some(text) = parameter.as_str() {
        out.lenenc_bytes(text.as_bytes());
        kind::VAR_STRING
    } else {
        kind::NULL
    }
}
