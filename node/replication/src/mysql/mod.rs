//! The executor's SQL for MySQL 8.0.26 and later, and for MariaDB 10.11 and later.
//!
//! The code says *source* and *replica* throughout. `dialect` translates for MariaDB.

mod blockers;
mod connection_settings;
mod dialect;
mod events;
mod flushes;
mod inspection;
mod log_filters;
mod lossy_settings;
mod operations;
mod requirements;
mod sessions;
mod takeover;
mod write_probe;

use std::collections::BTreeSet;
use std::time::Instant;

use quorumsql_config::ServerAddress;
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector};
use quorumsql_topology::promotion::{Inspection, Lack, LongStatement, Operation};

use self::blockers::LockWatch;
pub use self::dialect::Dialect;
pub use self::events::Events;
use self::flushes::FlushSearch;
pub use self::inspection::by_name;
use self::log_filters::LogFilters;
pub use self::requirements::{Version, default_tls, parse_version};
use crate::connection::{Connection, Row};
use crate::error::ExecutorError;
use crate::secrets::Secrets;
use crate::server::{Login, Monitor, Server};

const FOR_EVER: &str = quorumsql_topology::promotion::SEMI_SYNC_TIMEOUT;

/// A session on a MySQL or MariaDB server.
pub struct Mysql {
    connection: Connection,
    login: Login,
    dialect: Dialect,
    locks: LockWatch,
    flushes: FlushSearch,
    log_filters: LogFilters,
    /// A `STOP REPLICA` of an earlier session may still wait for a blocked applier.
    has_pending_stop: bool,
    /// The id of the connection whose write probe has not been answered.
    pending_probe: Option<u64>,
    secrets: Secrets,
}

impl Server for Mysql {
    fn new(connection: ProbeConnection, login: Login) -> Self {
        let dialect = if connection.is_mariadb() {
            Dialect::Mariadb
        } else {
            Dialect::Mysql
        };
        Self {
            connection: Connection::new(connection, dialect.setup()),
            login,
            dialect,
            locks: LockWatch::default(),
            flushes: FlushSearch::default(),
            log_filters: LogFilters::Unread,
            has_pending_stop: false,
            pending_probe: None,
            secrets: Secrets::default(),
        }
    }

    fn connection(&mut self) -> &mut Connection {
        &mut self.connection
    }

    fn recall(&mut self, secrets: Secrets) {
        self.secrets = secrets;
    }

    async fn end_other_sessions(&mut self) -> Result<(), ExecutorError> {
        self.end_sessions().await?;
        self.end_interrupted_trial().await
    }

    async fn lacks(&mut self, monitor: Option<Monitor<'_>>) -> Result<Vec<Lack>, ExecutorError> {
        self.requirements(monitor).await
    }

    async fn inspect(&mut self, _: &BTreeSet<ServerAddress>) -> Result<Inspection, ExecutorError> {
        self.inspection().await
    }

    async fn long_statements(&mut self) -> Result<Vec<LongStatement>, ExecutorError> {
        self.longest_statements().await
    }

    async fn fails_write_probe(
        &mut self,
        connector: &ProbeConnector,
    ) -> Result<bool, ExecutorError> {
        self.cannot_log(connector).await
    }

    async fn run(
        &mut self,
        operation: &Operation,
        connector: &ProbeConnector,
    ) -> Result<(), ExecutorError> {
        self.locks.locked_out_at = None;
        let result = self.carry_out(operation, connector).await;
        if result.as_ref().is_err_and(ExecutorError::is_lock_conflict) {
            self.locks.locked_out_at = Some(Instant::now());
        }
        result
    }
}

impl Mysql {
    /// Whether the server is MySQL or MariaDB.
    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// The row of `SHOW REPLICA STATUS`, with MySQL's names; `None` without a source.
    pub async fn replica_status(&mut self) -> Result<Option<Row>, ExecutorError> {
        Ok(self.channel().await?.map(|channel| channel.0))
    }

    async fn carry_out(
        &mut self,
        operation: &Operation,
        connector: &ProbeConnector,
    ) -> Result<(), ExecutorError> {
        if !matches!(operation, Operation::EndSessions(_)) {
            self.check_no_pending_stop().await?;
        }
        match operation {
            Operation::EndSessions(ids) => self.end_blockers(ids).await,
            Operation::StopWrites => self.stop_writes().await,
            Operation::Revoke => self.revoke().await,
            Operation::StartApplier => self.start_applier().await,
            Operation::Await(position) => self.await_position(position).await,
            Operation::Require(ackers) => self.require(ackers.is_some()).await,
            Operation::Promote(ackers) => self.promote(ackers.as_ref()).await,
            Operation::Attach {
                source,
                confirms,
                within,
            } => self.attach(source, *confirms, within.as_ref()).await,
            Operation::TakeOver(source) => self.take_over(source).await,
            Operation::Dismiss => self.dismiss().await,
            Operation::Disconnect => self.disconnect_replicas().await,
            Operation::Barrier(_) => self.barrier(connector).await,
            Operation::Slots(_) | Operation::DisconnectOthers(_) => Ok(()),
        }
    }
}
