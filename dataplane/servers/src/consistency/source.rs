//! Queries one server for its replication position, using the monitor's account.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{ProbeAccount, Protocol};
use quorumsql_io::ticker::micros;

use super::position::Position;
use crate::machine::Machine;
use crate::pool::{ConnectError, DatabaseUse, Fault, Gate, WorkerResources};
use crate::probe::{ProbeConnection, ProbeConnector, ProbedServer, QueryRows};

/// Timeout for one query, including the login.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause after a failed query.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// A connection is closed after this time without a query.
pub(super) const IDLE_TIME: Duration = Duration::from_secs(30);
/// How long to wait before querying a server again that has no position, in microseconds.
const ABSENT_TIME: u64 = 10_000_000;

const MARIADB_WRITER: &str = "SELECT @@global.log_bin is_on, @@global.gtid_current_pos gtids";
/// Avoids `gtid_current_pos`, which a local write on the replica would advance.
const MARIADB_READER: &str = "SELECT 1 is_on, @@global.gtid_slave_pos gtids";
const MYSQL: &str = "SELECT @@global.gtid_mode = 'ON' is_on, @@global.gtid_executed gtids";
const GALERA: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN \
    ('wsrep_cluster_state_uuid', 'wsrep_last_committed')";
/// `wsrep_last_committed` lags behind a commit while an earlier one is still being applied. This
/// setting makes `SHOW` wait for every transaction that the cluster has ordered so far.
const GALERA_WRITER_SETUP: &str = "SET SESSION wsrep_sync_wait = 8";
const GALERA_READER_SETUP: &str = "SET SESSION wsrep_sync_wait = 0";
/// Calls the function behind the view `pg_stat_wal_receiver`, which needs no join: without a
/// receiver it gives a row of NULLs. Without the role `pg_monitor`, all columns but `pid` are NULL.
const PGSQL_READER: &str = "SELECT pg_is_in_recovery() AS in_recovery, \
    pg_last_wal_replay_lsn() AS replayed, pid, received_tli FROM pg_stat_get_wal_receiver()";
/// Reads the insert position, because a commit with `synchronous_commit = off` may not be flushed
/// yet.
const PGSQL_WRITER: &str = "SELECT pg_current_wal_insert_lsn() AS lsn, \
    pg_current_wal_flush_lsn() AS flushed, pg_walfile_name(pg_current_wal_lsn()) AS wal_file, \
    txid_current_snapshot() AS snapshot, \
    extract(epoch FROM current_setting('wal_writer_delay')::interval) AS wal_writer_delay";

/// Whether a server is queried for what it has committed or for what it has applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    Writer,
    Reader,
}

/// The kind of server, which determines the query and the format of the position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ServerKind {
    Mariadb,
    Mysql,
    Galera,
    Pgsql,
}

/// Reads the position of one server in one role. The connection is opened on first use.
pub(super) struct PositionSource {
    connector: Rc<ProbeConnector>,
    worker: Rc<WorkerResources>,
    pub(super) server: ProbedServer,
    account: Option<Arc<ProbeAccount>>,
    role: Role,
    open: Option<(ProbeConnection, ServerKind)>,
    /// The last answer on the open connection.
    answer: QueryRows,
    /// The machine that the last login has reached.
    pub(super) machine: Option<Machine>,
    absent_until: u64,
    commits: LastCommits,
    /// The last query has failed, and the log has said so.
    has_failed: bool,
}

impl PositionSource {
    pub(super) fn new(
        connector: Rc<ProbeConnector>,
        worker: Rc<WorkerResources>,
        server: ProbedServer,
        account: Option<Arc<ProbeAccount>>,
        role: Role,
    ) -> Self {
        Self {
            connector,
            worker,
            server,
            account,
            role,
            open: None,
            answer: QueryRows::default(),
            machine: None,
            absent_until: 0,
            commits: LastCommits::default(),
            has_failed: false,
        }
    }

    /// Another source for the same address, without a connection yet.
    pub(super) fn sibling(&self) -> Self {
        let (connector, worker) = (Rc::clone(&self.connector), Rc::clone(&self.worker));
        let (server, account) = (self.server.clone(), self.account.clone());
        Self::new(connector, worker, server, account, self.role)
    }

    pub(super) fn close(&mut self) {
        self.open = None;
    }

