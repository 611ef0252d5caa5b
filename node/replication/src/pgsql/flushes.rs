//! Reads the evidence that a primary's WAL waits for the disk.

use quorumsql_topology::promotion::{Log, PendingFlush};

use super::Pgsql;
use crate::error::ExecutorError;

/// Returns a row while WAL is unflushed, and a process writes it, syncs it, or waits for the lock
/// under which that is done. A commit that waits for a standby shows `SyncRep` instead, and is
/// flushed by then (manual, "Wait Event Types"). Version 17 has changed the case of these names.
const PENDING: &str = "SELECT flushed - '0/0' AS flushed FROM pg_current_wal_flush_lsn() AS flushed \
    WHERE flushed < pg_current_wal_insert_lsn() AND EXISTS (SELECT FROM pg_stat_activity \
    WHERE wait_event_type IN ('IO', 'LWLock') AND lower(wait_event) IN ('walwrite', 'walsync'))";

impl Pgsql {
    pub(super) async fn pending_flushes(
        &mut self,
        in_recovery: bool,
    ) -> Result<Vec<PendingFlush>, ExecutorError> {
        if in_recovery {
            return Ok(Vec::new());
        }
        let Some(row) = self.connection.rows(PENDING).await?.pop() else {
            return Ok(Vec::new());
        };
        Ok(vec![PendingFlush {
            log: Log::Wal,
            progress: Some(row.number("flushed")?),
        }])
    }
}
