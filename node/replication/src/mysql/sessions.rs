//! Handles the account's other connections: sessions of former leaders, barriers and replicas.
//!
//! A paused leader must not begin a barrier later, when the server may be a replica. So a new
//! leader kills a barrier's idle connection, and the server closes such a connection after one idle
//! second. A barrier that has begun keeps waiting for a replica, killed or not.

use quorumsql_errors::ServerErrorKind;
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::management::Mark;
use quorumsql_wire::sql::MysqlCommand;

use super::Mysql;
use crate::connection::{Connection, pause};
use crate::error::ExecutorError;
use crate::marks::mysql_holds;
use crate::refusal::Refusal;

/// The most barriers that may wait on a server. An abandoned barrier stays until a replica
/// confirms.
const MAX_BARRIERS: usize = 8;

pub(super) const STOP: &str = "STOP REPLICA";

const IS_REPLICA: &str = "command LIKE 'Binlog Dump%'";

impl Mysql {
    /// The ids of the account's other connections that meet `condition`.
    async fn sessions(&mut self, condition: &str) -> Result<Vec<u64>, ExecutorError> {
        let sql = format!(
            "SELECT id FROM information_schema.processlist WHERE id <> CONNECTION_ID() AND {condition} \
             AND user = (SELECT user FROM information_schema.processlist WHERE id = CONNECTION_ID())"
        );
        let rows = self.connection.rows(&sql).await?;
        rows.iter().map(|row| row.number("id")).collect()
    }

    async fn kill(&mut self, id: u64) -> Result<(), ExecutorError> {
        let sql = MysqlCommand::kill_connection_sql(id);
        match self.connection.try_rows(&sql).await {
            Err(error) if error.server_kind() != Some(ServerErrorKind::UnknownSession) => {
                Err(ExecutorError::Statement {
                    statement: format!("KILL {id}"),
                    message: error.to_string(),
                    kind: error.server_kind(),
                })
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn end_sessions(&mut self) -> Result<(), ExecutorError> {
        let barrier = self.dialect.barrier();
        let is_watching = mysql_holds(Mark::Watches.as_str());
        let condition =
            format!("NOT ({IS_REPLICA}) AND NOT {is_watching} AND NOT (info <=> '{barrier}')");
        // A session that begins after this list has yet to confirm the lock, so it is left alone.
        let mut left = self.sessions(&condition).await?;
        for &id in &left {
            self.kill(id).await?;
        }
        // A STOP that waits for a blocked applier outlasts KILL, and the blocker can be ended only
        // from a new session. That statement makes no replica receive, so inspections stay valid.
        let condition = format!("{condition} AND NOT (info <=> '{STOP}')");
        self.has_pending_stop = !left.is_empty();
        while !left.is_empty() {
            pause().await;
            let present = self.sessions(&condition).await?;
            left.retain(|id| present.contains(id));
        }
        Ok(())
    }

    /// Fails while an earlier session's `STOP REPLICA` runs, which could undo an operation.
    pub(super) async fn check_no_pending_stop(&mut self) -> Result<(), ExecutorError> {
        if self.has_pending_stop && !self.sessions(&format!("info = '{STOP}'")).await?.is_empty() {
            return Err(ExecutorError::PendingStop);
        }
        self.has_pending_stop = false;
        Ok(())
    }

    pub(super) async fn disconnect_replicas(&mut self) -> Result<(), ExecutorError> {
        let ids = self.sessions(IS_REPLICA).await?;
        for &id in &ids {
            self.kill(id).await?;
        }
        while (self.sessions(IS_REPLICA).await?.iter()).any(|id| ids.contains(id)) {
            pause().await;
        }
        Ok(())
    }

    pub(super) async fn barrier(
        &mut self,
        connector: &ProbeConnector,
    ) -> Result<(), ExecutorError> {
        self.check_waiting().await?;
        let statement = self.dialect.barrier();
        if self.sessions(&format!("info = '{statement}'")).await?.len() >= MAX_BARRIERS {
            return Err(Refusal::UnconfirmedBarriers {
                count: MAX_BARRIERS,
                statement,
            }
            .into());
        }
        let mut own = self.open_for_barrier(connector).await?;
        let row = (own.row("SELECT @@sql_log_bin AND @@log_bin AS is_logged")).await?;
        if !row.is_on("is_logged") {
            return Err(Refusal::NotLogged.into());
        }
        self.check_no_read_lock(&mut own).await?;
        // A former leader has lost its main session, so it fails here and writes nothing to the
        // binary log.
        self.check_waiting().await?;
        own.execute(statement).await?;
        self.check_waiting().await
    }

    pub(super) async fn open_for_barrier(
        &self,
        connector: &ProbeConnector,
    ) -> Result<Connection, ExecutorError> {
        let connecting = connector.connect(&self.login.server, &self.login.account);
        let mut own = Connection::new(connecting.await?, self.dialect.setup());
        own.execute("SET wait_timeout = 1").await?;
        Ok(own)
    }

    /// Fails unless commits wait for a replica. Otherwise a barrier proves nothing.
    async fn check_waiting(&mut self) -> Result<(), ExecutorError> {
        if self.status().await?.is_waiting() {
            return Ok(());
        }
        Err(Refusal::WaitsForNoReplica.into())
    }
}
