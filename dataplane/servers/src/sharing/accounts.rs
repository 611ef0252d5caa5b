//! The connections on which a catalog is read: as the monitor's account, or as a client's.

use std::time::{Duration, Instant};

use quorumsql_config::{Password, ProbeAccount, Protocol};
use quorumsql_errors::{ServerErrorKind, SqlstateClass};

use super::reader::Reader;
use super::{CatalogSurvey, MAX_ANSWER, errand};
use crate::backend::mysql::ServerLogin;
use crate::backend::mysql::call::CATALOG_SETTINGS;
use crate::login_limits::LoginLimits;
use crate::passwords::ServerUser;
use crate::pool::{CLAIMED_DATABASES, ConnectError, Fault, Lender, ServerError};
use crate::probe::{ProbeConnection, ProbeConnector, ProbedServer};

/// The time after which a refused monitor login is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// The time after which a login is tried again on a full server.
const RETRY_FULL_AFTER: Duration = Duration::from_secs(2);
/// How many ticks a query on a full server waits for a worker that has a connection.
const PICKUP_TICKS: u64 = 11;
/// How long such a query may take a client's connection.
const ERRAND_LIMIT: Duration = Duration::from_secs(10);
/// How long the monitor stays out of a database that a client is about to drop, rename or copy.
const VACATED_FOR: Duration = Duration::from_secs(3);

/// A session's credentials for its servers, which a catalog reader borrows if the monitor's account
/// is not enough.
#[derive(Clone, Debug)]
pub struct ClientLogin {
    /// The user's name on the servers.
    pub user: String,
    /// PostgreSQL: the role's password.
    pub password: Password,
    /// MySQL: the credential from the client's login.
    pub proof: Option<ServerLogin>,
    /// PostgreSQL: the client's name for the database, which PAUSE refers to.
    pub database: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AccountKind {
    Monitor,
    Client,
}

/// Why a catalog query has no result.
#[derive(Clone, Debug)]
pub(super) enum Failure {
    /// The account has logged in, and lacks a privilege for the query. No other failure lets
    /// sessions share connections without a catalog.
    NotGranted(String),
    /// The account cannot log in, or may run no query at all.
    Denied(String),
    /// The server runs, but the read has failed for another reason, such as a lock timeout.
    Failed(String),
    /// The server is down or cannot be reached.
    Unreachable(String),
    /// The server has no room for the connection.
    Full(String),
}

impl Failure {
    pub(super) fn text(&self) -> &str {
        let (Self::NotGranted(text)
        | Self::Denied(text)
        | Self::Failed(text)
        | Self::Unreachable(text)
        | Self::Full(text)) = self;
        text
    }

    /// Whether the server responds, so that another account or query may succeed.
    pub(super) fn is_refusal(&self) -> bool {
        !matches!(self, Self::Unreachable(_) | Self::Full(_))
    }

    /// Classifies the error of a query.
    pub(super) fn of_query(error: &ServerError) -> Self {
        let text = error.message.clone();
        match error.kind() {
            kind if kind.is_privilege_missing() => Self::NotGranted(text),
            // The account has used up its queries of this hour, or its password has expired.
            ServerErrorKind::UserLimit | ServerErrorKind::MustChangePassword => Self::Denied(text),
            _ => Self::Failed(text),
        }
    }
}

/// Turns a refusal into `None`, for a query that the caller can do without.
pub(super) fn unless_refused<T>(answer: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match answer {
        Err(failure) if failure.is_refusal() => Ok(None),
        answer => answer.map(Some),
    }
}

/// Rows in the server's text format, with NULL as the empty string.
pub(super) type Rows = Vec<Vec<String>>;

/// The facts about an account that earlier connections have found.
#[derive(Default)]
pub(super) struct Account {
    user: String,
    /// MySQL: the last result of SHOW GRANTS.
    grants: Vec<String>,
    failed: Option<FailedLogin>,
}

/// An account's last login, if that has failed.
struct FailedLogin {
    who: AccountKind,
    login: ProbeAccount,
    at: Instant,
    error: ConnectError,
}

/// Who reads a catalog.
#[derive(Clone, Copy)]
pub(super) enum Owner<'a> {
    /// A reader has only one account logged in at a time.
    Reader(&'a Reader),
    Survey(&'a CatalogSurvey<'a>),
}

/// The monitor's and a client's account on one server. The arrays go by [`AccountKind`].
pub(super) struct Accounts<'a> {
    pub(super) owner: Owner<'a>,
    pub(super) server: &'a ProbedServer,
    pub(super) known: [Account; 2],
    open: [Option<ProbeConnection>; 2],
    /// The time of the queries and logins so far.
    pub(super) spent: Duration,
}

