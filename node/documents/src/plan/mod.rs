//! Plans the statements that give the cluster a document's rows.

mod discovered;
mod ownership;

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_store::command::{Layer, TableRows, Value};
use quorumsql_store::revisions::RowDiff;
use quorumsql_store::secrets::{MASK, unmask_keys};
use quorumsql_store::tables::{
    ModuleDescription, Schema, TableDescription, is_secret_variable, needs_upgrade,
};

use super::stored::{self, StoredRow};
use super::{Document, DocumentError, MEMBERS, VARIABLES, is_loadable_variable, is_node_variable};
use crate::password_hashes::is_hash_of;
use crate::spelling;

/// The rows in one statement. Even for the widest table, this stays far below SQLite's limit on
/// parameters.
const ROWS_PER_STATEMENT: usize = 200;

/// The values of a primary key, ordered as SQLite orders them.
pub type Key = Vec<(i64, String)>;
/// The stored rows of one table.
pub type RowsByKey = BTreeMap<Key, StoredRow>;

/// How a document is to be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Goal {
    /// The document's tables get exactly the document's rows, in MEMORY and RUNTIME.
    Apply,
    /// The document's rows are added to the existing rows in MEMORY (`LOAD … FROM CONFIG`).
    Stage,
}

/// The changes that lead from the stored rows to a document's rows.
#[derive(Debug, Default)]
pub struct DocumentPlan {
    /// The modules that the document names.
    pub modules: Vec<String>,
    /// The changes of RUNTIME.
    pub changes: Vec<RowDiff>,
    /// Staged edits in MEMORY that the statements undo, because the LOAD would otherwise publish
    /// them.
    pub discarded: Vec<RowDiff>,
    /// The statements for MEMORY, with their parameters.
    pub statements: Vec<(String, Vec<Value>)>,
    /// New users for which the document gives no password.
    pub without_password: Vec<String>,
    /// The tables that lose all their rows in RUNTIME.
    pub emptied: Vec<&'static str>,
}

