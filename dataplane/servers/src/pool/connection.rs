//! A server connection in a session's hands, and the ways back.

use std::cell::Cell;
use std::fmt;
use std::io;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::tls::ServerTls;
use quorumsql_config::{ConnectionSetup, HostgroupId, Protocol, Server, ServerAddress};
use quorumsql_io::{IdleCheck, Link};
use quorumsql_observe::stats::RowCells;

use super::key::PoolKey;
use super::ledger::{Registration, TrafficCells};
use super::row::ServerRow;
use super::slots::Slot;
use super::{Dialect, Pool, close_and_wait};
use crate::dns::AddressWatch;

/// A connection with what the pool knows of it. Times are ticks of the worker's clock.
pub(super) struct ServerConnection<D: Dialect, B = <D as Dialect>::Backend> {
    pub(super) backend: B,
    pub(super) record: Registration,
    /// Derefs to the server's row. Behind the backend, so that a connection has ended before its slot is free.
    pub(super) slot: Slot,
    pub(super) tls: ServerTls,
    pub(super) key: PoolKey,
    pub(super) setup: Option<Arc<ConnectionSetup>>,
    /// It was opened for a hostgroup without multiplexing, and never serves a second session.
    pub(super) is_reserved: bool,
    pub(super) born: u64,
    /// Its hostgroup had a `min_pool_size` when it was opened.
    pub(super) has_minimum: bool,
    /// The last epoch of the gate that has not retired it.
    pub(super) epoch: Cell<u64>,
    /// By how many 1024ths of the greatest age it ends earlier, so that connections that were opened together do not end together.
    pub(super) age_jitter: u64,
    /// When a session had it last; while one has it, since when.
    pub(super) last_used: u64,
    /// When its server was last known to be well.
    pub(super) last_heard: u64,
    /// It is counted in `writes_waiting`.
    pub(super) is_writing: bool,
    /// Its session has sent a write since the last COMMIT.
    pub(super) has_written: bool,
    /// Its server is the writer, and has refused its transaction as read-only.
    pub(super) is_refused: bool,
    /// `None` = its server has no host name.
    pub(super) address: Option<AddressWatch>,
    pub(super) dialect: PhantomData<fn() -> D>,
}

impl<D: Dialect, B> ServerConnection<D, B> {
    /// The same with its backend in another form. If that fails, only the slot is left.
    pub(super) fn convert<T>(
        self,
        convert: impl FnOnce(B) -> io::Result<T>,
    ) -> Result<ServerConnection<D, T>, Slot> {
        let backend = match convert(self.backend) {
            Ok(backend) => backend,
            Err(error) => {
                tracing::debug!(%error, "server connection cannot move to another worker");
                return Err(self.slot);
            }
        };
        Ok(ServerConnection {
            backend,
            record: self.record,
            has_minimum: self.has_minimum,
            slot: self.slot,
            tls: self.tls,
            key: self.key,
            setup: self.setup,
            is_reserved: self.is_reserved,
            born: self.born,
            epoch: self.epoch,
            age_jitter: self.age_jitter,
            last_used: self.last_used,
            last_heard: self.last_heard,
            is_writing: self.is_writing,
            has_written: self.has_written,
            is_refused: self.is_refused,
            address: self.address,
            dialect: PhantomData,
        })
    }
}

impl<D: Dialect> ServerConnection<D> {
    /// Below this is [`Self::age_jitter`]: a quarter.
    pub(super) const MAX_JITTER: u64 = 256;

    /// Whether a new connection to `server` would be made in the same way.
    pub(super) fn is_made_for(&self, server: &Server) -> bool {
        !self.has_left()
            && self.tls == server.tls
            && self.setup == server.attributes.setup
            && self.is_reserved != server.attributes.multiplex
    }

    /// Whether its address has left its server's name.
    pub(super) fn has_left(&self) -> bool {
        self.address.as_ref().is_some_and(AddressWatch::has_left)
    }

    /// Whether it is older than connections may become.
    pub(super) fn is_too_old(&self, now: u64, max_age: u64) -> bool {
        now.saturating_sub(self.born) >= max_age - max_age.saturating_mul(self.age_jitter) / 1024
    }

    /// Whether the server is still there and silent (or said what the dialect accepts).
    pub(super) fn is_alive(&mut self) -> bool {
        loop {
            match D::link(&mut self.backend).check_idle() {
                IdleCheck::Quiet => return true,
                IdleCheck::Closed => return false,
                IdleCheck::Bytes(bytes) if D::on_idle_bytes(&mut self.backend, &bytes) => {}
                IdleCheck::Bytes(_) => return false,
            }
        }
    }

