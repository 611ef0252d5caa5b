//! How a worker looks into its sessions between their events, for process lists and gauges.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Weak;
use std::time::Instant;

use quorumsql_config::ReplicationPair;
use quorumsql_io::Endpoint;
use quorumsql_observe::stats::inventory::{PreparedHandles, SessionRow, SessionSummary};

/// A logged-in session, as statistics see it.
pub(crate) trait Inspect {
    /// The session's figures for gauges. Must be cheap, because it is called before each dialogue.
    fn summary(&self) -> SessionSummary;

    /// Fills in what only the protocol knows.
    fn describe(&self, row: &mut SessionRow);

    /// Adds the prepared statements of the session and of the connection that it holds.
    fn add_prepared(&self, handles: &mut PreparedHandles);

    /// Whether a switchover should wait before it closes the session's server connection.
    fn has_work(&self) -> bool {
        false
    }

    /// The transaction that the session has on a server, or that its request is about to begin.
    fn transaction(&self) -> Option<OpenTransaction> {
        None
    }

    /// PostgreSQL: the session's work and state on the servers of `domain`.
    fn use_of(&self, _domain: ReplicationPair) -> DomainUse {
        DomainUse::default()
    }

    /// MySQL: the ids of the server connections that the session holds.
    fn server_ids(&self) -> ServerIds {
        ServerIds::default()
    }
}

/// A session's use of a failover domain, as far as a cutover must respect it.
#[derive(Default)]
pub(crate) struct DomainUse {
    pub(crate) work: Option<OpenWork>,
    /// The names of the session's state that cannot move to another server.
    pub(crate) state: Option<String>,
}

/// Work on a server that a cutover waits for.
#[derive(Clone, Copy)]
pub(crate) enum OpenWork {
    Statement,
    Transaction,
}

/// Whom an open transaction waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpenTransaction {
    /// The transaction waits for its client.
    Idle,
    /// The transaction waits for its server, or for a connection.
    Busy,
}

/// The ids that MySQL servers have given to a session's connections.
#[derive(Clone, Default)]
pub(crate) struct ServerIds {
    /// The connection that the session keeps between statements. Its id is the session's in
    /// `CONNECTION_ID()`.
    pub(crate) kept: Option<u32>,
    /// The connection in use, perhaps for one statement only.
    pub(crate) in_hand: Option<u32>,
    pub(crate) parked: Vec<u32>,
    /// When the latest of these connections came from another session; `None` if none has.
    pub(crate) taken_over_at: Option<Instant>,
}

impl ServerIds {
    pub(super) fn contains(&self, id: u32) -> bool {
        [self.kept, self.in_hand].contains(&Some(id)) || self.parked.contains(&id)
    }
}

/// The link from a worker's entry to the session itself.
#[derive(Default)]
pub(crate) struct SessionView {
    pub(crate) client: Cell<Endpoint>,
    /// Set after the login.
    pub(crate) session: OnceCell<Weak<RefCell<dyn Inspect>>>,
    /// Set when the session has become a tunnel, which is inspected in its place from then on.
    pub(crate) tunnel: OnceCell<Weak<RefCell<dyn Inspect>>>,
    /// The summary from before the last dialogue. A session cannot be inspected during a dialogue.
    pub(crate) before_dialogue: Cell<SessionSummary>,
    pub(crate) ids_before_dialogue: RefCell<ServerIds>,
    /// MySQL: the last id of a server connection that the client has been told as its own.
    pub(crate) told_id: Cell<Option<u32>>,
    /// MySQL: when the client last sent a statement that can list the ids of server connections.
    pub(crate) listed_at: Cell<Option<Instant>>,
    /// The session's dialogue only waits for the answer to a ping.
    pub(crate) awaits_ping: Cell<bool>,
}

impl SessionView {
    /// Calls `look` with the session. Returns `None` if the session is in its login or in a
    /// dialogue.
    pub(crate) fn inspect<T>(&self, look: impl FnOnce(&dyn Inspect) -> T) -> Option<T> {
        let shown = self.tunnel.get().or(self.session.get())?;
        Some(look(&*shown.upgrade()?.try_borrow().ok()?))
    }

    /// [`Inspect::has_work`]. A login or a dialogue counts as work; a tunnel or a ping does not.
    pub(crate) fn has_work(&self) -> bool {
        self.inspect(|session| session.has_work())
            .unwrap_or(self.tunnel.get().is_none() && !self.awaits_ping.get())
    }

    pub(crate) fn server_ids(&self) -> ServerIds {
        self.inspect(|session| session.server_ids())
            .unwrap_or_else(|| self.ids_before_dialogue.borrow().clone())
    }

    /// Whether a client that has read the id of a server connection at `listed_at` means this
    /// session by it, and not one that had the connection before.
    pub(super) fn is_meant_by(&self, server_id: u32, listed_at: Option<Instant>) -> bool {
        let ids = self.server_ids();
        let was_its_own = (ids.taken_over_at)
            .is_none_or(|taken_over| listed_at.is_some_and(|listed| taken_over <= listed));
        ids.contains(server_id) && (was_its_own || self.told_id.get() == Some(server_id))
    }

    pub(crate) fn summary(&self) -> SessionSummary {
        self.inspect(|session| session.summary())
            .unwrap_or(self.before_dialogue.get())
    }
}
