//! A catalog reader's one connection to a server: as the monitor's account, or as a client's.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_config::{Password, ProbeAccount, Protocol};
use quorumsql_errors::{ServerErrorKind, SqlstateClass};

use super::database::Database;
use super::{Catalogs, MAX_ANSWER, errand};
use crate::backend::mysql::ServerLogin;
use crate::backend::mysql::call::CATALOG_SETTINGS;
use crate::passwords::ServerUser;
use crate::pool::{CLAIMED_DATABASES, ConnectError, Fault, Lender, PoolKey, ServerError};
use crate::probe::{ProbeConnection, ProbeConnector, ProbedServer};

/// The time after which a refused monitor login is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// The time after which a login is tried again on a full server.
const RETRY_FULL_AFTER: Duration = Duration::from_secs(2);
/// How long a query on a full server waits for a worker that has a connection.
const PICKUP_LIMIT: Duration = Duration::from_secs(1);
/// How long such a query may take a client's connection.
const ERRAND_LIMIT: Duration = Duration::from_secs(10);
/// How long the monitor stays out of a database that a client is about to drop, rename or copy.
const VACATED_FOR: Duration = Duration::from_secs(3);

/// A session's credentials for its servers, which a catalog reader borrows if the monitor's account
/// is not enough.
#[derive(Clone, Debug)]
pub enum ClientLogin {
    /// A MySQL user name and its credential.
    Mysql(String, ServerLogin),
    /// A PostgreSQL login.
    Pgsql {
        /// The role's name.
        user: String,
        /// The role's password.
        password: Password,
        /// The client's name for the database, which PAUSE refers to.
        database: String,
    },
}

impl ClientLogin {
    /// The login of a PostgreSQL session whose connections have this key.
    #[must_use]
    pub fn pgsql(key: &PoolKey, password: &Password) -> Self {
        Self::Pgsql {
            user: key.parts().user.clone(),
            password: password.clone(),
            database: key.client().1.into(),
        }
    }

    pub(super) fn database(&self) -> &str {
        match self {
            Self::Mysql(..) => "",
            Self::Pgsql { database, .. } => database,
        }
    }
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

    /// Classifies the error of a login that is neither the account's fault nor a full server's.
    fn of_connect(error: &ConnectError) -> Self {
        match error {
            ConnectError::Tls(_) | ConnectError::UnknownServer(_) => {
                Self::Failed(error.to_string())
            }
            _ => Self::Unreachable(error.to_string()),
        }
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
    /// The last refusal: the login (`None` for a client's), the time and the message.
    refused: Option<(Option<ProbeAccount>, Instant, String)>,
    no_room: Option<NoRoom>,
}

/// An account's last login, which has met a limit of connections.
struct NoRoom {
    at: Instant,
    failure: Failure,
    /// MySQL: the limit is not the account's own.
    is_of_server: bool,
}

/// The monitor's and a client's account on one server. Only one is logged in at a time.
pub(super) struct Accounts<'a> {
    pub(super) catalogs: &'a Rc<Catalogs>,
    pub(super) database: &'a Arc<Database>,
    /// The time of the queries and logins so far.
    pub(super) spent: Duration,
    pub(super) server: &'a ProbedServer,
    both: &'a mut [Account; 2],
    open: Option<(AccountKind, ProbeConnection)>,
}

impl<'a> Accounts<'a> {
    pub(super) fn new(
        catalogs: &'a Rc<Catalogs>,
        database: &'a Arc<Database>,
        server: &'a ProbedServer,
        both: &'a mut [Account; 2],
    ) -> Self {
        Self {
            catalogs,
            database,
            server,
            both,
            open: None,
            spent: Duration::ZERO,
        }
    }

    /// The user name of the account's last login attempt.
    pub(super) fn user(&self, who: AccountKind) -> &str {
        &self.both[who as usize].user
    }

    pub(super) fn has_catalog(&self) -> bool {
        self.database.state.lock().catalog.is_read()
    }

    /// MySQL: why the monitor cannot log in, if that is only because the whole server is full.
    pub(super) fn monitor_crowded_out(&self) -> Option<&str> {
        let no_room = self.both[AccountKind::Monitor as usize].no_room.as_ref()?;
        no_room.is_of_server.then(|| no_room.failure.text())
    }

    pub(super) fn is_connected(&self) -> bool {
        self.open.is_some()
    }

    pub(super) fn close(&mut self, who: AccountKind) {
        self.open.take_if(|(open, _)| *open == who);
    }

