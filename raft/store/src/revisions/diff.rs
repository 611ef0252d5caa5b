//! Differences for display: column by column, with secrets masked.

use rusqlite::Connection;

use super::delta::{self, Delta};
use super::{RevisionError, current};
use crate::command::{Layer, Value};
use crate::secrets::{self, MASK};
use crate::state_machine::row;
use crate::tables::{Schema, TableDescription, is_secret_variable};

/// The state that MEMORY is compared with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Baseline {
    /// RUNTIME: the difference is what a LOAD would change.
    Runtime,
    /// DISK: the difference is what a SAVE would change.
    Disk,
    /// RUNTIME at this revision.
    Revision(u64),
}

/// A row that differs.
#[derive(Clone, PartialEq, Debug)]
pub struct RowDiff {
    /// The module's key, e.g. `mysql_servers`.
    pub module: String,
    /// The row's table.
    pub table: &'static str,
    /// `+` (added), `-` (removed) or `~` (changed).
    pub op: char,
    /// The row's key as text, e.g. `(10, 'db1', 3306)`.
    pub key: String,
    /// The columns that differ. For an added or removed row, the non-key columns whose value is not
    /// the default.
    pub columns: Vec<ColumnDiff>,
}

/// A column of a [`RowDiff`].
#[derive(Clone, PartialEq, Debug)]
pub struct ColumnDiff {
    /// The column's name.
    pub name: &'static str,
    /// The old value; `None` = the row is added.
    pub old: Option<Value>,
    /// The new value; `None` = the row is removed.
    pub new: Option<Value>,
}

/// The difference from `baseline` to MEMORY.
///
/// # Errors
/// The revision is not in the history, or SQLite fails.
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

/// The difference in RUNTIME from revision `from` to revision `to`. `to` may be the earlier one.
///
/// # Errors
/// A revision is not in the history, or SQLite fails.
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
                .filter(|pair| module.owns(pair.key.first()));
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
    /// Compares two whole rows with the same key, one of which may be absent. `None` = the rows are
    /// equal.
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
        let schema = Schema::newest();
        let key = row::key_of(table, new.or(old)?);
        // An unknown name may be a secret variable's name, misspelt.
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
                    if !secret_row && !table.secrets.contains(&column.name) {
                        value
                    } else {
                        mask(column.name, &value)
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

fn mask(column: &str, value: &Value) -> Value {
    match value {
        Value::Null => Value::Null,
        Value::Text(text) => Value::Text(secrets::mask(column, text)),
        _ => Value::Text(MASK.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_attributes_are_shown_without_their_secrets() {
        let table = Schema::newest().table("pgsql_users").expect("a table");
        let at = table.position("attributes").expect("a column");
        let old: Vec<_> = (table.columns.iter())
            .map(|column| column.default_value())
            .collect();
        for (attributes, shown) in [
            (
                r#"{"additional_password": "6869", "read_consistency": "strong"}"#,
                r#"{"additional_password":"********","read_consistency":"strong"}"#,
            ),
            (r#"{"pasword": {"old": "hi"}}"#, r#"{"pasword":"********"}"#),
            (r#"{"sharing": "never", "additional_password": "68"#, MASK),
            (r#"["hi"]"#, MASK),
        ] {
            let mut new = old.clone();
            new[at] = Value::Text(attributes.into());
            let diff = RowDiff::new(table, Some(&old), Some(&new)).expect("a difference");
            assert_eq!(diff.columns[0].new, Some(Value::Text(shown.into())));
        }
    }
}