impl DocumentPlan {
    /// Plans the changes. `read` gives the rows of a table, and must read all tables from one state
    /// of the cluster.
    pub fn new(
        schema: &'static Schema,
        document: &Document,
        goal: Goal,
        read: impl Fn(&'static TableDescription, Layer) -> rusqlite::Result<Vec<StoredRow>>,
    ) -> Result<Self, DocumentError> {
        check_names(schema, document)?;
        let mut plan = Self::default();
        for module in schema
            .modules
            .iter()
            .filter(|module| document.names(module))
        {
            plan.modules.push(module.name.to_owned());
            for table in module.tables.iter().filter_map(|name| schema.table(name)) {
                let layer = |layer| read(table, layer).map(|rows| by_key(module, table, rows));
                let base = layer(if goal == Goal::Apply {
                    Layer::Runtime
                } else {
                    Layer::Memory
                })?;
                let stays = goal == Goal::Apply && !document.tables.contains_key(table.name);
                let mut wanted = if stays {
                    base.clone()
                } else {
                    RowsByKey::new()
                };
                for (key, mut row) in by_key(module, table, given_rows(document, table)?) {
                    keep_secrets(table, &mut row, base.get(&key))?;
                    if let Some(stored) = base.get(&key) {
                        spelling::keep_stored(table, &mut row, stored);
                    }
                    if table
                        .position("password")
                        .is_some_and(|at| row[at] == Value::Null)
                        && !base.contains_key(&key)
                    {
                        plan.without_password.push(format!(
                            "{} ('{}')",
                            table.name,
                            stored::text(&row[0]).unwrap_or_default()
                        ));
                    }
                    wanted.insert(key, row);
                }
                match goal {
                    Goal::Apply => {
                        let rows = [&base, &wanted];
                        let kept = discovered::rows_to_keep(schema, document, table, rows, &read)?;
                        wanted.extend(kept);
                        if wanted.is_empty() && !base.is_empty() {
                            plan.emptied.push(table.name);
                        }
                        plan.compare(table, &base, &layer(Layer::Memory)?, &wanted);
                    }
                    Goal::Stage => plan.write(table, &wanted.into_values().collect::<Vec<_>>()),
                }
            }
        }
        Ok(plan)
    }

    /// The warning about [`Self::without_password`].
    pub fn password_warning(&self) -> Option<String> {
        let others = match self.without_password.len() {
            0 | 1 => String::new(),
            all => format!(" (and {} more)", all - 1),
        };
        Some(format!(
            "new user without a password, as whom anybody can log in: {}{others}; `password: \"\"` says that it is meant",
            self.without_password.first()?
        ))
    }

    fn compare(
        &mut self,
        table: &'static TableDescription,
        base: &RowsByKey,
        memory: &RowsByKey,
        wanted: &RowsByKey,
    ) {
        let mut deleted = Vec::new();
        let mut written = Vec::new();
        let positions = table.key_positions();
        for key in base
            .keys()
            .chain(memory.keys())
            .chain(wanted.keys())
            .collect::<BTreeSet<_>>()
        {
            let [base, memory, wanted] =
                [base, memory, wanted].map(|rows| rows.get(key).map(Vec::as_slice));
            self.changes.extend(RowDiff::new(table, base, wanted));
            if memory == wanted {
                continue;
            }
            self.discarded.extend(RowDiff::new(table, base, memory));
            match wanted {
                Some(row) => written.push(row.to_vec()),
                None => deleted.extend(memory.map(|row| {
                    positions
                        .iter()
                        .map(|at| row[*at].clone())
                        .collect::<StoredRow>()
                })),
            }
        }
        let name = table.name;
        let key = table.primary_key.join(", ");
        self.batch(&deleted, |values| {
            format!("DELETE FROM main.{name} WHERE ({key}) IN (SELECT * FROM (VALUES {values}))")
        });
        self.write(table, &written);
    }

    fn write(&mut self, table: &TableDescription, rows: &[StoredRow]) {
        self.batch(rows, |values| {
            format!(
                "REPLACE INTO main.{} ({}) VALUES {values}",
                table.name,
                table.column_list()
            )
        });
    }

    fn batch(&mut self, rows: &[StoredRow], statement: impl Fn(String) -> String) {
        for rows in rows.chunks(ROWS_PER_STATEMENT) {
            let marks = format!("({})", vec!["?"; rows[0].len()].join(","));
            self.statements
                .push((statement(vec![marks; rows.len()].join(",")), rows.concat()));
        }
    }
}

/// The rows in the form that a validator takes.
pub fn table_rows(table: &TableDescription, rows: &RowsByKey) -> TableRows {
    let columns = table.columns.iter().map(|column| column.name.into());
    TableRows {
        table: table.name.into(),
        columns: columns.collect(),
        rows: rows.values().cloned().collect(),
    }
}

fn check_names(schema: &Schema, document: &Document) -> Result<(), DocumentError> {
    for name in document.tables.keys() {
        check_table(schema, name).map_err(|problem| DocumentError::refused(name, problem))?;
    }
    document.variables.iter().try_for_each(|(name, value)| {
        check_variable(schema, name, value).map_err(|problem| DocumentError::refused(name, problem))
    })
}

fn check_table(schema: &Schema, table: &str) -> Result<(), String> {
    let has = |schema: &Schema| {
        let mut modules = schema.modules.iter();
        modules.any(|module| module.tables.contains(&table))
    };
    match table {
        MEMBERS => Err(format!(
            "{MEMBERS} follows the cluster's members and cannot be part of a document"
        )),
        _ if has(schema) => Ok(()),
        _ if has(Schema::newest()) => Err(needs_upgrade(&format!("table {table}"))),
        _ => Err(format!("no such configuration table: {table}")),
    }
}

fn check_variable(schema: &Schema, name: &str, value: &str) -> Result<(), String> {
    schema.check_variable(name, value)?;
    if !is_loadable_variable(name) {
        return Err(format!("{name} belongs to no module of this version"));
    }
    if is_node_variable(name) {
        return Err(format!(
            "{name} cannot be part of a document: each node has its own, see its configuration file"
        ));
    }
    Ok(())
}

fn given_rows(
    document: &Document,
    table: &'static TableDescription,
) -> Result<Vec<StoredRow>, DocumentError> {
    if table.name == VARIABLES {
        return Ok(document
            .variables
            .iter()
            .map(|(name, value)| vec![Value::Text(name.clone()), Value::Text(value.clone())])
            .collect());
    }
    document
        .tables
        .get(table.name)
        .map_or(Ok(Vec::new()), |rows| stored::complete(table, rows))
}

/// The `rows` that belong to `module`, by primary key.
pub fn by_key(
    module: &ModuleDescription,
    table: &TableDescription,
    rows: Vec<StoredRow>,
) -> RowsByKey {
    let positions = table.key_positions();
    let part = |value: &Value| match value {
        Value::Integer(number) => (*number, String::new()),
        other => (i64::MAX, stored::text(other).unwrap_or_default()),
    };
    let keyed = rows.into_iter().map(|row| {
        (
            positions.iter().map(|at| part(&row[*at])).collect::<Key>(),
            row,
        )
    });
    keyed
        .filter(|(key, _)| {
            module
                .variable_prefix
                .is_none_or(|prefix| key[0].1.starts_with(prefix))
        })
        .collect()
}

/// Keeps a stored secret if the document has the mask, or a clear text whose hash the cluster
/// stores. An omitted password is also kept: only `""` opens an account to everybody.
fn keep_secrets(
    table: &TableDescription,
    row: &mut StoredRow,
    present: Option<&StoredRow>,
) -> Result<(), DocumentError> {
    let name = stored::text(&row[0]).unwrap_or_default();
    let secrets = if table.name == VARIABLES && is_secret_variable(&name) {
        &["variable_value"]
    } else {
        table.secrets
    };
    let is_hashed = table
        .position("backend")
        .is_some_and(|at| row[at] == Value::Integer(0));
    unmask_attributes(table, row, present)?;
    // A reference may replace an omitted password, but a reference must not vanish without a
    // replacement.
    let omits_password = table
        .position("password")
        .is_some_and(|at| row[at] == Value::Null);
    let has_reference = |row: &StoredRow| {
        let attributes = table
            .position("attributes")
            .and_then(|at| stored::text(&row[at]));
        let attributes = serde_json::from_str(&attributes.unwrap_or_default());
        attributes.is_ok_and(|it: serde_json::Value| it.get("password_ref").is_some())
    };
    let gives_reference = has_reference(row);
    for (column, at) in secrets
        .iter()
        .filter_map(|column| Some((*column, table.position(column)?)))
    {
        let present = present.map(|present| &present[at]);
        let keeps = match (&row[at], present) {
            (Value::Null, Some(_)) => column == "password" && !gives_reference,
            (Value::Text(given), _) if given == MASK || given == stored::KEEP => true,
            // `UNHEX()` stores a blob, whereas a document has only texts.
            (Value::Text(given), Some(blob @ Value::Blob(_))) => {
                stored::text(blob).as_ref() == Some(given)
            }
            (Value::Text(given), Some(Value::Text(hash))) => {
                is_hashed && given != hash && is_hash_of(table.name, column, hash, given)
            }
            _ => false,
        };
        if keeps {
            let missing = || {
                DocumentError::refused(
                    table.name,
                    format!(
                        "{} ('{name}'): {column} is {MASK}, but a new row needs the value",
                        table.name
                    ),
                )
            };
            row[at] = present.ok_or_else(missing)?.clone();
        }
    }
    if omits_password && present.is_some_and(has_reference) && !has_reference(row) {
        let why = format!(
            "{} ('{name}'): the row would lose its password_ref and have no password; give one of them",
            table.name
        );
        return Err(DocumentError::refused(table.name, why));
    }
    Ok(())
}

/// Gives the masked keys of a user's `attributes` their stored values.
fn unmask_attributes(
    table: &TableDescription,
    row: &mut StoredRow,
    present: Option<&StoredRow>,
) -> Result<(), DocumentError> {
    for column in table.secrets {
        let Some(at) = table.position(column) else {
            continue;
        };
        let text = |row: &StoredRow| stored::text(&row[at]).unwrap_or_default();
        let stored = present.map(text).unwrap_or_default();
        match unmask_keys(column, &text(row), &stored) {
            Ok(Some(whole)) => row[at] = Value::Text(whole),
            Ok(None) => {}
            Err(key) => {
                let name = stored::text(&row[0]).unwrap_or_default();
                let why = format!(
                    "{} ('{name}'): {key} in {column} is {MASK}, but the cluster has no value for it",
                    table.name
                );
                return Err(DocumentError::refused(table.name, why));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod export_tests;
#[cfg(test)]
mod tests;