    /// Closes the connection, and waits until the server has freed its place.
    pub(super) async fn disconnect(&mut self) {
        if let Some((_, connection)) = self.open.take() {
            connection.close().await;
        }
    }

    /// MySQL: reads the account's privileges. Closes the connection if they have changed, because
    /// SHOW GRANTS lists new privileges at once but only a new connection has them.
    pub(super) async fn grants(&mut self, who: AccountKind) -> Result<Vec<String>, Failure> {
        let grants = self.query(who, "SHOW GRANTS").await?.concat();
        let before = std::mem::replace(&mut self.both[who as usize].grants, grants.clone());
        if !before.is_empty() && before != grants {
            self.close(who);
        }
        Ok(grants)
    }

    /// Closes the connection if it could make a client's login or command fail while it is idle.
    pub(super) async fn leave_if_in_the_way(&mut self) {
        let sql = match (&self.open, self.server.protocol) {
            (None, _) | (Some((AccountKind::Monitor, _)), Protocol::Mysql) => return,
            (Some(_), Protocol::Mysql) => {
                "SELECT 1 FROM DUAL WHERE @@max_user_connections = 0".into()
            }
            // `DROP DATABASE … WITH (FORCE)` fails at once if its role may not end a connection
            // (`TerminateOtherDBBackends` in procarray.c).
            (Some(_), Protocol::Pgsql) => format!(
                "SELECT 1 FROM pg_database d, pg_roles r WHERE datname = current_database() AND rolname = session_user \
                 AND datconnlimit < 0 AND rolconnlimit < 0 AND pg_has_role(datdba, r.oid, 'USAGE') \
                 AND d.oid NOT IN ({CLAIMED_DATABASES})"
            ),
        };
        if let Some((_, connection)) = &mut self.open
            && !connection
                .query(&sql)
                .await
                .is_ok_and(|answer| answer.rows.len() == 1)
        {
            self.disconnect().await;
        }
    }

    /// Runs a query. Reconnects if the connection was closed while idle.
    pub(super) async fn query(&mut self, who: AccountKind, sql: &str) -> Result<Rows, Failure> {
        let began = Instant::now();
        let rows = self.run(who, sql).await;
        if !matches!(rows, Err(Failure::Unreachable(_))) {
            self.spent += began.elapsed();
        }
        rows
    }

    /// Runs a query that a verdict can do without. Returns `None` if the server refuses the query
    /// but keeps the connection.
    pub(super) async fn query_optional(
        &mut self,
        who: AccountKind,
        sql: &str,
    ) -> Result<Option<Rows>, Failure> {
        match self.query(who, sql).await {
            Err(failure) if failure.is_refusal() && self.is_connected() => Ok(None),
            answer => answer.map(Some),
        }
    }

