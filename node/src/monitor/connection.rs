//! The monitor's one connection to a server (failover-durability.md 4.7), opened again whenever it is needed.

use std::sync::Arc;

use quorumsql_dataplane::config::Protocol;
use quorumsql_dataplane::pool::ConnectError;
use quorumsql_dataplane::probe::{ProbeConnection, ProbedServer, Prober};
use tokio::time::Instant;

use super::check::{Answer, Cause, Check, Failure, Sign};
use super::rounds::Probe;
use super::{galera, group, mysql, pgsql};
use crate::runtime::{RoleCheck, Target};

pub(super) struct Connection {
    prober: Prober,
    target: Arc<Target>,
    /// Taken while a probe runs, so that one that fails or is given up leaves none.
    open: Option<ProbeConnection>,
    replication: mysql::Replication,
    recovery: pgsql::Recovery,
}

impl Probe for Connection {
    async fn ask(&mut self, check: Check, cause: Cause, deadline: Instant) -> Result<Answer, Failure> {
        if cause != Cause::Schedule {
            self.replication.expire();
        }
        // An old connection may have been closed for reasons that say nothing about the server.
        if let Some(connection) = self.open.take()
            && let Ok(answer) = self.ask_on(connection, check, deadline).await
        {
            return Ok(answer);
        }
        let connection = self.connect().await?;
        // A server that has just accepted a login is not absent.
        let alive = |failure: Failure| if failure.sign == Sign::Refused { Failure { sign: Sign::Answered, ..failure } } else { failure };
        self.ask_on(connection, check, deadline).await.map_err(alive)
    }

    fn close(&mut self) {
        self.open = None;
    }
}

impl Connection {
    pub(super) fn new(prober: Prober, target: Arc<Target>) -> Self {
        Self { prober, target, open: None, replication: mysql::Replication::default(), recovery: pgsql::Recovery::default() }
    }

    async fn connect(&mut self) -> Result<ProbeConnection, ConnectError> {
        let Target { server: (protocol, address), tls, role, settings, .. } = &*self.target;
        let server = ProbedServer { protocol: *protocol, address: address.clone(), tls: tls.clone() };
        let mut connection = self.prober.connect(server, Arc::clone(&settings.account)).await?;
        self.replication.expire();
        self.recovery.expire();
        // The server ends a connection that this node could not close.
        let wait_timeout = settings.wait_timeout.map(|limit| match protocol {
            Protocol::Mysql => format!("SET wait_timeout = {}", limit.as_secs()),
            Protocol::Pgsql => {
                format!("SELECT set_config(name, '{}s', false) FROM pg_settings WHERE name = 'idle_session_timeout'", limit.as_secs())
            }
        });
        for statement in [wait_timeout.as_deref(), (*role == Some(RoleCheck::Galera)).then_some(galera::SETUP)].into_iter().flatten() {
            match connection.query(statement).await {
                // The checks work without these settings.
                Ok(_) | Err(ConnectError::Server { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(connection)
    }

    /// Keeps the connection if it has answered.
    async fn ask_on(&mut self, mut connection: ProbeConnection, check: Check, deadline: Instant) -> Result<Answer, Failure> {
        let answer = match (check, self.target.server.0) {
            (Check::Connect, _) => Answer::Connected,
            (Check::Ping, _) => Answer::Ping(connection.ping().await?),
            (Check::Role(_), Protocol::Pgsql) => self.recovery.role(&mut connection).await?,
            (Check::Role(RoleCheck::ReadOnly(flags)), Protocol::Mysql) => self.replication.role(&mut connection, flags, deadline).await?,
            (Check::Role(RoleCheck::Galera), Protocol::Mysql) => galera::role(&mut connection).await?,
            (Check::Role(RoleCheck::Group), Protocol::Mysql) => group::role(&mut connection).await?,
            (Check::Lag, Protocol::Pgsql) => self.recovery.lag(&mut connection).await?,
            (Check::Lag, Protocol::Mysql) => self.replication.lag(&mut connection, self.target.settings.heartbeat.as_deref()).await?,
        };
        self.open = Some(connection);
        Ok(answer)
    }
}
