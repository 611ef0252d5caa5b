//! The executor's SQL for PostgreSQL 15 and later.

mod blockers;
mod connection_settings;
mod flushes;
mod inspection;
mod kept_wal;
mod operations;
mod passwords;
pub(crate) mod requirements;
mod revocation;
mod settings;
mod slots;
mod takeover;
mod unarchived;
mod wal;
mod write_probe;

use std::collections::BTreeSet;

use quorumsql_config::ServerAddress;
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector};
use quorumsql_topology::promotion::{Inspection, Lack, LongStatement, Operation};

pub use self::settings::standby_name;
use crate::connection::{Connection, pause};
use crate::error::ExecutorError;
use crate::secrets::Secrets;
use crate::server::{Login, Monitor, Server};

/// Overrides the defaults of the server, the database and the role. `transaction_timeout` exists
/// only from version 17 on.
const SETUP: &str = "BEGIN; SET statement_timeout = 0; SET lock_timeout = 0; \
    SET search_path = pg_catalog, pg_temp; SET client_encoding = 'UTF8'; \
    SET default_transaction_read_only = off; SET default_transaction_isolation = 'read committed'; \
    SET application_name = 'quorumsql-executor'; COMMIT; \
    SELECT set_config(name, '0', false) FROM pg_settings \
    WHERE name IN ('idle_session_timeout', 'transaction_timeout')";

/// The other sessions that an executor may have opened. Such a session has the monitor's name until
/// its first statement. Replication and `pg_rewind` have other names.
const OTHER_SESSIONS: &str = "FROM pg_stat_activity \
    WHERE usename = session_user AND pid <> pg_backend_pid() AND backend_type = 'client backend' \
    AND application_name IN ('quorumsql-executor', 'quorumsql-monitor')";

/// A session on a PostgreSQL server.
pub struct Pgsql {
    /// The connection to the database `postgres`.
    pub connection: Connection,
    /// The login with which the connection was opened.
    pub login: Login,
    /// The server's processes have been told of every `ALTER SYSTEM`. False in a new session,
    /// because a former leader may have been stopped before its reload.
    is_reloaded: bool,
    secrets: Secrets,
}

impl Pgsql {
    /// Takes a connection that has session settings of its own.
    pub fn on(connection: Connection, login: Login) -> Self {
        Self {
            connection,
            login,
            is_reloaded: false,
            secrets: Secrets::default(),
        }
    }

    /// Ends the sessions that the clauses `others` select, and returns when they are gone.
    pub async fn shut_out(&mut self, others: &str) -> Result<(), ExecutorError> {
        // A session that begins after this list has yet to confirm the lock, so it is left alone.
        let list = format!("SELECT string_agg(pid::text, ',') AS pids {others}");
        if let Some(pids) = self.connection.row(&list).await?.get("pids") {
            let end = format!("SELECT pg_terminate_backend(pid) {others} AND pid IN ({pids})");
            while !self.connection.rows(&end).await?.is_empty() {
                pause().await;
            }
        }
        self.is_reloaded = false;
        Ok(())
    }
}

impl Server for Pgsql {
    fn new(connection: ProbeConnection, login: Login) -> Self {
        Self::on(Connection::new(connection, SETUP), login)
    }

    fn connection(&mut self) -> &mut Connection {
        &mut self.connection
    }

    fn recall(&mut self, secrets: Secrets) {
        self.secrets = secrets;
    }

    async fn end_other_sessions(&mut self) -> Result<(), ExecutorError> {
        self.shut_out(OTHER_SESSIONS).await
    }

    async fn lacks(&mut self, _: Option<Monitor<'_>>) -> Result<Vec<Lack>, ExecutorError> {
        requirements::lacks(&mut self.connection, &self.login).await
    }

    async fn inspect(
        &mut self,
        known: &BTreeSet<ServerAddress>,
    ) -> Result<Inspection, ExecutorError> {
        self.reload_if_due().await?;
        self.inspection(known).await
    }

    async fn long_statements(&mut self) -> Result<Vec<LongStatement>, ExecutorError> {
        self.longest_statements().await
    }

    async fn fails_write_probe(&mut self, _: &ProbeConnector) -> Result<bool, ExecutorError> {
        self.lacks_room().await
    }

    async fn run(
        &mut self,
        operation: &Operation,
        _: &ProbeConnector,
    ) -> Result<(), ExecutorError> {
        self.reload_if_due().await?;
        match operation {
            Operation::StopWrites
            | Operation::StartApplier
            | Operation::Dismiss
            | Operation::Disconnect => Ok(()),
            Operation::Revoke => self.revoke().await,
            Operation::DisconnectOthers(kept) => self.disconnect_others(kept).await,
            Operation::EndSessions(pids) => self.end_blockers(pids).await,
            Operation::Await(position) => self.await_position(position).await,
            Operation::Require(ackers) => self.require(ackers.as_ref()).await,
            Operation::Promote(ackers) => self.promote(ackers.as_ref()).await,
            Operation::Attach { source, within, .. } => self.attach(source, within.as_ref()).await,
            Operation::TakeOver(source) => self.take_over(source).await,
            Operation::Barrier(ackers) => self.barrier(ackers).await,
            Operation::Slots(change) => self.change_slots(change).await,
        }
    }
}
