//! The registry of all server rows. It applies placements, advances writer handovers, lets workers
//! signal each other, and reports statistics and write stalls to the rest of the node.

pub(super) mod cutovers;
pub(super) mod gate;
pub(super) mod handover;
pub(super) mod health;
pub(super) mod ledger;
pub(super) mod progress;
mod registry;
mod remains;
pub(super) mod row;
pub(super) mod server;
pub(super) mod stall;
pub(super) mod turnover;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quorumsql_config::{
    HostgroupId, HostgroupSet, Protocol, ReplicationPair, RuntimeState, Server, ServerAddress,
};
use quorumsql_io::ticker::micros;
use quorumsql_observe::stats::{LimitRow, PoolRow};
use tokio::sync::{Notify, broadcast};

use super::limits::scopes::Limits;
use super::logins::throttle::Throttle;
use super::pipelining::Fitness;
use super::{ConnectError, Fault};
use crate::consistency::WriterProofs;
use crate::fence::Fence;
use crate::findings::Latest;
use cutovers::Cutovers;
use gate::Gate;
use handover::Handover;
use ledger::Ledger;
use registry::Registry;
use row::ServerRow;
use server::ServerLimit;
use stall::WriteStall;

/// Number of removed rows beyond which those without connections are forgotten.
const KEEP_REMOVED: usize = 1024;

/// Minimum interval between two probe requests for one row.
const SUSPECT_INTERVAL: Duration = Duration::from_millis(50);
/// Capacity of the channel that carries probe requests to the monitor.
const MAX_PENDING_SUSPECTS: usize = 256;

/// One worker's progress in offering its idle connections to waiters.
#[derive(Debug, Default)]
struct OfferState {
    /// The worker has been asked to offer its idle connections, and has not yet done so.
    is_asked: AtomicBool,
    /// The worker has idle connections that fit no waiter. It delays closing them until the other
    /// workers have offered theirs.
    is_deferring: AtomicBool,
}

/// The pool state that all workers share: the server rows, pauses, fences and connection ledgers.
///
/// The map of rows is locked to apply a configuration and to read statistics, not to run a
/// statement.
#[derive(Debug)]
pub struct ServerRows {
    all: Mutex<Registry>,
    /// Wakes a worker when others want its idle connections, or when its sessions must notice a
    /// change.
    wanted: Box<[Notify]>,
    /// By protocol and worker.
    offers: [Box<[OfferState]>; 2],
    /// Some row may be in a handover that ends by time.
    has_handovers: AtomicBool,
    /// How many drains have ended.
    drained: AtomicU64,
    /// Counts the logins that any server has refused for lack of connections.
    refusals: AtomicU64,
    /// By protocol.
    gates: [Arc<Gate>; 2],
    ledgers: [Arc<Ledger>; 2],
    pub(crate) limits: [Limits; 2],
    pub(crate) throttle: Mutex<Throttle>,
    /// Whether each digest qualifies for pipelines.
    pub pipeline_fitness: Latest<(Protocol, u64), Fitness>,
    /// This node's zone (`[node] zone`).
    pub zone: OnceLock<String>,
    /// The route leases of the failover domains that fence traffic.
    pub fences: Arc<ArcSwap<Vec<Fence>>>,
    /// The proofs that writes and `strong` reads need.
    pub writer_proofs: Arc<ArcSwap<WriterProofs>>,
    /// Notified when `writer_proofs` have changed.
    pub proofs_changed: Notify,
    /// For each writer hostgroup that a failover alert leaves without a server, the alert's name.
    pub holds: Mutex<HashMap<(Protocol, HostgroupId), String>>,
    /// Carries requests to the monitor to probe a server at once.
    pub suspects: broadcast::Sender<(Protocol, ServerAddress)>,
}

impl ServerRows {
    /// Creates an empty registry for this number of workers.
    pub fn new(workers: usize) -> Self {
        Self {
            all: Mutex::default(),
            wanted: (0..workers).map(|_| Notify::new()).collect(),
            offers: [(); 2].map(|()| (0..workers).map(|_| OfferState::default()).collect()),
            has_handovers: AtomicBool::new(false),
            drained: AtomicU64::new(0),
            refusals: AtomicU64::new(0),
            gates: Default::default(),
            ledgers: Default::default(),
            limits: Default::default(),
            throttle: Mutex::default(),
            pipeline_fitness: Latest::default(),
            zone: OnceLock::new(),
            fences: Arc::default(),
            writer_proofs: Arc::default(),
            proofs_changed: Notify::new(),
            holds: Mutex::default(),
            suspects: broadcast::Sender::new(MAX_PENDING_SUSPECTS),
        }
    }

