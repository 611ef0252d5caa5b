//! Connection pools. Each worker has its own idle connections, while limits and wait queues are
//! shared by all workers.
//!
//! # Terms
//! - A *row* ([`ServerRow`]) is one server in one hostgroup, with its limit, health and counters.
//! - A *server* (`ServerState`) is one address, with the facts that hold in all its rows.
//! - A *permit* is the right to have one connection under one limit: a row's `max_connections`, or
//!   a limit of `pgsql_pools` (see `limits`).
//! - A *slot* is all the permits that a connection to a row needs.
//! - A *key* ([`PoolKey`]) holds the login properties, such as user and database, that a connection
//!   must share with a session. A *kind* is the hash of a key.
//! - A *placement* says which servers are in which hostgroups, and with what status.
//! - A *tick* is 100 ms of a worker's clock.
//!
//! # Use
//! Each protocol implements [`Dialect`]. A session then does this:
//! ```text
//! let key = pool.key(parts);                               // once, after the login
//!
//! let mut server = pool.acquire(&config, request).await?;  // for each statement
//! server.link().send(command).await?;                      // `server` derefs to the backend
//! let response = server.link().recv().await?;
//! server.cells().queries.add(1);
//! server.release();                                        // reused if clean, else closed
//! ```
//! A session pins a connection by keeping it. Dropping a connection closes it and frees its slot,
//! which is correct after any error, and when a future is dropped. Release needs [`Evidence`] that
//! the connection is clean. So a session that has cancelled a statement waits until the server has
//! confirmed the cancel request, and only then releases the connection.
//!
//! # Folders
//! | Folder | Job |
//! |---|---|
//! | `acquire` | Picks a server, and decides whether a request takes a connection, logs in or waits |
//! | `logins` | Opens connections, paced and in order of arrival |
//! | `limits` | Permits, slots, and the queues in which the sessions of all workers wait |
//! | `connection` | A connection while a session holds it, and its release |
//! | `pipelining` | Lets several sessions' short reads share a connection |
//! | `closing` | Decides whether a connection stays, is renewed or closes, and why |
//! | `idle` | One worker's idle connections, and their upkeep |
//! | `renewal` | Opens the successor of a connection that must not close without one |
//! | `rows` | The state of servers and databases that all workers share |
//!
//! Hostgroups share the idle connections to a server only if they have the same `init_connect`.
//!
//! Taking an idle connection does not wait, allocate, lock or write to shared memory, unless the
//! connection changes its hostgroup.

mod acquire;
mod closing;
mod connection;
mod error;
mod idle;
mod key;
mod limits;
mod logins;
pub mod pipelining;
mod renewal;
mod resources;
mod rows;
pub mod snapshot;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::rc::Rc;

use quorumsql_config::intern::Interner;
use quorumsql_config::{HostgroupId, PasswordRef, Protocol, Server};
use quorumsql_io::{Chunk, Link};

use crate::machine::Machine;
use crate::named_server::NamedServer;
use connection::ServerConnection;
use idle::IdleLists;
use key::HashedParts;
use pipelining::{AnswerEnd, Pipelines};

pub use crate::connect_error::{ConnectError, Fault, ServerError};
pub use acquire::{ConnectionRequest, pick};
pub use closing::rules::{Evidence, ReportedTransaction};
pub use connection::PooledConnection;
pub use connection::brief::BriefClaim;
pub use connection::exempt::{ExemptConnections, RoomQuestion};
pub use connection::failover::{AvoidedServer, ROLLED_BACK};
pub use connection::holder::{CutServers, Holder};
pub(crate) use connection::linger::await_close;
pub use connection::linger::close_and_wait;
pub use connection::moving::PoolShare;
pub use connection::residue::{Owner, Residue};
pub use error::AcquireError;
pub(crate) use idle::claims::CLAIMED_DATABASES;
pub(crate) use idle::loans::Lender;
pub use idle::upkeep::Upkeep;
pub use key::{KeyParts, PoolKey};
pub use limits::scopes::Scope;
pub use resources::WorkerResources;
pub use rows::ServerRows;
pub use rows::cutovers::Cutovers;
pub use rows::gate::{DatabaseUse, Gate};
pub use rows::ledger::{OpenConnection, STATS_PERIOD, Traffic, TrafficReport};
pub(crate) use rows::progress::{MachineProgress, Progress};
pub use rows::row::ServerRow;
pub use rows::stall::{StallCause, WriteStall};
pub use rows::turnover::{Turnover, Turnovers};

