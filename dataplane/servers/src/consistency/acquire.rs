//! Acquires a connection for a read that may have to wait for a replica or fall back to the writer.

use std::pin::pin;
use std::rc::Rc;

use quorumsql_config::{HostgroupId, Protocol, ReplicationPair};
use quorumsql_io::TICK;

use super::{ReaderChoice, Readers};
use crate::pool::snapshot::Snapshot;
use crate::pool::{AcquireError, ConnectionRequest, Dialect, Pool, PooledConnection};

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
    /// If the reader rejects the statement, it may run again on the writer.
    pub may_rerun: bool,
    /// A reader has rejected the statement, so it may write even though its text looks like a read.
    pub may_write: bool,
}

impl ReadRoute {
    /// The route of the statement once it has moved to the writer.
    pub fn on_writer(self) -> Self {
        Self {
            since_if_diverted: self.since_if_diverted,
            ..Self::default()
        }
    }

    /// The hostgroup that runs the statement again if a reader rejects it.
    pub fn after_refusal(self) -> Option<HostgroupId> {
        self.writer.filter(|_| self.may_rerun)
    }
}

impl Readers {
    /// Acquires a connection for a statement with the route `read`.
    ///
    /// With `is_new`, the statement needs a newly opened connection. That connection replaces the
    /// one that the pool hands out, so that a client cannot make the pool grow.
    pub async fn acquire_for<D: Dialect>(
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
        if read.must_wait {
            let pair = ReplicationPair { writer, reader };
            self.wait_for_reader(D::PROTOCOL, pair, read.since).await;
        }
        let is_ready = || {
            let choice = || self.check_readers(D::PROTOCOL, reader, read.since);
            let has_server = read.fallback.is_none() || self.worker.has_server(D::PROTOCOL, reader);
            has_server && (read.since == 0 || matches!(choice(), ReaderChoice::Ready(_)))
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

    /// Waits until a reader has applied `since`, or none is expected to in time. The watcher
    /// decides that before the timeout here, unless a server does not answer it.
    async fn wait_for_reader(&self, protocol: Protocol, pair: ReplicationPair, since: u64) {
        let Some(domain) = self.domains.find(protocol, pair.writer) else {
            return;
        };
        let decided = pin!(async {
            loop {
                // Subscribe before checking, so that no progress in between is missed.
                let progress = domain.progress.notified();
                let choice = self.check_readers(protocol, pair.reader, since);
                if !matches!(choice, ReaderChoice::Awaited(_)) {
                    return;
                }
                progress.await;
            }
        });
        if self.worker.ticker().guard(TICK, decided).await.is_err() {
            domain.give_up_waiting();
        }
    }
}
