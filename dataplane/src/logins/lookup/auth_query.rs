//! PostgreSQL: `auth_query` returns the password that a server stores for a user.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_config::{Password, ProbeAccount, Protocol, ProtocolConfig, User};
use quorumsql_errors::ServerErrorKind;
use quorumsql_io::{Link, Ticker, driver};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::pool::{ConnectError, DatabaseUse, Gate};
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector, ProbedServer, QueryRows};

use super::{Answer, Failure, Key, Lookup, NOBODY, pass_through};
use crate::logins::accounts::unknown_password;
use crate::logins::worker::Listed;
use crate::logins::{Account, Unavailable, WorkerLogins, access};

/// The most bytes of a name. A server would truncate a longer name, and so mistake it for another.
const MAX_NAME: usize = 63;
/// The most bytes of a stored password.
const MAX_PASSWORD: usize = 2048;
/// The ticks for which a connection is kept for the next lookup. DROP DATABASE waits longer.
const KEPT: u64 = 20;
/// The longest delay of a refusal by [`has_changed`].
const RECHECK_LIMIT: Duration = Duration::from_secs(1);
/// Errors of the query that say nothing about the user: its time limit, a standby's conflict with
/// recovery, and a function that writes on a server that is no writer.
const OF_THIS_SERVER: [ServerErrorKind; 3] = [
    ServerErrorKind::QueryCanceled,
    ServerErrorKind::TransactionConflict,
    ServerErrorKind::ReadOnlyTransaction,
];

/// The account for a name: from the tables, from a server, to be confirmed by a server, or a
/// stand-in. A user whose conditions the client on `link` does not meet gets a stand-in too.
pub(crate) async fn account(
    logins: &WorkerLogins,
    config: &Rc<Snapshot>,
    link: &Link,
    name: &str,
    database: &str,
) -> Result<Account, Unavailable> {
    let side = &*config.pgsql;
    let secret = &logins.secret;
    let admits = |user: &User| access::admits(logins, Protocol::Pgsql, link, name, user);
    let stand_in = || logins.stand_in(config, Protocol::Pgsql, link, name);
    let asked = match logins.listed(config, Protocol::Pgsql, link, name).await? {
        Listed::Admitted(account) => return Ok(account),
        Listed::Barred => NOBODY,
        Listed::Absent => name,
    };
    let template = match side.template_for(asked) {
        Some(template) if admits(template)? => template,
        _ => return Ok(stand_in()),
    };
    let Some(key) = pass_through_key(side, template, asked, database) else {
        return Ok(stand_in());
    };
    let passes_through = side.accounts.settings.passes_through;
    if passes_through && link.tls().is_some() {
        return Ok(pass_through::unconfirmed(template, name, key));
    }
    let Some(key) = with_query(key, side, database) else {
        if passes_through {
            let reason = format!("user '{name}': pass-through authentication requires TLS");
            logins.refusals.log(&link.peer_addr().host(), &reason);
        }
        return Ok(stand_in());
    };
    let found = Box::pin(look_up(logins, side, link, &key, database, None)).await?;
    let (password, exists) = match &found {
        Answer::Account(stored) if asked != NOBODY => {
            (String::from_utf8_lossy(stored).into_owned(), true)
        }
        // A real role's salt is shown only if its servers have answered. Treat a stand-in alike, or
        // a stranger could tell them apart by naming a database that does not exist.
        Answer::Account(_) | Answer::Nobody => {
            let there = format!("{name}\0{}", key.hostgroup.0);
            (unknown_password(Protocol::Pgsql, "", &there, secret), false)
        }
        Answer::Refused | Answer::Broken => return Ok(stand_in()),
    };
    let user = User {
        name: name.to_owned(),
        password,
        password_ref: None,
        additional_password: None,
        ..User::clone(template)
    };
    Ok(Account {
        user: Arc::new(user),
        exists,
        lookup: Some(key),
    })
}