    fn gate(&self) -> &Arc<Gate> {
        self.worker.rows.gate(self.server.protocol)
    }

    /// Waits until a `PAUSE` of the monitor's database requires the open connection to be closed.
    async fn must_close(&self) {
        match self.account.as_ref().filter(|_| self.is_open()) {
            Some(account) => self.gate().pause_begun(&account.database).await,
            None => std::future::pending().await,
        }
    }

    fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Queries the current position. `None` is a transient failure, of which only the first in a
    /// row is logged. A permanent failure is reported as [`Position::Absent`].
    pub(super) async fn ask(&mut self) -> Option<Position> {
        let answer = self.try_ask().await;
        let had_failed = std::mem::replace(&mut self.has_failed, answer.is_err());
        if let (Err(error), false) = (&answer, had_failed) {
            tracing::warn!(
                "read consistency: cannot read the position of {}: {error}",
                self.server.address
            );
        }
        answer.ok()
    }

    async fn try_ask(&mut self) -> Result<Position, ConnectError> {
        if micros() < self.absent_until {
            return Ok(Position::Absent);
        }
        let used = self
            .account
            .as_ref()
            .map(|account| self.gate().enter(&account.database));
        if used.as_ref().is_some_and(DatabaseUse::is_paused) {
            self.close();
            return Err(std::io::Error::other("the monitor's database is paused").into());
        }
        let asked = {
            let ticker = self.worker.ticker().clone();
            let asking = pin!(self.ask_on_any_connection());
            ticker.guard(QUERY_TIMEOUT, asking).await
        };
        let position = match asked.unwrap_or(Err(ConnectError::Timeout)) {
            Err(error) if is_permanent(&error) => {
                tracing::debug!(server = %self.server.address, %error, "no position");
                Position::Absent
            }
            answer => answer?,
        };
        if position == Position::Absent {
            self.absent_until = micros() + ABSENT_TIME;
            self.close();
        }
        Ok(position)
    }

    async fn ask_on_any_connection(&mut self) -> Result<Position, ConnectError> {
        // Retry on a new connection: the old one may have been closed although the server is
        // healthy.
        if let Some(open) = self
            .open
            .take()
            .filter(|(open, _)| !open.has_stale_address())
            && let Ok(position) = self.ask_on(open).await
        {
            return Ok(position);
        }
        let open = Box::pin(self.connect()).await?;
        self.ask_on(open).await
    }

    async fn connect(&mut self) -> Result<(ProbeConnection, ServerKind), ConnectError> {
        self.machine = None;
        let disabled = || ConnectError::Unusable("the monitor is disabled".into());
        let account = self.account.as_ref().ok_or_else(disabled)?;
        let mut connection = self.connector.connect(&self.server, account).await?;
        connection.uses.push(self.gate().enter(&account.database));
        (self.commits, self.answer) = Default::default();
        self.machine = connection.machine().await?;
        if self.role == Role::Reader && self.machine.is_none() {
            let reason = "the server does not say which machine it is";
            return Err(ConnectError::Unusable(reason.into()));
        }
        let kind = ServerKind::prepare(&mut connection, self.server.protocol, self.role).await?;
        Ok((connection, kind))
    }

    /// Runs the position query, and keeps the connection if the query succeeds.
    async fn ask_on(
        &mut self,
        (mut connection, kind): (ProbeConnection, ServerKind),
    ) -> Result<Position, ConnectError> {
        let asked = micros();
        let sql = kind.query(self.role);
        connection.repeat(sql, &mut self.answer).await?;
        self.open = Some((connection, kind));
        Ok(kind.position(self.role, &self.answer, &mut self.commits, asked))
    }
}

impl ServerKind {
    /// Finds the kind of server, and prepares the connection for [`Self::query`].
    async fn prepare(
        connection: &mut ProbeConnection,
        protocol: Protocol,
        role: Role,
    ) -> Result<Self, ConnectError> {
        Ok(if protocol == Protocol::Pgsql {
            Self::Pgsql
        } else if galera(&connection.query(GALERA).await?) != Position::Absent {
            let setup = match role {
                Role::Writer => GALERA_WRITER_SETUP,
                Role::Reader => GALERA_READER_SETUP,
            };
            connection.query(setup).await?;
            Self::Galera
        } else if connection.is_mariadb() {
            Self::Mariadb
        } else {
            Self::Mysql
        })
    }

