//! Waiting at a server's connection limit, and passing connections to waiters on this or another
//! worker. [`super::queue`] decides which waiter is served.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use quorumsql_config::Server;
use quorumsql_io::DetachedLink;
use tokio::sync::oneshot;

use super::acquire::{ConnectionRequest, Offer};
use super::connection::ServerConnection;
use super::key::PoolKey;
use super::queue::{LONG_TICKS, Spare, SpareState, Turn, Waiter};
use super::row::ServerRow;
use super::slots::{Grant, WaitEntry};
use super::{Dialect, Pool};

type Connection<D> = Box<ServerConnection<D>>;

/// Connections granted to waiters on this worker, by row id and ticket. Each is parked here until
/// its waiter's task runs.
pub(super) type LocalGrants<D> = Vec<((u64, u64), Connection<D>)>;

/// A connection on its way to another worker.
type Moved<D> = ServerConnection<D, (DetachedLink, <D as Dialect>::State)>;

/// The requirements that a connection must meet to serve a waiter.
struct Requirements<D: Dialect> {
    server: Arc<Server>,
    key: PoolKey,
    login: D::Login,
}

/// A place in a row's queue. Dropping it leaves the queue, and passes on any connection or slot
/// that was already granted.
struct QueuePlace<'a, D: Dialect> {
    pool: &'a Pool<D>,
    row: &'a ServerRow,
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
        let slots = &self.row.slots;
        drop(slots.with_queue(|queue| queue.leave(self.kind, self.ticket)));
        grant.close();
        if let Ok(grant) = grant.try_recv()
            && let Some(connection) = self.pool.receive(grant, (self.row.id, self.ticket))
        {
            self.pool.give_back(connection);
        }
    }
}

impl<D: Dialect> Pool<D> {
    /// Queues at a server's limit until a connection or a slot is granted. On `None`, the caller
    /// must pick a server again.
    pub(super) async fn wait_for(
        &self,
        row: &Arc<ServerRow>,
        server: Arc<Server>,
        request: &ConnectionRequest<'_, D>,
    ) -> Option<Offer<D>> {
        let mut place = self.join(row, &server, request);
        if !row.keeps_connections() {
            // The row may have dismissed its waiters before this one joined, so nothing would wake
            // it.
            drop(place);
            self.worker.ticker().next_tick().await;
            return None;
        }
        // A slot or a connection may have become free before this waiter joined. The fence pairs
        // with the one in `give_back`.
        row.serve_waiters();
        fence(Ordering::SeqCst);
        self.worker.rows.ask_for_idle(row, self.worker.index);
        if self.worker.row_cells(row).free.get() > 0 {
            self.offer_idle();
        }
        let grant = tokio::select! {
            biased;
            grant = place.granted() => grant?,
            never = self.draw_on_reserve(row, &server), if server.attributes.reserve_pool_size > 0 => match never {},
        };
        match grant {
            Grant::Slot(slot) => Some(Offer::Slot(slot, server)),
            grant => {
                let mut connection = self.receive(grant, (row.id, place.ticket))?;
                // Use this worker's copy of the key, so that later comparisons are by pointer.
                connection.key = request.key.clone();
                Some(Offer::Connection(connection))
            }
        }
    }

    /// After `reserve_pool_timeout`, tries at each tick to give the row's first waiter a slot of
    /// the reserve pool.
    async fn draw_on_reserve(&self, row: &Arc<ServerRow>, server: &Server) -> Infallible {
        let (ticker, timeout) = (self.worker.ticker(), server.attributes.reserve_pool_timeout);
        if !timeout.is_zero() {
            let timer = ticker.timer();
            timer.arm(timeout);
            timer.expired().await;
        }
        loop {
            if row.serve_from_reserve() {
                tracing::warn!(server = %server.address, hostgroup = server.hostgroup.0, "taking a connection from the reserve pool");
            }
            ticker.next_tick().await;
        }
    }

