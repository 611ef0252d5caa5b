//! Warns of a REPLACE that loses values. Guides set hostgroup attributes one by one with `INSERT OR REPLACE`, and each
//! statement silently undoes the previous statement.

use quorumsql_proto::log as pb;
use quorumsql_store::command::Value;
use quorumsql_store::state_machine::row;
use quorumsql_store::tables::Schema;

/// Most warnings of one statement.
const MAX_WARNINGS: usize = 16;

/// Returns a warning for each row of `*_hostgroup_attributes` in which columns return to the default.
pub(super) fn blanked_columns(change: &pb::Change, schema: &Schema) -> Vec<String> {
    let tables = change
        .tables
        .iter()
        .filter(|table| table.table.ends_with("_hostgroup_attributes"));
    let pairs = tables.flat_map(|table| {
        table
            .rows
            .windows(2)
            .map(move |pair| (&table.table, &pair[0], &pair[1]))
    });
    // A REPLACE is captured as a delete and an insert.
    let replaced =
        pairs.filter(|(_, deleted, inserted)| deleted.new.is_empty() && inserted.old.is_empty());
    let warnings = replaced.filter_map(|(table, deleted, inserted)| {
        let old = row::from_proto(&deleted.old);
        let new = row::from_proto(&inserted.new);
        let cells = schema.table(table)?.columns.iter().zip(old.iter().zip(&new));
        let lost: Vec<_> =
            cells.filter(|(column, (old, new))| old != new && **new == column.default_value()).map(|(column, _)| column.name).collect();
        let Value::Integer(hostgroup) = old.first().filter(|_| !lost.is_empty())? else { return None };
        Some(format!("{table} ({hostgroup}): REPLACE has set {} back to the default; UPDATE changes single columns", lost.join(", ")))
    });
    warnings.take(MAX_WARNINGS).collect()
}
