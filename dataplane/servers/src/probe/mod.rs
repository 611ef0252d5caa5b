//! Connections for the node's own queries to servers, such as the monitor's health checks.
//!
//! ```text
//! Prober::spawn ─► ProbeConnector::connect ─► ProbeConnection::query ─► QueryRows
//! ```
//! A probe logs in as pooled connections do: with the same TLS, and it reveals a password only to a
//! verified or [known](crate::known_servers::KnownServers) server. A [`Prober`] has its own thread,
//! so health checks stay on time while workers are busy, and take no time from them.
//!
//! This module sets no deadlines. Dropping a query's future abandons the query and closes its
//! connection.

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

use quorumsql_config::tls::ServerTls;
use quorumsql_config::{ProbeAccount, Protocol, Server, ServerAddress};
use quorumsql_descriptors::Share;
use quorumsql_io::{ChunkPool, Link, driver};
use quorumsql_positions::status::TextRow;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::backend::LoginTarget;
use crate::backend::mysql::{Mysql, Product, ServerLogin};
use crate::backend::pgsql::{PasswordCheck, Pgsql};
use crate::dialer::Dialer;
use crate::dns::AddressWatch;
use crate::passwords::Caller;
use crate::pool::{
    ConnectError, DatabaseUse, Dialect as _, ServerRows, WorkerResources, await_close,
    close_and_wait,
};

pub use dump::{Dump, DumpStart};
pub use identity::{Identity, Replication};

/// The most bytes of a response.
pub const MAX_ANSWER: usize = 1 << 20;

/// A server to probe.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ProbedServer {
    /// The server's protocol.
    pub protocol: Protocol,
    /// The server's address.
    pub address: ServerAddress,
    /// The TLS settings for connections to the server.
    pub tls: ServerTls,
}

impl ProbedServer {
    /// The address and TLS settings of a configured server.
    pub fn of(protocol: Protocol, server: &Server) -> Self {
        Self {
            protocol,
            address: server.address.clone(),
            tls: server.tls.clone(),
        }
    }
}

/// The result of a statement, with values in the server's text format.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QueryRows {
    /// The column names.
    pub columns: Vec<String>,
    /// The rows, each with one value per column; `None` is NULL.
    pub rows: Vec<Vec<Option<String>>>,
}

impl QueryRows {
    /// The rows, with their values by name.
    pub fn named(&self) -> impl Iterator<Item = TextRow<'_>> + Clone {
        self.rows.iter().map(|values| TextRow {
            columns: &self.columns,
            values,
        })
    }

    /// The first row, or else a row without values.
    pub fn first(&self) -> TextRow<'_> {
        TextRow {
            columns: &self.columns,
            values: self.rows.first().map_or(&[], Vec::as_slice),
        }
    }

    /// Turns rows of name and value, as SHOW returns them, into one row.
    pub fn pivot(pairs: impl IntoIterator<Item = Vec<Option<String>>>) -> Self {
        let pairs = (pairs.into_iter()).filter_map(|pair| <[_; 2]>::try_from(pair).ok());
        let (columns, values) = pairs
            .map(|[name, value]| (name.unwrap_or_default(), value))
            .unzip();
        Self {
            columns,
            rows: vec![values],
        }
    }
}

/// The thread on which probes run. Dropping the prober ends its tasks and waits for the thread.
pub struct Prober {
    /// `None` stops the thread.
    tasks: mpsc::UnboundedSender<Option<TaskStart>>,
    thread: Option<JoinHandle<()>>,
}

type TaskStart = Box<dyn FnOnce(ProbeConnector) + Send>;

/// Opens connections for a task of the [`Prober`].
#[derive(Clone)]
pub struct ProbeConnector {
    share: Share,
    dialer: Arc<Dialer>,
    rows: Arc<ServerRows>,
    chunks: ChunkPool,
    /// A lookup of [`Self::refresh_name`] is under way.
    is_looking_up: Rc<Cell<bool>>,
    caller: Caller,
}

