//! Pipelining: while short reads would wait anyway, several sessions send theirs down one server
//! connection. The server then finds its next read waiting, instead of sleeping and waking for each.
//!
//! A session sends its read and relays its answer as on a connection of its own. In between, the
//! connection belongs to a [`Pipeline`], which lends it for one poll at a time:
//!
//! ```text
//! first read:  acquire ─► send ─► enqueue ┐             ┌► take_answer ─► relay ─► release
//!                                         ├─► Pipeline ─┤   (in the order of the sends)
//! follower:    borrow ──► send ─► enqueue ┘             └► leave ─► the read runs again, alone
//! ```
//!
//! | Hazard | Rule |
//! |---|---|
//! | A queue behind one connection is slower than an idle server. | Pipelines exist only while reads wait, and only while that helps (`load`). |
//! | A slow read holds up its followers. | Only digests with a record of short, small runs that wait for no disk qualify (`history`). |
//! | A server or a proxy before it drops a command, so answers shift. | The machine must pass a probe ([`Dialect::answers_in_order`]). |
//! | A read stalls, fails, warns, is large, is cancelled or loses its connection. | The pipeline *breaks*: each unanswered read runs again alone, and its first answer is discarded. |
//! | A cancel request hits the next client's read. | None is sent before the pipeline has broken. |
//! | A client does not read. | An answer is handed over whole, and one that grows beyond 64 KiB breaks the pipeline. |
//! | Sessions that need a connection of their own starve. | A connection that somebody waits for takes one round of reads, and any other takes reads for a tick. |
//!
//! So a read may run twice, and must be proven to have no effect.

mod history;
mod load;
mod pipeline;
mod waiters;

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_config::Pipelining;
use quorumsql_config::intern::HashedMap;
use quorumsql_io::driver;
use quorumsql_io::ticker::micros;
use quorumsql_observe::stats::CloseReason;
use quorumsql_wire::sql::{StatementClass, StatementFacts};

use super::closing::rules::{Decision, decide};
use super::snapshot::Candidate;
use super::{ConnectionRequest, Dialect, Pool, PooledConnection};
use crate::machine::Machine;
use crate::sharing::Basis;
pub use history::{Fitness, Offence};
use history::{History, Record};
use load::Load;
pub(super) use pipeline::Pipeline;
pub use pipeline::{Answer, AnswerEnd, QueuedRead, Unanswered};
use waiters::Waiters;

/// The longest request that is pipelined, and the most bytes of requests that a read follows.
pub const MAX_REQUEST: usize = 16 * 1024;
/// The most rows of a small answer.
pub const MAX_ROWS: u64 = 100;
/// A pipeline stalls if two such periods pass without an answer.
const STALL_CHECK: Duration = Duration::from_millis(10);
/// How long a server may take for the probe.
const PROBE_LIMIT: Duration = Duration::from_secs(1);
/// The microseconds until a server that has failed the probe gets another.
const PROBE_PAUSE: u64 = 60_000_000;
/// The same, after a success. Only another machine behind the address needs a further probe.
const PROBE_PAUSE_AFTER_SUCCESS: u64 = 1_000_000;
/// The most rows whose load a worker remembers.
const MAX_SERVERS: usize = 4096;

/// Whether a text is one read of a table without effects. Cheap enough for every statement.
#[inline]
pub fn is_lone_read(facts: &StatementFacts) -> bool {
    facts.class == StatementClass::Read
        && facts.effects.is_empty()
        && facts.statements == 1
        && facts.names_table
        && !facts.writes
        && !facts.is_uncertain
}

/// A read that has no effect, by its text and by the catalog, of a session without state.
#[derive(Clone, Copy, Debug)]
pub struct PlainRead {
    digest: u64,
    mode: Pipelining,
    /// The verdict on stored code that proves the read plain.
    pub basis: Basis,
    /// When the read began to wait for a connection, by [`micros`]; 0 if it has not waited.
    asked: u64,
    /// When the read was sent, by [`micros`].
    sent: u64,
}

impl PlainRead {
    /// A read that is yet to be judged; `None` if pipelining is off, or the text is no lone read.
    #[inline]
    pub fn planned(facts: &StatementFacts, mode: Pipelining) -> Option<Self> {
        (mode != Pipelining::Off && is_lone_read(facts)).then(|| Self {
            digest: facts.digest,
            mode,
            basis: Basis::default(),
            asked: 0,
            sent: 0,
        })
    }

    /// Notes that the read must wait for a connection.
    pub fn note_wait(&mut self) {
        if self.asked == 0 {
            self.asked = micros();
        }
    }

    /// Notes that the read is being sent.
    #[inline]
    pub fn note_sent(&mut self) {
        self.sent = micros();
    }
}

