//! Waiting at a connection limit, and passing connections to waiters on this or another
//! worker. [`super::queue`] decides which waiter is served.

use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};
use std::time::Duration;

use quorumsql_config::Server;
use quorumsql_observe::stats::CloseReason;
use tokio::sync::oneshot;

use super::permits::{Grant, Limit, WaitEntry};
use super::queue::{LONG_TICKS, Queue, Spare, SpareState, Turn, Waiter};
use super::slots::Slot;
use crate::pool::acquire::offer::Offer;
use crate::pool::acquire::search::Event;
use crate::pool::connection::ServerConnection;
use crate::pool::connection::failover::AvoidedServer;
use crate::pool::connection::moving::MovingConnection;
use crate::pool::key::PoolKey;
use crate::pool::rows::row::ServerRow;
use crate::pool::{ConnectionRequest, Dialect, Fault, Pool};

pub(crate) type Connection<D> = Box<ServerConnection<D>>;

/// Identifies a waiter by the address of its limit and by its ticket.
type PlaceId = (*const Limit, u64);

/// Connections granted to waiters on this worker. Each is parked here until its waiter's task runs.
pub(crate) type LocalGrants<D> = Vec<(PlaceId, Connection<D>)>;

/// The requirements that a connection must meet to serve a waiter.
pub(crate) struct Requirements<D: Dialect> {
    /// The servers that will do, each with the id of its row.
    servers: Vec<(u64, Arc<Server>)>,
    key: PoolKey,
    login: D::Login,
}

impl<D: Dialect> Requirements<D> {
    pub(crate) fn new(
        servers: Vec<(u64, Arc<Server>)>,
        request: &ConnectionRequest<'_, D>,
    ) -> Self {
        Self {
            servers,
            key: request.key.clone(),
            login: request.login.clone(),
        }
    }

    pub(crate) fn are_met_by(&self, connection: &ServerConnection<D>) -> bool {
        let mut servers = self.servers.iter();
        connection.key == self.key
            && servers
                .any(|(row, server)| *row == connection.slot.id && connection.is_made_for(server))
            && D::fits(&connection.backend, &self.login)
    }
}

/// A place in a limit's queue. Dropping it leaves the queue, and passes on any connection or permit
/// that was already granted.
struct QueuePlace<'a, D: Dialect> {
    pool: &'a Pool<D>,
    limit: &'a Arc<Limit>,
    kind: u64,
    ticket: u64,
    /// `None` when the wait is over.
    grant: Option<oneshot::Receiver<Grant>>,
}

impl<D: Dialect> QueuePlace<'_, D> {
    async fn granted(&mut self) -> Option<Grant> {
        let grant = self.grant.as_mut()?.await;
        self.grant = None;
        grant.ok()
    }
}

impl<D: Dialect> Drop for QueuePlace<'_, D> {
    fn drop(&mut self) {
        let Some(mut grant) = self.grant.take() else {
            return;
        };
        drop((self.limit).with_queue(|queue| queue.leave(self.kind, self.ticket)));
        grant.close();
        let place = (Arc::as_ptr(self.limit), self.ticket);
        if let Ok(grant) = grant.try_recv()
            && let Some(connection) = self.pool.receive(grant, place)
        {
            self.pool.give_back(connection);
        }
    }
}

impl<D: Dialect> Pool<D> {
    /// Queues at a server's limit until a connection or a slot is granted.
    pub(crate) async fn wait_for(
        &self,
        row: &Arc<ServerRow>,
        server: Arc<Server>,
        request: &ConnectionRequest<'_, D>,
    ) -> Event<D> {
        let servers = vec![(row.id, Arc::clone(&server))];
        let place = self.join(&row.slots, servers, None, request);
        if !row.keeps_connections() {
            // The row may have dismissed its waiters already, so nothing would wake this request.
            drop(place);
            self.worker.ticker().next_tick().await;
            return Event::Woken;
        }
        self.ask_for_idle(|worker| row.cells[worker].free.get() > 0);
        match self.await_grant(place, request).await {
            Event::Permitted(permit) => Event::Offered(Offer::Slot(Slot::new(row, permit), server)),
            other => other,
        }
    }

