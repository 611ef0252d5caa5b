//! The leader's checks at COMMIT: no other connection may have changed the rows that the transaction relies on.
//!
//! Without a conflict, the leader proposes all steps as one entry, split into parts if large.

use quorumsql_proto::log as pb;
use quorumsql_store::command::{ClientId, Layer, Rejection};
use quorumsql_store::integer::unsigned;
use quorumsql_store::meta::Meta;
use quorumsql_store::state_machine::row_versions::{self, RowVersion};
use quorumsql_store::state_machine::{StorageError, change, revision_conflict, row, transaction};
use quorumsql_store::tables::Schema;
use rusqlite::{Connection, ErrorCode};

use super::capture::drop_unchanged;

/// How long a staged row counts as a conflict for readers of the runtime table, which does not show the row. The author
/// is expected to LOAD within this time. The conflict then ends, so that a tool that died between COMMIT and LOAD
/// blocks nobody.
const LOAD_EXPECTED_MS: u64 = 30_000;

/// The time at which a connection last read a table or the matching `runtime_*` table.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TableRead {
    /// The applied index at that time.
    pub index: u64,
    /// The connection has been shown all changes of MEMORY up to this index.
    pub shown_index: u64,
}

impl TableRead {
    /// Records a read of `table` in `layer`, at the state that the open transaction of `connection` sees.
    pub fn of(connection: &Connection, table: &str, layer: Layer) -> rusqlite::Result<Self> {
        let index = unsigned(connection.query_row(
            "SELECT last_index FROM main.raft_meta",
            [],
            |row| row.get(0),
        )?);
        let sql = r#"SELECT min(memory_index) - 1 FROM main.dirty WHERE pair = 'mr' AND "table" = ?1 AND memory_index > 0"#;
        let loaded: Option<i64> = if layer == Layer::Runtime {
            connection.query_row(sql, [table], |row| row.get(0))?
        } else {
            None
        };
        Ok(Self {
            index,
            shown_index: loaded.map_or(index, unsigned),
        })
    }
}

/// Describes the conflict that keeps the transaction of `client` from committing, if there is a conflict.
pub(super) fn conflict(
    connection: &Connection,
    meta: &Meta,
    commit: &pb::Commit,
    client: &ClientId,
    now_ms: u64,
) -> rusqlite::Result<Option<String>> {
    if commit.schema_version != meta.schema_version {
        return Ok(Some(
            "the cluster was upgraded during the transaction; retry".into(),
        ));
    }
    if let Some(conflict) = failed_condition(connection, meta, commit)? {
        return Ok(Some(conflict));
    }
    for change in transaction::table_changes(&commit.steps)
        .filter(|change| change.layer() == pb::Layer::Memory)
    {
        let Some(table) = Schema::at(meta.schema_version).table(&change.table) else {
            continue;
        };
        let name = table.name;
        let base = commit.base_index;
        let read = commit.reads.get(name).copied().unwrap_or(pb::TableRead {
            index: base,
            shown_index: base,
        });
        if meta.last_index.saturating_sub(read.index) > row_versions::KEPT_ENTRIES {
            return Ok(Some(format!(
                "this connection read {name} too long ago to tell what has changed; read the table again and retry"
            )));
        }
        for key in change
            .rows
            .iter()
            .flat_map(|row| [&row.old, &row.new])
            .filter_map(|values| change::key_of(table, values))
        {
            let version = row_versions::last_change_by_other_client(
                connection,
                name,
                &row::encode(&key),
                client,
            )?;
            if let Some(RowVersion { index, author, .. }) =
                version.filter(|version| is_unseen(version, read, now_ms))
            {
                let key = row::key_text(&key);
                let author = author.unwrap_or_else(|| "another connection".into());
                return Ok(Some(format!(
                    "row {key} of {name} was changed by {author} at index {index}, which this connection has not seen; read {name} again and retry"
                )));
            }
        }
    }
    Ok(None)
}

fn is_unseen(version: &RowVersion, read: pb::TableRead, now_ms: u64) -> bool {
    version.index > read.index
        || (version.index > read.shown_index && now_ms.abs_diff(version.at_ms) < LOAD_EXPECTED_MS)
}

/// Checks the explicit conditions: the cluster's revision, and the modules that must be unchanged.
pub(super) fn failed_condition(
    connection: &Connection,
    meta: &Meta,
    commit: &pb::Commit,
) -> rusqlite::Result<Option<String>> {
    if let Some(expected) = commit
        .if_revision
        .filter(|expected| *expected != meta.runtime_revision)
    {
        return revision_conflict(connection, "configuration", meta.runtime_revision, expected)
            .map(Some);
    }
    for (module, since) in &commit.unchanged_since {
        let sql = "SELECT max(memory_index, runtime_index) FROM module_state WHERE module = ?1";
        let index = unsigned(
            connection
                .prepare_cached(sql)?
                .query_row([module], |row| row.get(0))?,
        );
        if index > *since {
            return Ok(Some(format!(
                "{module} was changed at index {index}, after this change was planned at index {since}; retry"
            )));
        }
    }
    Ok(None)
}

/// Drops the rows and steps that change nothing, before the steps enter the log.
pub(super) fn effective_steps(mut steps: Vec<pb::Step>) -> Vec<pb::Step> {
    steps.retain_mut(|step| {
        let Some(pb::step::Op::Change(change)) = &mut step.op else {
            return true;
        };
        drop_unchanged(change);
        !change.tables.is_empty()
    });
    steps
}

/// Turns an error from replaying the steps into a conflict. The steps were valid on the draft, so the leader's tables
/// must have changed meanwhile.
pub(super) fn clash(error: StorageError) -> Result<Rejection, StorageError> {
    let reason = match error {
        StorageError::Diverged { reason, .. } => reason,
        StorageError::Sqlite(error)
            if error.sqlite_error_code() == Some(ErrorCode::ConstraintViolation) =>
        {
            error.to_string()
        }
        error => return Err(error),
    };
    Ok(Rejection::conflict(format!(
        "the transaction clashes with a change of another connection: {reason}; retry"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_unseen_after_the_read_or_while_its_load_is_expected() {
        let read = pb::TableRead {
            index: 20,
            shown_index: 10,
        };
        for (index, age_ms, expected) in [
            (10, 0, false),
            (11, 0, true),
            (20, LOAD_EXPECTED_MS - 1, true),
            (20, LOAD_EXPECTED_MS, false),
            (21, LOAD_EXPECTED_MS, true),
        ] {
            assert_eq!(
                is_unseen(
                    &RowVersion {
                        index,
                        author: None,
                        at_ms: 5
                    },
                    read,
                    5 + age_ms
                ),
                expected,
                "{index} {age_ms}"
            );
        }
    }
}
