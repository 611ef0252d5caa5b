//! A session as its worker sees it: its activity, and the signals that interrupt it.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::future::poll_fn;
use std::ops::Deref;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_config::origin::Origin;
use quorumsql_io::{Link, TICK, Ticker, Timer};
use quorumsql_observe::logs::{Client, SessionLog};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::pool::{AcquireError, Holder};

use super::inspect::SessionView;
use super::placement::SETTLE_TICKS;
use super::runtime::SessionPlace;
use super::sessions::Sessions;
use super::turn::Turn;

/// A signal to a session. `Kill` and `Drain` stay set; the others are cleared when they are read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Signal {
    /// Close the connection now (`KILL CONNECTION`, `pg_terminate_backend`).
    Kill,
    /// Abort the running statement (`KILL QUERY`, CancelRequest).
    KillQuery,
    /// The server that the session's connection belongs to is OFFLINE_HARD or gone: abort.
    ServerGone,
    /// The session's server answers no writes. One session with a waiting write should ask the
    /// server why. Interrupts nothing.
    Stalled,
    /// A session with a dedicated or pinned connection should check whether it may keep it, and a
    /// session that a drain holds whether it may go on. Interrupts nothing.
    Review,
    /// Finish the running statement, and close as soon as no transaction is open.
    Drain,
}

/// Why a session's wait has ended early.
#[derive(Debug, thiserror::Error)]
pub enum Interruption {
    /// The client has closed.
    #[error("the client has closed")]
    ClientGone,
    /// The session was told to stop.
    #[error("the session was told to stop")]
    Signal(Signal),
}

