//! A worker's thread, with its inbox and the ticker that drives all its deadlines, and the state
//! that all workers share.

use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quorumsql_config::{Protocol, RuntimeState};
use quorumsql_io::driver;
use quorumsql_io::random::random_u64;
use quorumsql_io::{DriverKind, Link, TICK};
use quorumsql_observe::logs::Logs;
use quorumsql_observe::stats::WorkerCells;
use quorumsql_observe::stats::budget::Budget;
use quorumsql_policy::cache::QueryCache;
use quorumsql_policy::pipeline::hints::IgnoredKeys;
use quorumsql_policy::vector::VectorIndex;
use quorumsql_policy::workload::Workload;
use quorumsql_servers::backend::pgsql::reuse::PlanVerdicts;
use quorumsql_servers::consistency::{Domains, Refusals};
use quorumsql_servers::dialer::Dialer;
use quorumsql_servers::notifiers::Notifiers;
use quorumsql_servers::pins::PinCauses;
use quorumsql_servers::pool::{CutServers, PoolKey, ServerRows};
use quorumsql_servers::sharing::Databases;
use tokio::sync::{Notify, RwLock, mpsc};

use super::WorkerContext;
use super::accept::{self, NewClient, Ports};
use super::announce::RemoteNotify;
use super::find::ToldIds;
use super::idle::{self, Idleness};
use super::kill::OtherNodes;
use super::moves::{MovingSession, Resume};
use super::options::DataPlaneOptions;
use super::placement::{self, LoadMeter, Usage, WorkerLoad};
use super::session::{SessionEntry, SessionGuard, Signal};
use super::sessions::SessionIds;
use super::turn::Turn;
use super::vacate::OtherPools;
use crate::client_limits::ClientLimits;
use crate::logins::Logins;
use crate::named_connections::NamedConnectionCounts;
use crate::private::Targets;
use crate::weak_commits::WeakCommitters;

/// The capacity of a worker's inbox. While an inbox is full, no more clients are accepted.
const INBOX: usize = 1024;

/// Starts the task of a new client, or with a [`Resume`] that of a session from another worker. A
/// handler owns the state that its protocol's sessions share on one worker.
pub(crate) type Handler = Box<dyn Fn(Link, SessionGuard, Rc<WorkerContext>, Option<Resume>)>;

/// Makes a worker's handlers for MySQL and PostgreSQL.
pub(crate) type Handlers = fn() -> [Handler; 2];

/// The state that all workers share. A plain statement writes none of it.
pub(crate) struct SharedState {
    pub(crate) slot: u8,
    pub(crate) state: Arc<ArcSwap<RuntimeState>>,
    pub(crate) ids: Arc<SessionIds>,
    pub(crate) seats: Vec<Arc<WorkerSeat>>,
    pub(super) pack_clients: usize,
    /// Held for reading until all workers have answered a question, and for writing while a session
    /// departs from its worker.
    pub(super) questions: Arc<RwLock<()>>,
    pub(crate) ports: Ports,
    /// The number of ticks over which each worker spreads the closing of its idle sessions, or
    /// `u64::MAX` if the node is not draining. Workers read it once per tick.
    drain: AtomicU64,
    /// Notified whenever a session ends.
    pub(crate) ended: Arc<Notify>,
    pub(crate) handlers: Handlers,
    pub(crate) rows: Arc<ServerRows>,
    pub(crate) domains: Arc<Domains>,
    /// The statements and accounts that readers have refused, by protocol.
    pub(crate) refusals: [Refusals; 2],
    /// The query caches, by protocol. Only statements with a `cache_ttl` touch them.
    pub(crate) caches: [Arc<QueryCache>; 2],
    /// Touched only by statements to which a workload limit, tenant or breaker applies.
    pub(crate) workload: Arc<Workload>,
    pub(crate) limits: ClientLimits,
    pub(crate) logins: Arc<Logins>,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) targets: Targets,
    pub(crate) logs: Arc<Logs>,
    pub(crate) other_nodes: OtherNodes,
    pub(crate) told_ids: ToldIds,
    pub(crate) other_pools: OtherPools,
    pub(crate) other_catalogs: OnceLock<RemoteNotify>,
    pub(crate) vector_index: OnceLock<Arc<dyn VectorIndex>>,
    pub(crate) named_connections: NamedConnectionCounts,
    pub(crate) weak_committers: WeakCommitters,
    pub(crate) notifiers: Arc<Notifiers>,
    pub(crate) databases: Arc<Databases>,
    /// Which digests keep their plans, for `EXPLAIN RULES`.
    pub(crate) plan_verdicts: PlanVerdicts,
    pub(crate) pins: Arc<PinCauses>,
    pub(super) ignored_hints: Mutex<IgnoredKeys>,
    /// By protocol.
    pub(crate) budgets: [Budgets; 2],
}

