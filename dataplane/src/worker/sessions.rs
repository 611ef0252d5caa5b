//! All sessions of one worker: how they begin and end, and how all are told to stop.
//!
//! Most sessions of a crowd are *dormant*: idle, without a server connection or a transaction. A
//! sweep finds them, and their next event makes them *active* again. Periodic work and most
//! questions visit only the active sessions, so their cost does not grow with the idle clients.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use quorumsql_config::Protocol;
use quorumsql_io::Ticker;

use super::kill::{KillOutcome, KillRequest};
use super::runtime::{SessionPlace, WorkerSeat};
use super::session::{DetachedEntry, SessionEntry, SessionGuard, Signal};

/// The most clients that have not logged in, over all workers. One more closes the client that has
/// waited longest. Peers that connect and never speak thus exhaust neither descriptors nor memory,
/// and a real client has logged in long before.
const MAX_NEWCOMERS: usize = 8192;
/// Logins queue up on a worker that has more than its share of so many newcomers.
const MANY_NEWCOMERS: usize = 512;
/// The number of bits of an id below the slot.
const COUNTER_BITS: u32 = 24;
const COUNTER_MASK: u32 = (1 << COUNTER_BITS) - 1;

/// The node that has the session with this id.
pub(super) fn slot_of(id: u32) -> u8 {
    id.to_be_bytes()[0]
}

/// Hands out connection ids `slot << 24 | counter`, unique among the live sessions of all workers.
/// The counter starts at random, so that an id kept from before a restart does not hit a new
/// session. Locked when a session starts and ends.
#[derive(Debug)]
pub(crate) struct SessionIds {
    slot: u8,
    next: AtomicU32,
    live: Mutex<HashSet<u32>>,
}

impl SessionIds {
    pub(super) fn new(slot: u8, start: u32) -> Self {
        Self {
            slot,
            next: AtomicU32::new(start),
            live: Mutex::default(),
        }
    }

    fn take(&self) -> u32 {
        let mut live = self.live.lock();
        loop {
            let counter = self.next.fetch_add(1, Ordering::Relaxed) & COUNTER_MASK;
            let id = u32::from(self.slot) << COUNTER_BITS | counter;
            // Fewer than 2^24 sessions fit into a process, so the loop finds a free id.
            if counter != 0 && live.insert(id) {
                return id;
            }
        }
    }
}

/// All sessions of one worker.
#[derive(Debug)]
pub(crate) struct Sessions {
    ids: Arc<SessionIds>,
    seat: Arc<WorkerSeat>,
    ticker: Ticker,
    entries: RefCell<HashMap<u32, Rc<SessionEntry>>>,
    /// The entries that are not dormant.
    active: RefCell<BTreeMap<u32, Rc<SessionEntry>>>,
    /// The number of prepared statements that dormant sessions have, by protocol.
    dormant_statements: [Cell<u64>; 2],
    /// The ids of the clients that have not logged in, by [`SessionEntry::arrival`].
    newcomers: RefCell<BTreeMap<u64, u32>>,
    arrivals: Cell<u64>,
    /// The sessions that a drain has yet to signal; `None` before a drain.
    undrained: RefCell<Option<Vec<u32>>>,
    workers: usize,
}

impl Sessions {
    /// The empty set of sessions for one of `workers` workers.
    pub(crate) fn new(
        ids: Arc<SessionIds>,
        seat: Arc<WorkerSeat>,
        ticker: Ticker,
        workers: usize,
    ) -> Rc<Self> {
        Rc::new(Self {
            ids,
            seat,
            ticker,
            entries: RefCell::default(),
            active: RefCell::default(),
            dormant_statements: Default::default(),
            newcomers: RefCell::default(),
            arrivals: Cell::new(0),
            undrained: RefCell::default(),
            workers: workers.max(1),
        })
    }

