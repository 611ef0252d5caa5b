//! Server connections: idle ones per worker, limits and waiting over all workers.
//!
//! # How a protocol uses it
//! ```text
//! pub(crate) struct Mysql;
//! impl Dialect for Mysql { type Backend = Box<MysqlBackend>; … }       // login dialogue with a server
//!
//! // once per session, after login:
//! let pool: Rc<Pool<Mysql>> = ctx.pool();
//! let key = pool.key(KeyParts { user, capabilities, ..KeyParts::default() });
//!
//! // per statement that has no pinned connection:
//! let config = ctx.config();
//! let acquire = pool.acquire(&config, ConnectionRequest { holder: session.holder(), key: &key, login: &login, hostgroup, avoid: None, since: 0, log: None });
//! let mut server = session.watch(&mut link, pin!(acquire)).await??;  // dropping the future gives its place up
//! server.link().send(command).await?;                // derefs to D::Backend
//! let answer = session.watch(&mut link, server.link().recv()).await??;
//! server.cells().queries.add(1);                     // and bytes_sent, bytes_recv
//! server.release();                                  // idle again, or to the first waiter, if it is proven clean; else closed
//! // Dropping it instead closes the connection and gives its slot back: right for every error and every cancellation.
//! // Keeping it in the session = pinned.
//! ```
//! The fast path of `acquire` (an idle connection is there) does not wait, allocate, lock or write to shared memory, unless the
//! connection changes its hostgroup. At a server's limit, connections go from worker to worker (`queue.rs`, `wait.rs`).

mod acquire;
pub(crate) mod choice;
mod closing;
mod connection;
mod error;
mod failover;
mod gate;
mod handover;
mod health;
mod idle;
mod key;
mod ledger;
mod minimum;
mod open;
pub mod pick;
mod progress;
mod queue;
mod reserved;
mod resources;
mod row;
mod rows;
mod slots;
pub mod snapshot;
mod stall;
#[cfg(test)]
mod tests;
mod throttle;
mod upkeep;
mod wait;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::rc::Rc;

use quorumsql_config::intern::Interner;
use quorumsql_config::{Protocol, Server};
use quorumsql_io::{Chunk, Link};

use connection::ServerConnection;
use idle::IdleLists;
use key::HashedParts;

pub use acquire::ConnectionRequest;
pub use closing::close_and_wait;
pub use connection::PooledConnection;
pub use error::{AcquireError, ConnectError, Fault, ServerError};
pub use failover::Avoid;
pub use failover::ROLLED_BACK;
pub use gate::{DatabaseUse, Gate};
pub use key::{KeyParts, PoolKey};
pub use ledger::{OpenConnection, STATS_PERIOD, Traffic, TrafficReport};
pub(crate) use progress::Progress;
pub use resources::WorkerResources;
pub use row::ServerRow;
pub use rows::ServerRows;
pub use stall::{StallCause, WriteStall};
pub use upkeep::Upkeep;

/// The `born` of a login whose session wants a connection of its own: no idle one is as young, and
/// the new one never becomes idle.
pub const DEDICATED: u64 = u64::MAX;

