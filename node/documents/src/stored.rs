//! Converts between documents and rows as the tables store them.

use quorumsql_store::command::{Layer, Value};
use quorumsql_store::secrets::{MASK, mask};
use quorumsql_store::tables::{
    ColumnDescription, ModuleDescription, NEW_CLUSTER_VALUES, Schema, TableDescription,
    is_secret_variable,
};
use rusqlite::ffi::{SQLITE_CONSTRAINT_PRIMARYKEY, SQLITE_CONSTRAINT_UNIQUE};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::{Cell, Document, DocumentError, MEMBERS, Row, VARIABLES, is_node_variable, spelling};

/// The value into which [`complete`] turns the mask. The value is valid JSON, as the check of
/// `attributes` requires.
pub(super) const KEEP: &str = "\"********\"";

/// All columns, in the order of the table.
pub type StoredRow = Vec<Value>;

/// Reads the rows of `table` in `layer`, ordered by key.
pub fn rows(
    connection: &Connection,
    table: &TableDescription,
    layer: Layer,
) -> rusqlite::Result<Vec<StoredRow>> {
    let sql = format!(
        "SELECT {} FROM main.{} ORDER BY {}",
        table.column_list(),
        table.physical(layer),
        table.primary_key.join(", ")
    );
    let mut statement = connection.prepare(&sql)?;
    let width = statement.column_count();
    statement
        .query_map([], |row| {
            (0..width)
                .map(|at| row.get_ref(at).map(Value::from_sql_lossy))
                .collect()
        })?
        .collect()
}

pub(crate) fn cell(found: ValueRef<'_>) -> Cell {
    text(&Value::from_sql_lossy(found))
}

/// A value as text. The only blobs in configuration tables are `caching_sha2` hashes, which are
/// ASCII.
pub fn text(value: &Value) -> Cell {
    match value {
        Value::Null => None,
        Value::Integer(number) => Some(number.to_string()),
        Value::Real(number) => Some(number.to_string()),
        Value::Text(text) => Some(text.clone()),
        Value::Blob(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
    }
}

pub(super) fn is_integer(column: &ColumnDescription) -> bool {
    column.kind.contains("INT")
}

/// The rows as the table would store them. An empty copy of the table supplies types and defaults,
/// and checks values and keys.
///
/// # Errors
/// The table refuses a row.
pub fn complete(
    table: &'static TableDescription,
    rows: &[Row],
) -> Result<Vec<StoredRow>, DocumentError> {
    let scratch = scratch(table)?;
    for (row, number) in rows.iter().zip(1..) {
        insert(&scratch, table, row).map_err(|problem| DocumentError::Row {
            table: table.name,
            number,
            problem: problem.to_string(),
        })?;
    }
    Ok(self::rows(&scratch, table, Layer::Memory)?)
}

/// An empty copy of `table`.
pub(crate) fn scratch(table: &TableDescription) -> rusqlite::Result<Connection> {
    let scratch = Connection::open_in_memory()?;
    scratch.execute_batch(&format!("BEGIN; {}", table.ddl(Layer::Memory)))?;
    Ok(scratch)
}

/// Why a table refuses a row.
#[derive(thiserror::Error, Debug)]
pub(crate) enum RowError {
    /// Another row has the same key.
    #[error("{0}")]
    Duplicate(String),
    #[error("{0}")]
    Invalid(String),
}

impl From<rusqlite::Error> for RowError {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error().map(|error| error.extended_code.get()) {
            Some(SQLITE_CONSTRAINT_PRIMARYKEY | SQLITE_CONSTRAINT_UNIQUE) => {
                Self::Duplicate(error.to_string())
            }
            _ => Self::Invalid(error.to_string()),
        }
    }
}