    /// Registers a client.
    pub(crate) fn open(self: &Rc<Self>, protocol: Protocol, place: SessionPlace) -> SessionGuard {
        let entry = Rc::new(SessionEntry::new(self.ids.take(), protocol, &self.ticker));
        let arrival = self.arrivals.replace(self.arrivals.get() + 1);
        entry.arrival.set(Some(arrival));
        let oldest = {
            let mut newcomers = self.newcomers.borrow_mut();
            newcomers.insert(arrival, entry.id());
            if newcomers.len() > MAX_NEWCOMERS / self.workers {
                newcomers.pop_first()
            } else {
                None
            }
        };
        if let Some((_, oldest)) = oldest {
            self.signal(oldest, Signal::Kill);
        }
        self.seat.cells.protocol(protocol).created.add(1);
        let guard = self.register(entry, place);
        // The test of the alert for panics needs a way to cause one. Release builds lack this code.
        #[cfg(debug_assertions)]
        assert!(
            protocol != Protocol::Pgsql || std::env::var_os("QUORUMSQL_TEST_PANIC").is_none(),
            "a test has asked for this panic"
        );
        guard
    }

    /// Registers a session that has come from another worker.
    pub(super) fn attach(
        self: &Rc<Self>,
        entry: &DetachedEntry,
        place: SessionPlace,
    ) -> SessionGuard {
        self.register(Rc::new(SessionEntry::attach(entry, &self.ticker)), place)
    }

    fn register(self: &Rc<Self>, entry: Rc<SessionEntry>, place: SessionPlace) -> SessionGuard {
        (self.entries.borrow_mut()).insert(entry.id(), Rc::clone(&entry));
        (self.active.borrow_mut()).insert(entry.id(), Rc::clone(&entry));
        if let Some(undrained) = &mut *self.undrained.borrow_mut() {
            undrained.push(entry.id());
        }
        self.seat.cells.protocol(entry.protocol()).connected.add(1);
        SessionGuard::new(entry, Rc::clone(self), place)
    }

    /// The current tick of this worker.
    pub(super) fn now(&self) -> u64 {
        self.ticker.now()
    }

    /// Removes a client that has logged in or gone from the newcomers.
    pub(super) fn leave_newcomers(&self, entry: &SessionEntry) {
        if let Some(arrival) = entry.arrival.take() {
            self.newcomers.borrow_mut().remove(&arrival);
        }
    }

    /// Whether clients arrive faster than they log in.
    pub(super) fn has_many_newcomers(&self) -> bool {
        self.newcomers.borrow().len() * self.workers > MANY_NEWCOMERS
    }

    /// Finds the active sessions that have become dormant.
    pub(super) fn sweep(&self) {
        self.active.borrow_mut().retain(|_, entry| {
            let Some(statements) = entry.statements_if_dormant() else {
                return true;
            };
            entry.dormant.set(Some(statements));
            self.dormant_statements[entry.protocol().index()]
                .update(|sum| sum + u64::from(statements));
            false
        });
    }

    /// Whether any session is not dormant.
    pub(super) fn has_active(&self) -> bool {
        !self.active.borrow().is_empty()
    }

    /// Makes a dormant session active.
    #[cold]
    pub(super) fn activate(&self, entry: &Rc<SessionEntry>) {
        self.leave_dormant(entry);
        (self.active.borrow_mut()).insert(entry.id(), Rc::clone(entry));
    }

    fn leave_dormant(&self, entry: &SessionEntry) {
        let statements = u64::from(entry.dormant.take().unwrap_or(0));
        self.dormant_statements[entry.protocol().index()].update(|sum| sum - statements);
    }

    /// The number of prepared statements that dormant sessions have.
    pub(crate) fn dormant_statements(&self, protocol: Protocol) -> u64 {
        self.dormant_statements[protocol.index()].get()
    }

    /// Unregisters a session that has left this worker. If the thread is panicking, the panic ended
    /// the session.
    pub(super) fn close(&self, entry: &SessionEntry) {
        let cells = &self.seat.cells;
        if std::thread::panicking() {
            cells.panics.add(1);
        }
        cells.protocol(entry.protocol()).connected.sub(1);
        self.leave_newcomers(entry);
        self.leave_dormant(entry);
        self.active.borrow_mut().remove(&entry.id());
        self.entries.borrow_mut().remove(&entry.id());
    }

    /// Frees the id of a session that has ended.
    pub(super) fn release_id(&self, id: u32) {
        self.ids.live.lock().remove(&id);
    }

