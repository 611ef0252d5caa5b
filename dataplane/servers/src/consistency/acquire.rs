//! Taking a connection for a read that may have to wait for a replica, or move to the writer.

use std::pin::pin;
use std::rc::Rc;

use quorumsql_config::{HostgroupId, Protocol, ReplicationPair};
use quorumsql_io::TICK;

use super::{ReaderChoice, Readers, outlook};
use crate::pool::snapshot::Snapshot;
use crate::pool::{AcquireError, ConnectionRequest, Dialect, Pool, PooledConnection};

/// What the step has decided beside the hostgroup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReadRoute {
    /// The writer hostgroup, if the statement goes to its readers.
    pub writer: Option<HostgroupId>,
    /// Where it goes if the destination of its workload route loses its last server meanwhile.
    pub fallback: Option<HostgroupId>,
    /// The reader must have what the writer had committed at this time; 0 = any reader will do.
    pub since: u64,
    /// The value of `since` if a limit diverts the statement.
    pub since_if_diverted: u64,
    /// No reader is known to have `since` yet.
    pub must_wait: bool,
    /// If the reader refuses the statement, it runs on the writer.
    pub may_rerun: bool,
    /// A reader has refused it, so it may write whatever its text says.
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

    /// The hostgroup where the statement runs if its reader refuses it.
    pub fn after_refusal(self) -> Option<HostgroupId> {
        self.writer.filter(|_| self.may_rerun)
    }
}

impl Readers {
    /// `acquire` for a statement that may need a connection that `is_new`. That takes the place of
    /// the one that the pool gives, so that no client can make the pool grow.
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

    /// [`Pool::acquire`] for a statement with this route. The connection is the writer's if no reader
    /// catches up in time, if those that have go out of service, or if one refuses the login: a new
    /// database or account may not have arrived there yet. It is of the route's fallback, if it has one
    /// and no server can be reached.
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
            let outlook = || outlook(self.worker.candidates().of(D::PROTOCOL, reader), read.since);
            let has_server = read.fallback.is_none() || self.worker.has_server(D::PROTOCOL, reader);
            has_server && (read.since == 0 || matches!(outlook(), ReaderChoice::Ready(_)))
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

    /// Waits until a reader has applied `since`, or none is expected to. The watcher says so sooner
    /// than the limit here, unless a server does not answer it.
    async fn wait_for_reader(&self, protocol: Protocol, pair: ReplicationPair, since: u64) {
        let Some(domain) = self.domains.find(protocol, pair.writer) else {
            return;
        };
        let decided = pin!(async {
            loop {
                // Made before the look, so that no progress in between is missed.
                let progress = domain.progress.notified();
                let outlook = outlook(self.worker.candidates().of(protocol, pair.reader), since);
                if !matches!(outlook, ReaderChoice::Awaited(_)) {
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
