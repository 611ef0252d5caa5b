//! Keeps discovered servers when a document is applied. Such servers belong to their source, so a
//! document that omits them must not remove them, least of all the writer.

use quorumsql_store::command::{Layer, Value};
use quorumsql_store::discovery::comment;
use quorumsql_store::tables::{Schema, TableDescription};

use super::RowsByKey;
use crate::stored::{self, StoredRow};
use crate::{Document, DocumentError};

/// The tables of discovery sources, each with the column of the source's name.
const SOURCES: [(&str, &str); 2] = [
    ("discovery_sources", "name"),
    ("mysql_aws_aurora_hostgroups", "domain_name"),
];

/// The discovered rows of `base` whose source stays active after the document, except servers that
/// are already `wanted`. Empty unless `table` is a table of servers.
pub(super) fn rows_to_keep(
    schema: &'static Schema,
    document: &Document,
    table: &TableDescription,
    [base, wanted]: [&RowsByKey; 2],
    read: impl Fn(&'static TableDescription, Layer) -> rusqlite::Result<Vec<StoredRow>>,
) -> Result<RowsByKey, DocumentError> {
    if !matches!(table.name, "mysql_servers" | "pgsql_servers") {
        return Ok(RowsByKey::new());
    }
    let mut comments = Vec::new();
    for (sources, name) in SOURCES {
        let Some(sources) = schema.table(sources) else {
            continue;
        };
        let rows = match document.tables.get(sources.name) {
            Some(rows) => stored::complete(sources, rows)?,
            None => read(sources, Layer::Runtime)?,
        };
        let is_active = |row: &&StoredRow| cell(sources, row, "active") == Some(&Value::Integer(1));
        let names = rows.iter().filter(is_active);
        let names = names.filter_map(|row| stored::text(cell(sources, row, name)?));
        comments.extend(names.map(|name| Value::Text(comment(&name))));
    }
    let mut kept = base.clone();
    // A key is the hostgroup, the host and the port.
    kept.retain(|key, row| {
        cell(table, row, "comment").is_some_and(|it| comments.contains(it))
            && wanted.keys().all(|other| other[1..] != key[1..])
    });
    Ok(kept)
}

fn cell<'a>(table: &TableDescription, row: &'a StoredRow, column: &str) -> Option<&'a Value> {
    row.get(table.position(column)?)
}
