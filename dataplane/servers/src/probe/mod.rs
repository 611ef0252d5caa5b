//! Questions to servers that no client asks: what a monitor does.
//!
//! ```text
//! Prober::spawn ─► ProbeConnector::connect ─► ProbeConnection::query ─► QueryRows
//! ```
//! Logins are those of sessions: the same TLS, and a password goes only to a server that is verified or known ([`crate::known_servers::KnownServers`]).
//! Probes run on a thread of their own, so that they neither wait for busy workers nor take their time. There are no deadlines here:
//! whoever stops waiting ends the question, and its connection with it.

mod dump;
mod identity;
mod mysql;
mod pgsql;

use std::cell::Cell;
use std::fmt;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorumsql_config::ProbeAccount;
use quorumsql_config::tls::ServerTls;
use quorumsql_config::{Protocol, Server, ServerAddress};
use quorumsql_io::{ChunkPool, Link, driver};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::backend::LoginTarget;
use crate::backend::mysql::{Mysql, Product, ServerLogin};
use crate::backend::pgsql::Pgsql;
use crate::dialer::Dialer;
use crate::dns::AddressWatch;
use crate::pool::{ConnectError, DatabaseUse, Dialect as _, WorkerResources, close_and_wait};

pub use dump::{Dump, DumpStart};
pub use identity::{Identity, Replication};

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

impl ProbedServer {
    pub fn of(protocol: Protocol, server: &Server) -> Self {
        Self {
            protocol,
            address: server.address.clone(),
            tls: server.tls.clone(),
        }
    }
}

/// What a statement returned: texts, as the server writes them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QueryRows {
    /// Names of the columns.
    pub columns: Vec<String>,
    /// As many values a row; `None` = NULL.
    pub rows: Vec<Vec<Option<String>>>,
}

/// The thread on which probes run. Dropping it ends its tasks, and waits until they have ended.
pub struct Prober {
    /// `None` stops the thread.
    tasks: mpsc::UnboundedSender<Option<TaskStart>>,
    thread: Option<JoinHandle<()>>,
}

type TaskStart = Box<dyn FnOnce(ProbeConnector) + Send>;

/// Opens connections for a task of the [`Prober`].
pub struct ProbeConnector {
    dialer: Arc<Dialer>,
    chunks: ChunkPool,
    /// A lookup of [`Self::refresh_name`] is under way.
    is_looking_up: Rc<Cell<bool>>,
}

/// A connection, logged in. It is closed when it is dropped.
pub struct ProbeConnection {
    protocol: Protocol,
    /// Taken while a statement runs, so that an answer that is not read to its end closes it.
    link: Option<Link>,
    id: u32,
    is_mariadb: bool,
    /// `None` = the server has no host name.
    address: Option<(IpAddr, AddressWatch)>,
    /// The databases whose PAUSE waits for the end of this connection.
    pub uses: Vec<DatabaseUse>,
}

impl Prober {
    pub fn start(name: &str, dialer: Arc<Dialer>) -> io::Result<Self> {
        let timers = Handle::try_current().map_err(io::Error::other)?;
        #[expect(
            clippy::disallowed_methods,
            reason = "holds tasks until they start: one for each configured server"
        )]
        let (tasks, mut waiting) = mpsc::unbounded_channel::<Option<TaskStart>>();
        // Probes come one by one: io_uring would find nothing to do in batches.
        let thread =
            driver::start_thread(name.into(), driver::DriverKind::Epoll, async move || {
                let (_timers, chunks) = (timers.enter(), ChunkPool::new());
                while let Some(Some(start)) = waiting.recv().await {
                    start(ProbeConnector {
                        dialer: Arc::clone(&dialer),
                        chunks: chunks.clone(),
                        is_looking_up: Rc::default(),
                    });
                }
            })?;
        Ok(Self {
            tasks,
            thread: Some(thread),
        })
    }

    /// Runs a task on the thread. It may use the timers of the tokio runtime in which the prober was started.
    pub fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        task: impl FnOnce(ProbeConnector) -> F + Send + 'static,
    ) {
        // The thread runs for as long as `self` exists.
        let _ = self.tasks.send(Some(Box::new(move |connector| {
            driver::spawn(task(connector))
        })));
    }
}

