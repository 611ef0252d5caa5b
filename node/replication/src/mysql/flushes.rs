//! Reads the evidence that a primary's redo log or binary log waits for the disk.
//!
//! The redo log has status counters. The binary log has none that tell of a pending write, so its
//! evidence is a small transaction that stays in its commit, which only `PROCESS` shows.
//!
//! No statement here takes a lock of the logs, as `SHOW BINARY LOGS` would. None reads the column
//! `info` of the process list, for which MariaDB creates a temporary table on disk.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use quorumsql_topology::Position;
use quorumsql_topology::promotion::{Inspection, Log, PendingFlush};

use super::Mysql;
use super::dialect::Dialect;
use super::inspection::by_name;
use crate::connection::Row;
use crate::error::ExecutorError;

const COUNTERS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Innodb_lsn_current', \
    'Innodb_lsn_flushed', 'Innodb_os_log_fsyncs', 'Innodb_os_log_pending_fsyncs', \
    'Innodb_os_log_pending_writes', 'Innodb_os_log_written')";

/// Whether MariaDB flushes the redo of open transactions promptly. With a long timeout, unflushed
/// redo is normal while a lock keeps every transaction from its commit.
const FLUSHES_OFTEN: &str = "SELECT @@global.innodb_flush_log_at_timeout <= 3 AS flushes_often";

/// The other accounts' statements that have run for two seconds, the longest first.
const SLOW_SESSIONS: &str = "SELECT id, LOWER(state) AS state FROM information_schema.processlist \
    WHERE time >= 2 AND command NOT IN ('Sleep', 'Daemon', 'Binlog Dump', 'Binlog Dump GTID') \
    AND user NOT IN ('system user', SUBSTRING_INDEX(USER(), '@', 1)) ORDER BY time DESC LIMIT 10000";

const TRANSACTIONS: &str = "SELECT trx_mysql_thread_id AS id, trx_rows_modified AS changes, \
    trx_query LIKE 'COMMIT%' AS is_commit FROM information_schema.innodb_trx \
    WHERE trx_rows_modified > 0 LIMIT 10000";

/// The states of a session in its commit: MySQL's, and then MariaDB's. A wait for a lock or for a
/// replica has a state of its own (`stage_…` in `sql/mysqld.cc` of both products).
const COMMITTING: [&str; 3] = ["waiting for handler commit", "commit", "commit implicit"];
/// MariaDB's state during the statement `COMMIT`, and during some others.
const STARTING: &str = "starting";

/// The most changed rows of a small transaction. A commit copies all its changes to the binary log
/// while other commits wait, which takes a large transaction minutes on a sound disk. The servers
/// show no size in bytes; this many rows of MySQL's default `max_allowed_packet` are 1 GiB.
const MAX_CHANGES: u64 = 16;

/// How long a commit counts as recent. This is less than the nodes wait before they report a stall.
const RECENT: Duration = Duration::from_secs(3);

/// The state of an executor session's search for pending flushes.
#[derive(Default)]
pub(super) struct FlushSearch {
    /// The position at the last inspection.
    applied: Option<Position>,
    /// The session whose commit was the last evidence about the binary log.
    committer: Option<u64>,
    /// When an inspection has last found a new position.
    committed_at: Option<Instant>,
}

impl FlushSearch {
    pub(super) fn has_recent_commit(&self) -> bool {
        self.committed_at.is_some_and(|at| at.elapsed() < RECENT)
    }
}

impl Mysql {
    pub(super) async fn pending_flushes(
        &mut self,
        inspection: &Inspection,
    ) -> Result<Vec<PendingFlush>, ExecutorError> {
        let before = self.flushes.applied.replace(inspection.applied.clone());
        let has_committed = before.is_some_and(|before| before != inspection.applied);
        if has_committed {
            self.flushes.committed_at = Some(Instant::now());
        }
        if has_committed || !inspection.is_writable {
            return Ok(Vec::new());
        }
        let redo = self.pending_redo().await?.map(|progress| PendingFlush {
            log: Log::Redo,
            progress: Some(progress),
        });
        // One commit that waits for a replica holds up the later ones in their commit.
        let binary = if inspection.commits_wait {
            None
        } else {
            self.pending_commit().await?
        };
        self.flushes.committer = binary.and_then(|flush| flush.progress);
        Ok(redo.into_iter().chain(binary).collect())
    }

    async fn pending_redo(&mut self) -> Result<Option<u64>, ExecutorError> {
        let counters = by_name(&self.connection.rows(COUNTERS).await?, "value");
        let progress = redo_progress(self.dialect, &counters);
        if progress.is_some() && self.dialect == Dialect::Mariadb {
            let setting = self.connection.row(FLUSHES_OFTEN).await?;
            return Ok(progress.filter(|_| setting.is_on("flushes_often")));
        }
        Ok(progress)
    }

