//! Read consistency: a read uses a reader only if that has applied what the read must see.
//!
//! ```text
//! session: wrote at t ─► choose ─► a reader has applied t ─► the pool takes only such readers
//!                          └─ none has ─► the writer, and a demand for positions
//! watcher: asks the writer at time T ─► asks each reader until it has that position ─► applied = T
//! ```
//! Workers compare only times of this node's clock ([`micros`]); positions stay with the watcher.
//! A reader that has the position which the writer reported after T has every commit that was
//! acknowledged before T, through whichever node.

mod backlog;
mod domains;
mod followers;
mod position;
mod refusals;
mod source;
mod survey;
mod watcher;

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorumsql_io::TICK;
use quorumsql_io::ticker::micros;

use crate::config::{HostgroupId, Protocol, ProtocolConfig, ReplicationPair};
use crate::pipeline::reader::ReadRoute;
use crate::pool::snapshot::{Candidate, Snapshot};
use crate::pool::{AcquireError, ConnectionRequest, Dialect, Pool, PooledConnection, ServerRow};
use crate::worker::WorkerContext;
use domains::Demand;
pub(crate) use domains::Domains;
pub(crate) use refusals::Refusals;
pub use watcher::PositionWatcher;

/// `mysql-read_consistency`, `pgsql-read_consistency`: what a read on a reader must see.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReadConsistency {
    /// Whatever the reader has.
    #[default]
    Eventual,
    /// The session's own writes.
    Session,
    /// Every write that was acknowledged to anybody.
    Strong,
}

impl ReadConsistency {
    /// The value of the variable.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Eventual => "eventual",
            Self::Session => "session",
            Self::Strong => "strong",
        }
    }
}

impl FromStr for ReadConsistency {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        [Self::Eventual, Self::Session, Self::Strong]
            .into_iter()
            .find(|level| level.as_str().eq_ignore_ascii_case(text))
            .ok_or(())
    }
}

/// How far the server of a reader's row is known to have come.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// It has all that the writer had committed at this time; [`Self::WRITER`] if it is the writer.
    applied: AtomicU64,
    /// As `applied`, but only by positions, never by an assumed lag.
    proven: AtomicU64,
    /// Until this time the server counts as one that replicates from no other.
    sole_writer_until: AtomicU64,
    /// The row is outside the pairs, and has given results to the query cache.
    fills_cache: AtomicBool,
    /// It lags so much that no read should wait for it.
    is_late: AtomicBool,
}

impl Progress {
    const WRITER: u64 = u64::MAX;

    fn set(&self, applied: u64) {
        self.applied.store(applied, Ordering::Release);
        self.proven.store(applied, Ordering::Release);
    }

    /// Whether it has all that the writer had committed at the time `since`.
    #[inline]
    pub(crate) fn has(&self, since: u64) -> bool {
        self.applied.load(Ordering::Acquire) >= since
    }
}

/// The time up to which a result that `row` gives now surely has its writer's commits. If that is
/// before `needed`, the watcher is asked to find out more for the next result.
pub(crate) fn proven_time(
    ctx: &WorkerContext,
    (protocol, side): (Protocol, &ProtocolConfig),
    row: &ServerRow,
    needed: u64,
) -> u64 {
    let (hostgroup, progress, domains) = (row.hostgroup(), &row.progress, &ctx.shared().domains);
    if !side.is_in_domain(hostgroup) {
        let is_new = !progress.fills_cache.swap(true, Ordering::Relaxed);
        if is_new || needed > 0 {
            domains.demand_survey(protocol, is_new);
        }
        if micros() < progress.sole_writer_until.load(Ordering::Relaxed) {
            return Progress::WRITER;
        }
    } else if side.writer_of(hostgroup) == hostgroup {
        return Progress::WRITER;
    }
    let proven = progress.proven.load(Ordering::Acquire);
    if proven < needed {
        domains.demand(protocol, side.writer_of(hostgroup), Demand::Soon);
    }
    proven
}

/// Whether no server of a follower is its writer, so that a read there has written nothing.
pub(crate) fn has_only_replicas(
    ctx: &WorkerContext,
    protocol: Protocol,
    pair: ReplicationPair,
) -> bool {
    let is_writer = |server: &Candidate| server.row.progress.has(Progress::WRITER);
    ctx.shared().domains.is_followed(protocol, pair)
        && !ctx
            .candidates()
            .of(protocol, pair.reader)
            .iter()
            .any(is_writer)
}