    fn join<'a>(
        &'a self,
        row: &'a ServerRow,
        server: &Arc<Server>,
        request: &ConnectionRequest<'_, D>,
    ) -> QueuePlace<'a, D> {
        let (grant, granted) = oneshot::channel();
        let requirements = Box::new(Requirements::<D> {
            server: Arc::clone(server),
            key: request.key.clone(),
            login: request.login.clone(),
        });
        let (kind, worker, now) = (
            request.key.hash(),
            self.worker.index,
            self.worker.ticker().now(),
        );
        QueuePlace {
            pool: self,
            row,
            kind,
            ticket: row.slots.with_queue(|queue| {
                queue.join(
                    kind,
                    worker,
                    now,
                    WaitEntry {
                        requirements,
                        grant,
                    },
                )
            }),
            grant: Some(granted),
        }
    }

    /// Passes a healthy connection to a waiter, or makes it idle. The connection must be counted as
    /// neither used nor idle.
    pub(super) fn give_back(&self, mut connection: Connection<D>) {
        connection.last_heard = self.worker.ticker().now();
        if connection.slot.slots.has_waiters() {
            match self.pass_on(connection, SpareState::Returned) {
                Some(unwanted) => connection = unwanted,
                None => return,
            }
        }
        let row = &connection.slot;
        self.worker.row_cells(row).free.add(1);
        // The fence ensures that either a new waiter sees the idle connection, or this worker sees
        // the waiter.
        if row.slots.held() >= row.slots.max() {
            fence(Ordering::SeqCst);
        }
        let has_waiters = row.slots.has_waiters();
        self.keep_idle(connection);
        if has_waiters {
            self.offer_idle();
        }
    }

    fn keep_idle(&self, connection: Connection<D>) {
        self.idle
            .borrow_mut()
            .list(connection.slot.peer, &connection.tls, &connection.key)
            .push(connection);
    }

    /// Gives idle connections to the waiters that they fit. Closes others to make room for waiters
    /// that no existing connection will serve soon.
    pub(super) fn offer_idle(&self) {
        let (rows, worker, now) = (
            &self.worker.rows,
            self.worker.index,
            self.worker.ticker().now(),
        );
        let is_wanted = |idle: &Connection<D>| idle.slot.slots.has_waiters();
        let mut spare = Vec::new();
        if self.idle.borrow().any(is_wanted) {
            spare = self.idle.borrow_mut().take_all(|idle| is_wanted(idle));
        }
        // Hand out the most recently used connections first, and close the oldest first.
        spare.sort_by_key(|idle| idle.last_used);
        let unwanted: Vec<_> = spare
            .into_iter()
            .rev()
            .filter_map(|idle| self.pass_on_idle(idle, SpareState::Idle))
            .collect();
        let is_last_offer = rows.has_offered(D::PROTOCOL, worker, !unwanted.is_empty());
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
    fn pass_on_idle(&self, mut idle: Connection<D>, state: SpareState) -> Option<Connection<D>> {
        if !idle.slot.slots.has_waiters() {
            return Some(idle);
        }
        let row = Arc::clone(&idle.slot);
        let kept = if idle.is_alive() && !self.is_unwanted(&idle, self.worker.ticker().now()) {
            self.pass_on(idle, state)
        } else {
            idle.close();
            None
        };
        self.worker
            .row_cells(&row)
            .free
            .sub(u64::from(kept.is_none()));
        kept
    }

    /// Gives a connection, or its slot, to the waiter that the queue chooses. Returns the
    /// connection if the queue chooses none.
    #[cold]
    fn pass_on(&self, mut connection: Connection<D>, state: SpareState) -> Option<Connection<D>> {
        let spare = Spare {
            kind: connection.key.hash(),
            worker: self.worker.index,
            tick: self.worker.ticker().now(),
            state,
        };
        loop {
            let fits = |entry: &WaitEntry| {
                entry
                    .requirements
                    .downcast_ref::<Requirements<D>>()
                    .is_some_and(|requirements| {
                        connection.key == requirements.key
                            && connection.is_made_for(&requirements.server)
                            && D::fits(&connection.backend, &requirements.login)
                    })
            };
            match connection
                .slot
                .slots
                .with_queue(|queue| queue.offer(spare, fits))
            {
                None => return Some(connection),
                Some(Turn::Connection(waiter)) => {
                    connection = self.hand_over(connection, waiter)?
                }
                Some(Turn::Slot(waiter)) => {
                    connection.close().grant(waiter);
                    return None;
                }
            }
        }
    }

    /// Sends the connection to `waiter`. Returns it if the waiter has just given up.
    fn hand_over(
        &self,
        connection: Connection<D>,
        waiter: Waiter<WaitEntry>,
    ) -> Option<Connection<D>> {
        let place = (connection.slot.id, waiter.ticket);
        let grant = if waiter.worker == self.worker.index {
            self.local_grants.borrow_mut().push((place, connection));
            Grant::Local
        } else {
            let moved = connection.convert(|backend| {
                let (link, state) = D::into_parts(backend);
                link.detach().map(|link| (link, state))
            });
            moved.map_or_else(Grant::Slot, |moved: Moved<D>| Grant::Moved(Box::new(moved)))
        };
        let refused = waiter.entry.grant.send(grant).err()?;
        self.receive(refused, place)
    }

    /// Extracts the connection from a grant. `place` is the row id and the waiter's ticket.
    fn receive(&self, grant: Grant, place: (u64, u64)) -> Option<Connection<D>> {
        match grant {
            Grant::Slot(_) => None,
            Grant::Local => {
                let mut local_grants = self.local_grants.borrow_mut();
                let at = local_grants.iter().position(|(other, _)| *other == place)?;
                Some(local_grants.swap_remove(at).1)
            }
            Grant::Moved(moved) => {
                let attached = moved.downcast::<Moved<D>>().ok()?.convert(|(link, state)| {
                    let link = link.attach(self.worker.chunks().clone())?;
                    Ok(D::from_parts(link, state, &self.worker))
                });
                let (mut connection, now) = (attached.ok()?, self.worker.ticker().now());
                // This worker's clock may be behind that of the previous worker.
                connection.born = connection.born.min(now);
                (connection.last_used, connection.last_heard) = (now, now);
                Some(Box::new(connection))
            }
        }
    }
}
