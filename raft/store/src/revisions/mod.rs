//! Reads the history of RUNTIME, and the differences between layers and revisions.
//!
//! These functions read several tables, so call them inside one transaction. An empty list of
//! `modules` means all modules. The cost grows with the number of changes, not with the size of the
//! tables.

mod delta;
mod diff;
mod rollback;

use rusqlite::Connection;

use crate::integer::{signed, unsigned};
pub use crate::secrets::MASK;
pub use delta::rows_at;
pub use diff::{Baseline, ColumnDiff, RowDiff, between, diff};
pub use rollback::{RollbackPlan, plan as plan_rollback};

/// Why history cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum RevisionError {
    /// The revision was pruned, or does not exist yet.
    #[error("revision {revision} is not in the history, which reaches from {oldest} to {newest}")]
    Unknown {
        /// The requested revision.
        revision: u64,
        /// The oldest revision whose rows are known.
        oldest: u64,
        /// The current revision.
        newest: u64,
    },
    /// SQLite failed.
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
}

/// One change of RUNTIME.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Revision {
    /// The revision's number.
    pub revision: u64,
    /// The log index of the entry that made the revision.
    pub index: u64,
    /// Milliseconds since 1970, by the leader's clock.
    pub at_ms: u64,
    /// The node to which the client was connected.
    pub node: u64,
    /// Admin account.
    pub actor: String,
    /// Address of the client.
    pub client_addr: String,
    /// `mysql`, `pgsql`, `grpc`, `web` or `internal`.
    pub channel: String,
    /// The LOAD, or the statements of its transaction; secrets are masked.
    pub statement: String,
    /// The changed modules, joined by commas.
    pub modules: String,
    /// `COMMENT '…'`.
    pub comment: String,
    /// The info text that the client received.
    pub result: String,
    /// The hash of all RUNTIME rows after the revision. Revisions with equal rows have equal
    /// hashes.
    pub hash: String,
}

/// The newest revision.
///
/// # Errors
/// SQLite fails.
pub fn current(connection: &Connection) -> rusqlite::Result<u64> {
    connection
        .query_row("SELECT runtime_revision FROM main.raft_meta", [], |row| {
            row.get(0)
        })
        .map(unsigned)
}

/// The newest `limit` revisions above `after` that changed `module` (`MYSQL USERS`), newest first.
///
/// # Errors
/// SQLite fails.
pub fn history(
    connection: &Connection,
    module: Option<&str>,
    after: u64,
    limit: u32,
) -> rusqlite::Result<Vec<Revision>> {
    let sql = r#"SELECT revision, "index", at_ms, node, actor, client_addr, channel, statement, modules, reason, result, lower(hex(hash_after))
                 FROM main.config_history WHERE revision > ?2 AND (?1 IS NULL OR instr(',' || modules || ',', ',' || ?1 || ','))
                 ORDER BY revision DESC LIMIT ?3"#;
    let mut statement = connection.prepare(sql)?;
    let found = statement.query_map((module, signed(after), limit), |row| {
        Ok(Revision {
            revision: unsigned(row.get(0)?),
            index: unsigned(row.get(1)?),
            at_ms: unsigned(row.get(2)?),
            node: unsigned(row.get(3)?),
            actor: row.get(4)?,
            client_addr: row.get(5)?,
            channel: row.get(6)?,
            statement: row.get(7)?,
            modules: row.get(8)?,
            comment: row.get(9)?,
            result: row.get(10)?,
            hash: row.get(11)?,
        })
    })?;
    found.collect()
}

/// Refuses a revision whose rows cannot be reconstructed. Revision 0 is the empty state before the
/// cluster's first entry.
///
/// # Errors
/// The revision is not in the history, or SQLite fails.
pub fn check_known(connection: &Connection, revision: u64) -> Result<(), RevisionError> {
    let sql = "SELECT coalesce(min(revision), 1) - 1 FROM main.config_history";
    let oldest = unsigned(connection.query_row(sql, [], |row| row.get(0))?);
    let newest = current(connection)?;
    if (oldest..=newest).contains(&revision) {
        Ok(())
    } else {
        Err(RevisionError::Unknown {
            revision,
            oldest: oldest.max(1),
            newest,
        })
    }
}