/// Why a session has no server connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoConnection {
    /// The pool has no connection to give.
    #[error(transparent)]
    Unavailable(#[from] AcquireError),
    /// The wait for a connection was interrupted.
    #[error(transparent)]
    Interrupted(#[from] Interruption),
}

impl Signal {
    const BY_URGENCY: [Self; 6] = [
        Self::Kill,
        Self::ServerGone,
        Self::KillQuery,
        Self::Stalled,
        Self::Review,
        Self::Drain,
    ];

    const fn bit(self) -> u8 {
        match self {
            Self::Kill => 1,
            Self::KillQuery => 2,
            Self::ServerGone => 4,
            Self::Drain => 8,
            Self::Stalled => 16,
            Self::Review => 32,
        }
    }
}

/// One session, as its worker sees it.
pub struct SessionEntry {
    id: u32,
    protocol: Protocol,
    signals: Cell<u8>,
    /// The server connection that the session holds, if any.
    holder: Rc<Holder>,
    /// The deadline of the session's current wait: login, statement or idle. Signals wake the
    /// session through this timer too.
    pub timer: Timer,
    /// Set at login.
    origin: RefCell<Option<Arc<Origin>>>,
    /// For process lists: the tick at which the session began its statement or became idle, and
    /// that statement (MySQL only).
    pub(crate) activity: RefCell<(u64, Option<Rc<KnownStatement>>)>,
    /// The last statement of a session that has kept its server connection (MySQL only).
    pub(crate) last_statement: RefCell<Option<Rc<KnownStatement>>>,
    /// The client's connection attribute `program_name` (MySQL only).
    pub(crate) program: RefCell<Box<str>>,
    /// The tick at which the client connected.
    pub(crate) opened: u64,
    /// The tick at which the session's last transaction began.
    pub(crate) transaction_began: Cell<u64>,
    /// The session is being killed because its transaction is older than `max_transaction_time`.
    pub(crate) is_overdue: Cell<bool>,
    pub(crate) turn: Cell<Turn>,
    pub(crate) view: SessionView,
    pub(crate) log: SessionLog,
    /// The secret that a PostgreSQL CancelRequest for this session must carry.
    pub(crate) cancel_key: Cell<Option<[u8; 4]>>,
    /// The client has connected through a private listener.
    pub(crate) is_private: Cell<bool>,
    /// The session is a replication connection or a `fast_forward` session.
    pub(crate) is_dedicated: Cell<bool>,
    /// The first tick at which the session may move to another worker.
    pub(super) stays_until: Cell<u64>,
    /// The client's number in the order of arrival, until it has logged in.
    pub(super) arrival: Cell<Option<u64>>,
    /// The number of the session's prepared statements, while it is [dormant](super::sessions).
    pub(super) dormant: Cell<Option<u32>>,
    /// The session goes on elsewhere, under the same id.
    has_moved: Cell<bool>,
}

/// The part of a session's entry that moves with it to another worker.
pub(super) struct DetachedEntry {
    id: u32,
    protocol: Protocol,
    /// Ticks since the client connected. Each worker has its own clock.
    age: u64,
    opened_micros: u64,
    cancel_key: Option<[u8; 4]>,
    is_private: bool,
    program: Box<str>,
}

impl SessionEntry {
    pub(super) fn new(id: u32, protocol: Protocol, ticker: &Ticker) -> Self {
        Self {
            id,
            protocol,
            signals: Cell::new(0),
            holder: Rc::default(),
            timer: ticker.timer(),
            origin: RefCell::default(),
            activity: RefCell::new((ticker.now(), None)),
            last_statement: RefCell::default(),
            program: RefCell::default(),
            opened: ticker.now(),
            transaction_began: Cell::new(ticker.now()),
            is_overdue: Cell::new(false),
            turn: Cell::default(),
            view: SessionView::default(),
            log: SessionLog::new(),
            cancel_key: Cell::new(None),
            is_private: Cell::new(false),
            is_dedicated: Cell::new(false),
            stays_until: Cell::new(ticker.now() + SETTLE_TICKS),
            arrival: Cell::new(None),
            dormant: Cell::new(None),
            has_moved: Cell::new(false),
        }
    }

    /// The entry of a session that has come from another worker.
    pub(super) fn attach(detached: &DetachedEntry, ticker: &Ticker) -> Self {
        Self {
            opened: ticker.now().saturating_sub(detached.age),
            log: SessionLog::opened_at(detached.opened_micros),
            cancel_key: Cell::new(detached.cancel_key),
            is_private: Cell::new(detached.is_private),
            program: RefCell::new(detached.program.clone()),
            ..Self::new(detached.id, detached.protocol, ticker)
        }
    }

    /// Whether the session has just ended a statement, so that its idle time may begin anew, and
    /// nothing on this worker refers to it.
    pub(super) fn may_move(&self, now: u64) -> bool {
        now >= self.stays_until.get()
            && self.activity.borrow().0 == now
            && self.signals.get() == 0
            && !self.has_connection()
            && !self.is_dedicated.get()
            && !self.log.is_tracing()
    }

    fn has_connection(&self) -> bool {
        // Every connection that the session holds, also in session mode, has a pointer to `holder`.
        Rc::strong_count(&self.holder) + Rc::weak_count(&self.holder) > 1
    }

    /// The number of the session's prepared statements, if sweeps, gauges and a search for a server
    /// connection can find nothing else in it until its next event.
    pub(super) fn statements_if_dormant(&self) -> Option<u32> {
        if self.has_connection() || self.is_dedicated.get() {
            return None;
        }
        self.view.inspect(|session| {
            let summary = session.summary();
            let is_busy =
                summary.hostgroup.is_some() || summary.in_transaction || summary.is_pinned;
            (!is_busy && session.server_ids().parked.is_empty()).then_some(summary.statements)
        })?
    }

    /// Connection id on the wire: `slot << 24 | counter`.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.id
    }

    /// The client's protocol.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Sets a signal and wakes the session.
    pub fn signal(&self, signal: Signal) {
        // The event loop reads the server before the signals, so a finished commit is not cut off.
        if signal != Signal::Review {
            self.end_delay();
        }
        self.signals.set(self.signals.get() | signal.bit());
        self.timer.wake();
    }

    /// Returns the most urgent signal that is set, and clears it unless it is `Kill` or `Drain`.
    pub fn take_signal(&self) -> Option<Signal> {
        if self.holder.row() == 0 {
            // The session has already given up the connection that was to be cut.
            self.clear(Signal::ServerGone);
        }
        let set = self.signals.get();
        let signal = Signal::BY_URGENCY
            .into_iter()
            .find(|signal| set & signal.bit() != 0)?;
        if matches!(
            signal,
            Signal::KillQuery | Signal::ServerGone | Signal::Stalled | Signal::Review
        ) {
            self.clear(signal);
        }
        Some(signal)
    }

    /// Clears a `KillQuery` that arrived after its statement had ended.
    pub fn forget_kill_query(&self) {
        self.clear(Signal::KillQuery);
    }

    fn clear(&self, signal: Signal) {
        self.signals.set(self.signals.get() & !signal.bit());
    }

    /// Whether the session's last statement ended in this tick or the one before, so that a
    /// question about it, such as `FOUND_ROWS()` or `lastval()`, may be on its way.
    pub(crate) fn was_just_active(&self, ticker: &Ticker) -> bool {
        ticker.now() <= self.activity.borrow().0 + 1
    }

    /// The part of `limit` that remains since the session became idle; `None` once it has passed.
    /// Zero stands for no limit, also in the result.
    pub(crate) fn idle_time_left(&self, ticker: &Ticker, limit: Duration) -> Option<Duration> {
        // The tick in which the session became idle may have been nearly over.
        let ticks = ticker.now().saturating_sub(self.activity.borrow().0 + 1);
        if ticks == 0 {
            return Some(limit);
        }
        let idle = TICK.saturating_mul(u32::try_from(ticks).unwrap_or(u32::MAX));
        (limit.is_zero() || idle < limit).then(|| limit.saturating_sub(idle))
    }

    pub(crate) fn has_signal(&self, signal: Signal) -> bool {
        self.signals.get() & signal.bit() != 0
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.has_signal(Signal::Drain)
    }

    /// Takes a signal other than `Drain`: a draining session finishes its statement.
    pub(crate) fn interrupt(&self) -> Option<Signal> {
        let is_told = self.signals.get() & !Signal::Drain.bit() != 0;
        if is_told {
            self.take_signal().filter(|signal| *signal != Signal::Drain)
        } else {
            None
        }
    }

    /// Ready with a signal that ends a wait.
    pub fn poll_interrupt(&self, cx: &mut Context<'_>) -> Poll<Signal> {
        self.timer.keep_waker(cx);
        self.interrupt()
            .filter(|signal| !matches!(signal, Signal::Stalled | Signal::Review))
            .map_or(Poll::Pending, Poll::Ready)
    }

    /// Sets the session's origin, at login or when the origin changes.
    pub(crate) fn set_origin(&self, origin: &Arc<Origin>) {
        *self.origin.borrow_mut() = Some(Arc::clone(origin));
    }

    /// The session's origin; `None` before its login.
    pub(crate) fn origin(&self) -> Option<Arc<Origin>> {
        self.origin.borrow().clone()
    }

    /// The session as the logs name it; `None` before its login.
    pub(crate) fn log_client(&self) -> Option<Client> {
        Some(Client {
            protocol: self.protocol,
            session: self.id,
            address: self.view.client.get(),
            origin: self.origin()?,
        })
    }

    /// Whether the session is logged in as `user`.
    pub(super) fn is_of(&self, user: &str) -> bool {
        self.origin
            .borrow()
            .as_ref()
            .is_some_and(|origin| *origin.user == *user)
    }

    /// Whether the session is logged in to this PostgreSQL database.
    pub(super) fn is_in_database(&self, database: &str) -> bool {
        self.protocol == Protocol::Pgsql
            && self
                .origin
                .borrow()
                .as_ref()
                .is_some_and(|origin| *origin.schema == *database)
    }

    /// The cell in which the pool notes the server row of the session's connection.
    pub(crate) fn holder(&self) -> &Rc<Holder> {
        &self.holder
    }

    /// Whether the session's user has `fast_forward`.
    pub(crate) fn is_fast_forward(&self) -> bool {
        self.is_dedicated.get()
    }

    /// Notes that a transaction begins now.
    pub(crate) fn begin_transaction(&self, ticker: &Ticker) {
        self.transaction_began.set(ticker.now());
    }
}