/// When and where a session has written.
#[derive(Debug, Default)]
pub(crate) struct LastWrite {
    /// 0 = never.
    time: Cell<u64>,
    hostgroup: Cell<Option<HostgroupId>>,
}

impl LastWrite {
    /// The time, of [`micros`].
    pub(crate) fn time(&self) -> u64 {
        self.time.get()
    }

    /// The hostgroup of all its writes; `None` = there were several, or none.
    pub(crate) fn hostgroup(&self) -> Option<HostgroupId> {
        self.hostgroup.get()
    }

    /// A server of `hostgroup` has answered a statement that may have written. `own` is the read
    /// consistency of the session's user, if that has one.
    #[inline(never)]
    pub(crate) fn note(
        &self,
        ctx: &WorkerContext,
        (protocol, side): (Protocol, &ProtocolConfig),
        hostgroup: HostgroupId,
        own: Option<ReadConsistency>,
    ) {
        if !side.is_writer(hostgroup) && side.is_in_domain(hostgroup) {
            return;
        }
        let is_only = self.time.replace(micros()) == 0 || self.hostgroup() == Some(hostgroup);
        self.hostgroup.set(is_only.then_some(hostgroup));
        let level = own.unwrap_or(side.variables.read_consistency);
        if level == ReadConsistency::Session || side.rules.asks_for_session_consistency() {
            let domains = &ctx.shared().domains;
            domains.demand(protocol, hostgroup, Demand::Soon);
        }
    }
}

/// Where a read can see what it must.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReaderChoice {
    /// On a reader that has applied this time.
    Ready(u64),
    /// The same, after a wait for the positions.
    Awaited(u64),
    /// Only on the writer.
    Writer,
}

/// Decides where a read runs that must see the time `since`. `level` is not `Eventual`.
pub(crate) fn choose(
    ctx: &WorkerContext,
    protocol: Protocol,
    pair: ReplicationPair,
    level: ReadConsistency,
    since: u64,
) -> ReaderChoice {
    let is_strong = level == ReadConsistency::Strong;
    let domains = &ctx.shared().domains;
    match outlook(ctx.candidates().of(protocol, pair.reader), since) {
        ready @ ReaderChoice::Ready(_) => {
            if is_strong {
                // Reads that allow some lag keep finding a reader only if the positions move on.
                domains.demand(protocol, pair.writer, Demand::Soon);
            }
            ready
        }
        awaited @ ReaderChoice::Awaited(_) if is_strong => {
            domains.demand(protocol, pair.writer, Demand::Now);
            awaited
        }
        _ => {
            domains.demand(protocol, pair.writer, Demand::Soon);
            // A read that a follower cannot serve stays in its source, which may be a reader.
            if ctx.config().side(protocol).is_in_domain(pair.reader) {
                count_on_writer(ctx, protocol, is_strong);
            }
            ReaderChoice::Writer
        }
    }
}

/// Whether a server of `pair.reader` has applied the time `since` now.
pub(crate) fn has_caught_up(
    ctx: &WorkerContext,
    protocol: Protocol,
    pair: ReplicationPair,
    since: u64,
) -> bool {
    let is_ready =
        outlook(ctx.candidates().of(protocol, pair.reader), since) == ReaderChoice::Ready(since);
    if !is_ready {
        ctx.shared()
            .domains
            .demand(protocol, pair.writer, Demand::Soon);
    }
    is_ready
}

/// What `readers` offer a read that must see the time `since`. The writer counts as a reader only
/// where it is the only one: it would otherwise take every read that has to wait.
fn outlook(readers: &[Candidate], since: u64) -> ReaderChoice {
    let (mut has_writer, mut has_replica, mut has_prompt) = (false, false, false);
    for reader in readers.iter().filter(|reader| reader.takes_work()) {
        let progress = &reader.row.progress;
        if progress.has(Progress::WRITER) {
            has_writer = true;
        } else if progress.has(since) {
            return ReaderChoice::Ready(since);
        } else {
            has_replica = true;
            has_prompt |= !progress.is_late.load(Ordering::Relaxed);
        }
    }
    if has_prompt {
        ReaderChoice::Awaited(since)
    } else if has_writer && !has_replica {
        ReaderChoice::Ready(since)
    } else {
        ReaderChoice::Writer
    }
}

