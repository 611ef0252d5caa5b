//! Converts rows between SQLite, protobuf and their canonical bytes, and reads and writes them by
//! key.

use std::collections::HashMap;
use std::sync::LazyLock;

use quorumsql_proto::log as pb;
use rusqlite::types::{Assign, ValueRef};
use rusqlite::{Connection, OptionalExtension, ToSql, params_from_iter};

use super::schema::LAYERS;
use crate::command::{Layer, Value};
use crate::tables::{Schema, TableDescription, newest_level};

/// Values in the order of a table's columns.
pub type Row = Vec<Value>;

impl ToSql for Value {
    fn to_sql(&self, target: Assign<'_>) -> rusqlite::Result<()> {
        let value = match self {
            Self::Null => ValueRef::Null,
            Self::Integer(value) => ValueRef::Integer(*value),
            Self::Real(value) => ValueRef::Real(*value),
            Self::Text(value) => ValueRef::Text(value.as_bytes()),
            Self::Blob(value) => ValueRef::Blob(value),
        };
        value.to_sql(target)
    }
}

/// Copies a value from SQLite. Text that is not UTF-8 is an error.
pub(crate) fn value_of(value: ValueRef<'_>) -> Result<Value, std::str::Utf8Error> {
    Ok(match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(value) => Value::Integer(value),
        ValueRef::Real(value) => Value::Real(value),
        ValueRef::Text(bytes) => Value::Text(std::str::from_utf8(bytes)?.to_string()),
        ValueRef::Blob(bytes) => Value::Blob(bytes.to_vec()),
    })
}

/// The columns `from..from + count` of a result row.
pub fn values_of(row: &rusqlite::Row<'_>, from: usize, count: usize) -> rusqlite::Result<Row> {
    (from..from + count)
        .map(|position| {
            value_of(row.get_ref(position)?)
                .map_err(|error| rusqlite::Error::Utf8Error(position, error))
        })
        .collect()
}

/// Converts a row to its protobuf form.
pub fn to_proto(row: &[Value]) -> Vec<pb::Value> {
    use pb::value::Kind;
    row.iter()
        .map(|value| pb::Value {
            kind: match value {
                Value::Null => None,
                Value::Integer(value) => Some(Kind::Integer(*value)),
                Value::Real(value) => Some(Kind::Real(*value)),
                Value::Text(value) => Some(Kind::Text(value.clone())),
                Value::Blob(value) => Some(Kind::Blob(value.clone().into())),
            },
        })
        .collect()
}

/// Converts a row from its protobuf form.
pub fn from_proto(row: &[pb::Value]) -> Row {
    use pb::value::Kind;
    row.iter()
        .map(|value| match &value.kind {
            None => Value::Null,
            Some(Kind::Integer(value)) => Value::Integer(*value),
            Some(Kind::Real(value)) => Value::Real(*value),
            Some(Kind::Text(value)) => Value::Text(value.clone()),
            Some(Kind::Blob(value)) => Value::Blob(value.to_vec()),
        })
        .collect()
}

/// Encodes a row or key in its canonical bytes. These bytes are hashed and stored, so the format
/// must never change.
///
/// Each value is a tag (0 NULL, 1 INTEGER, 2 REAL, 3 TEXT, 4 BLOB), followed by 8 big-endian bytes
/// for a number, or by a 4-byte big-endian length and the bytes for a text or blob.
pub fn encode(row: &[Value]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(row.len() * 12);
    for value in row {
        match value {
            Value::Null => bytes.push(0),
            Value::Integer(value) => {
                bytes.push(1);
                bytes.extend_from_slice(&value.to_be_bytes());
            }
            Value::Real(value) => {
                bytes.push(2);
                bytes.extend_from_slice(&value.to_bits().to_be_bytes());
            }
            Value::Text(value) => encode_bytes(&mut bytes, 3, value.as_bytes()),
            Value::Blob(value) => encode_bytes(&mut bytes, 4, value),
        }
    }
    bytes
}