/// Whether a login that started at `began` has failed against a cached password which the server no
/// longer has. Such a failure is the node's fault, and the client's next login gets the new
/// password.
pub(crate) async fn has_changed(
    logins: &WorkerLogins,
    side: &ProtocolConfig,
    link: &Link,
    account: &Account,
    database: &str,
    began: Instant,
) -> bool {
    let Some(key) = &account.lookup else {
        return false;
    };
    let asked = Box::pin(look_up(logins, side, link, key, database, Some(began)));
    let Ok(Ok(answer)) = logins.worker.ticker().guard(RECHECK_LIMIT, asked).await else {
        logins.lookups.doubt(key);
        return false;
    };
    let has_changed = key.name != NOBODY
        && matches!(answer, Answer::Account(stored) if **stored != *account.user.password.as_bytes());
    if has_changed {
        let reason = format!("user '{}': the cached password was outdated", key.name);
        logins.refusals.log(&link.peer_addr().host(), &reason);
    }
    has_changed
}

async fn look_up(
    logins: &WorkerLogins,
    side: &ProtocolConfig,
    link: &Link,
    key: &Key,
    database: &str,
    failed_login: Option<Instant>,
) -> Result<Answer, Unavailable> {
    let lookup = Lookup {
        logins,
        key,
        client: &link.peer_addr().host(),
        ttl: side.accounts.settings.cache_ttl,
        given: None,
        failed_login,
    };
    let question = Question {
        key: key.clone(),
        password: side.accounts.backends.get(&key.question[0]).cloned(),
        limit: side.variables.connect_timeout_server.as_millis(),
        spare: Rc::clone(&logins.spare),
        ticker: logins.worker.ticker().clone(),
        gate: Arc::clone(logins.worker.rows.gate(Protocol::Pgsql)),
        client_database: database.into(),
    };
    let ask = async move |connector: &_, server: &_| question.ask(connector, server).await;
    lookup.run(ask).await
}

/// The first text that is set.
fn first(texts: &[Option<&str>]) -> Option<String> {
    let text = texts.iter().flatten().find(|text| !text.is_empty());
    text.map(|text| (*text).to_owned())
}

/// The cache key with the hostgroup and the database to ask in; `None` if no server is asked.
fn pass_through_key(
    side: &ProtocolConfig,
    template: &User,
    name: &str,
    database: &str,
) -> Option<Key> {
    let row = side.accounts.database(database);
    let database = first(&[
        row.map(|row| &*row.auth_dbname),
        Some(&side.accounts.settings.auth_dbname),
        row.map(|row| &*row.dbname),
        Some(database),
    ])?;
    let hostgroup = row
        .and_then(|row| row.auth_hostgroup.or(row.hostgroup))
        .unwrap_or(template.default_hostgroup);
    let is_asked =
        name.len().max(database.len()) <= MAX_NAME && row.is_none_or(|row| row.is_active);
    is_asked.then(|| Key {
        protocol: Protocol::Pgsql,
        hostgroup: side.writer_of(hostgroup),
        name: name.to_owned(),
        question: [String::new(), database, String::new()],
    })
}

/// Adds the `auth_user` and the query for the client's `database`; `None` if there are none.
fn with_query(mut key: Key, side: &ProtocolConfig, database: &str) -> Option<Key> {
    let settings = &side.accounts.settings;
    let row = side.accounts.database(database);
    key.question[0] = first(&[row.map(|row| &*row.auth_user), Some(&settings.auth_user)])?;
    key.question[2] = first(&[row.map(|row| &*row.auth_query), Some(&settings.auth_query)])?;
    Some(key)
}

/// The connection that a worker keeps from its last lookup.
#[derive(Default)]
pub(in crate::logins) struct Spare {
    connection: RefCell<Option<(ProbedServer, ProbeAccount, ProbeConnection)>>,
    uses: Cell<u64>,
}

struct Question {
    key: Key,
    /// The password of `auth_user`; `None` if that user has no row.
    password: Option<Password>,
    /// The time limit of the query, in milliseconds.
    limit: u128,
    spare: Rc<Spare>,
    ticker: Ticker,
    gate: Arc<Gate>,
    /// The database as the client names it.
    client_database: String,
}

