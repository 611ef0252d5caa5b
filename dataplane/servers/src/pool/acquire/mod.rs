//! Acquires a connection. `offer` picks a server, by weight ([`pick`]) or by zone, load and latency
//! (`choice`), and takes an idle connection there. If there is none, `search` decides whether the
//! request logs in or waits, and `steps` carries that out.

mod choice;
pub(super) mod offer;
pub mod pick;
pub(super) mod search;
mod statistics;
mod steps;

use std::rc::Rc;
use std::time::Instant;

use quorumsql_config::HostgroupId;
use quorumsql_observe::logs::{Phase, SessionLog};
use quorumsql_observe::stats::CloseReason;

use super::error::{AcquireError, Cause};
use super::pipelining::{Follower, Urgency};
use super::snapshot::{Candidate, Snapshot};
use super::{AvoidedServer, Dialect, Holder, Pool, PoolKey, PooledConnection};
use offer::Offer;
use search::{Event, Need, Search};
use statistics::{WaitingClient, count_wait};

/// A session's request for a server connection.
pub struct ConnectionRequest<'a, D: Dialect> {
    /// The session's record of the connection that it holds.
    pub holder: &'a Rc<Holder>,
    /// The user, database and options that the connection must have been opened with.
    pub key: &'a PoolKey,
    /// The credentials for a new connection. An idle one must match them ([`Dialect::fits`]).
    pub login: &'a D::Login,
    /// The hostgroup from which to pick a server.
    pub hostgroup: HostgroupId,
    /// The server on which the statement has just failed.
    pub avoid: Option<AvoidedServer>,
    /// The server must have applied everything that its writer had committed at this time. With 0,
    /// any server will do. [`Pool::acquire`] may still return a connection to a machine that lags
    /// behind the same address, so reads go through [`Readers`](crate::consistency::Readers).
    pub since: u64,
    /// Records how much of the wait was queueing and how much connecting, for the slow log.
    pub log: Option<&'a SessionLog>,
    /// Set if the statement may get the connection of a [pipeline](super::pipelining).
    pub follower: Option<Follower<'a, D>>,
}

impl<'a, D: Dialect> ConnectionRequest<'a, D> {
    /// The same request, which a pipeline may serve too.
    #[inline]
    #[must_use]
    pub fn or_behind(self, follower: Option<Follower<'a, D>>) -> Self {
        Self { follower, ..self }
    }

    /// Whether the candidate is open, is current enough, and is the named server if there is one.
    #[inline]
    pub(super) fn may_use(&self, candidate: &Candidate) -> bool {
        candidate.is_open_with(self.since)
            && D::named_server(self.login)
                .is_none_or(|named| named.is_at(&candidate.server.address))
    }

    fn enter(&self, phase: Phase) {
        self.log.inspect(|log| log.enter(phase));
    }
}

impl<D: Dialect> Pool<D> {
    /// Takes an idle connection without waiting or allocating. On `None`, call [`Self::acquire`],
    /// which opens one or waits.
    pub fn acquire_now(
        self: &Rc<Self>,
        config: &Snapshot,
        request: &ConnectionRequest<'_, D>,
    ) -> Option<PooledConnection<D>> {
        let idle = self.take_idle::<false>(config, request)?;
        // A session's reserved connection is offered whether or not its machine lags.
        if !idle.is_reserved() || idle.has_applied(request.since) {
            return Some(idle);
        }
        idle.release();
        None
    }

    #[inline]
    fn take_idle<const MAY_LAG: bool>(
        self: &Rc<Self>,
        config: &Snapshot,
        request: &ConnectionRequest<'_, D>,
    ) -> Option<PooledConnection<D>> {
        let may_follow = request.follower.is_some();
        if may_follow && let Some(borrowed) = self.follow(request, Urgency::HasChoice) {
            return Some(borrowed);
        }
        match self.offer::<MAY_LAG>(config, request, request.avoid.as_slice()) {
            Offer::Connection(idle) => {
                self.worker.stats(D::PROTOCOL).acquired_at_once.add(1);
                Some(PooledConnection::new(
                    Rc::clone(self),
                    Rc::clone(request.holder),
                    idle,
                ))
            }
            _ if may_follow => self.follow(request, Urgency::NoIdleConnection),
            _ => None,
        }
    }

    /// Whether a server of `hostgroup` has an idle connection on any worker, or room for a new one.
    pub fn has_spare(&self, hostgroup: HostgroupId) -> bool {
        let has_spare = |candidate: &Candidate| {
            let row = &candidate.row;
            candidate.takes_work()
                && (row.slots.held() < row.slots.max() || row.idle_connections() > 0)
        };
        let candidates = self.worker.candidates();
        candidates.of(D::PROTOCOL, hostgroup).iter().any(has_spare)
    }