    /// Says good-bye and closes; returns the slot.
    #[cold]
    pub(super) fn close(mut self) -> Slot {
        D::link(&mut self.backend).send_bytes(D::goodbye());
        self.end(|| false)
    }

    /// Closes a connection on which a statement may still run.
    #[cold]
    fn abandon(self) {
        let row = Arc::clone(&self.slot);
        drop(self.end(move || !row.is_cut()));
    }

    /// The connection stays in the ledger until its server has ended it.
    fn end(self, may_run: impl Fn() -> bool + 'static) -> Slot {
        if D::PROTOCOL == Protocol::Pgsql {
            let (link, _) = D::into_parts(self.backend);
            close_and_wait((link, self.record), |(link, _)| link, may_run);
        }
        self.slot
    }
}

/// A connection that a session holds; derefs to the dialect's backend.
///
/// `release` makes it idle again if it is proven clean ([`super::Evidence`]). Dropping it closes the connection.
pub struct PooledConnection<D: Dialect> {
    /// `None` only while it is being released.
    pub(super) connection: Option<Box<ServerConnection<D>>>,
    pub(super) pool: Rc<Pool<D>>,
    /// Where the session notes the row whose connection it holds.
    holder: Rc<Cell<u64>>,
}

impl<D: Dialect> PooledConnection<D> {
    /// Takes a connection that is counted nowhere.
    pub(super) fn new(
        pool: Rc<Pool<D>>,
        holder: Rc<Cell<u64>>,
        mut connection: Box<ServerConnection<D>>,
    ) -> Self {
        connection.last_used = pool.worker.ticker().now();
        let cells = pool.worker.row_cells(&connection.slot);
        cells.used.add(1);
        cells.max_used.raise_to(cells.used.get());
        holder.set(connection.slot.id);
        Self {
            connection: Some(connection),
            pool,
            holder,
        }
    }

    /// The server's socket.
    pub fn link(&mut self) -> &mut Link {
        D::link(self)
    }

    /// What all workers know of its server.
    pub fn row(&self) -> &Arc<ServerRow> {
        &self.inner().slot
    }

    /// The hostgroup by which it was chosen.
    #[must_use]
    pub fn hostgroup(&self) -> HostgroupId {
        self.row().hostgroup()
    }

    /// The server.
    #[must_use]
    pub fn address(&self) -> &ServerAddress {
        self.row().address()
    }

    /// This worker's counters of the server's row: queries and bytes are the session's to count.
    #[must_use]
    pub fn cells(&self) -> &RowCells {
        self.pool.worker.row_cells(self.row())
    }

    /// Its own counters, which add up to those of its database (PostgreSQL).
    pub fn traffic(&self) -> &TrafficCells {
        &self.inner().record.traffic
    }

