//! The account's other connections: those of former holders, of barriers and of replicas.
//!
//! A barrier must never be killed. It may lead a group commit, and all commits of the group would
//! then be acknowledged without a replica. So each connection has a named lock: a barrier holds its
//! own before it begins, and nobody kills a connection without holding that connection's lock.
//!
//! A paused holder must not begin a barrier later, when the server may be a replica. So the server
//! closes a barrier's connection after one idle second, and a new holder waits for that.

use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::ProbeConnector;

use super::Mysql;
use crate::executor::connection::{Connection, pause};

/// The most barriers that may wait on a server. An abandoned one stays until a replica confirms.
const MAX_BARRIERS: usize = 8;

const ER_NO_SUCH_THREAD: u16 = 1094;

/// The name of a connection's lock, before its id.
const LOCK: &str = "quorumsql_session_";

const IS_REPLICA: &str = "command LIKE 'Binlog Dump%'";

impl Mysql {
    /// The ids of the account's other connections that meet `condition`.
    async fn sessions(&mut self, condition: &str) -> Result<Vec<u64>, String> {
        let sql = format!(
            "SELECT id FROM information_schema.processlist WHERE id <> CONNECTION_ID() AND {condition} \
             AND user = (SELECT user FROM information_schema.processlist WHERE id = CONNECTION_ID())"
        );
        let rows = self.connection.rows(&sql).await?;
        rows.iter().map(|row| row.number("id")).collect()
    }

    async fn kill(&mut self, id: u64) -> Result<(), String> {
        match self.connection.try_rows(&format!("KILL {id}")).await {
            Err(ConnectError::Server { error, .. }) if error.code == ER_NO_SUCH_THREAD => Ok(()),
            result => (result.map(drop)).map_err(|error| format!("KILL {id}: {error}")),
        }
    }

    pub(super) async fn end_sessions(&mut self) -> Result<(), String> {
        let barrier = self.dialect.barrier();
        let condition = format!("NOT ({IS_REPLICA}) AND NOT (info <=> '{barrier}')");
        // A session that begins after this list has yet to confirm the lock, so it is left alone.
        let mut left = self.sessions(&condition).await?;
        if left.is_empty() {
            return Ok(());
        }
        while !left.is_empty() {
            for &id in &left {
                let lock = format!("SELECT GET_LOCK('{LOCK}{id}', 0) AS is_held");
                if self.connection.row(&lock).await?.is_on("is_held") {
                    self.kill(id).await?;
                }
            }
            pause().await;
            let present = self.sessions(&condition).await?;
            left.retain(|id| present.contains(id));
        }
        self.connection.execute("DO RELEASE_ALL_LOCKS()").await
    }

    pub(super) async fn disconnect_replicas(&mut self) -> Result<(), String> {
        let ids = self.sessions(IS_REPLICA).await?;
        for &id in &ids {
            self.kill(id).await?;
        }
        while (self.sessions(IS_REPLICA).await?.iter()).any(|id| ids.contains(id)) {
            pause().await;
        }
        Ok(())
    }

    pub(super) async fn barrier(&mut self, connector: &ProbeConnector) -> Result<(), String> {
        self.check_waiting().await?;
        let statement = self.dialect.barrier();
        if self.sessions(&format!("info = '{statement}'")).await?.len() >= MAX_BARRIERS {
            return Err(format!(
                "no replica has confirmed the last {MAX_BARRIERS} statements {statement}"
            ));
        }
        let connecting = connector.connect(&self.login.server, &self.login.account);
        let probe = connecting.await.map_err(|error| error.to_string())?;
        let mut own = Connection::new(probe, self.dialect.setup());
        own.execute("SET wait_timeout = 1").await?;
        let lock = format!(
            "SELECT GET_LOCK(CONCAT('{LOCK}', CONNECTION_ID()), 0) AS is_held, \
             @@sql_log_bin AND @@log_bin AS is_logged"
        );
        let row = own.row(&lock).await?;
        if !row.is_on("is_held") {
            return Err("another node is ending the executor's sessions".into());
        }
        if !row.is_on("is_logged") {
            return Err("the executor's statements are not written to the binary log".into());
        }
        // A former holder has lost its main session, so it fails here and logs nothing.
        self.check_waiting().await?;
        own.execute(statement).await?;
        self.check_waiting().await
    }

    /// A barrier proves nothing on a server that does not wait.
    async fn check_waiting(&mut self) -> Result<(), String> {
        if self.status().await?.is_waiting() {
            return Ok(());
        }
        Err("its commits do not wait for a replica".into())
    }
}