    /// The limits of `pgsql_pools` at which sessions wait or have ever timed out.
    pub fn reached_limits(&self) -> Vec<LimitRow> {
        self.limits[Protocol::Pgsql.index()].reached()
    }

    /// Asks the workers other than `worker` to offer their idle connections, if they have any that
    /// the caller wants.
    pub(crate) fn ask_for_idle(
        &self,
        protocol: Protocol,
        worker: usize,
        has_idle: impl Fn(usize) -> bool,
    ) {
        for (index, wanted) in self.wanted.iter().enumerate() {
            if index != worker && has_idle(index) {
                let offer = &self.offers[protocol.index()][index];
                offer.is_asked.store(true, Ordering::SeqCst);
                wanted.notify_one();
            }
        }
    }

    /// Records that `worker` has offered its idle connections; `has_more` means that some fit no
    /// waiter. Returns whether all other workers have made their offers. If not, and with
    /// `has_more`, the last worker to offer wakes `worker`.
    pub(crate) fn finish_offer(&self, protocol: Protocol, worker: usize, has_more: bool) -> bool {
        let offers = &self.offers[protocol.index()];
        offers[worker]
            .is_deferring
            .store(has_more, Ordering::SeqCst);
        offers[worker].is_asked.store(false, Ordering::SeqCst);
        if offers
            .iter()
            .any(|offer| offer.is_asked.load(Ordering::SeqCst))
        {
            return false;
        }
        for (index, offer) in offers.iter().enumerate() {
            let is_deferring = offer.is_deferring.load(Ordering::SeqCst)
                && offer.is_deferring.swap(false, Ordering::SeqCst);
            if is_deferring && index != worker {
                self.wanted[index].notify_one();
            }
        }
        true
    }

    /// Retires all connections of `protocol`, including those being opened: no further client gets
    /// them.
    pub fn retire_connections(&self, protocol: Protocol) {
        self.gate(protocol).retire(None);
    }

    /// The pauses and retirements of `protocol`.
    pub fn gate(&self, protocol: Protocol) -> &Arc<Gate> {
        &self.gates[protocol.index()]
    }

    /// The cutovers of the domains of `protocol`.
    #[inline]
    pub fn cutovers(&self, protocol: Protocol) -> &Cutovers {
        &self.gates[protocol.index()].cutovers
    }

    /// The list of all pooled connections of `protocol`.
    pub fn ledger(&self, protocol: Protocol) -> &Arc<Ledger> {
        &self.ledgers[protocol.index()]
    }

    /// A counter that grows whenever connections are retired.
    pub fn epoch(&self, protocol: Protocol) -> u64 {
        self.gate(protocol).epoch()
    }

    /// Makes all workers notice the current runtime state without waiting for their next tick.
    pub fn wake_workers(&self) {
        self.wanted.iter().for_each(Notify::notify_one);
    }

    /// Waits until `worker` is woken, or other workers want its idle connections.
    pub async fn wanted(&self, worker: usize) {
        self.wanted[worker].notified().await;
    }

