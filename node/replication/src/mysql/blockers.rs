//! Finds the sessions that a replica's applier, or a statement of the executor, waits for.
//!
//! `PROCESS` shows who waits and for which kind of lock, but not who holds the lock: a backup's
//! session looks like any idle session. So the suspects are ordered by likelihood.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::{Duration, Instant};

use quorumsql_config::Protocol;
use quorumsql_errors::ServerErrorKind;
use quorumsql_servers::pool::ConnectError;
use quorumsql_topology::Position;
use quorumsql_topology::promotion::{Backlog, Blocker, Hold, Inspection, LongStatement};
use quorumsql_wire::sql::MysqlCommand;

use super::Mysql;
use super::dialect::Dialect;
use super::inspection::Channel;
use crate::connection::{Connection, Row, pause};
use crate::error::ExecutorError;
use crate::statements::{MAX_READ, MAX_STATEMENTS, long_statements};

/// The shortest time between two searches for blockers. InnoDB refreshes its list of transactions
/// only after 100 ms without a reader.
const LOOK_INTERVAL: Duration = Duration::from_millis(150);
/// How long a lock conflict counts as a sign of a blocker. The executor retries the statement
/// sooner than that.
const LOCKOUT_AGE: Duration = Duration::from_secs(2);
/// How long the executor waits for killed sessions to end.
const PATIENCE: Duration = Duration::from_millis(500);
/// A session that has been in one state for fewer seconds is probably a pool's or a monitor's.
const MIN_SECONDS: u64 = 2;
/// The most suspects that an inspection lists.
const MAX_SUSPECTS: usize = 1024;

const APPLIERS: &str =
    "SELECT id, state FROM information_schema.processlist WHERE user = 'system user'";
const TRANSACTIONS: &str = "SELECT trx_mysql_thread_id AS id, trx_state AS state, \
    trx_lock_structs AS locks FROM information_schema.innodb_trx LIMIT 10000";
const CLIENTS: &str = "SELECT id, user, SUBSTRING_INDEX(host, ':', 1) AS host, command, time, state \
    FROM information_schema.processlist \
    WHERE user NOT IN ('system user', 'unauthenticated user', SUBSTRING_INDEX(USER(), '@', 1)) \
    AND command NOT IN ('Daemon', 'Binlog Dump', 'Binlog Dump GTID') LIMIT 10000";

/// The kind of lock that replication waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lock {
    Row,
    /// Held by a transaction, a running statement or `LOCK TABLES`.
    Table,
    /// Held by a backup.
    Global,
}

/// The state of an executor session's search for blockers.
#[derive(Default)]
pub(super) struct LockWatch {
    /// When the last operation failed because of a lock.
    pub(super) locked_out_at: Option<Instant>,
    /// The position at the last inspection. An applier that advances is not blocked.
    applied: Option<Position>,
    last_look: Option<(Option<Hold>, Instant)>,
}

impl Mysql {
    pub(super) async fn hold(
        &mut self,
        inspection: &Inspection,
        channel: Option<&Channel>,
    ) -> Result<Option<Hold>, ExecutorError> {
        let watch = &mut self.locks;
        let before = watch.applied.replace(inspection.applied.clone());
        let is_still =
            inspection.backlog == Backlog::Applying && before.as_ref() == Some(&inspection.applied);
        let is_locked_out = (watch.locked_out_at).is_some_and(|at| at.elapsed() < LOCKOUT_AGE);
        if !is_still && !is_locked_out {
            return Ok(None);
        }
        if let Some((hold, at)) = &watch.last_look
            && at.elapsed() < LOOK_INTERVAL
        {
            return Ok(hold.clone());
        }
        let transactions = self.connection.rows_if_allowed(TRANSACTIONS).await?;
        let lock = self.awaited_lock(channel, &transactions).await?;
        let mut hold = None;
        if let Some(lock) = lock.or(is_locked_out.then_some(Lock::Global)) {
            let clients = self.connection.rows(CLIENTS).await?;
            hold = Some(Hold::Blocked(suspects(lock, &clients, &transactions)?));
        }
        self.locks.last_look = Some((hold.clone(), Instant::now()));
        Ok(hold)
    }

    /// The kind of lock that an applier waits for. Without `PROCESS`, only the channel shows a
    /// state, and only for one applier.
    async fn awaited_lock(
        &mut self,
        channel: Option<&Channel>,
        transactions: &[Row],
    ) -> Result<Option<Lock>, ExecutorError> {
        let appliers = self.connection.rows(APPLIERS).await?;
        let of_applier = |applier: &Row| {
            let transaction = (transactions.iter()).find(|row| row.get("id") == applier.get("id"));
            let waits = transaction.is_some_and(|row| row.text("state") == "LOCK WAIT");
            lock_in(applier.text("state")).or(waits.then_some(Lock::Row))
        };
        let of_channel =
            channel.and_then(|channel| lock_in(channel.0.text("replica_sql_running_state")));
        Ok(appliers.iter().find_map(of_applier).or(of_channel))
    }

    /// Fails while `FLUSH TABLES WITH READ LOCK` holds up commits. MySQL would otherwise be promoted
    /// and pass its barrier under that lock. The rollback of an empty XA transaction waits for the
    /// lock, needs no privilege and is not logged. A failure leaves `spare` unusable.
    pub(super) async fn check_no_read_lock(
        &self,
        spare: &mut Connection,
    ) -> Result<(), ExecutorError> {
        if self.dialect == Dialect::Mariadb {
            return Ok(());
        }
        let mut last_error = None;
        for verb in ["START", "END", "ROLLBACK"] {
            match spare.try_rows(&format!("XA {verb} 'quorumsql'")).await {
                Ok(_) => {}
                Err(ConnectError::Server { error, .. }) => last_error = Some(error.kind()),
                Err(error) => return Err(error.into()),
            }
        }
        if let Some(ServerErrorKind::LockWaitTimeout | ServerErrorKind::XaFailure) = last_error {
            return Err(ExecutorError::GlobalReadLock);
        }
        Ok(())
    }