    pub(super) async fn pending_commit(&mut self) -> Result<Option<PendingFlush>, ExecutorError> {
        let sessions = self.connection.rows_if_allowed(SLOW_SESSIONS).await?;
        let may_commit = |session: &Row| {
            let state = session.text("state");
            state == STARTING || COMMITTING.contains(&state)
        };
        if !sessions.iter().any(may_commit) {
            return Ok(None);
        }
        let transactions = self.connection.rows_if_allowed(TRANSACTIONS).await?;
        Ok(binary_flush(
            &sessions,
            &transactions,
            self.flushes.committer,
        ))
    }
}

/// A number that changes when the redo log's flush advances; `None` if nothing is pending.
fn redo_progress(dialect: Dialect, counters: &Row) -> Option<u64> {
    let counter = |name| counters.number::<u64>(name).ok();
    match dialect {
        Dialect::Mariadb => {
            let flushed = counter("innodb_lsn_flushed")?;
            (counter("innodb_lsn_current")? > flushed).then_some(flushed)
        }
        // Writes can still reach the page cache while an fsync hangs.
        Dialect::Mysql if counter("innodb_os_log_pending_fsyncs")? > 0 => {
            counter("innodb_os_log_fsyncs")
        }
        Dialect::Mysql if counter("innodb_os_log_pending_writes")? > 0 => {
            counter("innodb_os_log_written")
        }
        Dialect::Mysql => None,
    }
}

/// The pending flush of the binary log, if a session is slow to commit. Its progress is the id of
/// such a session: `earlier` if that is still there, or else the oldest. The progress is unknown if
/// a large commit could explain the wait.
fn binary_flush(
    sessions: &[Row],
    transactions: &[Row],
    earlier: Option<u64>,
) -> Option<PendingFlush> {
    let transactions: HashMap<_, _> = transactions
        .iter()
        .map(|transaction| (transaction.text("id"), transaction))
        .collect();
    let mut committers = Vec::new();
    let mut may_be_large = false;
    for session in sessions {
        let state = session.text("state");
        let transaction = transactions.get(session.text("id"));
        let runs_commit = transaction.is_some_and(|transaction| transaction.is_on("is_commit"));
        let is_committing = COMMITTING.contains(&state) || state == STARTING && runs_commit;
        if is_committing {
            committers.push(session.number("id").ok()?);
        }
        may_be_large |= match transaction {
            // Many statements commit implicitly, so a large transaction counts in every state.
            Some(transaction) => transaction.number::<u64>("changes").ok()? > MAX_CHANGES,
            // The size of a change outside InnoDB is unknown.
            None => is_committing || state == "query end",
        };
    }
    let same = earlier.filter(|earlier| committers.contains(earlier));
    let committer = same.or(committers.first().copied())?;
    Some(PendingFlush {
        log: Log::Binary,
        progress: (!may_be_large).then_some(committer),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pending_redo_has_progress() {
        let mariadb = |current| {
            let counters = [("innodb_lsn_current", current), ("innodb_lsn_flushed", "7")];
            redo_progress(Dialect::Mariadb, &Row::from_iter(counters))
        };
        assert_eq!([mariadb("7"), mariadb("9")], [None, Some(7)]);
        let mysql = |fsyncs, writes| {
            let counters = [
                ("innodb_os_log_pending_fsyncs", fsyncs),
                ("innodb_os_log_pending_writes", writes),
                ("innodb_os_log_fsyncs", "5"),
                ("innodb_os_log_written", "4096"),
            ];
            redo_progress(Dialect::Mysql, &Row::from_iter(counters))
        };
        assert_eq!(mysql("0", "0"), None);
        assert_eq!(mysql("1", "1"), Some(5));
        assert_eq!(mysql("0", "1"), Some(4096));
    }

    #[test]
    fn a_lock_and_a_large_commit_are_no_evidence() {
        // Each session has its state, its changed rows, and whether its statement is COMMIT.
        let found = |all: &[(&str, &str, &str)], earlier| {
            let mut sessions = Vec::new();
            let mut transactions = Vec::new();
            for (&(state, changes, is_commit), id) in all.iter().zip(["1", "2"]) {
                sessions.push(Row::from_iter([("id", id), ("state", state)]));
                if changes != "0" {
                    let columns = [("id", id), ("changes", changes), ("is_commit", is_commit)];
                    transactions.push(Row::from_iter(columns));
                }
            }
            binary_flush(&sessions, &transactions, earlier).map(|flush| flush.progress)
        };
        let small = ("commit", "1", "0");
        assert_eq!(found(&[small, small], None), Some(Some(1)));
        assert_eq!(found(&[small, small], Some(2)), Some(Some(2)));
        assert_eq!(
            found(&[("updating", "0", "0"), small], Some(1)),
            Some(Some(2))
        );
        assert_eq!(found(&[("starting", "1", "1")], None), Some(Some(1)));
        assert_eq!(found(&[("starting", "1", "0")], None), None);
        assert_eq!(found(&[("waiting for commit lock", "1", "1")], None), None);
        assert_eq!(found(&[("waiting for backup lock", "1", "1")], None), None);
        assert_eq!(
            found(&[small, ("starting", "900000", "0")], Some(1)),
            Some(None)
        );
        assert_eq!(found(&[small, ("commit", "0", "0")], Some(1)), Some(None));
    }
}