    /// Takes an idle connection, opens a new one, or waits, for at most
    /// `connect_timeout_server_max` in total. The caller counts failures.
    ///
    /// Dropping the future gives up its place in the queue or its slot. A login that has begun
    /// continues, and its connection goes to the pool.
    pub async fn acquire(
        self: &Rc<Self>,
        config: &Snapshot,
        request: ConnectionRequest<'_, D>,
    ) -> Result<PooledConnection<D>, AcquireError> {
        if let Some(idle) = self.take_idle::<true>(config, &request) {
            return Ok(idle);
        }
        if request.follower.is_some() {
            return Box::pin(self.acquire_or_follow(config, request)).await;
        }
        self.acquire_later(config, request, Event::Woken, Need::Any)
            .await
    }

    async fn acquire_or_follow(
        self: &Rc<Self>,
        config: &Snapshot,
        request: ConnectionRequest<'_, D>,
    ) -> Result<PooledConnection<D>, AcquireError> {
        let own = ConnectionRequest { ..request };
        tokio::select! {
            biased;
            found = self.acquire_later(config, own, Event::Woken, Need::Any) => found,
            borrowed = self.await_pipeline(&request) => Ok(borrowed),
        }
    }

    /// Like [`Self::acquire`], for a session that cannot use the connection that it was given.
    /// Closes `unfit` and reuses its slot, so that the session does not queue again.
    pub async fn acquire_instead(
        self: &Rc<Self>,
        config: &Snapshot,
        request: ConnectionRequest<'_, D>,
        mut unfit: PooledConnection<D>,
    ) -> Result<PooledConnection<D>, AcquireError> {
        let server = self.server_for_login(unfit.row(), request.key);
        let server = server.filter(|server| server.hostgroup == request.hostgroup);
        self.worker.stats(D::PROTOCOL).discarded.add(1);
        let slot = unfit.take().map(|unfit| unfit.close(CloseReason::Replaced));
        match slot.zip(server) {
            Some((slot, server)) => {
                let first = Event::Offered(Offer::Slot(slot, server));
                self.acquire_later(config, request, first, Need::NewConnection)
                    .await
            }
            None => self.acquire(config, request).await,
        }
    }

    async fn acquire_later(
        self: &Rc<Self>,
        config: &Snapshot,
        request: ConnectionRequest<'_, D>,
        mut first: Event<D>,
        need: Need,
    ) -> Result<PooledConnection<D>, AcquireError> {
        let worker = &*self.worker;
        let hostgroup = request.hostgroup;
        let asked = Instant::now();
        let limit = config.variables(D::PROTOCOL).connect_timeout_server_max;
        let waiter =
            (request.log).and_then(|_| WaitingClient::enter(worker, D::PROTOCOL, hostgroup));
        let mut search = Search::new(request.avoid, need);
        let mut started = asked;
        let found = loop {
            let steps = Box::pin(self.search(&request, &mut search, first));
            match worker.ticker().guard(limit, steps).await {
                Ok(Some(Ok(found))) => break Ok(found),
                _ if self.is_paused(request.key, hostgroup) => {}
                Ok(Some(Err(error))) => break Err(error),
                Err(_) => break Err(self.timeout(hostgroup, started, &search.cause)),
                Ok(None) => {}
            }
            // Requests do not fail during a `PAUSE` or a cutover, and the timeout restarts after it.
            (search, first) = (Search::new(request.avoid, Need::Any), Event::Woken);
            while self.is_paused(request.key, hostgroup) {
                worker.ticker().next_tick().await;
            }
            started = Instant::now();
        };
        waiter.into_iter().for_each(WaitingClient::finish);
        count_wait(worker, D::PROTOCOL, hostgroup, started, found.is_err());
        let found = found?;
        let waited = u64::try_from(asked.elapsed().as_micros()).unwrap_or(0);
        found.record.traffic.wait_micros.add(waited);
        worker.stats(D::PROTOCOL).acquired_later.add(1);
        let pool = Rc::clone(self);
        let holder = Rc::clone(request.holder);
        Ok(PooledConnection::new(pool, holder, found))
    }

    /// Counts a request that has timed out, and returns its error.
    fn timeout(&self, hostgroup: HostgroupId, started: Instant, cause: &Cause) -> AcquireError {
        self.worker.stats(D::PROTOCOL).acquire_timeouts.add(1);
        let limit = match cause {
            Cause::Limit(_, scope) => Some(Box::new(scope.clone())),
            _ => None,
        };
        AcquireError::Timeout {
            hostgroup,
            waited: started.elapsed(),
            cause: self.timeout_cause(hostgroup, cause.to_string()),
            limit: limit.inspect(|scope| self.limits().count_timeout(scope)),
        }
    }
}
