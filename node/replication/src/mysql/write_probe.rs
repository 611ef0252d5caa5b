//! Checks by a write of the executor's own whether a primary can still add to its binary log.
//!
//! A write to a full binary log waits for room (MySQL's manual, "How MySQL Handles a Full Disk"). So
//! the probe is a barrier that is left running, and later inspections look for it.

use std::time::Duration;

use quorumsql_errors::ServerErrorKind;
use quorumsql_servers::probe::ProbeConnector;

use super::Mysql;
use crate::error::ExecutorError;

/// How long an inspection waits for the probe.
const PATIENCE: Duration = Duration::from_millis(100);

impl Mysql {
    pub(super) async fn cannot_log(
        &mut self,
        connector: &ProbeConnector,
    ) -> Result<bool, ExecutorError> {
        // The probe would queue behind a commit that waits for a replica.
        if self.flushes.has_recent_commit() || self.status().await?.commits_wait() {
            return Ok(false);
        }
        if let Some(id) = self.pending_probe {
            let sql = format!(
                "SELECT LOWER(state) AS state FROM information_schema.processlist WHERE id = {id}"
            );
            if let Some(probe) = self.connection.rows(&sql).await?.pop() {
                return Ok(!probe.text("state").ends_with("lock")
                    && !self.waits_for_large_commit().await?);
            }
            self.pending_probe = None;
        }
        let mut own = self.open_for_barrier(connector).await?;
        let id = own
            .row("SELECT CONNECTION_ID() AS id")
            .await?
            .number("id")?;
        // A former leader has lost its main session, so it fails here and writes nothing.
        if !self.variables(&[]).await?.is_writable() {
            return Ok(false);
        }
        match tokio::time::timeout(PATIENCE, own.try_rows(self.dialect.barrier())).await {
            Ok(Ok(_)) => Ok(false),
            Ok(Err(error)) => Ok(matches!(
                error.server_kind(),
                Some(ServerErrorKind::DiskFull | ServerErrorKind::WriteFailed)
            )),
            Err(_) => {
                self.pending_probe = Some(id);
                Ok(false)
            }
        }
    }

    /// Whether a large commit explains the wait, and no session says that it waits for space. Only
    /// an account with `PROCESS` sees either.
    async fn waits_for_large_commit(&mut self) -> Result<bool, ExecutorError> {
        let may_be_large =
            (self.pending_commit().await?).is_some_and(|flush| flush.progress.is_none());
        let sql = "SELECT id FROM information_schema.processlist WHERE state LIKE 'Waiting for % space' LIMIT 1";
        Ok(may_be_large && self.connection.rows(sql).await?.is_empty())
    }
}