    /// Whether the server is ONLINE: a pinned connection of another one should be given up as soon as its state allows.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.row().keeps_connections() && !self.inner().has_left()
    }

    /// Whether it is closed when it comes back, for its age or by an operator's command. A session
    /// that only finds it handy must not keep it: what its login was given may be outdated.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        let now = self.pool.worker.ticker().now();
        !self.inner().is_reserved && self.pool.is_retired(self.inner(), now)
    }

    /// Whether its server is out of service for running work, too: a session asks before each statement on a connection that it has kept.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.row().is_cut() || self.inner().has_left() && self.is_of_writer()
    }

    /// The server, as another login to it needs it. It may have left the placement.
    pub fn server(&self) -> Server {
        Server {
            tls: self.inner().tls.clone(),
            ..Server::new(self.hostgroup(), self.address().clone(), 1)
        }
    }

    /// Of the session's connections, this is the one in use again.
    pub fn claim(&self) {
        self.holder.set(self.row().id);
    }

    /// Whether the connection serves no other session, because its hostgroup has no multiplexing.
    pub fn is_reserved(&self) -> bool {
        self.inner().is_reserved
    }

    /// For how long its session has had it.
    pub fn held_for(&self) -> Duration {
        self.pool.worker.ticker().since(self.inner().last_used)
    }

    /// Whether somebody waits for a connection of its server.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        self.row().slots.has_waiters()
    }

    /// Changes to an idle connection of the same kind that is `wanted`, the youngest first, and leaves this one in its place. `false` =
    /// there is none among the youngest few, or this one is not clean. No wait, no allocation.
    pub fn prefer(&mut self, wanted: impl Fn(&D::Backend) -> bool) -> bool {
        if self.inner().is_reserved || D::evidence(self).judge().is_err() {
            return false;
        }
        let Self {
            connection: Some(mine),
            pool,
            ..
        } = self
        else {
            return false;
        };
        let mut idle = pool.idle.borrow_mut();
        let others = idle.youngest(mine.slot.peer, &mine.tls, &mine.key);
        // Of the same row, so that its counters stay right.
        let found = others.iter().rposition(|other| {
            let is_alike = other.slot.id == mine.slot.id && other.setup == mine.setup;
            is_alike && !other.has_left() && wanted(&other.backend)
        });
        let Some(at) = found.filter(|at| others[*at].is_alive()) else {
            return false;
        };
        std::mem::swap(&mut others[at], mine);
        mine.last_used = others[at].last_used;
        others[at].last_used = pool.worker.ticker().now();
        others[at].last_heard = pool.worker.ticker().now();
        others[at..].rotate_left(1);
        true
    }

    /// Makes the connection idle, or gives it to the first who waits for its server, if it is clean. Else it is closed, as when its server is
    /// not ONLINE any more or has too many connections, or when it is too old.
    pub fn release(mut self) {
        let verdict = if self.link().unsent() > 0 {
            Err("bytes wait to be sent")
        } else {
            D::evidence(&mut self).judge()
        };
        let Some(mut connection) = self.take() else {
            return;
        };
        let (pool, now) = (&self.pool, self.pool.worker.ticker().now());
        connection.last_used = now;
        let stats = pool.worker.stats(D::PROTOCOL);
        let counter = if verdict.is_ok() {
            &stats.released
        } else {
            &stats.discarded
        };
        counter.add(1);
        match verdict {
            Err(reason) => {
                tracing::debug!(server = %connection.slot.address(), "server connection is closed: {reason}");
                connection.abandon();
            }
            Ok(()) if connection.is_reserved => pool.reserve(&self.holder, connection),
            Ok(()) if pool.is_unwanted(&connection, now) => drop(connection.close()),
            Ok(()) => pool.give_back(connection),
        }
    }

    /// The connection, which the session does not hold any more.
    pub(super) fn take(&mut self) -> Option<Box<ServerConnection<D>>> {
        let mut connection = self.connection.take()?;
        let cells = self.pool.worker.row_cells(&connection.slot);
        cells.used.sub(1);
        connection.has_written = false;
        if std::mem::take(&mut connection.is_writing) {
            cells.writes_waiting.sub(1);
        }
        self.holder.set(0);
        Some(connection)
    }

    pub(super) fn inner(&self) -> &ServerConnection<D> {
        self.connection
            .as_ref()
            .expect("a connection is taken out only when it is consumed")
    }
}

impl<D: Dialect> Deref for PooledConnection<D> {
    type Target = D::Backend;

    fn deref(&self) -> &D::Backend {
        &self.inner().backend
    }
}

impl<D: Dialect> DerefMut for PooledConnection<D> {
    fn deref_mut(&mut self) -> &mut D::Backend {
        &mut self
            .connection
            .as_mut()
            .expect("a connection is taken out only when it is consumed")
            .backend
    }
}

impl<D: Dialect> Drop for PooledConnection<D> {
    fn drop(&mut self) {
        if let Some(connection) = self.take() {
            connection.abandon();
            self.pool.worker.stats(D::PROTOCOL).discarded.add(1);
        }
    }
}

impl<D: Dialect> fmt::Debug for PooledConnection<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PooledConnection")
            .field("server", self.address())
            .finish_non_exhaustive()
    }
}

impl<D: Dialect> Pool<D> {
    /// Whether a connection should not become or stay idle.
    pub(super) fn is_unwanted(&self, connection: &ServerConnection<D>, now: u64) -> bool {
        let row = &connection.slot;
        !row.keeps_connections()
            || connection.has_left()
            || row.slots.held() > row.slots.ceiling()
            || self.is_retired(connection, now)
    }

    /// Whether a new login must take its place.
    fn is_retired(&self, connection: &ServerConnection<D>, now: u64) -> bool {
        let gate = self.worker.rows.gate(D::PROTOCOL);
        connection.is_too_old(now, self.max_age.get())
            || connection.epoch.get() != gate.epoch()
                && gate.has_retired(&connection.epoch, connection.key.client().1)
            || connection.slot.refuses(&connection.key)
    }
}