/// The node-wide limits on what each worker keeps for one protocol.
pub(crate) struct Budgets {
    pub(super) digests: Budget,
    pub(super) digest_bytes: Budget,
    pub(super) unlisted: Budget,
    pub(super) mirrored: Budget,
    pub(crate) mirror_bytes: Budget,
}

/// The part of a worker that other threads can reach: its counters, inbox and load.
#[derive(Debug)]
pub(crate) struct WorkerSeat {
    pub(crate) index: usize,
    pub(crate) cells: Arc<WorkerCells>,
    pub(crate) inbox: mpsc::Sender<Message>,
    sessions: AtomicUsize,
    /// The two bytes of a [`Usage`].
    usage: AtomicU16,
    pub(super) is_idle: AtomicBool,
    ended: Arc<Notify>,
}

/// A closure to run on a worker's thread.
pub(crate) type Work = Box<dyn FnOnce(&Rc<WorkerContext>) + Send>;

/// A message in a worker's inbox.
pub(crate) enum Message {
    /// Starts a session for an accepted client.
    Accept(NewClient),
    /// Continues a session of another worker.
    Arrive(Box<MovingSession>),
    /// Runs a closure on the worker's thread.
    Run(Work),
    /// Stops the worker, and drops its remaining tasks.
    Stop,
}

impl WorkerSeat {
    /// The number of this worker's sessions, including clients still in its inbox.
    pub(crate) fn sessions(&self) -> usize {
        self.sessions.load(Ordering::Relaxed)
    }

    pub(super) fn usage(&self) -> Usage {
        let [last, before] = self.usage.load(Ordering::Relaxed).to_le_bytes();
        Usage { last, before }
    }

    fn set_usage(&self, Usage { last, before }: Usage) {
        (self.usage).store(u16::from_le_bytes([last, before]), Ordering::Relaxed);
    }

    /// Counts a new client for this worker.
    pub(crate) fn take_place(self: &Arc<Self>) -> SessionPlace {
        self.sessions.fetch_add(1, Ordering::Relaxed);
        SessionPlace(Arc::clone(self))
    }
}

/// Counts a client among the sessions of a worker, from its arrival to its end.
#[derive(Debug)]
pub(crate) struct SessionPlace(pub(super) Arc<WorkerSeat>);

impl Drop for SessionPlace {
    fn drop(&mut self) {
        self.0.sessions.fetch_sub(1, Ordering::Relaxed);
        self.0.ended.notify_waiters();
    }
}

impl SharedState {
    /// Creates the shared state, and returns it with the receiving ends of the workers' inboxes.
    pub(crate) fn new(
        options: DataPlaneOptions,
        state: RuntimeState,
        handlers: Handlers,
    ) -> (Arc<Self>, Vec<mpsc::Receiver<Message>>) {
        let workers = options.threads.max(1);
        let slot = options.slot;
        let ended = Arc::new(Notify::new());
        let seat = |index| {
            let (inbox, messages) = mpsc::channel(INBOX);
            let cells = Arc::<WorkerCells>::default();
            let sessions = AtomicUsize::new(0);
            (
                Arc::new(WorkerSeat {
                    index,
                    cells,
                    inbox,
                    sessions,
                    usage: AtomicU16::new(0),
                    is_idle: AtomicBool::new(false),
                    ended: Arc::clone(&ended),
                }),
                messages,
            )
        };
        let (seats, inboxes) = (0..workers).map(seat).unzip();
        let rows = Arc::new(ServerRows::new(workers));
        rows.apply(&state);
        let domains = Arc::<Domains>::default();
        domains.follow(&state, &rows);
        let workload = Arc::<Workload>::default();
        workload.follow(&state);
        #[expect(clippy::cast_possible_truncation, reason = "random bits")]
        let first_id = random_u64() as u32;
        let shared = Self {
            slot,
            state: Arc::new(ArcSwap::from_pointee(state)),
            ids: Arc::new(SessionIds::new(slot, first_id)),
            seats,
            pack_clients: options.pack_clients,
            questions: Arc::default(),
            ports: Ports::default(),
            drain: AtomicU64::new(u64::MAX),
            ended,
            handlers,
            rows,
            domains,
            refusals: Default::default(),
            caches: Default::default(),
            workload,
            limits: ClientLimits::default(),
            logins: Arc::default(),
            dialer: Arc::default(),
            targets: Targets::default(),
            logs: Arc::default(),
            other_nodes: OtherNodes::default(),
            told_ids: ToldIds::default(),
            other_pools: OtherPools::default(),
            other_catalogs: OnceLock::new(),
            vector_index: OnceLock::new(),
            named_connections: NamedConnectionCounts::default(),
            weak_committers: WeakCommitters::default(),
            notifiers: Arc::default(),
            databases: Arc::default(),
            plan_verdicts: PlanVerdicts::default(),
            pins: Arc::default(),
            ignored_hints: Mutex::default(),
            budgets: [(); 2].map(|()| Budgets {
                digests: Budget::new(workers),
                digest_bytes: Budget::new(workers),
                unlisted: Budget::new(workers),
                mirrored: Budget::new(workers),
                mirror_bytes: Budget::new(workers),
            }),
        };
        (Arc::new(shared), inboxes)
    }

