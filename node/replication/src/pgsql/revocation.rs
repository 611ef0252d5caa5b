//! Cuts a standby off from its primary, and proves that the standby stays cut off.
//!
//! Only the startup process starts a WAL receiver, with the `primary_conninfo` that the process has
//! read last (`WaitForWALToBecomeAvailable` in `xlogrecovery.c`). The absence of a receiver proves
//! nothing: after a `restore_command`, the process starts a receiver with the old setting, however
//! long ago the reload was. But after two of its waits, the process reads the configuration before
//! starting any receiver. So once the reload has been signalled, either of these states is a proof:
//!
//! - The process sleeps because no source has WAL, and there is no receiver. The process skips that
//!   sleep while calls of the archive take longer than `wal_retrieve_retry_interval`.
//! - The process waits for a receiver that streams from the standby itself. The executor arranges
//!   this state when the archive is slow. Such a receiver only gets bytes that the standby already
//!   has.
//!
//! A standby whose replay is paused, blocked or far behind reaches neither state. Once its receiver
//! has ended, as with the primary's death, these states also have the configuration read first:
//!
//! - The process is paused, and so reads the configuration every second (`recoveryPausesHere`).
//! - The process still waits for the receiver that has ended.
//! - Two whole records are left. The process needs no receiver for them, and reads the configuration
//!   before it applies the second (`PerformWalRecovery`).

use std::time::{Duration, Instant};

use quorumsql_topology::status::pgsql::State;

use super::inspection::Progress;
use super::operations::CONNINFO;
use super::{Pgsql, settings, wal};
use crate::connection::{Row, pause};
use crate::error::ExecutorError;

/// The wait event of the startup process when no source has WAL. The process has ended the WAL
/// receiver before this wait.
pub(super) const NO_SOURCE: &str = "RecoveryRetrieveRetryInterval";
/// The wait event of the startup process while it waits for the WAL receiver.
pub(super) const AWAITS_STREAM: &str = "RecoveryWalStream";
const AWAITS_ARCHIVE: &str = "RestoreCommand";

/// An archive is slow if it still keeps the startup process busy after this time.
const ARCHIVE_PATIENCE: Duration = Duration::from_millis(500);

/// Reads the startup process's wait event. Returns no row on a standby without an archive.
const STARTUP_WAIT: &str = "SELECT wait_event FROM pg_stat_activity \
    WHERE backend_type = 'startup' AND current_setting('restore_command') <> ''";

/// Returns the received LSN of a standby without a receiver, once a pause has had time for the
/// reload. `pg_stat_wal_receiver` would hide a receiver that is connecting. The LSN is NULL after a
/// restart, when `pg_wal` may hold confirmed commits that no function shows.
const FINAL_LSN: &str = "SELECT pg_last_wal_receive_lsn() - '0/0' AS received \
    WHERE pg_last_wal_receive_lsn() IS NOT NULL AND pg_conf_load_time() < now() - interval '2 s' \
    AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'walreceiver')";

impl Pgsql {
    pub(super) async fn revoke(&mut self) -> Result<(), ExecutorError> {
        let conninfo = self.setting(CONNINFO).await?;
        if self.is_own(&conninfo) {
            return Ok(());
        }
        self.set(&[(CONNINFO, "")]).await?;
        if !self.has_slow_archive().await? {
            return Ok(());
        }
        let password = self.certain_source().await?;
        let conninfo = self.conninfo_for(&self.login.server.address, &conninfo, &password)?;
        // The standby has no slot for streaming from itself. A later attachment sets the slot name
        // again.
        (self.set(&[("primary_slot_name", ""), (CONNINFO, &conninfo)])).await
    }

    async fn has_slow_archive(&mut self) -> Result<bool, ExecutorError> {
        let began = Instant::now();
        while let Some(row) = self.connection.rows(STARTUP_WAIT).await?.pop() {
            let wait = row.text("wait_event");
            if wait == NO_SOURCE || began.elapsed() >= ARCHIVE_PATIENCE {
                return Ok(wait == AWAITS_ARCHIVE);
            }
            pause().await;
        }
        Ok(false)
    }

    /// Whether a `primary_conninfo` names this server.
    pub(super) fn is_own(&self, conninfo: &str) -> bool {
        settings::source_address(conninfo).as_ref() == Some(&self.login.server.address)
    }

    /// Whether a standby that has not finished its replay is proven to stay at `progress.received`.
    pub(super) async fn is_revoked_while_held(
        &mut self,
        state: &Row,
        progress: &Progress,
    ) -> Result<bool, ExecutorError> {
        let conninfo = state.text("conninfo");
        let has_no_source = conninfo.is_empty() || self.is_own(conninfo);
        if !has_no_source || State(state).has_receiver() {
            return Ok(false);
        }
        let rereads_first = matches!(state.text("startup_wait"), "RecoveryPause" | AWAITS_STREAM)
            || wal::has_two_records(&mut self.connection, progress.applied, progress.received)
                .await?;
        if !rereads_first {
            return Ok(false);
        }
        match self.connection.rows(FINAL_LSN).await?.pop() {
            Some(row) => Ok(row.number::<u64>("received")? <= progress.received),
            None => Ok(false),
        }
    }

    /// Whether the `state` of a standby is one of the two proofs.
    pub(super) fn is_revoked(&self, state: &Row, is_receiving: bool) -> bool {
        let conninfo = state.text("conninfo");
        match state.text("startup_wait") {
            NO_SOURCE => {
                !State(state).has_receiver() && (conninfo.is_empty() || self.is_own(conninfo))
            }
            AWAITS_STREAM => is_receiving && self.is_own(conninfo),
            _ => false,
        }
    }
}
