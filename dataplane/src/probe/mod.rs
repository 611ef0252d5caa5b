//! Questions to servers that no client asks: what a monitor does.
//!
//! ```text
//! Prober::connect ─► ProbeConnection::query ─► QueryRows
//! ```
//! Logins are those of sessions: the same TLS, and a password goes only to a server that is verified or known ([`crate::tls::KnownServers`]).
//! All sockets belong to one thread, so that probes neither wait for busy workers nor take their time. The futures run anywhere; there are no
//! deadlines here: whoever stops waiting ends the question, and its connection with it.

mod mysql;
mod pgsql;

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_io::{ChunkPool, driver};
use tokio::sync::{mpsc, oneshot};

use crate::backend::LoginTarget;
use crate::backend::mysql::{Mysql, Product};
use crate::backend::pgsql::Pgsql;
use crate::config::{Protocol, ServerAddress};
use crate::logins::Logins;
use crate::pool::{ConnectError, Dialect as _};
use crate::tls::ServerTls;

/// Logins that may wait for the thread before those who want more wait, too.
const WAITING: usize = 64;
/// Longest answer.
const MAX_ANSWER: usize = 1 << 20;

/// Whom to ask.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ProbedServer {
    /// What it speaks.
    pub protocol: Protocol,
    /// Where it is.
    pub address: ServerAddress,
    /// How the connection is protected.
    pub tls: ServerTls,
}

/// As whom.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct ProbeAccount {
    /// User.
    pub user: String,
    /// Password in clear.
    pub password: String,
    /// Database (PostgreSQL).
    pub database: String,
}

/// What a statement returned: texts, as the server writes them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QueryRows {
    /// Names of the columns.
    pub columns: Vec<String>,
    /// As many values a row; `None` = NULL.
    pub rows: Vec<Vec<Option<String>>>,
}

/// Opens connections. Cheap to clone; its thread ends with the last clone.
#[derive(Clone)]
pub struct Prober {
    logins: mpsc::Sender<LoginRequest>,
}

/// A connection, logged in. It is closed when it is dropped.
pub struct ProbeConnection {
    questions: mpsc::Sender<QueryRequest>,
    id: u32,
    is_mariadb: bool,
}

struct LoginRequest {
    server: ProbedServer,
    account: Arc<ProbeAccount>,
    answer: oneshot::Sender<Result<ProbeConnection, ConnectError>>,
}

struct QueryRequest {
    /// Empty = a ping.
    sql: String,
    answer: oneshot::Sender<Result<QueryRows, ConnectError>>,
}

impl Prober {
    pub(crate) fn start(shared: Arc<Logins>) -> io::Result<Self> {
        let (logins, mut waiting) = mpsc::channel(WAITING);
        driver::start_thread("prober".into(), async move || {
            let chunks = ChunkPool::new();
            while let Some(login) = waiting.recv().await {
                driver::spawn(serve(login, Arc::clone(&shared), chunks.clone()));
            }
        })?;
        Ok(Self { logins })
    }

    /// Opens a connection and logs in.
    ///
    /// # Errors
    /// As for clients' connections: [`ConnectError::Server`], `UnknownServer` and `Unusable` mean that a server has answered.
    pub async fn connect(&self, server: ProbedServer, account: Arc<ProbeAccount>) -> Result<ProbeConnection, ConnectError> {
        let (answer, answered) = oneshot::channel();
        // Without its thread nobody answers.
        let _ = self.logins.send(LoginRequest { server, account, answer }).await;
        answered.await.unwrap_or_else(|_| Err(failed()))
    }
}

impl ProbeConnection {
    /// What the server calls it: MySQL's connection id, PostgreSQL's process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.id
    }

    /// Whether the server introduced itself as MariaDB.
    #[must_use]
    pub fn is_mariadb(&self) -> bool {
        self.is_mariadb
    }

    /// Measures a round trip: `COM_PING`, or PostgreSQL's empty query.
    ///
    /// # Errors
    /// As for [`Self::query`].
    pub async fn ping(&mut self) -> Result<Duration, ConnectError> {
        let started = Instant::now();
        self.query("").await.map(|_| started.elapsed())
    }

    /// Runs one statement.
    ///
    /// # Errors
    /// [`ConnectError::Server`] is the server's own and leaves the connection in use, unless the server closes it; behind all others it is closed.
    pub async fn query(&mut self, sql: &str) -> Result<QueryRows, ConnectError> {
        let (answer, answered) = oneshot::channel();
        // One that has ended does not answer.
        let _ = self.questions.send(QueryRequest { sql: sql.to_owned(), answer }).await;
        answered.await.unwrap_or_else(|_| Err(failed()))
    }
}

fn failed() -> ConnectError {
    ConnectError::Protocol("the connection has ended".into())
}

/// The life of a connection: its login, then questions until it is dropped or broken. Whoever stops waiting for an answer breaks it.
async fn serve(login: LoginRequest, logins: Arc<Logins>, chunks: ChunkPool) {
    let LoginRequest { server, account, mut answer } = login;
    let target = LoginTarget { address: &server.address, tls: &server.tls, logins: &logins, chunks: &chunks };
    let link = async {
        match server.protocol {
            Protocol::Mysql => {
                mysql::log_in(target, &account).await.map(|login| (login.link, login.thread_id, login.product == Product::Mariadb))
            }
            Protocol::Pgsql => pgsql::log_in(target, &account).await.map(|login| (login.link, login.key.map_or(0, |key| key.pid), false)),
        }
    };
    let (mut link, id, is_mariadb) = tokio::select! {
        () = answer.closed() => return,
        link = link => match link {
            Ok(link) => link,
            Err(error) => return drop(answer.send(Err(error))),
        },
    };
    let (questions, mut asked) = mpsc::channel(1);
    // Dropped at once if nobody waits any more, which ends it below.
    drop(answer.send(Ok(ProbeConnection { questions, id, is_mariadb })));
    while let Some(QueryRequest { sql, mut answer }) = asked.recv().await {
        let rows = async {
            match server.protocol {
                Protocol::Mysql => mysql::ask(&mut link, &sql).await,
                Protocol::Pgsql => pgsql::ask(&mut link, &sql).await,
            }
        };
        let rows = tokio::select! {
            () = answer.closed() => return,
            rows = rows => rows,
        };
        let is_whole = matches!(rows, Ok(_) | Err(ConnectError::Server { .. }));
        drop(answer.send(rows));
        if !is_whole {
            return;
        }
    }
    // Servers count and log connections that end without it.
    link.send_bytes(match server.protocol {
        Protocol::Mysql => Mysql::goodbye(),
        Protocol::Pgsql => Pgsql::goodbye(),
    });
}

impl fmt::Debug for Prober {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Prober").finish_non_exhaustive()
    }
}

impl fmt::Debug for ProbeConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProbeConnection").field("is_open", &!self.questions.is_closed()).finish_non_exhaustive()
    }
}

impl fmt::Debug for ProbeAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProbeAccount").field("user", &self.user).finish_non_exhaustive()
    }
}