    /// The session with this id, if this worker has it.
    pub(super) fn get(&self, id: u32) -> Option<Rc<SessionEntry>> {
        self.entries.borrow().get(&id).cloned()
    }

    /// Signals a session, and returns whether this worker has it.
    pub(crate) fn signal(&self, id: u32, signal: Signal) -> bool {
        self.get(id).inspect(|entry| entry.signal(signal)).is_some()
    }

    /// Whether `test` holds for any session.
    pub(super) fn any(&self, test: impl Fn(&SessionEntry) -> bool) -> bool {
        self.entries.borrow().values().any(|entry| test(entry))
    }

    /// Carries out `request` if its session is on this worker.
    pub(super) fn kill(&self, request: &KillRequest) -> KillOutcome {
        let entry = self.get(request.session);
        entry.map_or(KillOutcome::NoSession, |entry| {
            entry.kill(&request.authority)
        })
    }

    /// Collects the results of `describe` for all sessions.
    pub(crate) fn collect<T>(&self, describe: impl Fn(&SessionEntry) -> Option<T>) -> Vec<T> {
        self.entries
            .borrow()
            .values()
            .filter_map(|entry| describe(entry))
            .collect()
    }

    /// Calls `look` for each session of a protocol.
    pub(crate) fn each(&self, protocol: Protocol, mut look: impl FnMut(&SessionEntry)) {
        self.entries
            .borrow()
            .values()
            .filter(|entry| entry.protocol() == protocol)
            .for_each(|entry| look(entry));
    }

    /// Calls `look` for each active session of a protocol.
    pub(crate) fn each_active(&self, protocol: Protocol, mut look: impl FnMut(&SessionEntry)) {
        self.active
            .borrow()
            .values()
            .filter(|entry| entry.protocol() == protocol)
            .for_each(|entry| look(entry));
    }

    /// The `count` dormant sessions of a protocol that have been idle longest.
    pub(crate) fn longest_dormant(
        &self,
        protocol: Protocol,
        count: usize,
    ) -> Vec<Rc<SessionEntry>> {
        if count == 0 {
            return Vec::new();
        }
        let entries = self.entries.borrow();
        let mut dormant: Vec<_> = (entries.values())
            .filter(|entry| entry.protocol() == protocol && entry.dormant.get().is_some())
            .map(|entry| (entry.activity.borrow().0, entry))
            .collect();
        if dormant.len() > count {
            dormant.select_nth_unstable_by_key(count, |(since, _)| *since);
        }
        let longest = dormant.into_iter().take(count);
        longest.map(|(_, entry)| Rc::clone(entry)).collect()
    }

    /// Signals the active sessions for which `meant` holds.
    pub(crate) fn signal_active(&self, signal: Signal, meant: impl Fn(&SessionEntry) -> bool) {
        let active = self.active.borrow();
        let entries = active.values().filter(|entry| meant(entry));
        entries.for_each(|entry| entry.signal(signal));
    }

    /// Signals all sessions.
    pub(crate) fn signal_all(&self, signal: Signal) {
        (self.entries.borrow().values()).for_each(|entry| entry.signal(signal));
    }

