//! Formats plans and revisions as text.

use quorumsql_proto::admin::{
    Changes, ColumnChange, CommitResponse, Revision, RowChange, TableChanges,
};

use crate::{columns, line};

pub(super) fn commit(done: &CommitResponse) -> String {
    let outcome = if done.committed {
        "committed as revision"
    } else {
        "nothing committed; the cluster is at revision"
    };
    format!(
        "{}{outcome} {}\n",
        changes(done.changes.as_ref()),
        done.revision
    )
}

pub(crate) fn changes(changes: Option<&Changes>) -> String {
    let text: String = changes
        .iter()
        .flat_map(|changes| &changes.tables)
        .map(table)
        .collect();
    if text.is_empty() {
        "no differences\n".into()
    } else {
        text
    }
}

fn table(changes: &TableChanges) -> String {
    let TableChanges {
        table,
        inserted,
        updated,
        deleted,
        rows,
    } = changes;
    let counts = [
        (inserted, "added"),
        (updated, "changed"),
        (deleted, "removed"),
    ]
    .into_iter()
    .filter(|(count, _)| **count > 0);
    let counts: Vec<_> = counts
        .map(|(count, what)| format!("{count} {what}"))
        .collect();
    let mut text = format!("{table}: {}\n", counts.join(", "));
    text.extend(rows.iter().map(row));
    match ((inserted + updated + deleted) as usize).saturating_sub(rows.len()) {
        0 => text,
        more => format!("{text}  and {more} more\n"),
    }
}

fn row(change: &RowChange) -> String {
    let column = |ColumnChange { name, old, new }: &ColumnChange| match change.op.as_str() {
        "~" => format!(
            "  {name}: {} -> {}",
            value(old.as_deref()),
            value(new.as_deref())
        ),
        _ => format!("  {name}={}", value(new.as_deref().or(old.as_deref()))),
    };
    let columns: String = change.columns.iter().map(column).collect();
    line(&format!("  {} {}{columns}", change.op, change.key))
}

fn value(text: Option<&str>) -> String {
    match text {
        None => "NULL".into(),
        Some(number) if number.parse::<i64>().is_ok() => number.to_owned(),
        // Escaping every quote would make attributes hard to read.
        Some(json) if is_json_object(json) => json.to_owned(),
        Some(text) => format!("{text:?}"),
    }
}

fn is_json_object(text: &str) -> bool {
    serde_json::from_str(text).is_ok_and(|value: serde_json::Value| value.is_object())
}

pub(super) fn history(revisions: &[Revision]) -> String {
    columns(
        &[
            "revision",
            "time",
            "by",
            "node",
            "modules",
            "statement",
            "comment",
        ],
        revisions.iter().map(cells),
    )
}

pub(super) fn revision(revision: &Revision) -> String {
    let Revision {
        revision: number,
        time,
        actor,
        client_addr,
        statement,
        comment,
        ..
    } = revision;
    let comment = if comment.is_empty() {
        String::new()
    } else {
        format!(" ({comment})")
    };
    let head =
        format!("revision {number} at {time} by {actor}@{client_addr}: {statement}{comment}");
    line(&head) + &changes(revision.changes.as_ref()) + "\n"
}

fn cells(revision: &Revision) -> Vec<String> {
    let Revision {
        revision,
        time,
        actor,
        client_addr,
        node_id,
        modules,
        statement,
        comment,
        ..
    } = revision.clone();
    vec![
        revision.to_string(),
        time,
        format!("{actor}@{client_addr}"),
        node_id.to_string(),
        modules.join(","),
        statement,
        comment,
    ]
}