fn encode_bytes(bytes: &mut Vec<u8>, tag: u8, value: &[u8]) {
    bytes.push(tag);
    // The length always fits: SQLite limits values to 2^30 bytes, and a change is below 64 MiB.
    bytes.extend_from_slice(&u32::try_from(value.len()).unwrap_or(u32::MAX).to_be_bytes());
    bytes.extend_from_slice(value);
}

/// Reads what [`encode`] wrote; `None` for anything else.
pub(crate) fn decode(mut bytes: &[u8]) -> Option<Row> {
    let mut row = Row::new();
    while let Some((tag, rest)) = bytes.split_first() {
        let (value, rest) = match tag {
            0 => (Value::Null, rest),
            1 => rest
                .split_first_chunk()
                .map(|(raw, rest)| (Value::Integer(i64::from_be_bytes(*raw)), rest))?,
            2 => rest
                .split_first_chunk()
                .map(|(raw, rest)| (Value::Real(f64::from_bits(u64::from_be_bytes(*raw))), rest))?,
            3 | 4 => {
                let (raw, rest) = rest.split_first_chunk()?;
                let (value, rest) = rest.split_at_checked(u32::from_be_bytes(*raw) as usize)?;
                let value = if *tag == 3 {
                    Value::Text(String::from_utf8(value.to_vec()).ok()?)
                } else {
                    Value::Blob(value.to_vec())
                };
                (value, rest)
            }
            _ => return None,
        };
        row.push(value);
        bytes = rest;
    }
    Some(row)
}

/// Whether two rows are stored identically. Reals are compared by their bits.
pub fn same(left: &[Value], right: &[Value]) -> bool {
    left.len() == right.len()
        && left.iter().zip(right).all(|pair| match pair {
            (Value::Real(left), Value::Real(right)) => left.to_bits() == right.to_bits(),
            (left, right) => left == right,
        })
}

/// Like [`same`], for rows that may be absent.
pub(crate) fn same_or_absent(left: Option<&Row>, right: Option<&Row>) -> bool {
    match (left, right) {
        (Some(left), Some(right)) => same(left, right),
        (left, right) => left.is_none() && right.is_none(),
    }
}

/// Formats a key for messages: `(10, 'db1', 3306)`.
pub fn key_text(key: &[Value]) -> String {
    let values: Vec<String> = key
        .iter()
        .map(|value| match value {
            Value::Null => "NULL".into(),
            Value::Integer(value) => value.to_string(),
            Value::Real(value) => value.to_string(),
            Value::Text(value) => format!("'{value}'"),
            Value::Blob(value) => format!("blob of {} bytes", value.len()),
        })
        .collect();
    format!("({})", values.join(", "))
}

/// The statements for one table in one layer.
#[derive(Debug)]
struct Statements {
    select: String,
    select_all: String,
    insert: String,
    update: String,
    delete: String,
    key: Vec<usize>,
}

/// A table's name, column count and layer. Columns are only ever added, so their count identifies
/// the table's version.
type Layout = (&'static str, usize, Layer);

static STATEMENTS: LazyLock<HashMap<Layout, Statements>> = LazyLock::new(|| {
    let schemas = (0..=newest_level()).map(Schema::at);
    let layouts = schemas
        .flat_map(|schema| &schema.tables)
        .flat_map(|table| LAYERS.map(|layer| (table, layer)));
    let mut all = HashMap::new();
    for (table, layer) in layouts {
        all.entry((table.name, table.columns.len(), layer))
            .or_insert_with(|| Statements::new(table, layer));
    }
    all
});

impl Statements {
    fn new(table: &TableDescription, layer: Layer) -> Self {
        let name = table.physical(layer);
        let columns = table.column_list();
        let count = table.columns.len();
        let values: Vec<String> = (1..=count).map(|n| format!("?{n}")).collect();
        let assignments: Vec<String> = table
            .columns
            .iter()
            .zip(&values)
            .map(|(column, value)| format!("{} = {value}", column.name))
            .collect();
        let by_key = |first: usize| -> String {
            let terms: Vec<String> = table
                .primary_key
                .iter()
                .enumerate()
                .map(|(n, column)| format!("{column} IS ?{}", first + n))
                .collect();
            terms.join(" AND ")
        };
        Self {
            select: format!("SELECT {columns} FROM {name} WHERE {}", by_key(1)),
            select_all: format!(
                "SELECT {columns} FROM {name} ORDER BY {}",
                table.primary_key.join(", ")
            ),
            insert: format!(
                "INSERT INTO {name} ({columns}) VALUES ({})",
                values.join(", ")
            ),
            update: format!(
                "UPDATE {name} SET {} WHERE {}",
                assignments.join(", "),
                by_key(count + 1)
            ),
            delete: format!("DELETE FROM {name} WHERE {}", by_key(1)),
            key: table.key_positions(),
        }
    }

    fn of(table: &TableDescription, layer: Layer) -> &'static Self {
        &STATEMENTS[&(table.name, table.columns.len(), layer)]
    }
}