    /// Signals the next share of the sessions to drain, so that all are signalled within `ticks`
    /// from now.
    pub(super) fn drain_share(&self, ticks: u64) {
        let undrained = &mut *self.undrained.borrow_mut();
        let undrained =
            undrained.get_or_insert_with(|| self.entries.borrow().keys().copied().collect());
        let ticks = usize::try_from(ticks).unwrap_or(usize::MAX).max(1);
        let later = undrained.len() - undrained.len().div_ceil(ticks);
        for id in undrained.drain(later..) {
            self.signal(id, Signal::Drain);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorumsql_observe::stats::inventory::{PreparedHandles, SessionRow, SessionSummary};
    use quorumsql_servers::testing::{block_on, config};

    use super::*;
    use crate::worker::inspect::Inspect;
    use crate::worker::testing::{Workers, client};

    #[test]
    fn ids_skip_live_sessions_and_zero() {
        let ids = SessionIds::new(5, COUNTER_MASK - 1);
        let taken: Vec<u32> = (0..3).map(|_| ids.take()).collect();
        assert_eq!(
            taken,
            [
                5 << 24 | (COUNTER_MASK - 1),
                5 << 24 | COUNTER_MASK,
                5 << 24 | 1
            ]
        );
        ids.next.store(COUNTER_MASK, Ordering::Relaxed);
        assert_eq!(ids.take(), 5 << 24 | 2);
        ids.live.lock().remove(&taken[1]);
        ids.next.store(COUNTER_MASK, Ordering::Relaxed);
        assert_eq!(ids.take(), taken[1]);
    }

    /// A session that counts how often its worker looks into it.
    #[derive(Default)]
    struct Watched {
        summary: SessionSummary,
        looks: Cell<u32>,
    }

    impl Inspect for Watched {
        fn summary(&self) -> SessionSummary {
            self.looks.update(|looks| looks + 1);
            self.summary
        }

        fn describe(&self, _: &mut SessionRow) {}

        fn add_prepared(&self, _: &mut PreparedHandles) {}
    }

    #[test]
    fn a_dormant_session_is_left_alone_until_its_next_event() {
        block_on(async {
            let workers = Workers::new(1, config(1, &[]));
            let sessions = workers.contexts[0].sessions();
            let (_client, _link, session) = client(&workers.contexts[0], Protocol::Mysql);
            // The number of active sessions, and the prepared statements of the others.
            let after_a_second = || {
                workers.advance(10);
                let mut active = 0;
                sessions.each_active(Protocol::Mysql, |_| active += 1);
                (active, sessions.dormant_statements(Protocol::Mysql))
            };
            assert_eq!(after_a_second(), (1, 0), "a login is active");

            let watched = Rc::new(RefCell::new(Watched::default()));
            watched.borrow_mut().summary.statements = 3;
            let shown = Rc::<RefCell<Watched>>::downgrade(&watched);
            assert!(session.view.session.set(shown).is_ok());
            assert_eq!([after_a_second(), after_a_second()], [(0, 3); 2]);
            assert_eq!(watched.borrow().looks.get(), 1);
            assert_eq!(sessions.longest_dormant(Protocol::Mysql, 1).len(), 1);

            session.activate();
            watched.borrow_mut().summary.in_transaction = true;
            assert_eq!(after_a_second(), (1, 0));
            watched.borrow_mut().summary.in_transaction = false;
            assert_eq!(after_a_second(), (0, 3));
            drop(session);
            assert_eq!(after_a_second(), (0, 0));
        });
    }

    #[test]
    fn a_drain_is_told_evenly_over_its_time() {
        block_on(async {
            let workers = Workers::new(1, config(1, &[]));
            let ctx = &workers.contexts[0];
            let clients: Vec<_> = (0..10).map(|_| client(ctx, Protocol::Mysql)).collect();
            let told = || {
                clients
                    .iter()
                    .filter(|(_, _, session)| session.is_draining())
                    .count()
            };
            ctx.shared().begin_drain(Duration::from_millis(400));
            let counts: Vec<usize> = (0..5)
                .map(|_| {
                    workers.advance(1);
                    told()
                })
                .collect();
            assert_eq!(counts, [3, 6, 8, 10, 10]);
        });
    }

    #[test]
    fn the_oldest_who_has_not_logged_in_makes_room() {
        block_on(async {
            let workers = Workers::new(1, config(1, &[]));
            let shared = workers.contexts[0].shared();
            let ticker = workers.contexts[0].ticker().clone();
            let seat = &shared.seats[0];
            let sessions = Sessions::new(
                Arc::clone(&shared.ids),
                Arc::clone(seat),
                ticker,
                MAX_NEWCOMERS / 2,
            );
            let open = |_| sessions.open(Protocol::Mysql, seat.take_place());
            let mut clients: Vec<_> = (0..2).map(open).collect();
            clients[0].logged_in();
            clients.extend((0..2).map(open));
            let told: Vec<_> = clients
                .iter()
                .map(|session| session.take_signal())
                .collect();
            assert_eq!(told, [None, Some(Signal::Kill), None, None]);
        });
    }
}