/// The value of a login's `born` field that requests a dedicated connection. No idle connection is
/// new enough to fit it, and the new connection never becomes idle.
pub const DEDICATED: u64 = u64::MAX;

/// The protocol-specific operations that a [`Pool`] needs.
pub trait Dialect: Sized + 'static {
    /// The protocol that this dialect speaks.
    const PROTOCOL: Protocol;
    /// A logged-in server connection. Each statement moves the value, so box a large one.
    type Backend: 'static;
    /// The data that a login needs besides the key (secrets, the client's TLS details), and any
    /// further requirements on the session's connections. Other workers read a copy while the
    /// session waits.
    type Login: Clone + Send + 'static;
    /// An idle backend without its socket, in a form that can move to another worker.
    type State: Send + 'static;
    /// Opens a socket and logs in. The future is dropped if its time limit expires or the
    /// request's own future is dropped.
    fn connect(
        worker: &WorkerResources,
        server: &Server,
        key: &PoolKey,
        login: &Self::Login,
    ) -> impl Future<Output = Result<Self::Backend, ConnectError>>;

    /// The reference whose password the login follows.
    fn reference(_login: &Self::Login) -> Option<&PasswordRef> {
        None
    }

    /// The server to which the login's session is confined.
    fn named_server(_login: &Self::Login) -> Option<&NamedServer> {
        None
    }

    /// The backend's socket.
    fn link(backend: &mut Self::Backend) -> &mut Link;

    /// The server's id for the connection, for listings of connections.
    fn id_on_server(_backend: &Self::Backend) -> Option<u32> {
        None
    }

    /// The machine that the backend has reached; `None` if the server did not say.
    fn machine(_backend: &Self::Backend) -> Option<Machine> {
        None
    }

    /// Splits a backend into its socket and its state, to move it to another worker or to close it.
    fn into_parts(backend: Self::Backend) -> (Link, Self::State);

    /// Reassembles a backend on the worker that receives it.
    fn from_parts(link: Link, state: Self::State, worker: &WorkerResources) -> Self::Backend;

    /// The facts that decide whether a backend may be reused. Called at each release, so it must
    /// not allocate.
    fn evidence(backend: &mut Self::Backend) -> Evidence;

    /// Whether a session with this login can use an idle backend that has the session's key.
    fn fits(_backend: &Self::Backend, _login: &Self::Login) -> bool {
        true
    }

    /// Chooses the idle backend that is closed when a new one is opened for `login`. `misfits` have
    /// the session's key but do not fit, and the oldest comes first.
    fn replaced(_misfits: &[&Self::Backend], _login: &Self::Login) -> Option<usize> {
        None
    }

    /// Handles bytes that the server sent on an idle connection. `false` closes the connection: a MySQL
    /// server sends such bytes only to say why it closes.
    fn on_idle_bytes(_backend: &mut Self::Backend, _bytes: &Chunk) -> bool {
        false
    }

    /// Whether the server keeps something for an idle backend that only a [ping](Self::ping) frees.
    fn needs_ping(_backend: &mut Self::Backend) -> bool {
        false
    }

    /// Checks an idle backend with `COM_PING` or an empty query. A failure closes the connection.
    fn ping(backend: &mut Self::Backend) -> impl Future<Output = io::Result<()>>;

    /// Clears all session state, so that the backend can serve another client. `false` or a timeout
    /// closes the connection.
    fn reset(backend: &mut Self::Backend) -> impl Future<Output = bool>;

    /// The mark of stored code that has run on the backend. [`Self::reset`] removes it.
    fn residue(_backend: &Self::Backend) -> Option<&Residue> {
        None
    }

    /// Whether [`Self::reset`] removes all that unknown stored code can leave, so that the backend is as
    /// good as new. PostgreSQL keeps the names of custom settings, and the variables of libraries and
    /// languages.
    fn is_reset_as_new(_backend: &Self::Backend) -> bool {
        false
    }

    /// The newest `Dialer::generation` whose sessions may rely on the backend's login.
    fn login_generation(_backend: &mut Self::Backend) -> Option<&mut u64> {
        None
    }

    /// The `Dialer::generation` when the backend was new.
    fn born(_backend: &Self::Backend) -> u64 {
        0
    }

    /// [`Self::born`], if a reset can make the backend new again.
    fn born_if_resettable(_backend: &mut Self::Backend) -> Option<&mut u64> {
        None
    }

    /// Runs a query of the catalog whatever the last session has set, and reads at most `limit` bytes.
    /// NULL becomes the empty string. Yields `None` if the server rejects the query. An error closes the
    /// connection.
    fn read_catalog(
        _backend: &mut Self::Backend,
        _sql: &str,
        _limit: usize,
    ) -> impl Future<Output = io::Result<Option<Vec<Vec<String>>>>> {
        async { Ok(None) }
    }

    /// Asks the server for session state that no statement has shown. `None` closes the connection.
    fn shows_state(_backend: &mut Self::Backend) -> impl Future<Output = Option<bool>> {
        async { Some(false) }
    }

    /// Asks the server for the databases that someone waits to drop, rename or copy. `None` closes the
    /// connection.
    fn claimed_databases(
        _backend: &mut Self::Backend,
    ) -> impl Future<Output = Option<Vec<String>>> {
        async { Some(Vec::new()) }
    }

    /// Whether several sessions' reads may be under way on the backend at once.
    fn may_pipeline(_backend: &Self::Backend) -> bool {
        false
    }

    /// Finds the end of the answer at the start of `input`. On PostgreSQL, an answer has as many
    /// `parts` as ReadyForQuery messages.
    fn find_answer(_backend: &Self::Backend, _input: &mut [u8], _parts: u8) -> AnswerEnd {
        AnswerEnd::Malformed
    }

    /// Whether the server itself answers three queries from one write, each in its turn. `None`
    /// closes the connection.
    fn answers_in_order(_backend: &mut Self::Backend) -> impl Future<Output = Option<bool>> {
        async { Some(false) }
    }

    /// The message that is sent, without waiting, before a healthy connection is closed
    /// (`COM_QUIT`, `Terminate`).
    fn quit_message() -> &'static [u8];
}