impl fmt::Debug for SessionEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionEntry")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// A session's registration with its worker; derefs to its entry. Dropping the guard unregisters
/// the session, and logs a panic if one is unwinding.
#[derive(Debug)]
pub struct SessionGuard {
    entry: Rc<SessionEntry>,
    sessions: Rc<Sessions>,
    _place: SessionPlace,
}

impl SessionGuard {
    /// A function that gives the session `signal`, and may outlive the session.
    pub(crate) fn signaller(&self, signal: Signal) -> Box<dyn Fn()> {
        let entry = Rc::downgrade(&self.entry);
        Box::new(move || {
            if let Some(entry) = entry.upgrade() {
                entry.signal(signal);
            }
        })
    }

    /// `entry` must be registered in `sessions`.
    pub(super) fn new(
        entry: Rc<SessionEntry>,
        sessions: Rc<Sessions>,
        place: SessionPlace,
    ) -> Self {
        Self {
            entry,
            sessions,
            _place: place,
        }
    }

    /// Unregisters a session that moves to another worker.
    pub(super) fn detach(self) -> DetachedEntry {
        self.has_moved.set(true);
        DetachedEntry {
            id: self.id,
            protocol: self.protocol,
            age: self.sessions.now().saturating_sub(self.opened),
            opened_micros: self.log.opened(),
            cancel_key: self.cancel_key.get(),
            is_private: self.is_private.get(),
            program: self.program.take(),
        }
    }