impl<'a> Accounts<'a> {
    pub(super) fn new(owner: Owner<'a>, server: &'a ProbedServer, known: [Account; 2]) -> Self {
        Self {
            owner,
            server,
            known,
            open: [None, None],
            spent: Duration::ZERO,
        }
    }

    /// The user name of the account's last login attempt.
    pub(super) fn user(&self, who: AccountKind) -> &str {
        &self.known[who as usize].user
    }

    pub(super) fn has_catalog(&self) -> bool {
        matches!(self.owner, Owner::Reader(reader) if reader.state().catalog.is_read())
    }

    /// MySQL: why the monitor cannot log in, if that is only because the whole server is full.
    pub(super) fn monitor_crowded_out(&self) -> Option<Failure> {
        let last = self.known[AccountKind::Monitor as usize].failed.as_ref()?;
        let is_full = last.error.server_kind() == Some(ServerErrorKind::TooManyConnections);
        is_full.then(|| Failure::Full(last.failure().text().into()))
    }

    pub(super) fn is_connected(&self) -> bool {
        self.open.iter().any(Option::is_some)
    }

    pub(super) fn close(&mut self, who: AccountKind) {
        self.open[who as usize] = None;
    }

    /// Closes the connections, and waits until the server has freed their places.
    pub(super) async fn disconnect(&mut self) {
        for connection in self.open.iter_mut().filter_map(Option::take) {
            connection.close().await;
        }
    }