    /// Chooses the worker for a new client, and counts the client there.
    pub(super) fn place_client(&self) -> SessionPlace {
        let loads = self.seats.iter().map(|seat| WorkerLoad {
            sessions: seat.sessions(),
            is_busy: seat.usage().is_busy(),
        });
        self.seats[placement::choose(loads, self.pack_clients)].take_place()
    }

    /// Tells the sessions to close, evenly over `spread`. A second call can shorten a running
    /// drain.
    pub(crate) fn begin_drain(&self, spread: Duration) {
        self.drain.store(
            u64::try_from(spread.as_millis() / TICK.as_millis()).unwrap_or(u64::MAX - 1),
            Ordering::Release,
        );
        self.end_rests();
    }

    /// The length of the drain in ticks, if the node is draining.
    pub(crate) fn drain(&self) -> Option<u64> {
        Some(self.drain.load(Ordering::Acquire)).filter(|ticks| *ticks != u64::MAX)
    }

    /// Runs `question` on every worker. The answers come in any order, and the channel closes after
    /// the last. A worker that has stopped gives no answer.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        question: impl Fn(&Rc<WorkerContext>) -> T + Clone + Send + 'static,
    ) -> mpsc::Receiver<T> {
        let (tell, told) = mpsc::channel(self.seats.len());
        let open = Arc::new(Arc::clone(&self.questions).read_owned().await);
        for seat in &self.seats {
            let question = question.clone();
            let tell = tell.clone();
            let open = Arc::clone(&open);
            let work: Work = Box::new(move |ctx| {
                let answer = question(ctx);
                drop(open);
                // The caller may have dropped the receiver.
                drop(tell.try_send(answer));
            });
            let _ = seat.inbox.send(Message::Run(work)).await;
        }
        told
    }
}

/// Starts a worker's thread, and waits until its driver is ready. After a panic outside a session's
/// task, the worker loses its sessions and server connections, and restarts with the same inbox.
pub(crate) fn start(
    shared: Arc<SharedState>,
    seat: Arc<WorkerSeat>,
    mut messages: mpsc::Receiver<Message>,
    kind: DriverKind,
) -> io::Result<JoinHandle<()>> {
    let mut starts = 0_u64;
    driver::start_thread(format!("worker-{}", seat.index), kind, async move || {
        if starts > 0 {
            seat.cells.panics.add(1);
            tracing::error!(
                worker = seat.index,
                starts,
                "a worker has lost its sessions by a panic, and begins anew"
            );
        }
        starts += 1;
        run(
            WorkerContext::new(Arc::clone(&shared), Arc::clone(&seat)),
            &mut messages,
        )
        .await;
    })
}

async fn run(ctx: Rc<WorkerContext>, messages: &mut mpsc::Receiver<Message>) {
    let mut meter = LoadMeter::new();
    let mut idleness = Idleness::default();
    let handlers = (ctx.shared.handlers)();
    if ctx.index == 0 {
        driver::spawn(accept::serve_ports(Rc::clone(&ctx)));
        let ctx = Rc::clone(&ctx);
        driver::spawn(async move { ctx.readers.watch().await });
    }
    loop {
        tokio::select! {
            // After a rest, the clock must be current before anything else happens.
            biased;
            // Count ticks by the clock that wakes the worker. By any other clock, two ticks may
            // look like one, and deadlines would expire early.
            passed = driver::next_tick() => {
                ctx.shared.seats[ctx.index].set_usage(meter.measure(passed));
                ctx.on_tick(ctx.ticker().now() + passed);
                idleness.publish(&ctx);
            }
            message = messages.recv() => match message {
                Some(Message::Accept(client)) => client.start(&ctx, &handlers),
                Some(Message::Arrive(session)) => session.arrive(&ctx, &handlers),
                Some(Message::Run(work)) => {
                    let ctx = Rc::clone(&ctx);
                    // Run in a task, so that a panic ends the work and not the worker.
                    driver::spawn(async move { work(&ctx) });
                }
                None | Some(Message::Stop) => return ctx.logs.flush(u64::MAX),
            },
            () = ctx.rows.wanted(ctx.index) => ctx.keep_up(),
            () = driver::rest(idle::rest_ticks(&ctx)) => {}
        }
    }
}