/// The server connections of one worker and one protocol.
pub struct Pool<D: Dialect> {
    worker: Rc<WorkerResources>,
    idle: RefCell<IdleLists<Box<ServerConnection<D>>>>,
    reserved: RefCell<connection::reserved::Reserved<D>>,
    local_grants: RefCell<limits::wait::LocalGrants<D>>,
    line: RefCell<logins::line::Line<D>>,
    pacing: logins::pacing::Pacing,
    keys: RefCell<Interner<HashedParts>>,
    demands: RefCell<idle::minimum::Demands<D>>,
    renewals: RefCell<renewal::Renewals<D>>,
    borrowers: RefCell<Vec<idle::loans::Borrower<D>>>,
    /// `connection_max_age` in ticks, as of the last sweep; `u64::MAX` for no limit.
    max_age: Cell<u64>,
    claims: RefCell<idle::claims::Claims>,
    pipelines: Pipelines<D>,
}

impl<D: Dialect> Pool<D> {
    /// An empty pool.
    pub fn new(worker: Rc<WorkerResources>) -> Self {
        Self {
            worker,
            idle: RefCell::default(),
            reserved: RefCell::default(),
            local_grants: RefCell::default(),
            line: RefCell::default(),
            pacing: logins::pacing::Pacing::default(),
            keys: RefCell::default(),
            demands: RefCell::default(),
            renewals: RefCell::default(),
            borrowers: RefCell::default(),
            max_age: Cell::new(u64::MAX),
            claims: RefCell::default(),
            pipelines: Pipelines::default(),
        }
    }

    /// Returns the key for `parts`, which the sessions of this worker share.
    pub fn key(&self, parts: KeyParts) -> PoolKey {
        let key = PoolKey::interned(parts, &mut self.keys.borrow_mut());
        self.note_client(&key);
        self.claims.borrow_mut().note_client(&key);
        key
    }

    /// The limits of `pgsql_pools`.
    fn limits(&self) -> &limits::scopes::Limits {
        &self.worker.rows.limits[D::PROTOCOL.index()]
    }

    /// Whether an operator has paused the database of `key`, or a cutover holds `hostgroup`. The
    /// gate opens just before the resumed configuration is published, and that configuration may
    /// also move the database.
    fn is_paused(&self, key: &PoolKey, hostgroup: HostgroupId) -> bool {
        let worker = &self.worker;
        let (_, database) = key.client();
        worker.rows.gate(D::PROTOCOL).is_paused(database)
            || (worker.config().variables(D::PROTOCOL).paused).covers(database)
            || worker.rows.cutovers(D::PROTOCOL).hold(hostgroup).is_some()
    }
}
