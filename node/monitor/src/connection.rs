//! The monitor's single connection to a server, reopened when needed.

use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_runtime::{AccountSource, RoleCheck, Target};
use quorumsql_servers::fence::BootTime;
use quorumsql_servers::pool::{ConnectError, Fault};
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector, ProbedServer};
use quorumsql_topology::promotion::{Synchrony, Testimony};
use tokio::time::Instant;

use super::check::{Cause, Check, CheckAnswer, Failure, Sign};
use super::logins::Logins;
use super::machine::Sighting;
use super::querier::{Abandoned, Querier};
use super::rounds::Probe;
use super::{aurora, galera, group, mysql, pgsql};

pub(super) struct MonitorConnection {
    connector: ProbeConnector,
    target: Arc<Target>,
    /// The idle connection. A probe takes the connection out, so that a failed or abandoned probe
    /// closes it.
    open: Option<ProbeConnection>,
    logins: Logins<ProbeConnection>,
    abandoned: Abandoned,
    replication: mysql::Replication,
    recovery: pgsql::Recovery,
    sighting: Sighting,
    /// The last role check found the server writable.
    is_writable: bool,
    /// The server itself has let a check time out, and has answered none since.
    is_silent: bool,
    account: Account,
}

/// What the server has said of the monitor's account.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Account {
    /// The account is the default, the checks are optional, and no login has worked yet.
    Guessed,
    /// The server has refused the guess.
    Missing,
    /// The operator has named the account, the server needs it, or a login has worked.
    Expected,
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
        if let Some(connection) = self.open.take().filter(|open| !open.has_stale_address()) {
            self.refresh_name(&connection, cause);
            match self.ask_on(connection, check, deadline).await {
                Ok(answer) => return Ok(answer),
                // An old connection may have been closed for reasons that say nothing about the
                // server, so try a new connection. But only on the old connection does PostgreSQL
                // tell a shutdown from a crash.
                Err(failure) => self.sighting.shut_down |= failure.is_shutdown,
            }
        }
        let connector = &self.connector;
        let target = &self.target;
        let login = self
            .logins
            .outcome(|| Box::pin(Self::connect(connector.clone(), Arc::clone(target))));
        let connection = login.await;
        self.note_login(connection.as_ref().err());
        let connection = connection.map_err(Failure::from);
        let connection =
            connection.inspect_err(|failure| self.sighting.shut_down |= failure.is_shutdown)?;
        self.replication.on_connect();
        self.recovery.on_connect();
        self.refresh_name(&connection, cause);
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

    fn blames_resolver(&mut self) -> bool {
        let (protocol, address) = &self.target.server;
        let is_unresolved = self.logins.since().is_some_and(|since| {
            (self.connector).is_unresolved(*protocol, address, since.into_std())
        });
        // A partition takes the resolver along, which must not excuse a server that fell silent.
        self.is_silent |= !is_unresolved;
        !self.is_silent
    }

    fn lacks_account(&self) -> bool {
        self.account == Account::Missing
    }

    fn sighting(&self) -> Sighting {
        self.sighting.clone()
    }
}

impl MonitorConnection {
    pub(super) fn new(connector: ProbeConnector, target: Arc<Target>) -> Self {
        let replication = mysql::Replication::new(target.testifies);
        let is_guess =
            target.is_optional && target.settings.account_source == AccountSource::Default;
        connector.set_lacks_monitor(&target.server.1, false);
        Self {
            account: if is_guess {
                Account::Guessed
            } else {
                Account::Expected
            },
            connector,
            target,
            open: None,
            logins: Logins::default(),
            abandoned: Abandoned::new(),
            replication,
            recovery: pgsql::Recovery::default(),
            sighting: Sighting::default(),
            is_writable: false,
            is_silent: false,
        }
    }

    fn note_login(&mut self, error: Option<&ConnectError>) {
        if self.account == Account::Expected {
            return;
        }
        self.account = match error {
            None => Account::Expected,
            // For an account that does not exist, MySQL 9 asks for a randomly chosen plugin.
            Some(
                ConnectError::Server {
                    fault: Fault::Client,
                    ..
                }
                | ConnectError::Unusable(_)
                | ConnectError::UnfitPassword(_),
            ) => Account::Missing,
            Some(_) => return,
        };
        let lacks = self.account == Account::Missing;
        (self.connector).set_lacks_monitor(&self.target.server.1, lacks);
    }

    /// Refreshes the server's DNS entry. The refresh is urgent if the writer may have moved: while
    /// the domain has no writer, or when a probe of this writable server was requested.
    fn refresh_name(&self, connection: &ProbeConnection, cause: Cause) {
        if connection.address().is_some() {
            let urgent = cause == Cause::Search || cause == Cause::Request && self.is_writable;
            let (protocol, address) = &self.target.server;
            self.connector.refresh_name(*protocol, address, urgent);
        }
    }

    async fn connect(
        connector: ProbeConnector,
        target: Arc<Target>,
    ) -> Result<ProbeConnection, ConnectError> {
        let Target {
            server: (protocol, address),
            tls,
            settings,
            ..
        } = &*target;
        let server = ProbedServer {
            protocol: *protocol,
            address: address.clone(),
            tls: tls.clone(),
        };
        let mut connection = connector.connect(&server, &settings.account).await?;
        for statement in setup(&target) {
            match connection.query(&statement).await {
                Ok(_) => {}
                // The checks work without these settings. But a server whose `init_connect` has
                // failed says so here and closes, so it would look absent to the next statement.
                Err(ConnectError::Server { error, .. }) if !error.is_refusal() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(connection)
    }

    /// Runs a check on `connection`, and keeps the connection after an answer.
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
            machine: None,
            synchrony: Some(Synchrony::Unknown),
        };
        let asked = BootTime::now();
        let settings = &self.target.settings;
        let answer = match (check, server.protocol) {
            (Check::Connect, _) => CheckAnswer::Connected,
            (Check::Ping, _) => CheckAnswer::Ping(server.connection.ping().await?),
            (Check::Role(_), Protocol::Pgsql) => self.recovery.role(server).await?,
            (Check::Role(RoleCheck::ReadOnly(flags)), Protocol::Mysql) => {
                self.replication
                    .role(server, flags, &settings.channels, deadline)
                    .await?
            }
            (Check::Role(RoleCheck::Galera), Protocol::Mysql) => galera::role(server).await?,
            (Check::Role(RoleCheck::Group), Protocol::Mysql) => group::role(server).await?,
            (Check::Lag, protocol) => match (&self.target.aurora, protocol) {
                (Some(check), _) => {
                    aurora::instances(server, &self.target.server.1.host, &check.suffix).await?
                }
                (None, Protocol::Pgsql) => self.recovery.lag(server).await?,
                (None, Protocol::Mysql) => self.replication.lag(server, settings).await?,
            },
        };
        if let CheckAnswer::Role(facts, _) = &answer {
            self.is_writable = facts.read_only() == Some(false);
            let seen = Sighting::new(server.machine.as_deref(), server.connection.address());
            let testimony = server.synchrony.take().map(|synchrony| {
                let testimony = Testimony {
                    facts: facts.clone(),
                    machine: seen.machine.clone(),
                    synchrony,
                };
                (testimony, asked)
            });
            self.sighting = Sighting {
                testimony: testimony.or(self.sighting.testimony.take()),
                ..seen
            };
        }
        self.open = Some(connection);
        self.is_silent = false;
        Ok(answer)
    }
}

/// The statements that set up a new connection. The timeouts let the server end an idle connection
/// that this node could not close, and a lock wait that this node has abandoned.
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