/// A read that may be sent behind other sessions' reads.
pub struct Follower<'a, D: Dialect> {
    /// The read.
    pub read: &'a PlainRead,
    /// Which connections it fits.
    pub is_ready: IsReady<'a, D>,
}

/// Whether a read can be sent on a connection without any command before it.
pub type IsReady<'a, D> = &'a dyn Fn(&<D as Dialect>::Backend) -> bool;

impl<D: Dialect> Clone for Follower<'_, D> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<D: Dialect> Copy for Follower<'_, D> {}

/// Where a connection goes when its session releases it.
pub(super) enum Destination<D: Dialect> {
    Pool,
    /// To the pool, after it has shown whether its machine answers in order.
    Probe,
    /// Back to the pipeline that has lent it. Other sessions' answers may be on their way.
    Pipeline(Rc<Pipeline<D>>),
}

/// Which pipelines a follower joins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Urgency {
    /// The read could have a connection of its own, so it joins only if the server has enough
    /// pipelines to keep its cores busy.
    HasChoice,
    /// The worker has no idle connection.
    NoIdleConnection,
    /// The read waits for the pool, and a pipeline has opened. It overtakes no older read.
    Invited,
}

/// A worker's pipelines of one protocol, and its knowledge of servers and digests.
pub(super) struct Pipelines<D: Dialect> {
    open: RefCell<Vec<Rc<Pipeline<D>>>>,
    /// By the id of the row.
    servers: RefCell<HashedMap<ServerLoad>>,
    history: RefCell<History>,
    pub(super) waiters: Waiters,
    /// The first tick at which no server is known to need pipelines.
    active_until: Cell<u64>,
    has_watchdog: Cell<bool>,
}

#[derive(Debug, Default)]
struct ServerLoad {
    load: Load,
    /// The shortest time of any read, in microseconds, which stands for the round trip.
    fastest: Option<u64>,
    probe: Probe,
}

#[derive(Debug, Default)]
struct Probe {
    /// The machine that has passed last.
    passed: Option<ProbedMachine>,
    /// The earliest time of the next probe, by [`micros`].
    next: u64,
}

/// `None` if the server does not say which machine it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ProbedMachine(Option<Machine>);

impl<D: Dialect> Default for Pipelines<D> {
    fn default() -> Self {
        Self {
            open: RefCell::default(),
            servers: RefCell::default(),
            history: RefCell::default(),
            waiters: Waiters::default(),
            active_until: Cell::new(0),
            has_watchdog: Cell::new(false),
        }
    }
}

impl ServerLoad {
    /// The number of pipelines from which reads follow each other; `None` if reads run alone.
    fn width(&self, read: &PlainRead, now: u64) -> Option<u32> {
        match read.mode {
            Pipelining::Always => Some(1),
            _ => self.load.width(now),
        }
    }
}

impl<D: Dialect> Pipelines<D> {
    /// The width for `read` on `row`, and the microseconds of work that the read adds to a pipeline.
    /// `None` if the read must run alone.
    fn terms(&self, row: u64, key: u64, read: &PlainRead, now: u64) -> Option<(u32, u64)> {
        let servers = self.servers.borrow();
        let server = servers.get(&row)?;
        let width = server.width(read, now)?;
        if read.mode == Pipelining::Always {
            return Some((width, 0));
        }
        let history = self.history.borrow();
        let record = history.find(digest_on(row, key, read))?;
        Some((width, record.work(server.fastest?)?))
    }

    fn close(&self, pipeline: &Pipeline<D>) {
        (self.open.borrow_mut()).retain(|open| !std::ptr::eq(&raw const **open, pipeline));
    }
}