impl WorkerContext {
    /// Runs once per tick: deadlines, pool upkeep, moves, log flushes and draining.
    pub(crate) fn on_tick(&self, tick: u64) {
        self.ticker().advance_to(tick);
        self.keep_up();
        self.balance();
        self.logs.flush(tick);
        if let Some(spread) = self.shared.drain() {
            let since = self.draining_since.get().unwrap_or(tick);
            self.draining_since.set(Some(since));
            self.sessions
                .drain_share(spread.saturating_sub(tick - since));
        }
    }

    /// Signals the sessions whose server has gone out of service, and runs the pools' upkeep.
    fn keep_up(&self) {
        self.review_cutovers(Protocol::Mysql);
        self.review_cutovers(Protocol::Pgsql);
        let cut = |servers: &CutServers| {
            let is_cut = |entry: &SessionEntry| servers.include(entry.holder());
            self.sessions.signal_active(Signal::ServerGone, is_cut);
        };
        if self.upkeep.keep_up(cut, &|key| self.has_client(key)) {
            self.sweep_caches();
            self.sessions.sweep();
            self.end_long_transactions();
            let revision = self.config().revision;
            let is_new = self.reviewed.replace(revision) != revision;
            self.sessions.signal_active(Signal::Review, |entry| {
                let may_listen = entry.protocol() == Protocol::Pgsql && entry.holder().row() != 0;
                entry.is_dedicated.get() || is_new && may_listen
            });
        }
    }

    /// Wakes the sessions that the next stage of a drain or a cutover may release or end.
    fn review_cutovers(&self, protocol: Protocol) {
        let cutovers = self.rows.cutovers(protocol);
        let version = cutovers.version();
        if self.reviewed_cutovers[protocol.index()].replace(version) == version {
            return;
        }
        let types_changed = cutovers.types_changed();
        self.sessions.each(protocol, |entry| {
            entry.give_turn(Turn::Free);
            if entry.dormant.get().is_none() || entry.log.opened() < types_changed {
                entry.signal(Signal::Review);
            }
        });
    }

    /// Closes the idle connections that are not wanted any more.
    pub(crate) fn sweep_pools(&self) {
        self.upkeep.sweep(&|key| self.has_client(key));
    }

    /// Whether a session of this worker has the user and database of `key`.
    fn has_client(&self, key: &PoolKey) -> bool {
        let (user, database) = key.client();
        // A MySQL key has no database.
        self.sessions.any(|entry| {
            entry.is_of(user) && (database.is_empty() || entry.is_in_database(database))
        })
    }

    /// Frees the memory of cached results that have expired.
    fn sweep_caches(&self) {
        let config = self.config();
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let size = config.variables(protocol).cache.size;
            self.shared.caches[protocol.index()].sweep(size, quorumsql_io::ticker::micros());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::net::UnixStream;

    use quorumsql_servers::testing::{block_on, config, next_turn, server};
    use tokio::sync::oneshot;

    use super::*;
    use crate::worker::testing::Workers;

    /// The worker, or its machine, was too busy to poll the sockets for longer than a deadline.
    #[test]
    fn what_came_in_time_is_read_before_a_deadline_that_passed_meanwhile() {
        block_on(async {
            let workers = Workers::new(1, config(1, &[server(1, "a", 1)]));
            let ctx = Rc::clone(&workers.contexts[0]);
            let (_messages, mut inbox) = mpsc::channel(4);
            let worker = Rc::clone(&ctx);
            driver::spawn(async move { run(worker, &mut inbox).await });
            let (mut far, near) = UnixStream::pair().unwrap();
            near.set_nonblocking(true).unwrap();
            let mut link = Link::new(near, ctx.chunks().clone()).unwrap();
            let ticker = ctx.ticker().clone();
            let (tell, told) = oneshot::channel();
            driver::spawn(async move {
                let read = ticker.guard(TICK, Box::pin(link.recv())).await;
                tell.send(read.map(|read| read.unwrap().to_vec())).unwrap();
            });
            // Let the worker and the reader start waiting.
            next_turn().await;
            far.write_all(b"answer").unwrap();
            std::thread::sleep(TICK * 3);
            assert_eq!(told.await.unwrap().as_deref(), Ok(&b"answer"[..]));
        });
    }
}