    async fn run(&mut self, who: AccountKind, sql: &str) -> Result<Rows, Failure> {
        let mut is_new = false;
        loop {
            let mut connection = match self.open.take_if(|(open, _)| *open == who) {
                Some((_, connection)) => connection,
                None => {
                    is_new = true;
                    match self.connect(who).await {
                        Err(full @ Failure::Full(_)) => {
                            return self.run_as_errand(who, sql).await.ok_or(full);
                        }
                        connection => connection?,
                    }
                }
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
            self.open = Some((who, connection));
            let texts =
                |row: Vec<Option<String>>| row.into_iter().map(Option::unwrap_or_default).collect();
            return Ok(answer?.into_iter().map(texts).collect());
        }
    }

    async fn run_as_errand(&self, who: AccountKind, sql: &str) -> Option<Rows> {
        let key = &self.database.key;
        let lender = Lender {
            address: self.server.address.clone(),
            scope: match key.protocol {
                Protocol::Mysql => self.user(who).into(),
                Protocol::Pgsql => key.scope.to_string(),
            },
        };
        let given_up = async {
            let never = std::future::pending::<()>();
            let _is_over = (self
                .catalogs
                .worker
                .ticker()
                .guard(PICKUP_LIMIT, pin!(never)))
            .await;
        };
        let asked = errand::ask(
            (self.catalogs, self.database),
            lender,
            (sql, ERRAND_LIMIT),
            given_up,
        );
        asked.await.ok().map(|(rows, _)| rows)
    }

    async fn connect(&mut self, who: AccountKind) -> Result<ProbeConnection, Failure> {
        let (config, key) = (self.catalogs.worker.config(), &self.database.key);
        let side = config.side(key.protocol);
        let account = |user: &str, password: &Password| ProbeAccount {
            user: user.into(),
            password: password.clone(),
            database: key.scope.to_string(),
        };
        let client = self.database.state.lock().clients.login.clone();
        let is_vacated =
            (self.database.state.lock().vacated).is_some_and(|at| at.elapsed() < VACATED_FOR);
        let without_monitor = &self.catalogs.worker.dialer.without_monitor;
        let is_refused = without_monitor.lock().contains(&self.server.address);
        let monitor = side.monitor.as_ref().filter(|_| !is_refused);
        let (login, proof) = match (who, monitor, client) {
            (AccountKind::Monitor, Some(monitor), _) if !is_vacated => {
                (account(&monitor.user, &monitor.password), None)
            }
            (AccountKind::Client, _, Some(ClientLogin::Pgsql { user, password, .. })) => {
                (account(&user, &password), None)
            }
            (AccountKind::Client, _, Some(ClientLogin::Mysql(user, proof))) => {
                (account(&user, &Password::default()), Some(proof))
            }
            _ => return Err(self.both[who as usize].last_refusal()),
        };
        let known = &mut self.both[who as usize];
        // Retry rarely, because each refused login is a line in the server's log. A client's login
        // is retried when a session offers it again.
        let is_recent = |(same, when, _): &(Option<ProbeAccount>, Instant, String)| {
            let has_changed = login.password.reference().is_some_and(|reference| {
                let (address, user) = (self.server.address.clone(), login.user.clone());
                let passwords = &self.catalogs.worker.dialer.passwords;
                passwords.has_changed(reference, &ServerUser { address, user }, *when)
            });
            same.as_ref() == Some(&login) && when.elapsed() < RETRY_AFTER && !has_changed
        };
        if known.refused.as_ref().is_some_and(is_recent) {
            return Err(known.last_refusal());
        }
        (known.no_room).take_if(|last| last.at.elapsed() >= RETRY_FULL_AFTER);
        if let Some(last) = &known.no_room {
            return Err(last.failure.clone());
        }
        known.user.clone_from(&login.user);
        let connector = ProbeConnector::of_worker(&self.catalogs.worker);
        let connector = match who {
            AccountKind::Monitor => connector,
            AccountKind::Client => connector.for_clients(),
        };
        let attempt = pin!(connector.connect_with(self.server, &login, proof.as_ref()));
        let outcome = self
            .catalogs
            .worker
            .ticker()
            .guard(side.variables.connect_timeout_server, attempt)
            .await;
        match outcome.unwrap_or(Err(ConnectError::Timeout)) {
            Ok(connection) => {
                // Only now, because a full server would not give the place back.
                self.disconnect().await;
                Ok(set_up(key.protocol, connection).await)
            }
            Err(error) => Err(self.note_refusal(who, &login, &error)),
        }
    }

    fn note_refusal(
        &mut self,
        who: AccountKind,
        login: &ProbeAccount,
        error: &ConnectError,
    ) -> Failure {
        let known = &mut self.both[who as usize];
        let text = format!("{} cannot log in: {error}", login.user);
        let failure = match (who, error.fault()) {
            // The monitor may have a limit or a way of logging in that the client has not.
            (AccountKind::Monitor, _) if may_concern_account(error) => Failure::Denied(text),
            (_, Fault::Full) => Failure::Full(error.to_string()),
            (_, Fault::Client) => {
                let same = (who == AccountKind::Monitor).then(|| login.clone());
                known.refused = Some((same, Instant::now(), text));
                if who == AccountKind::Client {
                    self.database.state.lock().clients.login = None;
                }
                known.last_refusal()
            }
            _ => Failure::of_connect(error),
        };
        if let ConnectError::Server { error, fault } = error
            && *fault == Fault::Full
        {
            known.no_room = Some(NoRoom {
                at: Instant::now(),
                failure: failure.clone(),
                // PostgreSQL has the same error for the limit of a role or a database.
                is_of_server: error.code != 0
                    && error.kind() == ServerErrorKind::TooManyConnections,
            });
        }
        failure
    }
}

impl Account {
    fn last_refusal(&self) -> Failure {
        let text = self.refused.as_ref().map(|(.., text)| text.as_str());
        Failure::Denied(text.unwrap_or("no account to log in with").into())
    }
}

/// Whether a failed login that is not known as a lasting fault of the account may yet be its own.
fn may_concern_account(error: &ConnectError) -> bool {
    let is_answer = !matches!(error, ConnectError::Io(_) | ConnectError::Timeout);
    is_answer && !matches!(error.fault(), Fault::Client | Fault::Starting)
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
pub(super) async fn set_up(protocol: Protocol, mut connection: ProbeConnection) -> ProbeConnection {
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