impl Question {
    /// Runs the query. The connection has none of the client's settings, and the name is passed as
    /// a parameter.
    async fn ask(
        &self,
        connector: &ProbeConnector,
        server: &ProbedServer,
    ) -> Result<Answer, Failure> {
        let [user, database, query] = &self.key.question;
        let missing = || format!("auth_user \"{user}\" has no active row with backend = 1");
        let account = ProbeAccount {
            user: user.clone(),
            password: self
                .password
                .clone()
                .ok_or_else(|| Failure::Broken(missing()))?,
            database: database.clone(),
        };
        let mut spare = self
            .spare
            .connection
            .take()
            .filter(|(at, of, _)| at == server && *of == account);
        loop {
            let is_new = spare.is_none();
            let mut connection = match spare.take() {
                Some((.., connection)) => connection,
                None => {
                    let connected = connector.connect(server, &account).await;
                    let mut connection = connected.map_err(|error| self.login_failure(error))?;
                    connection
                        .query(&format!("SET statement_timeout = {}", self.limit))
                        .await?;
                    connection
                }
            };
            match connection.query_for(query, &self.key.name).await {
                Ok(rows) => {
                    self.keep(server, account, connection);
                    return password(&rows, &self.key.name);
                }
                // The server may have closed the kept connection meanwhile.
                Err(_) if !is_new => {}
                Err(ConnectError::Server { error, .. })
                    if OF_THIS_SERVER.contains(&error.kind()) =>
                {
                    return Err(Failure::Unreachable(error.message));
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// A failed login of `auth_user` is the node's failure, unless the client has named a database
    /// that does not exist.
    fn login_failure(&self, error: ConnectError) -> Failure {
        match error {
            ConnectError::Server { error, .. }
                if error.kind() == ServerErrorKind::UnknownDatabase
                    && self.key.question[1] == self.client_database =>
            {
                Failure::Refused(error.message)
            }
            other => other.into(),
        }
    }

    /// Keeps the connection for a moment, except during a pause or a cutover.
    fn keep(&self, server: &ProbedServer, account: ProbeAccount, mut connection: ProbeConnection) {
        let databases =
            [&self.client_database, &account.database].map(|name| self.gate.enter(name));
        if databases.iter().any(DatabaseUse::is_paused) {
            return;
        }
        connection.uses = databases.into();
        let spare = Rc::clone(&self.spare);
        let ticker = self.ticker.clone();
        let uses = self.spare.uses.get() + 1;
        spare
            .connection
            .replace(Some((server.clone(), account, connection)));
        spare.uses.set(uses);
        let gate = Arc::clone(&self.gate);
        let hostgroup = self.key.hostgroup;
        driver::spawn(async move {
            let until = ticker.now() + KEPT;
            while ticker.now() < until
                && spare.uses.get() == uses
                && gate.cutovers.hold(hostgroup).is_none()
            {
                ticker.next_tick().await;
            }
            if spare.uses.get() == uses {
                spare.connection.take();
            }
        });
    }
}

/// The password in the query's row. The row must spell the user as the client does, because the
/// tables, the firewall and the limits would take another spelling for another user.
fn password(answer: &QueryRows, name: &str) -> Result<Answer, Failure> {
    let broken = |text: &str| Err(Failure::Broken(format!("auth_query {text}")));
    match &answer.rows[..] {
        [] => Ok(Answer::Nobody),
        [row] => match &row[..] {
            // A query that ignores letter case works for the clients that spell their name right.
            [Some(found), _] if found != name && found.to_lowercase() == name.to_lowercase() => {
                Err(Failure::Refused(
                    "auth_query spells the client's name differently".into(),
                ))
            }
            [Some(found), _] if found != name => broken("returns another name than the client's"),
            [_, Some(stored)] if stored.len() > MAX_PASSWORD => {
                broken("returns too long a password")
            }
            [Some(_), Some(stored)] if !stored.is_empty() => {
                Ok(Answer::Account(stored.clone().into_bytes().into()))
            }
            [_, _] => Ok(Answer::Nobody),
            _ => broken("must return two columns, name and password"),
        },
        _ => broken("returns more than one row"),
    }
}
