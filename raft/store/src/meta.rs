//! The single row of `raft_meta`: how far `state.db` has applied the log, and its versions.

use rusqlite::Connection;

use crate::failover;
use crate::integer::{signed, unsigned};

/// The row of `raft_meta`, held in memory during a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Meta {
    /// Term of the last applied entry.
    pub last_term: u64,
    /// Index of the last applied entry.
    pub last_index: u64,
    /// The last applied membership, in the encoding of consensus.
    pub membership: Vec<u8>,
    /// The cluster's UUID; empty until the first entry is applied.
    pub cluster_id: String,
    /// The feature level, which limits the operations that entries may contain.
    pub feature_level: u32,
    /// The schema version, which selects the tables: see [`crate::tables::Schema`].
    pub schema_version: u32,
    /// The current revision of RUNTIME.
    pub runtime_revision: u64,
    /// Index of the last entry that changed RUNTIME rows or node overrides.
    pub runtime_index: u64,
    /// Index of the last entry that changed the failover state.
    pub failover_index: u64,
    /// Index of the last entry that changed rows of admin tables.
    pub last_data_index: u64,
    /// The proposer's batch that contained the entry at `last_data_index`.
    pub(crate) last_batch: u64,
    /// The position in `last_batch` of the entry at `last_data_index`.
    pub(crate) last_batch_position: u32,
}

impl Meta {
    /// Reads the row.
    pub fn read(connection: &Connection) -> rusqlite::Result<Self> {
        let sql = "SELECT last_term, last_index, membership, cluster_id, runtime_revision, runtime_index, last_data_index, last_batch, \
                   last_batch_position, feature_level, schema_version FROM raft_meta WHERE id = 1";
        connection.prepare_cached(sql)?.query_row([], |row| {
            Ok(Self {
                last_term: unsigned(row.get(0)?),
                last_index: unsigned(row.get(1)?),
                membership: row.get(2)?,
                cluster_id: row.get(3)?,
                runtime_revision: unsigned(row.get(4)?),
                runtime_index: unsigned(row.get(5)?),
                failover_index: failover::index(connection, row.get(10)?)?,
                last_data_index: unsigned(row.get(6)?),
                last_batch: unsigned(row.get(7)?),
                last_batch_position: row.get(8)?,
                feature_level: row.get(9)?,
                schema_version: row.get(10)?,
            })
        })
    }

    pub(crate) fn write(&self, connection: &Connection) -> rusqlite::Result<()> {
        let sql = "UPDATE raft_meta SET last_term = ?1, last_index = ?2, membership = ?3, cluster_id = ?4, runtime_revision = ?5, \
                   runtime_index = ?6, last_data_index = ?7, last_batch = ?8, last_batch_position = ?9, feature_level = ?10, \
                   schema_version = ?11 WHERE id = 1";
        connection.prepare_cached(sql)?.execute((
            signed(self.last_term),
            signed(self.last_index),
            &self.membership,
            &self.cluster_id,
            signed(self.runtime_revision),
            signed(self.runtime_index),
            signed(self.last_data_index),
            signed(self.last_batch),
            self.last_batch_position,
            self.feature_level,
            self.schema_version,
        ))?;
        if self.schema_version >= failover::LEVEL {
            connection
                .prepare_cached("UPDATE raft_meta SET failover_index = ?1 WHERE id = 1")?
                .execute([signed(self.failover_index)])?;
        }
        Ok(())
    }
}
