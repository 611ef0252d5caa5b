//! Keeps a served file from undoing what others have written, such as `ctl setup`. A file owns the
//! rows that it names, and in them the columns that it names.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_store::command::{Layer, Value};
use quorumsql_store::discovery;
use quorumsql_store::revisions::RowDiff;
use quorumsql_store::state_machine::row::{key_of, key_text};
use quorumsql_store::tables::Schema;

use super::DocumentPlan;
use crate::{Document, DocumentError, VARIABLES, stored};

/// The most rows that a refusal names.
const MAX_NAMED: usize = 20;

/// The named columns of each row, by table and key.
type Named<'a> = BTreeMap<(&'static str, String), BTreeSet<&'a str>>;

impl DocumentPlan {
    /// Checks the plan for `document`, which follows the version `previous` of the same file.
    ///
    /// # Errors
    /// The plan deletes a row or resets a value that the file never wrote.
    pub fn check_ownership(
        &self,
        previous: &Document,
        document: &Document,
    ) -> Result<(), DocumentError> {
        let is_at_stake = |change: &&RowDiff| change.op != '+' && change.table != VARIABLES;
        let changes: Vec<_> = self.changes.iter().filter(is_at_stake).collect();
        let tables: BTreeSet<_> = changes.iter().map(|change| change.table).collect();
        let written = named(previous, &tables)?;
        let wanted = named(document, &tables)?;
        let describe = |change: &&RowDiff| {
            // Alerts mask whatever stands in quotes.
            let row = format!("{} {}", change.table, change.key.replace('\'', ""));
            let key = (change.table, change.key.clone());
            match (written.get(&key), wanted.get(&key)) {
                (None, None) => (!is_discovered(change)).then_some(row),
                (Some(written), Some(wanted)) => {
                    let columns = change.columns.iter().map(|column| column.name);
                    let reset: Vec<_> = columns
                        .filter(|name| !written.contains(name) && !wanted.contains(name))
                        .collect();
                    (!reset.is_empty()).then(|| format!("{} of {row}", reset.join(" and ")))
                }
                // The file drops a row of its own, or takes one over.
                (Some(_), None) | (None, Some(_)) => None,
            }
        };
        let mut undone: Vec<_> = changes.iter().filter_map(describe).collect();
        if undone.is_empty() {
            return Ok(());
        }
        if undone.len() > MAX_NAMED {
            let more = undone.split_off(MAX_NAMED).len();
            undone.push(format!("and {more} more"));
        }
        let problem = format!(
            "the file would undo what it never wrote: {}. Add that to the file, as quorumsql ctl \
             config get shows it, or undo it with SQL first",
            undone.join("; ")
        );
        Err(DocumentError::refused("", problem))
    }
}

/// Whether a deleted row comes from discovery. Such a row leaves together with its source.
fn is_discovered(change: &RowDiff) -> bool {
    let mark = discovery::comment("");
    change.columns.iter().any(|column| {
        column.name == "comment"
            && matches!(&column.old, Some(Value::Text(text)) if text.starts_with(&mark))
    })
}

/// The rows and columns that `document` names in `tables`.
fn named<'a>(
    document: &'a Document,
    tables: &BTreeSet<&'static str>,
) -> Result<Named<'a>, DocumentError> {
    let mut named = Named::new();
    for table in (tables.iter()).filter_map(|name| Schema::newest().table(name)) {
        // The table fills in the defaults of a key, and gives its values their types.
        let scratch = stored::scratch(table)?;
        let clear = format!("DELETE FROM main.{}", table.name);
        for row in document.tables.get(table.name).into_iter().flatten() {
            if stored::insert(&scratch, table, row).is_ok() {
                let stored = stored::rows(&scratch, table, Layer::Memory)?;
                for whole in stored {
                    let columns = row.keys().map(String::as_str).collect();
                    named.insert((table.name, key_text(&key_of(table, &whole))), columns);
                }
                scratch.execute(&clear, [])?;
            }
        }
    }
    Ok(named)
}