    fn query(self, role: Role) -> &'static str {
        match (self, role) {
            (Self::Mariadb, Role::Writer) => MARIADB_WRITER,
            (Self::Mariadb, Role::Reader) => MARIADB_READER,
            (Self::Mysql, _) => MYSQL,
            (Self::Galera, _) => GALERA,
            (Self::Pgsql, Role::Writer) => PGSQL_WRITER,
            (Self::Pgsql, Role::Reader) => PGSQL_READER,
        }
    }

    /// Reads the answer to [`Self::query`], which was sent at `asked`.
    fn position(
        self,
        role: Role,
        answer: &QueryRows,
        commits: &mut LastCommits,
        asked: u64,
    ) -> Position {
        let gtids = || value(answer, "gtids").filter(|_| value(answer, "is_on") == Some("1"));
        let position = match (self, role) {
            (Self::Mariadb, _) => gtids().map(Position::gtid_list),
            (Self::Mysql, _) => gtids().map(Position::gtid_set),
            (Self::Galera, _) => Some(galera(answer)),
            (Self::Pgsql, Role::Writer) => commits.position(answer, asked, micros()),
            (Self::Pgsql, Role::Reader) => standby(answer),
        };
        position.unwrap_or(Position::Absent)
    }
}

/// Whether a server answers the query for its position that read consistency depends on; `None` if
/// the connection has failed.
pub async fn has_position(
    connection: &mut ProbeConnection,
    protocol: Protocol,
    is_writer: bool,
) -> Option<bool> {
    let role = if is_writer {
        Role::Writer
    } else {
        Role::Reader
    };
    let kind = ServerKind::prepare(connection, protocol, role).await.ok()?;
    match connection.query(kind.query(role)).await {
        Ok(answer) => {
            let position = kind.position(role, &answer, &mut LastCommits::default(), micros());
            Some(position != Position::Absent)
        }
        Err(ConnectError::Server { .. }) => Some(false),
        Err(_) => None,
    }
}

/// Waits for `demand`. A `PAUSE` or a wait of [`IDLE_TIME`] closes the connections meanwhile.
pub(super) async fn idle_until<T>(
    sources: &mut [PositionSource],
    demand: impl Future<Output = T>,
) -> T {
    let mut demand = pin!(demand);
    if let Some(open) = sources.iter().find(|source| source.is_open()) {
        {
            let must_close = pin!(open.must_close());
            tokio::select! {
                biased;
                demanded = &mut demand => return demanded,
                _ = open.worker.ticker().guard(IDLE_TIME, must_close) => {}
            }
        }
        sources.iter_mut().for_each(PositionSource::close);
    }
    demand.await
}

/// Whether retrying is useless: the account cannot log in, or the server does not support or permit
/// the query.
fn is_permanent(error: &ConnectError) -> bool {
    const UNKNOWN_VARIABLE: u16 = 1193;
    match error {
        ConnectError::Server { error, fault } if error.code == 0 => {
            // A writer that has just become a standby answers with SQLSTATE class 55. So does
            // Aurora's writer, for good, unless its `wal_level` is `logical`.
            let may_pass =
                error.sqlstate.starts_with(b"55") && !error.message.contains("wal_level");
            *fault == Fault::Client && !may_pass
        }
        ConnectError::Server { error, .. } => {
            error.code == UNKNOWN_VARIABLE || matches!(&error.sqlstate[..2], b"28" | b"42")
        }
        ConnectError::Unusable(_) | ConnectError::UnreadablePassword(_) => true,
        _ => false,
    }
}

/// The value of a column in the first row.
fn value<'a>(answer: &'a QueryRows, column: &str) -> Option<&'a str> {
    let index = answer.columns.iter().position(|name| name == column)?;
    answer.rows.first()?.get(index)?.as_deref()
}

fn lsn(answer: &QueryRows, column: &str) -> Option<u64> {
    let (high, low) = value(answer, column)?.split_once('/')?;
    let half = |text| u32::from_str_radix(text, 16).ok().map(u64::from);
    Some(half(high)? << 32 | half(low)?)
}