/// The key of a read's history. A digest may be short for one user, database or server only.
#[inline]
fn digest_on(row: u64, key: u64, read: &PlainRead) -> u64 {
    read.digest ^ key ^ row.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl<D: Dialect> Pool<D> {
    /// Whether any server needs pipelines at present. If not, no request needs a [`Follower`].
    #[inline]
    pub fn is_pipelining(&self) -> bool {
        self.worker.ticker().now() < self.pipelines.active_until.get()
    }

    /// Borrows the connection of a pipeline that the request's read may join. Before its task
    /// yields, the session must enqueue a read there, or release the connection.
    pub(super) fn follow(
        &self,
        request: &ConnectionRequest<'_, D>,
        urgency: Urgency,
    ) -> Option<PooledConnection<D>> {
        let follower = request.follower?;
        let candidates = self.worker.candidates();
        let candidates = candidates.of(D::PROTOCOL, request.hostgroup);
        let may_use = |candidate: &Candidate| request.may_use(candidate) && candidate.takes_work();
        let join = |candidate| self.follow_on(candidate, request, follower, urgency);
        if urgency == Urgency::Invited {
            return (candidates.iter().filter(|candidate| may_use(candidate))).find_map(join);
        }
        join(self.worker.draw(candidates, may_use)?)
    }

    /// Joins the shortest pipeline to `candidate` that has room.
    fn follow_on(
        &self,
        candidate: &Candidate,
        request: &ConnectionRequest<'_, D>,
        follower: Follower<'_, D>,
        urgency: Urgency,
    ) -> Option<PooledConnection<D>> {
        let row = candidate.row.id;
        let (width, _) =
            (self.pipelines).terms(row, request.key.hash(), follower.read, micros())?;
        let open = self.pipelines.open.borrow();
        let on_server = || open.iter().filter(|pipeline| pipeline.row == row);
        if urgency == Urgency::HasChoice && on_server().count() < width as usize {
            return None;
        }
        let tick = self.worker.ticker().now();
        let serves = |connection: &PooledConnection<D>| {
            let inner = connection.inner();
            inner.key == *request.key
                && inner.is_made_for(&candidate.server)
                && decide(&self.facts(inner)) == Decision::Keep
                && connection.has_applied(request.since)
                && D::fits(connection, request.login)
                && (follower.is_ready)(connection)
        };
        let mut shortest = None;
        let mut limit = usize::MAX;
        for pipeline in on_server() {
            let length = pipeline.length();
            if length < limit && pipeline.takes(follower.read, urgency, tick, serves) {
                shortest = Some(pipeline);
                limit = length;
            }
        }
        shortest?.lend(request.holder)
    }

    /// Waits until the request can join a pipeline that has opened.
    pub(super) async fn await_pipeline(
        &self,
        request: &ConnectionRequest<'_, D>,
    ) -> PooledConnection<D> {
        let place = self.pipelines.waiters.enter(request.key, request.hostgroup);
        loop {
            place.invited().await;
            if let Some(connection) = self.follow(request, Urgency::Invited) {
                return connection;
            }
        }
    }

    /// Starts the task that breaks stalled pipelines, unless it runs.
    fn watch_pipelines(self: &Rc<Self>) {
        if self.pipelines.has_watchdog.replace(true) {
            return;
        }
        let pool = Rc::clone(self);
        driver::spawn(async move {
            loop {
                driver::sleep(STALL_CHECK).await;
                let open = pool.pipelines.open.borrow().clone();
                if open.is_empty() {
                    return pool.pipelines.has_watchdog.set(false);
                }
                open.iter().for_each(|pipeline| pipeline.check_progress());
            }
        });
    }
}

impl<D: Dialect> PooledConnection<D> {
    /// Whether the connection is borrowed from a pipeline. Its session must then neither read from
    /// it, nor send anything but one plain read.
    #[inline]
    pub fn is_pipelined(&self) -> bool {
        matches!(self.destination, Destination::Pipeline(_))
    }

    /// Whether `read`, which has just been sent, is to wait for its answer in a pipeline.
    pub fn may_enqueue(&self, read: &PlainRead) -> bool {
        if self.is_pipelined() {
            return true;
        }
        let pipelines = &self.pool.pipelines;
        let row = self.row().id;
        let has_passed =
            |server: &ServerLoad| server.probe.passed == Some(ProbedMachine(self.machine()));
        self.may_be_shared()
            && (pipelines.terms(row, self.inner().key.hash(), read, read.sent)).is_some()
            && pipelines.servers.borrow().get(&row).is_some_and(has_passed)
    }

    fn may_be_shared(&self) -> bool {
        let inner = self.inner();
        !inner.is_reserved && !inner.is_withheld && D::may_pipeline(self)
    }

    /// Hands the connection to its pipeline, or to a new one, if [`Self::may_enqueue`] allows it.
    /// The request has `bytes`, and its answer has `parts` for [`Dialect::find_answer`].
    pub fn enqueue(self, read: PlainRead, bytes: usize, parts: u8) -> QueuedRead<D> {
        let pool = Rc::clone(&self.pool);
        let key = &self.inner().key;
        let terms = (pool.pipelines).terms(self.row().id, key.hash(), &read, read.sent);
        let pipeline = if let Destination::Pipeline(pipeline) = &self.destination {
            Rc::clone(pipeline)
        } else {
            let pipeline = Pipeline::new(&self, read.basis);
            pool.pipelines.open.borrow_mut().push(Rc::clone(&pipeline));
            (pool.pipelines.waiters).invite(key, self.hostgroup(), pipeline::MAX_READS - 1);
            pool.watch_pipelines();
            pipeline
        };
        let work = terms.map_or(0, |(_, work)| work);
        pipeline.push(self, read, (bytes, parts, work))
    }

    /// Lets the other reads of the connection's pipeline, if it has one, run again alone.
    #[inline]
    pub fn end_pipeline(&self) {
        if let Destination::Pipeline(pipeline) = &self.destination {
            pipeline.fail();
        }
    }

    /// Records a read that has succeeded alone. `is_small` is false if its answer had more than
    /// [`MAX_ROWS`], or a warning.
    #[inline(never)]
    pub fn note_read(&mut self, read: &PlainRead, is_small: bool) {
        if !is_small {
            return self.bar(read, Offence::Answer);
        }
        let now = micros();
        let floor = self.record(read, |record| {
            record.note_alone(now.saturating_sub(read.sent))
        });
        if let Some(floor) = floor.or((read.mode == Pipelining::Always).then_some(0))
            && self.note_load(read, floor, now)
        {
            self.probe_if_due(now);
        }
    }

    /// Records a read that has been answered in a pipeline. A follower's answer has come this `delay`
    /// after the previous one.
    fn note_pipelined(&self, read: &PlainRead, delay: Option<u64>) {
        let servers = self.pool.pipelines.servers.borrow();
        let round_trip = servers
            .get(&self.row().id)
            .and_then(|server| server.fastest);
        drop(servers);
        let floor = self.record(read, |record| record.note_follower(delay?, round_trip?));
        self.note_load(read, floor.unwrap_or(0), micros());
    }

    /// Lets `note` change the record of the read's digest, and publishes its news. Returns the digest's
    /// floor, if it may be pipelined.
    #[inline]
    fn record(
        &self,
        read: &PlainRead,
        note: impl FnOnce(&mut Record) -> Option<Fitness>,
    ) -> Option<u64> {
        let mut history = self.pool.pipelines.history.borrow_mut();
        let record = history.record(digest_on(self.row().id, self.inner().key.hash(), read));
        if let Some(fitness) = note(record) {
            (self.pool.worker.rows.pipeline_fitness).note((D::PROTOCOL, read.digest), fitness);
        }
        record.floor()
    }

    /// Adds a short read to the server's load, and returns whether that calls for pipelines.
    fn note_load(&self, read: &PlainRead, floor: u64, now: u64) -> bool {
        let pipelines = &self.pool.pipelines;
        let mut servers = pipelines.servers.borrow_mut();
        if servers.len() >= MAX_SERVERS {
            servers.clear();
        }
        let server = servers.entry(self.row().id).or_default();
        if floor > 0 {
            let began = if read.asked > 0 {
                read.asked
            } else {
                read.sent
            };
            server.fastest = Some(server.fastest.map_or(floor, |fastest| fastest.min(floor)));
            if let Some(change) = server.load.note(now, now.saturating_sub(began), floor) {
                tracing::debug!(server = %self.address(), "{change}");
            }
        }
        let is_wanted = server.width(read, now).is_some();
        if is_wanted {
            (pipelines.active_until).set(self.pool.worker.ticker().now() + 2);
        }
        is_wanted
    }

    /// Keeps the digest of `read` out of pipelines until it has a new record.
    #[cold]
    fn bar(&self, read: &PlainRead, offence: Offence) {
        self.record(read, |record| record.bar(offence));
    }

    fn probe_if_due(&mut self, now: u64) {
        let mut servers = self.pool.pipelines.servers.borrow_mut();
        let probe = &mut servers.entry(self.row().id).or_default().probe;
        if probe.passed != Some(ProbedMachine(self.machine()))
            && now >= probe.next
            && self.may_be_shared()
        {
            probe.next = now + PROBE_PAUSE;
            self.destination = Destination::Probe;
        }
    }

    /// Finds out whether the connection's machine answers in order, and then releases the connection.
    async fn probe(mut self) {
        let pool = Rc::clone(&self.pool);
        let outcome = {
            let probe = pin!(D::answers_in_order(&mut self));
            pool.worker.ticker().guard(PROBE_LIMIT, probe).await
        };
        if outcome != Ok(Some(true)) {
            tracing::debug!(server = %self.address(), ?outcome, "reads are not pipelined: the server has failed the probe");
        }
        match outcome {
            Ok(Some(true)) => {
                let mut servers = pool.pipelines.servers.borrow_mut();
                servers.entry(self.row().id).or_default().probe = Probe {
                    passed: Some(ProbedMachine(self.machine())),
                    next: micros() + PROBE_PAUSE_AFTER_SUCCESS,
                };
            }
            Ok(Some(false)) => {}
            Ok(None) | Err(_) => return self.close(CloseReason::Interrupted),
        }
        self.release();
    }

    /// Releases a connection whose destination is not the pool.
    #[inline(never)]
    pub(super) fn release_elsewhere(mut self) {
        match std::mem::replace(&mut self.destination, Destination::Pool) {
            Destination::Pipeline(pipeline) => pipeline.take_back(self),
            Destination::Probe if self.may_be_shared() && self.inner_mut().judge().is_ok() => {
                self.detach();
                driver::spawn(self.probe());
            }
            Destination::Probe | Destination::Pool => self.release(),
        }
    }
}