    /// Applies the statuses, limits and pauses of `state`. Call this before publishing `state`.
    pub fn apply(&self, state: &RuntimeState) {
        let mut hostgroups = HostgroupSet::new();
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let side = state.config.side(protocol);
            self.gate(protocol)
                .follow(&side.variables.paused, state.config.index);
            self.limits[protocol.index()].apply(&side.accounts.pools);
            let servers = state.placement.servers(protocol).iter();
            hostgroups.extend(servers.map(|server| (protocol, server.hostgroup)));
        }
        self.for_each(None, |row| {
            hostgroups.insert((row.protocol, row.hostgroup()));
        });
        self.apply_in(state, &hostgroups);
        // A hold ends only after the rows of the former side are closed.
        self.follow_cutovers(state);
    }

    /// Applies the statuses and limits of the servers in `hostgroups`.
    pub fn apply_in(&self, state: &RuntimeState, hostgroups: &HostgroupSet) {
        let mut all = self.all.lock();
        let now = Instant::now();
        for &(protocol, hostgroup) in hostgroups {
            let side = state.config.side(protocol);
            // Ramp up only after a change of writer: the first writer has no backlog of clients.
            let has_backlog = side.is_writer(hostgroup)
                && (all.of_hostgroup((protocol, hostgroup))).any(|row| row.slots.peak() > 0);
            for server in state.placement.of(protocol, hostgroup) {
                let row = all.find(protocol, server, self.wanted.len());
                if row.update(server) && has_backlog {
                    row.hand_over(now, |_| Handover::Opening {
                        since: now,
                        burst: side.variables.reconnect_burst,
                    });
                }
            }
        }
        // The fate of a row that has left depends on its server's rows in other hostgroups.
        let own = hostgroups.iter().flat_map(|id| all.of_hostgroup(*id));
        let servers: BTreeMap<_, _> = own.map(|row| (row.server_id(), row)).collect();
        for own in servers.into_values() {
            let siblings = all.of_server(own.protocol, own.address());
            for row in siblings {
                follow_demotion(state, row, siblings, now);
            }
        }
        self.has_handovers.store(true, Ordering::Relaxed);
        let placed = [Protocol::Mysql, Protocol::Pgsql].map(|it| state.placement.servers(it).len());
        if all.values().len() > placed[0] + placed[1] + KEEP_REMOVED {
            all.forget_removed();
        }
    }

    /// Applies the holds of the cutovers and drains in `state`.
    pub fn follow_cutovers(&self, state: &RuntimeState) {
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let gate = self.gate(protocol);
            let sides = state.placement.sides().iter();
            let own = sides.filter(|side| side.protocol == protocol);
            let holds = state.placement.transaction_holds().iter();
            let held = holds.filter_map(|(of, hostgroup)| (*of == protocol).then_some(*hostgroup));
            gate.cutovers.follow(own, held.collect(), micros(), |pair| {
                gate.retire_domain(pair)
            });
        }
    }

    /// Advances the handovers that end by time. Returns a counter that grows whenever a drain ends.
    /// Costs two atomic loads while no handover is in progress.
    pub(crate) fn advance(&self) -> u64 {
        if self.has_handovers.load(Ordering::Relaxed) {
            let all = self.all.lock();
            let now = Instant::now();
            self.has_handovers.store(false, Ordering::Relaxed);
            for row in all.values().filter(|row| row.handover().is_timed()) {
                row.hand_over(now, |handover| handover.at(now, row.slots.max()));
                self.drained.fetch_add(
                    u64::from(row.handover() == Handover::Drained),
                    Ordering::Relaxed,
                );
                self.has_handovers.store(true, Ordering::Relaxed);
            }
        }
        self.drained.load(Ordering::Relaxed)
    }

    /// Records a failed login of a pool or a probe. If the server is full, all workers then sweep
    /// their idle connections within a tick.
    pub(crate) fn note_failed_login(
        &self,
        protocol: Protocol,
        address: &ServerAddress,
        (user, database): (&str, &str),
        error: &ConnectError,
    ) {
        if let ConnectError::Server { error, fault } = error
            && *fault == Fault::Full
            && let Some(limit) = ServerLimit::of(error, user, database)
            && let Some(row) = self.all.lock().of_server(protocol, address).first()
        {
            row.server.note_full(limit, &self.refusals);
        }
    }

    /// The number of refusals so far. A connection keeps the value from when it was dialled.
    pub(crate) fn refusals(&self) -> u64 {
        self.refusals.load(Ordering::Relaxed)
    }

    /// The ids of the rows that the server of `row` has in all hostgroups.
    pub(crate) fn sibling_ids(&self, row: &ServerRow) -> Vec<u64> {
        let all = self.all.lock();
        let siblings = all.of_server(row.protocol, row.address());
        siblings.iter().map(|sibling| sibling.id).collect()
    }

    /// Asks the monitor to probe the row's server, because client traffic has met a problem there.
    pub(crate) fn suspect(&self, row: &ServerRow) {
        let mut last = row.suspected.lock();
        if last.is_none_or(|last| last.elapsed() >= SUSPECT_INTERVAL) {
            *last = Some(Instant::now());
            // The send fails if no monitor is running.
            let _ = self.suspects.send((row.protocol, row.address().clone()));
        }
    }

    /// Samples the writers' counters. Returns the stalls that have lasted for `limit`, and the ids
    /// of the rows whose servers should be asked for the cause.
    pub fn write_stalls(
        &self,
        state: &RuntimeState,
        limit: Duration,
    ) -> (Vec<WriteStall>, Vec<u64>) {
        let mut stalls = Vec::new();
        let mut unexplained = Vec::new();
        let now = Instant::now();
        for row in self
            .all
            .lock()
            .values()
            .filter(|row| state.config.side(row.protocol).is_writer(row.hostgroup()))
        {
            let mut watch = row.stall.lock();
            if let Some((lasted, cause)) = watch
                .sample(row.write_counts(), now, limit)
                .filter(|_| row.is_online())
            {
                stalls.push(WriteStall {
                    protocol: row.protocol,
                    hostgroup: row.hostgroup(),
                    address: row.address().clone(),
                    lasted,
                    cause,
                });
            }
            unexplained.extend(watch.wants_cause.then_some(row.id));
        }
        (stalls, unexplained)
    }

    /// The time since each writer last answered a write, by the samples of [`Self::write_stalls`].
    pub fn last_writes(&self) -> Vec<((Protocol, ServerAddress), Duration)> {
        let of_row = |row: &Arc<ServerRow>| {
            let age = row.stall.lock().last_answer?.elapsed();
            Some(((row.protocol, row.address().clone()), age))
        };
        self.all.lock().values().filter_map(of_row).collect()
    }

    /// Returns the row of `server`, creating it if necessary.
    pub(crate) fn row(&self, protocol: Protocol, server: &Server) -> Arc<ServerRow> {
        self.all.lock().find(protocol, server, self.wanted.len())
    }

    /// The id by which sessions name the row whose connection they hold, if the row exists.
    pub fn id_of(
        &self,
        protocol: Protocol,
        hostgroup: HostgroupId,
        server: &ServerAddress,
    ) -> Option<u64> {
        Some(self.all.lock().get(protocol, hostgroup, server)?.id)
    }

    /// Like [`Self::id_of`], for all rows of a failover domain.
    pub fn ids_in(&self, protocol: Protocol, pair: ReplicationPair) -> Vec<u64> {
        let hostgroups = [(protocol, pair.writer), (protocol, pair.reader)];
        let mut ids = Vec::new();
        self.for_each(Some(&hostgroups.into()), |row| ids.push(row.id));
        ids
    }

    /// Visits the rows of `hostgroups`, or else every row.
    pub(crate) fn for_each(
        &self,
        hostgroups: Option<&HostgroupSet>,
        mut visit: impl FnMut(&ServerRow),
    ) {
        let all = self.all.lock();
        let visit = |row: &Arc<ServerRow>| visit(row);
        match hostgroups {
            Some(ids) => (ids.iter().flat_map(|id| all.of_hostgroup(*id))).for_each(visit),
            None => all.values().for_each(visit),
        }
    }

    /// The ids of the rows whose running work must be aborted.
    pub(crate) fn cut(&self) -> Vec<u64> {
        self.all
            .lock()
            .values()
            .filter(|row| row.is_cut() && row.slots.held() > 0)
            .map(|row| row.id)
            .collect()
    }

    /// The statistics of all remembered rows: first those that [`Self::stats`] lists, then the
    /// rest.
    pub fn all_stats(&self) -> [Vec<PoolRow>; 2] {
        let mut rows = [Vec::new(), Vec::new()];
        self.for_each(None, |row| {
            rows[usize::from(!row.is_shown())].push(row.stats())
        });
        rows
    }

    /// The most connections of a protocol that sessions have held since the last call.
    pub fn take_peak_used(&self, protocol: Protocol) -> u64 {
        let of_row = |row: &Arc<ServerRow>| {
            let of_workers = row.cells.iter().map(|cells| {
                let used = cells.used.get();
                let peak = cells.recent_max_used.get().max(used);
                cells.recent_max_used.set(used);
                peak
            });
            of_workers.sum::<u64>().min(row.slots.peak().into())
        };
        let all = self.all.lock();
        let rows = all.values().filter(|row| row.protocol == protocol);
        rows.map(of_row).sum()
    }

    /// Resets a worker's `max_used` to its current use. Only that worker may call this.
    pub fn reset_max_used(&self, protocol: Protocol, worker: usize) {
        let all = self.all.lock();
        for row in all.values().filter(|row| row.protocol == protocol) {
            let cells = &row.cells[worker];
            cells.max_used.set(cells.used.get());
        }
    }

    /// The statistics of the current rows, and of removed rows that still have connections.
    pub fn stats(&self) -> Vec<PoolRow> {
        let [shown, _] = self.all_stats();
        shown
    }
}

/// Begins or ends the handover of a row, and takes the row out of use if it has left its hostgroup.
fn follow_demotion(
    state: &RuntimeState,
    row: &ServerRow,
    siblings: &[Arc<ServerRow>],
    now: Instant,
) {
    let placement = &state.placement;
    let protocol = row.protocol;
    let hostgroup = row.hostgroup();
    let has_left = (placement.server(protocol, hostgroup, row.address())).is_none();
    // Depose a server that has left a writer hostgroup without a drain time, or its open
    // transactions would go on writing to a former writer.
    let has_left_domain = has_left && state.config.side(protocol).is_writer(hostgroup);
    let drain = (placement.drain(protocol, hostgroup, row.address()))
        .filter(|_| has_left || !row.is_online())
        .or(has_left_domain.then_some(Duration::ZERO));
    row.hand_over(now, |handover| handover.placed(drain, now));
    if has_left {
        row.leave(remains::status_after_removal(state, row, siblings, drain));
    }
}