fn galera(answer: &QueryRows) -> Position {
    let status = |name: &str| {
        answer.rows.iter().find_map(|row| match &row[..] {
            [Some(known), value] if known == name => value.as_deref(),
            _ => None,
        })
    };
    let cluster = status("wsrep_cluster_state_uuid").filter(|uuid| !uuid.is_empty());
    // A node that has not joined the cluster yet reports -1, signed or unsigned.
    let number = status("wsrep_last_committed").and_then(|number| number.parse::<i64>().ok());
    cluster.map_or(Position::Absent, |cluster| Position::Seqno {
        cluster: cluster.to_owned(),
        number: number.unwrap_or(0).try_into().unwrap_or(0),
    })
}

/// The position of a PostgreSQL standby, or `None` if the server is not a physical standby.
fn standby(answer: &QueryRows) -> Option<Position> {
    let lsn = lsn(answer, "replayed").filter(|_| value(answer, "in_recovery") == Some("t"))?;
    let timeline = value(answer, "received_tli").and_then(|number| number.parse().ok());
    Some(match value(answer, "pid") {
        Some(_) => Position::Lsn { timeline, lsn },
        None => Position::Detached,
    })
}

/// Tracks the LSN at which the commits of a PostgreSQL primary end.
///
/// The insert position also covers WAL records other than commits, which a quiet server neither
/// flushes nor sends for many seconds. Readers need not reach those records: while the transaction
/// snapshot is unchanged no transaction has ended, and every commit is flushed within three times
/// `wal_writer_delay`.
#[derive(Debug, Default)]
struct LastCommits {
    snapshot: Option<String>,
    /// When the server first reported `snapshot`.
    seen: u64,
    lsn: u64,
}

impl LastCommits {
    /// Derives the position from the result of a query sent at `asked` and answered at `now`.
    fn position(&mut self, answer: &QueryRows, asked: u64, now: u64) -> Option<Position> {
        let snapshot = value(answer, "snapshot");
        if snapshot.is_none() || snapshot != self.snapshot.as_deref() {
            (self.lsn, self.seen) = (lsn(answer, "lsn")?, now);
            self.snapshot = snapshot.map(str::to_owned);
        }
        let delay = value(answer, "wal_writer_delay").and_then(|seconds| seconds.parse().ok());
        let delay = delay.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let quiet = Duration::from_micros(asked.saturating_sub(self.seen));
        if delay.is_some_and(|delay| quiet / 3 > delay) {
            self.lsn = self.lsn.min(lsn(answer, "flushed")?);
        }
        let timeline = u32::from_str_radix(value(answer, "wal_file")?.get(..8)?, 16).ok();
        Some(Position::Lsn {
            timeline,
            lsn: self.lsn,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_of_aurora_has_no_position_for_good() {
        for (message, expected) in [
            ("wal_level must be set to 'logical'", true),
            ("recovery is in progress", false),
        ] {
            let error = crate::pool::ServerError {
                code: 0,
                sqlstate: *b"55000",
                message: message.into(),
                raw: Vec::new(),
            };
            let fault = Fault::Client;
            assert_eq!(
                is_permanent(&ConnectError::Server { error, fault }),
                expected
            );
        }
    }

    #[test]
    fn records_behind_the_last_commit_are_not_waited_for() {
        let mut commits = LastCommits::default();
        for (millis, snapshot, inserted, flushed, expected, case) in [
            (
                0,
                "5:5:",
                "0/20",
                "0/10",
                0x20,
                "may be an unflushed commit",
            ),
            (500, "5:5:", "0/30", "0/10", 0x20, "nothing has ended since"),
            (
                700,
                "5:5:",
                "0/30",
                "0/10",
                0x10,
                "a commit would be flushed",
            ),
            (800, "6:6:", "1/40", "0/10", 0x1_0000_0040, "another commit"),
        ] {
            let columns = ["snapshot", "lsn", "flushed", "wal_file", "wal_writer_delay"];
            let row = [snapshot, inserted, flushed, "0000000A0000", "0.200000"];
            let answer = QueryRows {
                columns: columns.map(String::from).into(),
                rows: vec![row.map(|text| Some(text.to_owned())).into()],
            };
            let expected = Position::Lsn {
                timeline: Some(10),
                lsn: expected,
            };
            let now = millis * 1000;
            assert_eq!(
                commits.position(&answer, now, now),
                Some(expected),
                "{case}"
            );
        }
    }
}