/// The key of a full row.
pub fn key_of(table: &TableDescription, row: &[Value]) -> Row {
    Statements::of(table, Layer::Memory)
        .key
        .iter()
        .map(|position| row[*position].clone())
        .collect()
}

pub(crate) fn fetch(
    connection: &Connection,
    table: &TableDescription,
    layer: Layer,
    key: &[Value],
) -> rusqlite::Result<Option<Row>> {
    let mut statement = connection.prepare_cached(&Statements::of(table, layer).select)?;
    statement
        .query_row(params_from_iter(key), |row| {
            values_of(row, 0, table.columns.len())
        })
        .optional()
}

/// All rows in key order.
pub fn fetch_all(
    connection: &Connection,
    table: &TableDescription,
    layer: Layer,
) -> rusqlite::Result<Vec<Row>> {
    let mut statement = connection.prepare_cached(&Statements::of(table, layer).select_all)?;
    statement
        .query_map([], |row| values_of(row, 0, table.columns.len()))?
        .collect()
}

/// Calls `work` with every row, in key order; one row is in memory at a time.
pub(crate) fn for_each(
    connection: &Connection,
    table: &TableDescription,
    layer: Layer,
    mut work: impl FnMut(&[Value]),
) -> rusqlite::Result<()> {
    let mut statement = connection.prepare_cached(&Statements::of(table, layer).select_all)?;
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        work(&values_of(row, 0, table.columns.len())?);
    }
    Ok(())
}

pub(crate) fn insert(
    connection: &Connection,
    table: &TableDescription,
    layer: Layer,
    row: &[Value],
) -> rusqlite::Result<usize> {
    connection
        .prepare_cached(&Statements::of(table, layer).insert)?
        .execute(params_from_iter(row))
}

pub(crate) fn update(
    connection: &Connection,
    table: &TableDescription,
    layer: Layer,
    key: &[Value],
    row: &[Value],
) -> rusqlite::Result<usize> {
    connection
        .prepare_cached(&Statements::of(table, layer).update)?
        .execute(params_from_iter(row.iter().chain(key)))
}

pub(crate) fn delete(
    connection: &Connection,
    table: &TableDescription,
    layer: Layer,
    key: &[Value],
) -> rusqlite::Result<usize> {
    connection
        .prepare_cached(&Statements::of(table, layer).delete)?
        .execute(params_from_iter(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canonical_bytes_and_protobuf_give_the_row_back() {
        let row = vec![
            Value::Null,
            Value::Integer(-1),
            Value::Real(0.5),
            Value::Text("ä".into()),
            Value::Blob(vec![0, 255]),
        ];
        let bytes = encode(&row);
        assert_eq!(bytes[..10], [0, 1, 255, 255, 255, 255, 255, 255, 255, 255]);
        assert_eq!(decode(&bytes), Some(row.clone()));
        assert_eq!(from_proto(&to_proto(&row)), row);
        for cut in 1..bytes.len() {
            assert_ne!(decode(&bytes[..cut]), Some(row.clone()));
        }
        assert_eq!(decode(&[9]), None);
        assert_eq!(key_text(&row), "(NULL, -1, 0.5, 'ä', blob of 2 bytes)");
    }
}
