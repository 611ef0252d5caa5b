//! Acquires a connection for a read that may have to wait for a replica or fall back to the writer.

use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol, ReplicationPair};
use quorumsql_io::TICK;
use quorumsql_io::ticker::micros;
use quorumsql_observe::stats::CloseReason;

use super::local_index::lacks_writes;
use super::{IfBehind, ReaderChoice, Readers, is_writer};
use crate::pool::snapshot::Snapshot;
use crate::pool::{AcquireError, ConnectionRequest, Dialect, Pool, PooledConnection};

/// Shortest time between two closings of connections to a row's late machines, in microseconds.
const REPLACE_INTERVAL: u64 = 1_000_000;

/// The planner's decisions about a read, apart from its hostgroup: how fresh the reader must be,
/// and where the read goes if no reader can serve it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReadRoute {
    /// The writer hostgroup, if the statement is routed to that writer's readers.
    pub writer: Option<HostgroupId>,
    /// The hostgroup to use if the destination of the statement's workload route loses its last
    /// server in the meantime.
    pub fallback: Option<HostgroupId>,
    /// The reader must have applied everything that the writer had committed at this time, in
    /// microseconds of the node's clock. With 0, any reader will do.
    pub since: u64,
    /// The value of `since` if a workload limit diverts the statement.
    pub since_if_diverted: u64,
    /// No reader is known to have reached `since` yet.
    pub must_wait: bool,
    /// What happens if no reader reaches `since`.
    pub if_behind: IfBehind,
    /// If the reader rejects the statement, it may run again on the writer.
    pub may_rerun: bool,
    /// A reader has rejected the statement, so it may write even though its text looks like a read.
    pub may_write: bool,
    /// The read is `strong`, and must wait for a proof of its domain's writer.
    pub lacks_proof: bool,
}

impl ReadRoute {
    /// The route of the statement once it has moved to the writer.
    pub fn on_writer(self) -> Self {
        Self {
            since_if_diverted: self.since_if_diverted,
            lacks_proof: self.lacks_proof,
            ..Self::default()
        }
    }

    /// Whether the read uses an index that the writer lacks.
    pub fn is_confined(self) -> bool {
        self.if_behind != IfBehind::UseWriter
    }

    /// The hostgroup that runs the statement again if a reader rejects it.
    pub fn after_refusal(self) -> Option<HostgroupId> {
        self.writer.filter(|_| self.may_rerun)
    }
}

impl Readers {
    /// Acquires a connection for a statement with the route `read`, in place of the `unfit` one if
    /// that is given.
    ///
    /// With `is_new`, the statement needs a newly opened connection. That connection replaces the
    /// one that the pool hands out, so that a client cannot make the pool grow.
    pub async fn acquire_for<D: Dialect>(
        &self,
        pool: &Rc<Pool<D>>,
        config: &Snapshot,
        mut request: ConnectionRequest<'_, D>,
        mut read: ReadRoute,
        is_new: bool,
        mut unfit: Option<PooledConnection<D>>,
    ) -> Result<PooledConnection<D>, AcquireError> {
        let is_strong = read.must_wait;
        loop {
            let wanted = ConnectionRequest { ..request };
            let found = match unfit.take() {
                Some(unfit) => Box::pin(pool.acquire_instead(config, wanted, unfit)).await?,
                None => {
                    self.acquire_new_if(pool, config, wanted, read, is_new)
                        .await?
                }
            };
            let is_behind =
                found.hostgroup() == request.hostgroup && !found.has_applied(request.since);
            let Some(writer) = read.writer.filter(|_| is_behind) else {
                return Ok(found);
            };
            // Another machine behind the same address has the commits, but not this one.
            let may_wait = std::mem::take(&mut read.must_wait);
            if !Box::pin(self.await_machine(found, writer, request.since, may_wait)).await {
                if read.is_confined() {
                    return Err(lacks_writes(request.hostgroup, Duration::ZERO));
                }
                self.count_on_writer(D::PROTOCOL, is_strong);
                (request.hostgroup, request.since, read) = (writer, 0, read.on_writer());
            }
        }
    }