    /// Runs `judge`, for a reader on another thread: a large catalog would hold up the worker's clients.
    pub(super) async fn judge<T: Send + 'static>(
        &self,
        judge: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let Owner::Reader(reader) = self.owner else {
            return Ok(judge());
        };
        let judged = reader.catalogs.databases.judging.run("", judge).await;
        judged.ok_or_else(|| Failure::Failed("the node has no thread to read the catalog".into()))
    }

    /// MySQL: reads the account's privileges. Closes the connection if they have changed, because
    /// SHOW GRANTS lists new privileges at once but only a new connection has them.
    pub(super) async fn grants(&mut self, who: AccountKind) -> Result<Vec<String>, Failure> {
        let grants = self.query(who, "SHOW GRANTS").await?.concat();
        let before = std::mem::replace(&mut self.known[who as usize].grants, grants.clone());
        if !before.is_empty() && before != grants {
            self.close(who);
        }
        Ok(grants)
    }

    /// Closes a connection that could make a client's login or command fail while it is idle. Dropping
    /// the future closes the connection too.
    pub(super) async fn leave_if_in_the_way(&mut self) {
        for who in [AccountKind::Monitor, AccountKind::Client] {
            let sql = match (self.server.protocol, who) {
                (Protocol::Mysql, AccountKind::Monitor) => continue,
                (Protocol::Mysql, _) => "SELECT 1 FROM DUAL WHERE @@max_user_connections = 0",
                // `DROP DATABASE … WITH (FORCE)` fails at once if its role may not end a connection
                // (`TerminateOtherDBBackends` in procarray.c).
                (Protocol::Pgsql, _) => &format!(
                    "SELECT 1 FROM pg_database d, pg_roles r WHERE datname = current_database() AND rolname = session_user \
                     AND datconnlimit < 0 AND rolconnlimit < 0 AND pg_has_role(datdba, r.oid, 'USAGE') \
                     AND d.oid NOT IN ({CLAIMED_DATABASES})"
                ),
            };
            if let Some(mut connection) = self.open[who as usize].take() {
                match connection.query(sql).await {
                    Ok(answer) if answer.rows.len() == 1 => {
                        self.open[who as usize] = Some(connection)
                    }
                    _ => connection.close().await,
                }
            }
        }
    }

    /// Runs a query: on the account's connection or, if the server is full, as an errand.
    pub(super) async fn query(&mut self, who: AccountKind, sql: &str) -> Result<Rows, Failure> {
        let began = Instant::now();
        let mut rows = self.run(who, sql).await;
        if let (Err(Failure::Full(_)), Owner::Reader(reader)) = (&rows, self.owner) {
            let lender = self.lender(match self.server.protocol {
                Protocol::Mysql => self.user(who),
                Protocol::Pgsql => &reader.database.key.scope,
            });
            let given_up = (reader.ticker()).reaches(reader.ticker().now() + PICKUP_TICKS);
            let answer = errand::ask(reader, lender, sql, ERRAND_LIMIT, given_up).await;
            rows = answer.map(|(rows, _)| rows).or(rows);
        }
        if !matches!(rows, Err(Failure::Unreachable(_))) {
            self.spent += began.elapsed();
        }
        rows
    }

    /// Runs a query as the monitor or, if the server refuses that, as a client.
    pub(super) async fn query_as_either(
        &mut self,
        sql: &str,
    ) -> Result<(AccountKind, Rows), Failure> {
        use AccountKind::{Client, Monitor};
        match unless_refused(self.query(Monitor, sql).await)? {
            Some(rows) => Ok((Monitor, rows)),
            None => Ok((Client, self.query(Client, sql).await?)),
        }
    }

    /// Runs a query that a verdict can do without. Returns `None` for a survey, and if the server
    /// refuses the query but keeps the connection.
    pub(super) async fn query_optional(
        &mut self,
        who: AccountKind,
        sql: &str,
    ) -> Result<Option<Rows>, Failure> {
        if matches!(self.owner, Owner::Survey(_)) {
            return Ok(None);
        }
        match self.query(who, sql).await {
            Err(failure) if failure.is_refusal() && self.is_connected() => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// The clients' connections to this server that have this [`Lender::scope`].
    pub(super) fn lender(&self, scope: &str) -> Lender {
        Lender {
            address: self.server.address.clone(),
            scope: scope.into(),
        }
    }

    /// Runs a query on the account's connection. Reconnects if that was closed while idle.
    async fn run(&mut self, who: AccountKind, sql: &str) -> Result<Rows, Failure> {
        loop {
            let (mut connection, is_new) = match self.open[who as usize].take() {
                Some(connection) => (connection, false),
                None => (self.connect(who).await?, true),
            };
            let answer = match connection.query_up_to(sql, MAX_ANSWER).await {
                Ok(answer) => Ok(answer.rows),
                Err(ConnectError::Server { error, .. }) if !ends_connection(&error) => {
                    Err(Failure::of_query(&error))
                }
                // The server has just accepted a login, so this is no outage.
                Err(error) if is_new => return Err(Failure::Failed(error.to_string())),
                Err(_) => continue,
            };
            self.open[who as usize] = Some(connection);
            let texts =
                |row: Vec<Option<String>>| row.into_iter().map(Option::unwrap_or_default).collect();
            return Ok(answer?.into_iter().map(texts).collect());
        }
    }

    async fn connect(&mut self, who: AccountKind) -> Result<ProbeConnection, Failure> {
        let known = &mut self.known[who as usize];
        let connection = match self.owner {
            Owner::Reader(reader) => {
                let connection = known.log_in(reader, self.server, who).await?;
                // Only now, because a full server would not give the place back.
                self.disconnect().await;
                connection
            }
            Owner::Survey(survey) => {
                let login = [survey.monitor, survey.client][who as usize];
                let login = login.ok_or_else(|| known.lack_of_login())?;
                known.user.clone_from(&login.user);
                let connection = survey.connector.connect(self.server, login).await;
                connection.map_err(|error| Failure::Denied(error.to_string()))?
            }
        };
        Ok(set_up(self.server.protocol, connection).await)
    }
}

impl Account {
    /// Logs in for a reader, unless the same login has failed a moment ago.
    async fn log_in(
        &mut self,
        reader: &Reader,
        server: &ProbedServer,
        who: AccountKind,
    ) -> Result<ProbeConnection, Failure> {
        let worker = &reader.catalogs.worker;
        let config = worker.config();
        let side = config.side(server.protocol);
        let client = reader.state().clients.login.clone();
        let is_vacated = (reader.state().vacated).is_some_and(|at| at.elapsed() < VACATED_FOR);
        let is_refused = (worker.dialer.without_monitor.lock()).contains(&server.address);
        let (user, password, proof) = match (who, side.monitor.clone(), client) {
            (AccountKind::Monitor, Some(monitor), _) if !is_vacated && !is_refused => {
                (monitor.user.clone(), monitor.password.clone(), None)
            }
            (AccountKind::Client, _, Some(client)) => (client.user, client.password, client.proof),
            _ => return Err(self.lack_of_login()),
        };
        let login = ProbeAccount {
            user,
            password,
            database: reader.database.key.scope.to_string(),
        };
        let has_new_password = |since| {
            login.password.reference().is_some_and(|reference| {
                let address = server.address.clone();
                let user = login.user.clone();
                let passwords = &worker.dialer.passwords;
                passwords.has_changed(reference, &ServerUser { address, user }, since)
            })
        };
        if let Some(last) = &self.failed
            && last.login == login
            && last.at.elapsed() < last.pause()
            && !has_new_password(last.at)
        {
            return Err(last.failure());
        }
        self.failed = None;
        self.user.clone_from(&login.user);
        let connector = match who {
            AccountKind::Monitor => ProbeConnector::of_worker(worker),
            AccountKind::Client => ProbeConnector::of_worker(worker).for_clients(),
        };
        let attempt = Box::pin(connector.connect_with(server, &login, proof.as_ref()));
        let limits = LoginLimits::patient(&side.variables, 0);
        let outcome = limits.guard(worker.ticker(), attempt).await;
        let error = match outcome.unwrap_or(Err(ConnectError::Timeout)) {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };
        // A client's login is retried when a session offers it again.
        if who == AccountKind::Client && error.fault() == Fault::Client {
            reader.state().clients.login = None;
        }
        let failed = FailedLogin {
            who,
            login,
            at: Instant::now(),
            error,
        };
        Err(self.failed.insert(failed).failure())
    }

    /// The failure of an account that has no login to try.
    fn lack_of_login(&self) -> Failure {
        match &self.failed {
            Some(last) if last.error.fault() == Fault::Client => last.failure(),
            _ => Failure::Denied("no account to log in with".into()),
        }
    }
}

impl FailedLogin {
    fn failure(&self) -> Failure {
        let text = self.error.to_string();
        let denied = Failure::Denied(format!("{} cannot log in: {text}", self.login.user));
        let is_answer = !matches!(self.error, ConnectError::Io(_) | ConnectError::Timeout);
        match (self.error.fault(), &self.error) {
            (Fault::Client, _) => denied,
            (Fault::Starting, _) => Failure::Unreachable(text),
            // The monitor may have a limit or a way of logging in that the client has not.
            _ if is_answer && self.who == AccountKind::Monitor => denied,
            (Fault::Full, _) => Failure::Full(text),
            (_, ConnectError::Tls(_) | ConnectError::UnknownServer(_)) => Failure::Failed(text),
            _ => Failure::Unreachable(text),
        }
    }

    /// The time for which the same login is not tried again.
    fn pause(&self) -> Duration {
        match (self.error.fault(), &self.error) {
            // Retry rarely, because each refused login is a line in the server's log.
            (Fault::Client, _) if self.who == AccountKind::Monitor => RETRY_AFTER,
            (Fault::Full, ConnectError::Server { .. }) => RETRY_FULL_AFTER,
            _ => Duration::ZERO,
        }
    }
}

/// Whether an error says that the connection is lost or killed, or that the server shuts down.
fn ends_connection(error: &ServerError) -> bool {
    let kind = error.kind();
    kind.is_unavailable()
        || matches!(
            kind,
            ServerErrorKind::DatabaseDropped | ServerErrorKind::IdleSessionTimeout
        )
        || error.sqlstate_class() == SqlstateClass::Connection
}

/// Overrides the account's own settings, so that they do not affect the catalog queries. Errors are
/// ignored: a setting that the server lacks does not matter, and a closed connection fails at the
/// next query.
async fn set_up(protocol: Protocol, mut connection: ProbeConnection) -> ProbeConnection {
    let statements: &[&str] = match protocol {
        Protocol::Mysql => &[CATALOG_SETTINGS],
        Protocol::Pgsql => &[
            "SET search_path = pg_catalog; SET statement_timeout = 0",
            "SET jit = off",
            // Ends the server's process if the reader abandons a query that waits for a lock.
            "SET client_connection_check_interval = 500",
        ],
    };
    for sql in statements {
        let _is_known = connection.query(sql).await;
    }
    connection
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_privilege_counts_as_a_missing_grant() {
        let is_not_granted = |code, sqlstate: &[u8; 5]| {
            let error = ServerError {
                code,
                sqlstate: *sqlstate,
                message: String::new(),
                raw: Vec::new(),
            };
            matches!(Failure::of_query(&error), Failure::NotGranted(_))
        };
        assert!(is_not_granted(0, b"42501") && is_not_granted(1142, b"42000"));
        for (code, sqlstate) in [
            (0, b"42883"),
            (0, b"55P03"),
            (0, b"0A000"),
            (1064, b"42000"),
            (1205, b"HY000"),
            (1226, b"42000"),
            (1969, b"70100"),
        ] {
            assert!(!is_not_granted(code, sqlstate), "{code} {sqlstate:?}");
        }
    }
}