/// Adds `row` to the [`scratch`] copy of `table`.
pub(crate) fn insert(
    scratch: &Connection,
    table: &TableDescription,
    row: &Row,
) -> Result<(), RowError> {
    // Require the key: an id that SQLite assigns would depend on the row's position in the file.
    if row.is_empty()
        || (table.autoincrement && !matches!(row.get(table.primary_key[0]), Some(Some(_))))
    {
        return Err(RowError::Invalid(format!(
            "{} is missing",
            table.primary_key[0]
        )));
    }
    let mut names = Vec::new();
    let mut values = Vec::new();
    for (name, cell) in row {
        let column = table.column(name).ok_or_else(|| {
            RowError::Invalid(format!(
                "no column {name}; there are {}",
                table.column_list()
            ))
        })?;
        names.push(column.name);
        values.push(match cell.as_deref() {
            Some(MASK) if table.secrets.contains(&column.name) => Some(KEEP),
            Some(text) if is_integer(column) => {
                let number = spelling::number(text);
                if number.parse::<i64>().is_err() {
                    return Err(RowError::Invalid(format!("{name} must be an integer")));
                }
                Some(number)
            }
            Some(text) => spelling::word(column, text).or(Some(text)),
            None => None,
        });
    }
    let sql = format!(
        "INSERT INTO {} ({}) VALUES ({})",
        table.name,
        names.join(", "),
        vec!["?"; names.len()].join(", ")
    );
    scratch
        .prepare_cached(&sql)
        .and_then(|mut insert| insert.execute(params_from_iter(values)))
        .map(drop)
        .map_err(RowError::from)
}

impl Document {
    /// Builds the document of `modules` from the rows that `read` gives for each table.
    pub fn read<E>(
        schema: &'static Schema,
        modules: &[&ModuleDescription],
        read: impl Fn(&'static TableDescription) -> Result<Vec<StoredRow>, E>,
    ) -> Result<Self, E> {
        let mut document = Self::default();
        for table in schema.tables.iter().filter(|table| {
            modules
                .iter()
                .any(|module| module.tables.contains(&table.name))
        }) {
            let rows = read(table)?.into_iter();
            if table.name == VARIABLES {
                let pairs = rows.filter_map(|row| text(&row[0]).zip(text(&row[1])));
                document.variables = pairs
                    .filter(|(name, _)| schema.variable(name).is_some() && !is_node_variable(name))
                    .collect();
            } else if table.name != MEMBERS {
                let named = |row: StoredRow| {
                    table
                        .columns
                        .iter()
                        .map(|column| column.name.to_owned())
                        .zip(row.iter().map(text))
                        .collect()
                };
                document
                    .tables
                    .insert(table.name.to_owned(), rows.map(named).collect());
            }
        }
        document.restrict(modules);
        Ok(document)
    }

    /// Drops empty tables, and the variables and non-key columns that have their default.
    pub fn drop_defaults(&mut self, schema: &Schema) {
        self.variables.retain(|name, value| {
            // New and upgraded clusters differ in these, so a file must name them to rebuild either.
            let depends_on_age = NEW_CLUSTER_VALUES.iter().any(|(other, _)| other == name);
            depends_on_age
                || schema
                    .variable(name)
                    .is_none_or(|variable| variable.default != value)
        });
        self.tables.retain(|_, rows| !rows.is_empty());
        for (table, rows) in &mut self.tables {
            let Some(table) = schema.table(table) else {
                continue;
            };
            let columns = table
                .columns
                .iter()
                .filter(|column| !table.primary_key.contains(&column.name));
            let defaults: Row = columns
                .map(|column| (column.name.to_owned(), text(&column.default_value())))
                .collect();
            rows.iter_mut()
                .for_each(|row| row.retain(|name, cell| defaults.get(name) != Some(cell)));
        }
    }

    /// Replaces secrets by the mask, which a plan reads as "keep the present value".
    pub fn mask(&mut self) {
        for secret in self.secrets() {
            *secret.value = mask(secret.column, secret.value);
        }
    }

    /// The secret variables, and the secret columns that are not NULL.
    pub(crate) fn secrets(&mut self) -> Vec<Secret<'_>> {
        let mut found = Vec::new();
        for (owner, value) in &mut self.variables {
            if is_secret_variable(owner) {
                found.push(Secret {
                    owner,
                    row: None,
                    column: "variable_value",
                    value,
                });
            }
        }
        for (owner, rows) in &mut self.tables {
            let table = Schema::newest().table(owner);
            let columns = table.map(|table| table.secrets).unwrap_or_default();
            for (row, number) in rows.iter_mut().zip(1..) {
                for (column, cell) in row {
                    if let Some(value) = cell.as_mut().filter(|_| columns.contains(&&**column)) {
                        found.push(Secret {
                            owner,
                            row: Some(number),
                            column,
                            value,
                        });
                    }
                }
            }
        }
        found
    }
}

/// A secret value of a document.
pub(crate) struct Secret<'a> {
    /// The table or the variable.
    pub(crate) owner: &'a str,
    /// The position in the table, counted from 1.
    pub(crate) row: Option<usize>,
    pub(crate) column: &'a str,
    pub(crate) value: &'a mut String,
}