    /// The entry, for tasks that outlive a borrow of the session.
    #[must_use]
    pub fn entry(&self) -> Rc<SessionEntry> {
        Rc::clone(&self.entry)
    }

    /// Notes that the client has logged in, so that it can no longer be closed to make room for new
    /// clients.
    pub(crate) fn logged_in(&self) {
        self.sessions.leave_newcomers(&self.entry);
    }

    /// Makes a dormant session active. Must be called before the session handles an event.
    #[inline]
    pub(crate) fn activate(&self) {
        if self.entry.dormant.get().is_some() {
            self.sessions.activate(&self.entry);
        }
    }

    /// Runs `work` to its end, unless the client closes or a signal other than `Drain` comes first.
    /// Bytes that the client sends meanwhile are kept.
    pub async fn watch<F: Future + Unpin>(
        &self,
        client: &mut Link,
        mut work: F,
    ) -> Result<F::Output, Interruption> {
        poll_fn(|cx| match Pin::new(&mut work).poll(cx) {
            Poll::Ready(done) => Poll::Ready(Ok(done)),
            Poll::Pending => self.poll_interruption(client, cx).map(Err),
        })
        .await
    }

    /// Ready when the client has closed, or with a signal other than `Drain`.
    pub fn poll_interruption(&self, client: &mut Link, cx: &mut Context<'_>) -> Poll<Interruption> {
        if client.poll_closed(cx).is_ready() {
            return Poll::Ready(Interruption::ClientGone);
        }
        self.poll_interrupt(cx).map(Interruption::Signal)
    }
}

impl Deref for SessionGuard {
    type Target = SessionEntry;

    fn deref(&self) -> &SessionEntry {
        &self.entry
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(session.id = self.entry.id, "session ended by a panic");
        }
        self.sessions.close(&self.entry);
        if !self.has_moved.get() {
            self.sessions.release_id(self.entry.id);
        }
    }
}