fn count_on_writer(ctx: &WorkerContext, protocol: Protocol, is_strong: bool) {
    let stats = ctx.stats(protocol);
    if is_strong {
        stats.strong_reads_on_writer.add(1);
    } else {
        stats.session_reads_on_writer.add(1);
    }
}

/// `acquire` for a statement that may need a connection that `is_new`. That takes the place of
/// the one that the pool gives, so that no client can make the pool grow.
pub(crate) async fn acquire_for<D: Dialect>(
    ctx: &WorkerContext,
    pool: &Rc<Pool<D>>,
    config: &Snapshot,
    mut request: ConnectionRequest<'_, D>,
    read: ReadRoute,
    is_new: bool,
) -> Result<PooledConnection<D>, AcquireError> {
    let found = acquire(ctx, pool, config, ConnectionRequest { ..request }, read).await?;
    if !is_new {
        return Ok(found);
    }
    if found.hostgroup() != request.hostgroup {
        (request.hostgroup, request.since) = (found.hostgroup(), 0);
    }
    Box::pin(pool.acquire_instead(config, request, found)).await
}

/// [`Pool::acquire`] for a statement with this route. The connection is the writer's if no reader
/// catches up in time, if those that have go out of service, or if one refuses the login: a new
/// database or account may not have arrived there yet. It is of the route's fallback, if it has one
/// and no server can be reached.
async fn acquire<D: Dialect>(
    ctx: &WorkerContext,
    pool: &Rc<Pool<D>>,
    config: &Snapshot,
    mut request: ConnectionRequest<'_, D>,
    read: ReadRoute,
) -> Result<PooledConnection<D>, AcquireError> {
    let Some(writer) = read.writer else {
        return pool.acquire(config, request).await;
    };
    let reader = request.hostgroup;
    if read.must_wait {
        let pair = ReplicationPair { writer, reader };
        wait_for_reader(ctx, D::PROTOCOL, pair, read.since).await;
    }
    let is_ready = || {
        let outlook = || outlook(ctx.candidates().of(D::PROTOCOL, reader), read.since);
        let has_server = read.fallback.is_none() || ctx.has_server(D::PROTOCOL, reader);
        has_server && (read.since == 0 || matches!(outlook(), ReaderChoice::Ready(_)))
    };
    let none_left = async {
        while is_ready() {
            ctx.ticker().next_tick().await;
        }
    };
    let found = tokio::select! {
        biased;
        found = pool.acquire(config, ConnectionRequest { ..request }), if is_ready() => Some(found),
        () = none_left => None,
    };
    let mut instead = writer;
    match found {
        None if read.since > 0 => count_on_writer(ctx, D::PROTOCOL, read.must_wait),
        None | Some(Err(AcquireError::Failed { .. })) if read.fallback.is_some() => {
            instead = read.fallback.unwrap_or(writer);
        }
        Some(Err(AcquireError::Refused(_))) if read.may_rerun => {
            ctx.stats(D::PROTOCOL).refused_reads.add(1);
        }
        Some(found) => return found,
        None => count_on_writer(ctx, D::PROTOCOL, read.must_wait),
    }
    (request.hostgroup, request.since) = (instead, 0);
    Box::pin(pool.acquire(config, request)).await
}

/// Waits until a reader has applied `since`, or none is expected to. The watcher says so sooner
/// than the limit here, unless a server does not answer it.
async fn wait_for_reader(
    ctx: &WorkerContext,
    protocol: Protocol,
    pair: ReplicationPair,
    since: u64,
) {
    let Some(domain) = ctx.shared().domains.find(protocol, pair.writer) else {
        return;
    };
    let decided = pin!(async {
        loop {
            // Made before the look, so that no progress in between is missed.
            let progress = domain.progress.notified();
            let outlook = outlook(ctx.candidates().of(protocol, pair.reader), since);
            if !matches!(outlook, ReaderChoice::Awaited(_)) {
                return;
            }
            progress.await;
        }
    });
    if ctx.ticker().guard(TICK, decided).await.is_err() {
        domain.give_up_waiting();
    }
}