/// A logged-in connection outside the pools. Dropping it closes the connection.
pub struct ProbeConnection {
    protocol: Protocol,
    /// Taken while a statement runs, so that abandoning the response closes the connection.
    link: Option<Link>,
    id: u32,
    is_mariadb: bool,
    /// `None` if the server is not configured by host name.
    address: Option<(IpAddr, AddressWatch)>,
    /// The databases whose PAUSE waits for the end of this connection.
    pub uses: Vec<DatabaseUse>,
}

impl Prober {
    /// Starts a thread called `name`. `rows` learns which servers are full. Fails outside a tokio
    /// runtime.
    pub fn start(name: &str, dialer: Arc<Dialer>, rows: Arc<ServerRows>) -> io::Result<Self> {
        let timers = Handle::try_current().map_err(io::Error::other)?;
        #[expect(
            clippy::disallowed_methods,
            reason = "holds tasks until they start: one for each configured server"
        )]
        let (tasks, mut waiting) = mpsc::unbounded_channel::<Option<TaskStart>>();
        // Probes run one at a time, so io_uring would have nothing to batch.
        let thread =
            driver::start_thread(name.into(), driver::DriverKind::Epoll, async move || {
                let _timers = timers.enter();
                let chunks = ChunkPool::new();
                while let Some(Some(start)) = waiting.recv().await {
                    start(ProbeConnector {
                        share: Share::Node,
                        dialer: Arc::clone(&dialer),
                        rows: Arc::clone(&rows),
                        chunks: chunks.clone(),
                        is_looking_up: Rc::default(),
                        caller: Caller::Probe,
                    });
                }
            })?;
        Ok(Self {
            tasks,
            thread: Some(thread),
        })
    }

    /// Runs a task on the prober's thread. The task may use the timers of the tokio runtime in
    /// which the prober was started.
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
    /// Waits for the thread, because a task that outlived the runtime would panic at its next
    /// timer.
    fn drop(&mut self) {
        let _ = self.tasks.send(None);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

impl ProbeConnector {
    /// A connector for a task on a worker's thread.
    pub fn of_worker(worker: &WorkerResources) -> Self {
        Self {
            share: Share::Server,
            dialer: Arc::clone(&worker.dialer),
            rows: Arc::clone(&worker.rows),
            chunks: worker.chunks().clone(),
            is_looking_up: Rc::default(),
            caller: Caller::Probe,
        }
    }

    /// The same connector with the node's own share of the file descriptors, which clients cannot
    /// use up.
    pub(crate) fn with_node_share(self) -> Self {
        let share = Share::Node;
        Self { share, ..self }
    }

    /// The same connector for health checks. Its logins reach the server in time even if a
    /// referenced password is not at hand, so that a slow program causes no failover.
    #[must_use]
    pub fn for_health_checks(self) -> Self {
        let caller = Caller::Monitor;
        Self { caller, ..self }
    }

    /// The same connector for logins that clients cause. Like the pools, it does not repeat a
    /// refused password.
    #[must_use]
    pub fn for_clients(self) -> Self {
        let caller = Caller::Lookup;
        Self { caller, ..self }
    }

    /// Tells the node's other logins whether `server` lacks the monitor's account.
    pub fn set_lacks_monitor(&self, server: &ServerAddress, lacks: bool) {
        let mut servers = self.dialer.without_monitor.lock();
        if lacks {
            servers.insert(server.clone());
        } else {
            servers.remove(server);
        }
    }

    /// Whether the health checks have found that `server` lacks the monitor's account.
    #[must_use]
    pub fn lacks_monitor(&self, server: &ServerAddress) -> bool {
        self.dialer.without_monitor.lock().contains(server)
    }

    /// Opens a connection and logs in.
    ///
    /// # Errors
    /// As for pooled connections. [`ConnectError::Server`], `UnknownServer` and `Unusable` mean
    /// that the server responded.
    pub async fn connect(
        &self,
        server: &ProbedServer,
        account: &ProbeAccount,
    ) -> Result<ProbeConnection, ConnectError> {
        self.connect_with(server, account, None).await
    }

    /// Like [`Self::connect`], but a MySQL login uses `proved`, the credential from a client's
    /// login, instead of the account's password.
    pub async fn connect_with(
        &self,
        server: &ProbedServer,
        account: &ProbeAccount,
        proved: Option<&ServerLogin>,
    ) -> Result<ProbeConnection, ConnectError> {
        self.log_in(server, None, account, proved, &[]).await
    }

    /// Like [`Self::connect`], with these start-up parameters of PostgreSQL instead of the monitor's.
    pub async fn connect_with_parameters(
        &self,
        server: &ProbedServer,
        account: &ProbeAccount,
        parameters: &[(String, String)],
    ) -> Result<ProbeConnection, ConnectError> {
        self.log_in(server, None, account, None, parameters).await
    }

    /// Like [`Self::connect`], to an IP address that the server's name had earlier. The server is
    /// still verified by its name.
    pub async fn connect_at(
        &self,
        server: &ProbedServer,
        ip: IpAddr,
        account: &ProbeAccount,
    ) -> Result<ProbeConnection, ConnectError> {
        self.log_in(server, Some(ip), account, None, &[]).await
    }

    /// The IP addresses that have left the server's name, but still have connections.
    pub fn former_addresses(&self, server: &ProbedServer) -> Vec<IpAddr> {
        self.dialer.names[server.protocol.index()].former_addresses(&server.address)
    }

    /// Ends the statements on one of the [`Self::former_addresses`], as on a server that is lost.
    pub fn mark_down(&self, server: &ProbedServer, ip: IpAddr) {
        self.dialer.names[server.protocol.index()].mark_down(&server.address, ip);
    }

    /// Logs in to a PostgreSQL server and out again, to learn whether it accepts a password.
    pub async fn check_pgsql_password(
        &self,
        server: &ProbedServer,
        account: &ProbeAccount,
    ) -> Result<PasswordCheck, ConnectError> {
        pgsql::check_password(self.target(server, None), account).await
    }

    fn target<'a>(&'a self, server: &'a ProbedServer, ip: Option<IpAddr>) -> LoginTarget<'a> {
        LoginTarget {
            address: &server.address,
            ip,
            tls: &server.tls,
            dialer: &self.dialer,
            share: self.share,
            chunks: &self.chunks,
        }
    }

    async fn log_in(
        &self,
        server: &ProbedServer,
        ip: Option<IpAddr>,
        account: &ProbeAccount,
        proved: Option<&ServerLogin>,
        parameters: &[(String, String)],
    ) -> Result<ProbeConnection, ConnectError> {
        let target = self.target(server, ip);
        let login = match server.protocol {
            Protocol::Mysql => mysql::log_in(target, account, proved, self.caller)
                .await
                .map(|login| {
                    (
                        login.link,
                        login.thread_id,
                        login.product == Product::Mariadb,
                    )
                }),
            Protocol::Pgsql => pgsql::log_in(target, account, self.caller, parameters)
                .await
                .map(|login| (login.link, login.key.map_or(0, |key| key.pid), false)),
        };
        let (link, id, is_mariadb) = login.inspect_err(|error| {
            let account = (&*account.user, &*account.database);
            (self.rows).note_failed_login(server.protocol, &server.address, account, error);
        })?;
        let watch = self.dialer.names[server.protocol.index()].watch(&server.address, &link);
        Ok(ProbeConnection {
            // The probe of a former address must not count as a connection that uses the address.
            address: link.peer_addr().ip().zip(watch.filter(|_| ip.is_none())),
            protocol: server.protocol,
            link: Some(link),
            uses: Vec::new(),
            id,
            is_mariadb,
        })
    }

    /// Whether a connection attempt that began at `since` has got no address from the resolver.
    #[must_use]
    pub fn is_unresolved(
        &self,
        protocol: Protocol,
        server: &ServerAddress,
        since: Instant,
    ) -> bool {
        self.dialer.names[protocol.index()].is_unresolved(server, since)
    }

    /// Resolves a server's host name again if that is due, or once a second if `urgent`. The lookup
    /// runs in the background, so that a slow resolver does not make the server look unresponsive.
    pub fn refresh_name(&self, protocol: Protocol, server: &ServerAddress, urgent: bool) {
        if self.is_looking_up.replace(true) {
            return;
        }
        let dialer = Arc::clone(&self.dialer);
        let server = server.clone();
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
    /// The server's id for the connection: MySQL's connection id or PostgreSQL's process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.id
    }

    /// The address that the server's host name resolved to; `None` if the server has no host name.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.address.as_ref().map(|(address, _)| *address)
    }

    /// Whether the host name no longer resolves to [`Self::address`].
    #[must_use]
    pub fn has_stale_address(&self) -> bool {
        let address = self.address.as_ref();
        address.is_some_and(|(_, watch)| watch.has_stale_address())
    }

    /// Whether the server introduced itself as MariaDB.
    #[must_use]
    pub fn is_mariadb(&self) -> bool {
        self.is_mariadb
    }

    /// Whether the connection is open and encrypted.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.tls().is_some())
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
    /// After [`ConnectError::Server`] the connection stays usable, unless the server closes it. Any
    /// other error closes the connection.
    pub async fn query(&mut self, sql: &str) -> Result<QueryRows, ConnectError> {
        self.query_up_to(sql, MAX_ANSWER).await
    }

    /// Runs a PostgreSQL statement with `value` as its `$1`, and returns its first two rows.
    pub async fn query_for(&mut self, sql: &str, value: &str) -> Result<QueryRows, ConnectError> {
        let mut link = self.take_link()?;
        let rows = pgsql::query_for(&mut link, sql, value, MAX_ANSWER).await;
        self.keep_if_usable(link, &rows);
        rows
    }

    /// Runs the one short statement that this connection repeats, and puts its rows into `rows`, which
    /// must be empty at the first call and unchanged afterwards. PostgreSQL plans the statement only
    /// once. After an error, the connection must not repeat the statement.
    pub(crate) async fn repeat(
        &mut self,
        sql: &str,
        rows: &mut QueryRows,
    ) -> Result<(), ConnectError> {
        let mut link = self.take_link()?;
        let answer = match self.protocol {
            Protocol::Mysql => mysql::repeat(&mut link, sql, MAX_ANSWER).await,
            Protocol::Pgsql => {
                let columns = std::mem::take(&mut rows.columns);
                pgsql::repeat(&mut link, sql, columns, MAX_ANSWER).await
            }
        };
        self.keep_if_usable(link, &answer);
        *rows = answer?;
        Ok(())
    }

    /// Like [`Self::query`], for a response of at most `limit` bytes.
    pub async fn query_up_to(
        &mut self,
        sql: &str,
        limit: usize,
    ) -> Result<QueryRows, ConnectError> {
        let mut link = self.take_link()?;
        let rows = match self.protocol {
            Protocol::Mysql => mysql::query(&mut link, sql, limit).await,
            Protocol::Pgsql => pgsql::query(&mut link, sql, limit).await,
        };
        self.keep_if_usable(link, &rows);
        rows
    }

    /// Says goodbye, and waits for a limited time until the server has closed its side.
    pub async fn close(mut self) {
        if let Some(mut link) = self.say_goodbye() {
            await_close(&mut link).await;
        }
    }

    fn say_goodbye(&mut self) -> Option<Link> {
        let mut link = self.link.take()?;
        link.send_bytes(match self.protocol {
            Protocol::Mysql => Mysql::quit_message(),
            Protocol::Pgsql => Pgsql::quit_message(),
        });
        Some(link)
    }

    fn take_link(&mut self) -> Result<Link, ConnectError> {
        let ended = || ConnectError::Protocol("the connection has ended".into());
        self.link.take().ok_or_else(ended)
    }

    /// Keeps the connection open after a result or an error of the server's own.
    fn keep_if_usable(&mut self, link: Link, rows: &Result<QueryRows, ConnectError>) {
        self.link = matches!(rows, Ok(_) | Err(ConnectError::Server { .. })).then_some(link);
    }
}

impl Drop for ProbeConnection {
    /// Says goodbye, because servers count and log connections that end without it.
    fn drop(&mut self) {
        let Some(link) = self.say_goodbye() else {
            return;
        };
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