impl Drop for Prober {
    /// A task that outlived the runtime would panic at its next timer.
    fn drop(&mut self) {
        let _ = self.tasks.send(None);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

impl ProbeConnector {
    /// For a task on a worker's thread.
    pub fn of_worker(worker: &WorkerResources) -> Self {
        Self {
            dialer: Arc::clone(&worker.dialer),
            chunks: worker.chunks().clone(),
            is_looking_up: Rc::default(),
        }
    }

    /// Opens a connection and logs in.
    ///
    /// # Errors
    /// As for clients' connections: [`ConnectError::Server`], `UnknownServer` and `Unusable` mean that a server has answered.
    pub async fn connect(
        &self,
        server: &ProbedServer,
        account: &ProbeAccount,
    ) -> Result<ProbeConnection, ConnectError> {
        self.connect_with(server, account, None).await
    }

    /// The same, at a MySQL server by what a client has proved in place of the account's password.
    pub async fn connect_with(
        &self,
        server: &ProbedServer,
        account: &ProbeAccount,
        proved: Option<&ServerLogin>,
    ) -> Result<ProbeConnection, ConnectError> {
        let target = LoginTarget {
            address: &server.address,
            tls: &server.tls,
            dialer: &self.dialer,
            chunks: &self.chunks,
        };
        let (link, id, is_mariadb) = match server.protocol {
            Protocol::Mysql => mysql::log_in(target, account, proved).await.map(|login| {
                (
                    login.link,
                    login.thread_id,
                    login.product == Product::Mariadb,
                )
            })?,
            Protocol::Pgsql => pgsql::log_in(target, account)
                .await
                .map(|login| (login.link, login.key.map_or(0, |key| key.pid), false))?,
        };
        let watch = self.dialer.names[server.protocol.index()].watch(&server.address, &link);
        Ok(ProbeConnection {
            address: link.peer_addr().ip().zip(watch),
            protocol: server.protocol,
            link: Some(link),
            uses: Vec::new(),
            id,
            is_mariadb,
        })
    }

    /// Looks a server's host name up if that is due, or every second if it is `urgent`. Nothing
    /// waits for the answer: a slow resolver must not make the server look silent.
    pub fn refresh_name(&self, protocol: Protocol, server: &ServerAddress, urgent: bool) {
        if self.is_looking_up.replace(true) {
            return;
        }
        let (dialer, server) = (Arc::clone(&self.dialer), server.clone());
        let is_looking_up = Rc::clone(&self.is_looking_up);
        driver::spawn(async move {
            dialer.names[protocol.index()]
                .refresh(&server, urgent)
                .await;
            is_looking_up.set(false);
        });
    }
}

impl ProbeConnection {
    /// What the server calls it: MySQL's connection id, PostgreSQL's process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.id
    }

    /// The address to which the server's host name led; `None` = it has no name.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.address.as_ref().map(|(address, _)| *address)
    }

    /// Whether the name no longer has that address.
    #[must_use]
    pub fn has_left(&self) -> bool {
        let address = self.address.as_ref();
        address.is_some_and(|(_, watch)| watch.has_left())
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
        self.query_up_to(sql, MAX_ANSWER).await
    }

    /// Runs a PostgreSQL statement with `value` as its `$1`, and returns its first two rows.
    pub async fn query_for(&mut self, sql: &str, value: &str) -> Result<QueryRows, ConnectError> {
        let ended = || ConnectError::Protocol("the connection has ended".into());
        let mut link = self.link.take().ok_or_else(ended)?;
        let rows = pgsql::ask_for(&mut link, sql, value, MAX_ANSWER).await;
        self.link = matches!(rows, Ok(_) | Err(ConnectError::Server { .. })).then_some(link);
        rows
    }

    /// As [`Self::query`] for an answer of at most `limit` bytes.
    pub(crate) async fn query_up_to(
        &mut self,
        sql: &str,
        limit: usize,
    ) -> Result<QueryRows, ConnectError> {
        let mut link = self
            .link
            .take()
            .ok_or_else(|| ConnectError::Protocol("the connection has ended".into()))?;
        let rows = match self.protocol {
            Protocol::Mysql => mysql::ask(&mut link, sql, limit).await,
            Protocol::Pgsql => pgsql::ask(&mut link, sql, limit).await,
        };
        self.link = matches!(rows, Ok(_) | Err(ConnectError::Server { .. })).then_some(link);
        rows
    }
}

impl Drop for ProbeConnection {
    /// Servers count and log connections that end without a goodbye.
    fn drop(&mut self) {
        let Some(mut link) = self.link.take() else {
            return;
        };
        link.send_bytes(match self.protocol {
            Protocol::Mysql => Mysql::goodbye(),
            Protocol::Pgsql => Pgsql::goodbye(),
        });
        if self.protocol == Protocol::Pgsql && !self.uses.is_empty() {
            close_and_wait(
                (link, std::mem::take(&mut self.uses)),
                |(link, _)| link,
                || false,
            );
        }
    }
}

impl fmt::Debug for Prober {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Prober").finish_non_exhaustive()
    }
}

impl fmt::Debug for ProbeConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProbeConnection")
            .field("is_open", &self.link.is_some())
            .finish_non_exhaustive()
    }
}