    /// Gives up a connection whose machine is not known to have applied `since`, and has the
    /// watcher look at that machine. Returns whether the machine has caught up after a wait.
    async fn await_machine<D: Dialect>(
        &self,
        behind: PooledConnection<D>,
        writer: HostgroupId,
        since: u64,
        may_wait: bool,
    ) -> bool {
        let row = behind.row();
        let progress = self.demand_progress(D::PROTOCOL, writer, row, behind.machine());
        if progress.is_none() && !row.progress.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "read consistency: {} does not tell a client's account which machine it is, so that \
                 account's reads go to the primary if they must see a write. \
                 On PostgreSQL, grant EXECUTE on pg_postmaster_start_time()",
                row.address()
            );
        }
        // Without other traffic, every read would get this connection until it is too old. The
        // next login may reach a better machine.
        let is_late = progress
            .as_ref()
            .is_some_and(|own| own.is_late.load(Ordering::Relaxed));
        let now = micros();
        let claim = |last: u64| (now >= last + REPLACE_INTERVAL).then_some(now);
        let replaced = &row.progress.replaced;
        if is_late
            && !behind.is_reserved()
            && replaced
                .try_update(Ordering::Relaxed, Ordering::Relaxed, claim)
                .is_ok()
        {
            behind.close(CloseReason::Replaced);
        } else {
            behind.release();
        }
        let Some(progress) = progress.filter(|_| may_wait) else {
            return false;
        };
        let is_awaited = || !progress.has(since) && !progress.is_late.load(Ordering::Relaxed);
        if !self.wait_while(D::PROTOCOL, writer, is_awaited).await {
            progress.is_late.store(true, Ordering::Relaxed);
        }
        progress.has(since)
    }

    async fn acquire_new_if<D: Dialect>(
        &self,
        pool: &Rc<Pool<D>>,
        config: &Snapshot,
        mut request: ConnectionRequest<'_, D>,
        read: ReadRoute,
        is_new: bool,
    ) -> Result<PooledConnection<D>, AcquireError> {
        let found = self
            .acquire(pool, config, ConnectionRequest { ..request }, read)
            .await?;
        if !is_new {
            return Ok(found);
        }
        if found.hostgroup() != request.hostgroup {
            (request.hostgroup, request.since) = (found.hostgroup(), 0);
        }
        Box::pin(pool.acquire_instead(config, request, found)).await
    }

    /// Calls [`Pool::acquire`], with the fallbacks of a read.
    ///
    /// The read moves to the writer if no reader catches up in time, if the readers that have
    /// caught up go out of service, or if a reader refuses the login (a new database or account may
    /// not have been replicated yet). If the route has a fallback hostgroup and no server can be
    /// reached, the read moves there.
    async fn acquire<D: Dialect>(
        &self,
        pool: &Rc<Pool<D>>,
        config: &Snapshot,
        mut request: ConnectionRequest<'_, D>,
        read: ReadRoute,
    ) -> Result<PooledConnection<D>, AcquireError> {
        let Some(writer) = read.writer else {
            return pool.acquire(config, request).await;
        };
        let reader = request.hostgroup;
        let pair = ReplicationPair { writer, reader };
        if let Some(limit) = read.if_behind.wait_limit(config.variables(D::PROTOCOL)) {
            Box::pin(self.await_catch_up(D::PROTOCOL, pair, read.since, limit)).await?;
            return Box::pin(pool.acquire(config, request)).await;
        }
        if read.must_wait {
            self.wait_for_reader(D::PROTOCOL, pair, read.since).await;
            self.prefer_replicas(&mut request);
        }
        let is_ready = || {
            let choice = || self.check_readers(D::PROTOCOL, reader, read.since);
            // The plan may have given the read to the writer, as one of the readers.
            let is_for_writer = || !read.must_wait && self.has_writer(D::PROTOCOL, reader);
            let has_server = read.fallback.is_none() || self.worker.has_server(D::PROTOCOL, reader);
            has_server
                && (read.since == 0
                    || matches!(choice(), ReaderChoice::Ready(_))
                    || is_for_writer())
        };
        let none_left = async {
            while is_ready() {
                self.worker.ticker().next_tick().await;
            }
        };
        let found = tokio::select! {
            biased;
            found = pool.acquire(config, ConnectionRequest { ..request }), if is_ready() => Some(found),
            () = none_left => None,
        };
        let mut instead = writer;
        match found {
            None if read.since > 0 => self.count_on_writer(D::PROTOCOL, read.must_wait),
            None | Some(Err(AcquireError::Failed { .. })) if read.fallback.is_some() => {
                instead = read.fallback.unwrap_or(writer);
            }
            Some(Err(AcquireError::Refused(_))) if read.may_rerun => {
                self.worker.stats(D::PROTOCOL).refused_reads.add(1);
            }
            Some(found) => return found,
            None => self.count_on_writer(D::PROTOCOL, read.must_wait),
        }
        (request.hostgroup, request.since) = (instead, 0);
        Box::pin(pool.acquire(config, request)).await
    }

    /// Whether the writer takes work as a server of `hostgroup`.
    fn has_writer(&self, protocol: Protocol, hostgroup: HostgroupId) -> bool {
        let candidates = self.worker.candidates();
        let mut readers = candidates.of(protocol, hostgroup).iter();
        readers.any(|reader| reader.takes_work() && is_writer(reader))
    }

    /// Waits until a reader has applied `since`, or none is expected to in time.
    async fn wait_for_reader(&self, protocol: Protocol, pair: ReplicationPair, since: u64) {
        let choice = || self.check_readers(protocol, pair.reader, since);
        let is_awaited = || matches!(choice(), ReaderChoice::Awaited(_));
        if !self.wait_while(protocol, pair.writer, is_awaited).await {
            self.give_up_waiting(protocol, pair.writer);
        }
    }

    /// Stops all reads from waiting for the readers of `writer`, after one has waited in vain.
    pub(super) fn give_up_waiting(&self, protocol: Protocol, writer: HostgroupId) {
        if let Some(domain) = self.domains.find(protocol, writer) {
            domain.give_up_waiting();
        }
    }

    /// Waits for news from the watcher of `writer` while `is_awaited`. Returns `false` after a
    /// timeout, which happens only if a server does not answer the watcher.
    pub(super) async fn wait_while(
        &self,
        protocol: Protocol,
        writer: HostgroupId,
        is_awaited: impl Fn() -> bool,
    ) -> bool {
        let Some(domain) = self.domains.find(protocol, writer) else {
            return true;
        };
        let decided = pin!(async {
            loop {
                // Subscribe before checking, so that no progress in between is missed.
                let progress = domain.signals.progress.notified();
                if !is_awaited() {
                    return;
                }
                progress.await;
            }
        });
        self.worker.ticker().guard(TICK, decided).await.is_ok()
    }
}
