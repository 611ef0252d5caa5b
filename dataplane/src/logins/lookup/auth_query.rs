//! PostgreSQL: `auth_query` returns the password that a server stores for a user.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::{ProbeAccount, Protocol, ProtocolConfig, User};
use quorumsql_io::{Link, Ticker, driver};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::pool::{ConnectError, DatabaseUse, Gate};
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector, ProbedServer, QueryRows};
use quorumsql_wire::pgsql::sqlstate;

use super::{Answer, Failure, Key, Lookup, Unavailable};
use crate::logins::WorkerLogins;
use crate::logins::accounts::unknown_password;
use crate::logins::{Account, access};

/// Bytes of a name. A server would cut a longer one, and so take it for another.
const MAX_NAME: usize = 63;
/// Bytes of a stored password.
const MAX_PASSWORD: usize = 2048;
/// Ticks for which a connection is kept for the next lookup: fewer than DROP DATABASE waits.
const KEPT: u64 = 20;
/// Errors of the query that say nothing about the user: its time limit, a standby's conflict with
/// recovery, and a function that writes on a server that is no writer.
const OF_THIS_SERVER: [&str; 3] = [
    sqlstate::QUERY_CANCELED,
    sqlstate::SERIALIZATION_FAILURE,
    sqlstate::READ_ONLY_SQL_TRANSACTION,
];

/// The account behind a name: a user's of the tables, a server's, or one that stands in, also for
/// a user whose conditions the client on `link` does not meet.
pub(crate) async fn account(
    logins: &WorkerLogins,
    config: &Rc<Snapshot>,
    link: &Link,
    name: &str,
    database: &str,
) -> Result<Account, Unavailable> {
    let (side, secret) = (&*config.pgsql, &logins.secret);
    let template = side
        .template_for(name)
        .filter(|row| access::admits(logins, Protocol::Pgsql, link, name, row));
    let Some((template, key)) =
        template.and_then(|row| Some((row, key(side, row, name, database)?)))
    else {
        let stored = logins.account(config, Protocol::Pgsql, name);
        return Ok(access::screen(logins, Protocol::Pgsql, link, &stored));
    };
    let lookup = Lookup {
        logins,
        key: &key,
        client: &link.peer_addr().host(),
        ttl: side.accounts.settings.cache_ttl,
        given: None,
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
    let found = lookup.run(async move |connector, server| question.ask(connector, server).await);
    let found = Box::pin(found).await?;
    let password = match &found {
        Answer::Account(stored) => String::from_utf8_lossy(stored).into_owned(),
        // A role's salt is shown only where its servers have answered. So must this one be, or a
        // stranger would tell the two apart by naming a database that does not exist.
        Answer::Nobody => {
            let there = format!("{name}\0{}", key.hostgroup.0);
            unknown_password(Protocol::Pgsql, "", &there, secret)
        }
        Answer::Refused => return Ok(logins.account(config, Protocol::Pgsql, name)),
    };
    let user = User {
        name: name.to_owned(),
        password,
        additional_password: None,
        ..User::clone(template)
    };
    Ok(Account {
        user: Arc::new(user),
        exists: matches!(found, Answer::Account(_)),
        lookup: Some(key),
    })
}

/// `None` = nobody is asked.
fn key(side: &ProtocolConfig, template: &User, name: &str, database: &str) -> Option<Key> {
    let (settings, row) = (&side.accounts.settings, side.accounts.database(database));
    let first = |texts: &[Option<&str>]| {
        let text = texts.iter().flatten().find(|text| !text.is_empty());
        text.map(|text| (*text).to_owned())
    };
    let user = first(&[row.map(|row| &*row.auth_user), Some(&settings.auth_user)])?;
    let query = first(&[row.map(|row| &*row.auth_query), Some(&settings.auth_query)])?;
    let database = first(&[
        row.map(|row| &*row.auth_dbname),
        Some(&settings.auth_dbname),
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
        question: [user, database, query],
    })
}

/// A worker's connection of the last lookup.
#[derive(Default)]
pub(in crate::logins) struct Spare {
    connection: RefCell<Option<(ProbedServer, ProbeAccount, ProbeConnection)>>,
    uses: Cell<u64>,
}

struct Question {
    key: Key,
    /// That of `auth_user`; `None` = it has no row.
    password: Option<String>,
    /// Milliseconds after which nobody waits for the answer.
    limit: u128,
    spare: Rc<Spare>,
    ticker: Ticker,
    gate: Arc<Gate>,
    /// The database as the client names it.
    client_database: String,
}

impl Question {
    /// The connection has no setting of the client's, and the name travels as a parameter.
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
                .ok_or_else(|| Failure::Refused(missing()))?,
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
                    let mut connection = connector.connect(server, &account).await?;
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
                // The server may have ended it meanwhile.
                Err(_) if !is_new => {}
                Err(ConnectError::Server { error, .. })
                    if OF_THIS_SERVER
                        .iter()
                        .any(|code| error.sqlstate == code.as_bytes()) =>
                {
                    return Err(Failure::Unreachable(error.message));
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Keeps the connection for a moment, except during a pause.
    fn keep(&self, server: &ProbedServer, account: ProbeAccount, mut connection: ProbeConnection) {
        let databases =
            [&self.client_database, &account.database].map(|name| self.gate.enter(name));
        if databases.iter().any(DatabaseUse::is_paused) {
            return;
        }
        connection.uses = databases.into();
        let (spare, ticker, uses) = (
            Rc::clone(&self.spare),
            self.ticker.clone(),
            self.spare.uses.get() + 1,
        );
        spare
            .connection
            .replace(Some((server.clone(), account, connection)));
        spare.uses.set(uses);
        driver::spawn(async move {
            ticker.reaches(ticker.now() + KEPT).await;
            if spare.uses.get() == uses {
                spare.connection.take();
            }
        });
    }
}

/// The row must name the user as the client does: another spelling would be another user to the
/// tables, the firewall and the limits.
fn password(answer: &QueryRows, name: &str) -> Result<Answer, Failure> {
    let refused = |text: &str| Err(Failure::Refused(format!("auth_query {text}")));
    match &answer.rows[..] {
        [] => Ok(Answer::Nobody),
        [row] => match &row[..] {
            [Some(found), _] if found != name => refused("returns another name than the client's"),
            [_, Some(stored)] if stored.len() > MAX_PASSWORD => {
                refused("returns too long a password")
            }
            [Some(_), Some(stored)] if !stored.is_empty() => {
                Ok(Answer::Account(stored.clone().into_bytes().into()))
            }
            [_, _] => Ok(Answer::Nobody),
            _ => refused("must return two columns, name and password"),
        },
        _ => refused("returns more than one row"),
    }
}