    /// Queues at a limit of `pgsql_pools` for a permit, or for a connection to any server that the
    /// request may use.
    pub(crate) async fn wait_at_limit(
        &self,
        limit: &Arc<Limit>,
        request: &ConnectionRequest<'_, D>,
        avoided: &[AvoidedServer],
    ) -> Event<D> {
        let candidates = self.worker.candidates();
        let now = self.worker.ticker().now();
        let is_avoided = |id| avoided.iter().any(|one| one.row == id && one.until > now);
        let servers = candidates.of(D::PROTOCOL, request.hostgroup).iter();
        let servers = servers
            .filter(|one| request.may_use(one))
            .filter(|one| !is_avoided(one.row.id))
            .map(|one| (one.row.id, Arc::clone(&one.server)));
        let place = self.join(limit, servers.collect(), None, request);
        self.ask_for_idle(limit.take_idle_workers());
        let granted = self.await_grant(place, request).await;
        if !matches!(granted, Event::Woken) {
            limit.served.fetch_add(1, Ordering::Relaxed);
        }
        granted
    }

    /// Queues for an open connection to the server of `row`, because the server refuses the request's
    /// login. A connection of any worker and any hostgroup will do.
    pub(crate) async fn wait_for_open(
        &self,
        row: &Arc<ServerRow>,
        server: &Arc<Server>,
        refusal: Fault,
        request: &ConnectionRequest<'_, D>,
    ) -> Event<D> {
        let rows = self.worker.rows.sibling_ids(row).into_iter();
        let servers = rows.map(|id| (id, Arc::clone(server))).collect();
        let place = self.join(&row.server.refused_waiters, servers, Some(refusal), request);
        self.ask_for_idle(|_| true);
        // A permit can only be that of a connection which was lost on its way, under another limit.
        let Event::Offered(Offer::Connection(mut found)) = self.await_grant(place, request).await
        else {
            return Event::Woken;
        };
        if found.slot.id == row.id || self.move_to(row, &mut found) {
            return Some(found).into();
        }
        // The request's own row is at its limit. Queueing again at once would get the same connection.
        self.give_back(found);
        self.worker.ticker().next_tick().await;
        Event::Woken
    }

    fn ask_for_idle(&self, has_idle: impl Fn(usize) -> bool) {
        let rows = &self.worker.rows;
        let own = self.worker.index;
        rows.ask_for_idle(D::PROTOCOL, own, &has_idle);
        if has_idle(own) {
            self.offer_idle();
        }
    }

    async fn await_grant(
        &self,
        mut place: QueuePlace<'_, D>,
        request: &ConnectionRequest<'_, D>,
    ) -> Event<D> {
        let limit = place.limit;
        let grant = tokio::select! {
            biased;
            grant = place.granted() => grant,
            never = self.draw_on_reserve(limit, request), if limit.ceiling() > limit.max() => match never {},
        };
        if let Some(Grant::Permit(permit)) = grant {
            return Event::Permitted(permit);
        }
        let id = (Arc::as_ptr(limit), place.ticket);
        let mut connection = grant.and_then(|grant| self.receive(grant, id));
        if let Some(connection) = &mut connection {
            // Use this worker's copy of the key, so that later comparisons are by pointer.
            connection.key = request.key.clone();
        }
        connection.into()
    }

    /// After `reserve_pool_timeout`, tries at each tick to give the limit's first waiter a permit of
    /// the reserve pool.
    async fn draw_on_reserve(&self, limit: &Arc<Limit>, request: &ConnectionRequest<'_, D>) -> ! {
        let ticker = self.worker.ticker();
        let hostgroup = request.hostgroup;
        let timeout = (self.worker.candidates().of(D::PROTOCOL, hostgroup).first())
            .map_or(Duration::ZERO, |first| {
                first.server.attributes.reserve_pool_timeout
            });
        if !timeout.is_zero() {
            let timer = ticker.timer();
            timer.arm(timeout);
            timer.expired().await;
        }
        loop {
            if limit.serve_from_reserve() {
                let (user, database) = request.key.client();
                tracing::warn!(
                    hostgroup = hostgroup.0,
                    user,
                    database,
                    "taking a connection from the reserve pool"
                );
            }
            ticker.next_tick().await;
        }
    }

