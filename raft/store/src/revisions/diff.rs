//! Differences as people see them: column by column, with secrets masked.

use rusqlite::Connection;

use super::delta::{self, Delta};
use super::{RevisionError, current};
use crate::command::{Layer, Value};
use crate::state_machine::row;
use crate::tables::{Schema, TableDescription, is_secret_variable};

/// Shown instead of a secret.
pub const MASK: &str = "********";

/// What MEMORY is compared with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Baseline {
    /// The difference is what a LOAD would change.
    Runtime,
    /// The difference is what a SAVE would change.
    Disk,
    /// RUNTIME as it was then.
    Revision(u64),
}

/// A row that differs.
#[derive(Clone, PartialEq, Debug)]
pub struct RowDiff {
    /// As in tables, e.g. `mysql_servers`.
    pub module: String,
    /// Its table.
    pub table: &'static str,
    /// `+`, `-` or `~`.
    pub op: char,
    /// Its key as text, e.g. `(10, 'db1', 3306)`.
    pub key: String,
    /// The columns that differ; of an added or removed row, those outside the key that do not have their default.
    pub columns: Vec<ColumnDiff>,
}

/// A column of a [`RowDiff`].
#[derive(Clone, PartialEq, Debug)]
pub struct ColumnDiff {
    /// Its name.
    pub name: &'static str,
    /// `None` = the row is added.
    pub old: Option<Value>,
    /// `None` = the row is removed.
    pub new: Option<Value>,
}

/// From `baseline` to MEMORY.
///
/// # Errors
/// As [`RevisionError`].
pub fn diff(
    connection: &Connection,
    modules: &[&str],
    baseline: Baseline,
) -> Result<Vec<RowDiff>, RevisionError> {
    collect(connection, modules, |table| {
        let mut staged = delta::to_memory(
            connection,
            table,
            if baseline == Baseline::Disk {
                Layer::Disk
            } else {
                Layer::Runtime
            },
        )?;
        // LOAD and SAVE never delete a variable.
        staged.retain(|_, pair| pair.new.is_some() || table.name != "global_variables");
        let Baseline::Revision(revision) = baseline else {
            return Ok(staged);
        };
        Ok(delta::chain(
            delta::of_revisions(connection, table, revision, current(connection)?)?
                .into_iter()
                .chain(staged),
        ))
    })
}

/// From RUNTIME at revision `from` to RUNTIME at revision `to`, which may be the earlier one.
///
/// # Errors
/// As [`RevisionError`].
pub fn between(
    connection: &Connection,
    modules: &[&str],
    from: u64,
    to: u64,
) -> Result<Vec<RowDiff>, RevisionError> {
    collect(connection, modules, |table| {
        delta::of_revisions(connection, table, from, to)
    })
}

fn collect(
    connection: &Connection,
    modules: &[&str],
    delta_of: impl Fn(&TableDescription) -> Result<Delta, RevisionError>,
) -> Result<Vec<RowDiff>, RevisionError> {
    let schema = Schema::of(connection)?;
    let mut found = Vec::new();
    for module in schema
        .modules
        .iter()
        .filter(|module| modules.is_empty() || modules.contains(&module.name))
    {
        for table in module.tables.iter().filter_map(|name| schema.table(name)) {
            let pairs = delta_of(table)?
                .into_values()
                .filter(|pair| pair.belongs_to(module));
            found.extend(
                pairs.filter_map(|pair| {
                    RowDiff::new(table, pair.old.as_deref(), pair.new.as_deref())
                }),
            );
        }
    }
    Ok(found)
}

impl RowDiff {
    /// Between two whole rows with the same key, of which one may be absent; `None` = they do not differ.
    #[must_use]
    pub fn new(
        table: &TableDescription,
        old: Option<&[Value]>,
        new: Option<&[Value]>,
    ) -> Option<Self> {
        let op = match (old, new) {
            _ if old == new => return None,
            (None, _) => '+',
            (_, None) => '-',
            _ => '~',
        };
        let (schema, key) = (Schema::newest(), row::key_of(table, new.or(old)?));
        // A name that is not known may be a misspelt one of a secret.
        let is_secret = |name: &str| is_secret_variable(name) || schema.variable(name).is_none();
        let secret_row = table.name == "global_variables"
            && matches!(&key[..], [Value::Text(name)] if is_secret(name));
        let mut columns = Vec::new();
        for (at, column) in table
            .columns
            .iter()
            .enumerate()
            .filter(|(_, column)| !table.primary_key.contains(&column.name))
        {
            let [before, after] = [old, new]
                .map(|row| row.map_or_else(|| column.default_value(), |row| row[at].clone()));
            if before != after {
                let shown = |value| {
                    if secret_row || table.secrets.contains(&column.name) {
                        mask(&value)
                    } else {
                        value
                    }
                };
                columns.push(ColumnDiff {
                    name: column.name,
                    old: old.and(Some(shown(before))),
                    new: new.and(Some(shown(after))),
                });
            }
        }
        Some(Self {
            module: schema.module_of(table, key.first()?)?.key(),
            table: table.name,
            op,
            key: row::key_text(&key),
            columns,
        })
    }
}

/// That there is no secret is shown.
fn mask(value: &Value) -> Value {
    match value {
        Value::Null => Value::Null,
        Value::Text(text) if text.is_empty() => value.clone(),
        _ => Value::Text(MASK.into()),
    }
}