/// What the pool must know of a protocol.
pub trait Dialect: Sized + 'static {
    /// Which one.
    const PROTOCOL: Protocol;
    /// A connection to a server, logged in. Box it if it is big: it is moved per statement.
    type Backend: 'static;
    /// What a login needs beside the key (secrets, the client's TLS facts), and what else the session's connections must fit.
    /// Other workers look at a copy while the session waits.
    type Login: Clone + Send + 'static;
    /// An idle backend without its socket.
    type State: Send + 'static;
    /// Opens a socket and logs in. Runs under `connect_timeout_server`; may be dropped.
    fn connect(
        worker: &WorkerResources,
        server: &Server,
        key: &PoolKey,
        login: &Self::Login,
    ) -> impl Future<Output = Result<Self::Backend, ConnectError>>;

    /// The backend's socket.
    fn link(backend: &mut Self::Backend) -> &mut Link;

    /// The server's number for the connection, for lists of connections.
    fn id_on_server(_backend: &Self::Backend) -> Option<u32> {
        None
    }

    /// Takes apart a clean backend that moves to another worker.
    fn into_parts(backend: Self::Backend) -> (Link, Self::State);

    /// Puts it together there.
    fn from_parts(link: Link, state: Self::State, worker: &WorkerResources) -> Self::Backend;

    /// What decides whether a backend may become idle. Allocates nothing: asked at the end of each use.
    fn evidence(backend: &mut Self::Backend) -> Evidence;

    /// Whether a session of this login can use an idle backend; asked of those with its key.
    fn fits(_backend: &Self::Backend, _login: &Self::Login) -> bool {
        true
    }

    /// An idle backend said something; false closes it.
    fn on_idle_bytes(_backend: &mut Self::Backend, _bytes: &Chunk) -> bool {
        false
    }

    /// Asks an idle backend whether it is well (COM_PING, an empty query). Runs under a deadline; an error closes it.
    fn ping(backend: &mut Self::Backend) -> impl Future<Output = io::Result<()>>;

    /// What is sent, without waiting, to a healthy connection before it is closed (COM_QUIT, Terminate).
    fn goodbye() -> &'static [u8];
}

/// What a dialect knows of a connection that a session is done with. Every field must be filled in: there is no default.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Evidence {
    /// The server still owes an answer, or has begun one.
    pub responses_due: bool,
    /// What the server itself said last about a transaction.
    pub last_word: LastWord,
    /// A cancel request may still reach the connection.
    pub cancelled: bool,
    /// Something has run since its last reset that may have left what no server reports: a lock, a role.
    pub leftovers: bool,
    /// It has, or has told its session, what no other session may have.
    pub is_ones_own: bool,
}

/// A server's last word about its transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LastWord {
    /// None is open.
    Idle,
    /// One is open.
    InTransaction,
    /// Something has run since it said so.
    Unknown,
}

impl Evidence {
    /// What speaks against giving the connection to another client, the worst first. Session state on it (variables, temporary tables) is for
    /// the session to know, which keeps the connection or resets it.
    pub const fn judge(self) -> Result<(), &'static str> {
        match self {
            Self {
                responses_due: true,
                ..
            } => Err("the server still owes an answer"),
            Self {
                cancelled: true, ..
            } => Err("a cancel request is on its way to it"),
            Self {
                last_word: LastWord::InTransaction,
                ..
            } => Err("a transaction is open"),
            Self {
                last_word: LastWord::Unknown,
                ..
            } => Err("a transaction may be open"),
            Self {
                leftovers: true, ..
            } => Err("what a routine left may be on it"),
            Self {
                is_ones_own: true, ..
            } => Err("it is its session's own"),
            Self {
                last_word: LastWord::Idle,
                ..
            } => Ok(()),
        }
    }
}

/// The server connections of one worker and one protocol.
pub struct Pool<D: Dialect> {
    worker: Rc<WorkerResources>,
    idle: RefCell<IdleLists<Box<ServerConnection<D>>>>,
    reserved: RefCell<reserved::Reserved<D>>,
    handed: RefCell<wait::Handed<D>>,
    keys: RefCell<Interner<HashedParts>>,
    demands: RefCell<minimum::Demands<D>>,
    /// `connection_max_age` in ticks, as the last sweep read it; `u64::MAX` = none.
    max_age: Cell<u64>,
}

impl<D: Dialect> Pool<D> {
    /// An empty pool.
    pub fn new(worker: Rc<WorkerResources>) -> Self {
        Self {
            worker,
            idle: RefCell::default(),
            reserved: RefCell::default(),
            handed: RefCell::default(),
            keys: RefCell::default(),
            demands: RefCell::default(),
            max_age: Cell::new(u64::MAX),
        }
    }

    /// The key of these values; sessions of one worker share it.
    pub fn key(&self, parts: KeyParts) -> PoolKey {
        let key = PoolKey::interned(parts, &mut self.keys.borrow_mut());
        self.note_client(&key);
        key
    }

    /// Whether an operator has paused the database of `key`.
    fn is_paused(&self, key: &PoolKey) -> bool {
        self.worker.rows.gate(D::PROTOCOL).is_paused(key.client().1)
    }
}