    /// Joins the queue of `limit`. The caller must then ask for idle connections.
    fn join<'a>(
        &'a self,
        limit: &'a Arc<Limit>,
        servers: Vec<(u64, Arc<Server>)>,
        refusal: Option<Fault>,
        request: &ConnectionRequest<'_, D>,
    ) -> QueuePlace<'a, D> {
        let (grant, granted) = oneshot::channel();
        let requirements = Box::new(Requirements::new(servers, request));
        let entry = WaitEntry {
            requirements,
            grant,
            refusal,
        };
        let kind = request.key.hash();
        let now = self.worker.ticker().now();
        let ticket = limit.with_queue(|queue| queue.join(kind, self.worker.index, now, entry));
        // A permit or a connection may have become free before this waiter joined. The fence pairs
        // with the one in `give_back`.
        limit.serve_waiters();
        fence(Ordering::SeqCst);
        QueuePlace {
            pool: self,
            limit,
            kind,
            ticket,
            grant: Some(granted),
        }
    }

    /// Passes a healthy connection to a waiter, or makes it idle. The connection must be counted as
    /// neither used nor idle.
    pub(crate) fn give_back(&self, mut connection: Connection<D>) {
        debug_assert!(!connection.is_withheld, "no other session may get it");
        connection.last_heard = self.worker.ticker().now();
        if !self.borrowers.borrow().is_empty() {
            let Some(kept) = self.lend(connection) else {
                return;
            };
            connection = kept;
        }
        // Requests in the line have had a slot, and so came before the waiters in the queue.
        let Some(mut connection) = self.serve_line(connection) else {
            return;
        };
        let has_pool_limits = !connection.slot.permits.is_empty();
        let has_waiters = connection.slot.slots.has_waiters();
        if has_pool_limits || has_waiters || connection.refused_queue().is_some() {
            match self.pass_on(connection, SpareState::Returned) {
                Some(unwanted) => connection = unwanted,
                None => return,
            }
        }
        let row = &connection.slot;
        self.worker.row_cells(row).free.add(1);
        // The fence ensures that either a new waiter sees the idle connection, or this worker sees
        // the waiter.
        if has_pool_limits {
            row.note_idle(self.worker.index);
        }
        if has_pool_limits || row.slots.held() >= row.slots.max() {
            fence(Ordering::SeqCst);
        }
        let is_wanted = row.slots.has_waiters() || has_pool_limits && row.is_wanted();
        self.keep_idle(connection);
        if is_wanted {
            self.offer_idle();
        }
    }

    fn keep_idle(&self, connection: Connection<D>) {
        self.idle
            .borrow_mut()
            .list(
                connection.slot.server_id(),
                &connection.tls,
                &connection.key,
            )
            .push(connection);
    }

    /// Gives idle connections to the waiters that they fit. Closes others to make room for waiters
    /// that no existing connection will serve soon.
    pub(crate) fn offer_idle(&self) {
        let rows = &self.worker.rows;
        let worker = self.worker.index;
        let now = self.worker.ticker().now();
        let mut is_any_wanted = false;
        for idle in self.idle.borrow_mut().iter_mut() {
            // A waiter forgets the workers that it has asked, so each connection is recorded anew.
            idle.slot.note_idle(worker);
            is_any_wanted |= idle.is_wanted();
        }
        let mut spare = Vec::new();
        if is_any_wanted {
            spare = self.idle.borrow_mut().take_all(|idle| idle.is_wanted());
        }
        // Hand out the most recently used connections first, and close the oldest first.
        spare.sort_by_key(|idle| idle.last_used);
        let unwanted: Vec<_> = spare
            .into_iter()
            .rev()
            .filter_map(|idle| self.pass_on_idle(idle, SpareState::Idle))
            .collect();
        let is_last_offer = rows.finish_offer(D::PROTOCOL, worker, !unwanted.is_empty());
        for idle in unwanted.into_iter().rev() {
            let state = SpareState::Unwanted {
                is_cold: now >= idle.last_used + LONG_TICKS,
                is_last_offer,
                idle: idle.slot.idle_connections(),
            };
            if let Some(idle) = self.pass_on_idle(idle, state) {
                self.keep_idle(idle);
            }
        }
    }

    /// Like [`Self::pass_on`] for an idle connection, which stops counting as idle if it is passed
    /// on or closed.
    fn pass_on_idle(&self, idle: Connection<D>, state: SpareState) -> Option<Connection<D>> {
        // The next sweep decides about the connections of a row that has gone out of service.
        if !idle.is_wanted() || !idle.slot.is_online() {
            return Some(idle);
        }
        let row = Arc::clone(&idle.slot);
        let kept = self.review(idle).and_then(|idle| self.pass_on(idle, state));
        if kept.is_none() {
            self.worker.row_cells(&row).free.sub(1);
        }
        kept
    }

    /// Offers a connection to the queue of each of its limits, widest first. Returns the connection
    /// if no queue wants it.
    fn pass_on(&self, mut connection: Connection<D>, state: SpareState) -> Option<Connection<D>> {
        if let Some(queue) = connection.refused_queue().cloned() {
            // These waiters have no use for a slot, so nothing is closed for them.
            connection = self.pass_on_at(&queue, connection, SpareState::Idle)?;
        }
        // Without `pgsql_pools` there is only the server's limit, and no list is needed.
        if connection.slot.permits.is_empty() && connection.slot.slots.has_waiters() {
            let limit = Arc::clone(&connection.slot.slots);
            return self.pass_on_at(&limit, connection, state);
        }
        let wanting = connection.slot.limits().filter(|limit| limit.has_waiters());
        let wanting: Vec<_> = wanting.cloned().collect();
        for (at, limit) in wanting.iter().enumerate() {
            let Some(unwanted) = self.pass_on_at(limit, connection, state) else {
                for wider in &wanting[..at] {
                    wider.with_queue(Queue::pass_over);
                }
                return None;
            };
            connection = unwanted;
        }
        Some(connection)
    }

    /// Gives a connection, or its permit, to the waiter that the queue of `limit` chooses. Returns
    /// the connection if the queue chooses none.
    #[inline(never)]
    fn pass_on_at(
        &self,
        limit: &Arc<Limit>,
        mut connection: Connection<D>,
        state: SpareState,
    ) -> Option<Connection<D>> {
        let spare = Spare {
            kind: connection.key.hash(),
            worker: self.worker.index,
            tick: self.worker.ticker().now(),
            state,
        };
        loop {
            let fits = |entry: &WaitEntry| {
                let requirements = entry.requirements.downcast_ref::<Requirements<D>>();
                requirements.is_some_and(|requirements| requirements.are_met_by(&connection))
            };
            match limit.with_queue(|queue| queue.offer(spare, fits)) {
                None => return Some(connection),
                Some(Turn::Connection(waiter)) => {
                    connection = self.hand_over(connection, limit, waiter)?
                }
                Some(Turn::Slot(waiter)) => {
                    let slot = connection.close(CloseReason::SlotNeeded);
                    slot.into_permit(limit).grant(waiter);
                    return None;
                }
            }
        }
    }

    /// Sends the connection to a waiter at `limit`. Returns the connection if the waiter has left.
    fn hand_over(
        &self,
        connection: Connection<D>,
        limit: &Arc<Limit>,
        waiter: Waiter<WaitEntry>,
    ) -> Option<Connection<D>> {
        let place = (Arc::as_ptr(limit), waiter.ticket);
        let grant = if waiter.worker == self.worker.index {
            self.local_grants.borrow_mut().push((place, connection));
            Grant::Local
        } else {
            MovingConnection::detach(*connection).map_or_else(
                |slot| Grant::Permit(slot.into_permit(limit)),
                |moving| Grant::Moved(Box::new(moving)),
            )
        };
        let refused = waiter.entry.grant.send(grant).err()?;
        self.receive(refused, place)
    }

    /// Extracts the connection from a grant.
    fn receive(&self, grant: Grant, place: PlaceId) -> Option<Connection<D>> {
        match grant {
            Grant::Permit(_) => None,
            Grant::Local => {
                let mut local_grants = self.local_grants.borrow_mut();
                let at = local_grants.iter().position(|(other, _)| *other == place)?;
                Some(local_grants.swap_remove(at).1)
            }
            Grant::Moved(moving) => self.attach(*moving.downcast().ok()?),
        }
    }
}
