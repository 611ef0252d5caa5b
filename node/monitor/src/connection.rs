//! The monitor's one connection to a server, opened again whenever it is needed.

use std::sync::Arc;

use quorumsql_dataplane::config::Protocol;
use quorumsql_dataplane::pool::ConnectError;
use quorumsql_dataplane::probe::{ProbeConnection, ProbeConnector, ProbedServer};
use quorumsql_runtime::{RoleCheck, Target};
use tokio::time::Instant;

use super::check::{Cause, Check, CheckAnswer, Failure, Sign};
use super::querier::{Abandoned, Querier};
use super::rounds::Probe;
use super::{galera, group, mysql, pgsql};

pub(super) struct MonitorConnection {
    connector: ProbeConnector,
    target: Arc<Target>,
    /// Taken while a probe runs, so that one that fails or is given up leaves none.
    open: Option<ProbeConnection>,
    abandoned: Abandoned,
    replication: mysql::Replication,
    recovery: pgsql::Recovery,
}

impl Probe for MonitorConnection {
    async fn ask(
        &mut self,
        check: Check,
        cause: Cause,
        deadline: Instant,
    ) -> Result<CheckAnswer, Failure> {
        if cause != Cause::Schedule {
            self.replication.expire();
        }
        // An old connection may have been closed for reasons that say nothing about the server.
        if let Some(connection) = self.open.take()
            && let Ok(answer) = self.ask_on(connection, check, deadline).await
        {
            return Ok(answer);
        }
        // Boxed, as the state of a login would make every probe several times larger.
        let connection = Box::pin(self.connect()).await?;
        // A server that has just accepted a login is not absent.
        let alive = |failure: Failure| {
            if failure.sign == Sign::Refused {
                Failure {
                    sign: Sign::Answered,
                    ..failure
                }
            } else {
                failure
            }
        };
        self.ask_on(connection, check, deadline)
            .await
            .map_err(alive)
    }

    fn close(&mut self) {
        self.open = None;
    }
}

impl MonitorConnection {
    pub(super) fn new(connector: ProbeConnector, target: Arc<Target>) -> Self {
        Self {
            connector,
            target,
            open: None,
            abandoned: Abandoned::new(),
            replication: mysql::Replication::default(),
            recovery: pgsql::Recovery::default(),
        }
    }

    async fn connect(&mut self) -> Result<ProbeConnection, ConnectError> {
        let Target {
            server: (protocol, address),
            tls,
            settings,
            ..
        } = &*self.target;
        let server = ProbedServer {
            protocol: *protocol,
            address: address.clone(),
            tls: tls.clone(),
        };
        let mut connection = self.connector.connect(&server, &settings.account).await?;
        self.replication.expire();
        self.recovery.expire();
        for statement in setup(&self.target) {
            match connection.query(&statement).await {
                // The checks work without these settings.
                Ok(_) | Err(ConnectError::Server { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(connection)
    }

    /// Keeps the connection if it has answered.
    async fn ask_on(
        &mut self,
        mut connection: ProbeConnection,
        check: Check,
        deadline: Instant,
    ) -> Result<CheckAnswer, Failure> {
        let server = &mut Querier {
            protocol: self.target.server.0,
            connection: &mut connection,
            abandoned: &mut self.abandoned,
        };
        let answer = match (check, server.protocol) {
            (Check::Connect, _) => CheckAnswer::Connected,
            (Check::Ping, _) => CheckAnswer::Ping(connection.ping().await?),
            (Check::Role(_), Protocol::Pgsql) => self.recovery.role(server).await?,
            (Check::Role(RoleCheck::ReadOnly(flags)), Protocol::Mysql) => {
                self.replication.role(server, flags, deadline).await?
            }
            (Check::Role(RoleCheck::Galera), Protocol::Mysql) => galera::role(server).await?,
            (Check::Role(RoleCheck::Group), Protocol::Mysql) => group::role(server).await?,
            (Check::Lag, Protocol::Pgsql) => self.recovery.lag(server).await?,
            (Check::Lag, Protocol::Mysql) => {
                self.replication
                    .lag(server, self.target.settings.heartbeat.as_deref())
                    .await?
            }
        };
        self.open = Some(connection);
        Ok(answer)
    }
}

/// The settings of a new connection. With them the server ends an idle connection that this node could not close, and a wait for a lock
/// that this node has given up.
fn setup(target: &Target) -> impl Iterator<Item = String> + use<> {
    let idle = target.settings.wait_timeout.map(|limit| limit.as_secs());
    let lock = target.settings.lag.timeout.as_millis().div_ceil(1000);
    let timeouts = match (target.server.0, idle) {
        (Protocol::Mysql, Some(idle)) => Some(format!(
            "SET lock_wait_timeout = {lock}, wait_timeout = {idle}"
        )),
        (Protocol::Mysql, None) => Some(format!("SET lock_wait_timeout = {lock}")),
        // The setting came with PostgreSQL 14.
        (Protocol::Pgsql, Some(idle)) => Some(format!(
            "SELECT set_config('idle_session_timeout', '{idle}s', false) WHERE current_setting('idle_session_timeout', true) IS NOT NULL"
        )),
        (Protocol::Pgsql, None) => None,
    };
    timeouts
        .into_iter()
        .chain((target.role == Some(RoleCheck::Galera)).then(|| galera::SETUP.into()))
}