    /// Stops both threads. Behind a blocked applier the statement would hang, and ignore `KILL`.
    pub(super) async fn stop_replica(&mut self) -> Result<(), ExecutorError> {
        let channel = self.channel().await?;
        if self.awaited_lock(channel.as_ref(), &[]).await?.is_some() {
            return Err(ExecutorError::ApplierBlocked);
        }
        self.connection.execute(super::sessions::STOP).await
    }

    /// Leaves out the statements that only wait behind the executor's `SET GLOBAL read_only`.
    pub(super) async fn longest_statements(&mut self) -> Result<Vec<LongStatement>, ExecutorError> {
        let sql = format!(
            "SELECT id, CONCAT(user, '@', SUBSTRING_INDEX(host, ':', 1)) AS account, \
             LEFT(info, {MAX_READ}) AS statement FROM information_schema.processlist \
             WHERE time >= 1 AND info IS NOT NULL \
             AND user NOT IN ('system user', SUBSTRING_INDEX(USER(), '@', 1)) \
             AND IFNULL(state, '') NOT IN ('Waiting for global read lock', 'Waiting for backup lock') \
             ORDER BY time DESC, id LIMIT {MAX_STATEMENTS}"
        );
        long_statements(
            Protocol::Mysql,
            &self.connection.rows_if_allowed(&sql).await?,
        )
    }

    /// Kills the given sessions. A session that the executor may not end stays in the next
    /// inspection, and the alert names that session.
    pub(super) async fn end_blockers(&mut self, ids: &[u64]) -> Result<(), ExecutorError> {
        for &id in ids {
            let kill = MysqlCommand::kill_connection_sql(id);
            self.connection.rows_if_allowed(&kill).await?;
        }
        let ids: Vec<_> = ids.iter().map(u64::to_string).collect();
        let dying = format!(
            "SELECT 1 FROM information_schema.processlist WHERE command = 'Killed' AND id IN ({})",
            ids.join(", ")
        );
        let began = Instant::now();
        while began.elapsed() < PATIENCE && !self.connection.rows(&dying).await?.is_empty() {
            pause().await;
        }
        Ok(())
    }
}

/// The lock that a thread in this state waits for.
fn lock_in(state: &str) -> Option<Lock> {
    match state.strip_prefix("Waiting for ")? {
        "backup lock" | "global read lock" | "commit lock" => Some(Lock::Global),
        "table flush" | "table level lock" => Some(Lock::Table),
        other => other.ends_with("metadata lock").then_some(Lock::Table),
    }
}

/// The clients that may hold `lock`, the likeliest first. A backup or a person has few sessions,
/// and an application many.
fn suspects(
    lock: Lock,
    clients: &[Row],
    transactions: &[Row],
) -> Result<Vec<Blocker>, ExecutorError> {
    let transactions: HashMap<_, _> = transactions
        .iter()
        .map(|row| (row.text("id"), row))
        .collect();
    let mut sessions_of = HashMap::<_, usize>::new();
    for client in clients {
        *sessions_of.entry(client.text("user")).or_default() += 1;
    }
    let mut ordered = Vec::new();
    for client in clients {
        let transaction = transactions.get(client.text("id"));
        if lock == Lock::Row && transaction.is_none_or(|row| row.text("locks") == "0") {
            continue;
        }
        let seconds = client.number("time").unwrap_or(0);
        let is_running = client.text("command") != "Sleep" && seconds >= MIN_SECONDS;
        let is_busy =
            (transaction.is_some() || is_running) && lock_in(client.text("state")).is_none();
        let is_likeliest = is_busy == (lock != Lock::Global);
        let is_brief = seconds < MIN_SECONDS && transaction.is_none();
        let sessions = sessions_of[client.text("user")];
        ordered.push((
            (is_brief, !is_likeliest, sessions, Reverse(seconds)),
            client,
        ));
    }
    ordered.sort_by_key(|(order, _)| *order);
    let blocker = |(rank, (_, client)): (usize, (_, &Row))| {
        Ok(Blocker {
            id: client.number("id")?,
            account: format!("{}@{}", client.text("user"), client.text("host")),
            rank,
            may_end: true,
        })
    };
    let likeliest = ordered.into_iter().take(MAX_SUSPECTS);
    likeliest.enumerate().map(blocker).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kind_of_lock_decides_who_is_suspected_first() {
        let clients = [
            ("1", "monitor", "Sleep", "0"),
            ("2", "app", "Sleep", "900"),
            ("3", "app", "Query", "60"),
            ("4", "app", "Sleep", "5"),
            ("5", "backup", "Sleep", "30"),
        ];
        let clients = clients.map(|(id, user, command, time)| {
            Row::from_iter([
                ("id", id),
                ("user", user),
                ("command", command),
                ("time", time),
            ])
        });
        let transactions = [Row::from_iter([("id", "4"), ("locks", "2")])];
        let order = |lock| {
            let suspects = suspects(lock, &clients, &transactions).unwrap();
            suspects
                .iter()
                .map(|suspect| suspect.id)
                .collect::<Vec<_>>()
        };
        assert_eq!(order(Lock::Row), [4]);
        assert_eq!(order(Lock::Table), [3, 4, 5, 2, 1]);
        assert_eq!(order(Lock::Global), [5, 2, 3, 4, 1]);
    }
}
