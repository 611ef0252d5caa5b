//! A pooled server connection, the guard through which a session holds it, and its release.

pub(super) mod brief;
mod discard;
pub(super) mod exempt;
pub(super) mod failover;
pub(super) mod holder;
mod hostgroups;
pub(super) mod linger;
pub(super) mod moving;
pub(super) mod reserved;
pub(super) mod residue;
pub(super) mod withheld;

use std::cell::Cell;
use std::fmt;
use std::io;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::tls::ServerTls;
use quorumsql_config::{ConnectionSetup, HostgroupId, Protocol, Server, ServerAddress};
use quorumsql_io::{IdleCheck, Link, TICK};
use quorumsql_observe::stats::{CloseReason, RowCells};

use super::closing::rules::{Decision, decide};
use super::key::PoolKey;
use super::limits::permits::Limit;
use super::limits::slots::Slot;
use super::pipelining::Destination;
use super::rows::ledger::{Registration, TrafficCells};
use super::rows::row::ServerRow;
use super::rows::server::OpenPlace;
use super::{Dialect, Holder, Pool, close_and_wait};
use crate::dns::AddressWatch;
use crate::machine::Machine;
use crate::passwords::PasswordUse;

const CONSUMED: &str = "a connection is taken out only when it is consumed";

/// A server connection with the pool's bookkeeping. Times are ticks of the worker's clock.
pub(crate) struct ServerConnection<D: Dialect, B = <D as Dialect>::Backend> {
    pub(crate) backend: B,
    pub(crate) record: Registration,
    pub(crate) place: OpenPlace,
    /// Derefs to the server's row. Declared after `backend`, so that the socket is closed before
    /// the slot is freed.
    pub(crate) slot: Slot,
    pub(crate) tls: ServerTls,
    pub(crate) key: PoolKey,
    /// The credentials for a renewal.
    pub(crate) login: D::Login,
    /// `None` unless the password comes from a `password_ref`.
    pub(crate) password: Option<PasswordUse>,
    pub(crate) setup: Option<Arc<ConnectionSetup>>,
    /// The connection was opened for session mode: each session keeps it until that session ends.
    pub(crate) is_reserved: bool,
    pub(crate) born: u64,
    /// The hostgroup had a `min_pool_size` when the connection was opened.
    pub(crate) has_minimum: bool,
    /// The latest epoch of the gate at which the connection was known not to be retired.
    pub(crate) epoch: Cell<u64>,
    /// The number of logins that full servers had refused when the connection was dialled.
    pub(crate) refusals_before: u64,
    /// Shortens `connection_max_age` by this many 1024ths, so that connections opened together do
    /// not expire together.
    pub(crate) age_jitter: u64,
    /// When a session last took or released the connection.
    pub(crate) last_used: u64,
    /// When the connection was last known to work.
    pub(crate) last_heard: u64,
    /// A write is in flight and counted in `writes_waiting`.
    pub(crate) is_writing: bool,
    /// The session has sent a write since the last `COMMIT`.
    pub(crate) has_written: bool,
    /// The server is the writer, yet has rejected the transaction as read-only.
    pub(crate) was_read_only: bool,
    /// No other session may get the connection, because stored code may have left state on it.
    pub(crate) is_withheld: bool,
    /// `None` if the server has no host name.
    pub(crate) address: Option<AddressWatch>,
}

impl<D: Dialect, B> ServerConnection<D, B> {
    /// Converts the backend, to detach it from one worker or attach it to another. If that fails,
    /// the connection is lost and only its slot is returned.
    pub(crate) fn convert<T>(
        mut self,
        convert: impl FnOnce(B) -> io::Result<T>,
    ) -> Result<ServerConnection<D, T>, Slot> {
        let backend = match convert(self.backend) {
            Ok(backend) => backend,
            Err(error) => {
                tracing::debug!(%error, "server connection cannot move to another worker");
                self.record.close_reason = CloseReason::Lost;
                return Err(self.slot);
            }
        };
        Ok(ServerConnection {
            backend,
            record: self.record,
            place: self.place,
            has_minimum: self.has_minimum,
            slot: self.slot,
            tls: self.tls,
            key: self.key,
            login: self.login,
            password: self.password,
            setup: self.setup,
            is_reserved: self.is_reserved,
            born: self.born,
            epoch: self.epoch,
            refusals_before: self.refusals_before,
            age_jitter: self.age_jitter,
            last_used: self.last_used,
            last_heard: self.last_heard,
            is_writing: self.is_writing,
            has_written: self.has_written,
            was_read_only: self.was_read_only,
            is_withheld: self.is_withheld,
            address: self.address,
        })
    }
}

impl<D: Dialect> ServerConnection<D> {
    /// Exclusive upper bound of [`Self::age_jitter`]: a quarter of the maximum age.
    pub(crate) const MAX_JITTER: u64 = 256;

    /// Whether the connection still matches `server` in IP address, TLS settings, `init_connect`
    /// and multiplexing.
    pub(crate) fn is_made_for(&self, server: &Server) -> bool {
        !self.has_stale_address()
            && self.tls == server.tls
            && self.setup == server.attributes.setup
            && self.is_reserved == self.key.reserves(server)
    }

    /// Whether the server's host name no longer resolves to this connection's address.
    pub(crate) fn has_stale_address(&self) -> bool {
        self.address
            .as_ref()
            .is_some_and(AddressWatch::has_stale_address)
    }

    /// Whether the connection has reached `max_age`, less its jitter.
    pub(crate) fn is_too_old(&self, now: u64, max_age: u64) -> bool {
        now.saturating_sub(self.born) >= max_age - max_age.saturating_mul(self.age_jitter) / 1024
    }

    /// Whether the idle socket is still open, and has received nothing that the dialect rejects.
    pub(crate) fn is_alive(&mut self) -> bool {
        loop {
            match D::link(&mut self.backend).check_idle() {
                IdleCheck::Quiet => return true,
                IdleCheck::Closed => return false,
                IdleCheck::Bytes(bytes) if D::on_idle_bytes(&mut self.backend, &bytes) => {}
                IdleCheck::Bytes(_) => return false,
            }
        }
    }

    /// Checks that the protocol's state allows another statement.
    #[inline]
    pub(crate) fn judge(&mut self) -> Result<(), CloseReason> {
        if D::link(&mut self.backend).unsent() > 0 {
            return Err(CloseReason::Interrupted);
        }
        D::evidence(&mut self.backend).judge()
    }

    /// The queue of the requests whose logins the server refuses, if one of them can use this
    /// connection or its place on the server.
    #[inline]
    pub(crate) fn refused_queue(&self) -> Option<&Arc<Limit>> {
        let server = &self.slot.server;
        let is_wanted = server.refused_waiters.has_waiters() && server.wants(self.key.hash());
        is_wanted.then_some(&server.refused_waiters)
    }

    /// Whether a session waits for the connection or its slot.
    pub(crate) fn is_wanted(&self) -> bool {
        self.slot.is_wanted() || self.refused_queue().is_some()
    }

    /// Sends the protocol's quit message, closes the connection and returns its slot.
    #[cold]
    pub(crate) fn close(mut self, reason: CloseReason) -> Slot {
        D::link(&mut self.backend).send_bytes(D::quit_message());
        self.end(reason, || false)
    }

    /// Closes a connection on which a statement may still run.
    #[cold]
    fn abandon(self, reason: CloseReason) {
        let row = Arc::clone(&self.slot);
        let address = self.address.clone();
        drop(self.end(reason, move || !row.is_cut() && !is_down(address.as_ref())));
    }

    /// Closes the socket. A PostgreSQL connection stays in the ledger until its server closes too.
    fn end(mut self, reason: CloseReason, may_run: impl Fn() -> bool + 'static) -> Slot {
        self.record.close_reason = reason;
        if D::PROTOCOL == Protocol::Pgsql {
            let (link, _) = D::into_parts(self.backend);
            close_and_wait((link, self.record), |(link, _)| link, may_run);
        }
        self.slot
    }
}

fn is_down(address: Option<&AddressWatch>) -> bool {
    address.is_some_and(AddressWatch::is_down)
}

/// A server connection that a session holds. Derefs to the dialect's backend.
///
/// [`Self::release`] returns a connection that is proven clean ([`super::Evidence`]) to the pool.
/// Dropping the guard closes the connection.
pub struct PooledConnection<D: Dialect> {
    /// `None` only while the connection is being released.
    pub(crate) connection: Option<Box<ServerConnection<D>>>,
    pub(crate) pool: Rc<Pool<D>>,
    /// See [`super::ConnectionRequest::holder`].
    pub(crate) holder: Rc<Holder>,
    pub(in crate::pool) destination: Destination<D>,
}

impl<D: Dialect> PooledConnection<D> {
    /// Wraps a connection that is counted as neither used nor idle, and counts it as used.
    pub(crate) fn new(
        pool: Rc<Pool<D>>,
        holder: Rc<Holder>,
        mut connection: Box<ServerConnection<D>>,
    ) -> Self {
        connection.last_used = pool.worker.ticker().now();
        let cells = pool.worker.row_cells(&connection.slot);
        cells.used.add(1);
        let used = cells.used.get();
        cells.max_used.raise_to(used);
        cells.recent_max_used.raise_to(used);
        holder.set(&connection);
        Self {
            connection: Some(connection),
            pool,
            holder,
            destination: Destination::Pool,
        }
    }

    /// The server's socket.
    pub fn link(&mut self) -> &mut Link {
        D::link(self)
    }

    /// The state that all workers share about the connection's server.
    pub fn row(&self) -> &Arc<ServerRow> {
        &self.inner().slot
    }

    /// The hostgroup from which the server was picked.
    #[must_use]
    pub fn hostgroup(&self) -> HostgroupId {
        self.row().hostgroup()
    }

    /// The server's address.
    #[must_use]
    pub fn address(&self) -> &ServerAddress {
        self.row().address()
    }

    /// The machine behind the address; `None` if the server did not say.
    #[must_use]
    pub fn machine(&self) -> Option<Machine> {
        D::machine(self)
    }

    /// Whether the connection's machine has applied what its writer had committed at `since`.
    #[inline]
    pub(crate) fn has_applied(&self, since: u64) -> bool {
        self.row().progress.has_on(self.machine(), since)
    }

    /// This worker's counters for the server's row. The session counts queries and bytes in them.
    #[must_use]
    pub fn cells(&self) -> &RowCells {
        self.pool.worker.row_cells(self.row())
    }

    /// The connection's own counters, which are summed up by database (PostgreSQL).
    pub fn traffic(&self) -> &TrafficCells {
        &self.inner().record.traffic
    }

    /// Whether the server is ONLINE, not shunned, and still at this IP address. If not, a session
    /// should give up a pinned connection as soon as its state allows.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.row().keeps_connections() && !self.inner().has_stale_address()
    }

    /// Whether the rules will close the connection on its release.
    #[must_use]
    pub fn closes_on_release(&self) -> bool {
        matches!(self.decision(), Decision::Close(_))
    }

    /// Whether a session may keep the connection merely for convenience. If not, the privileges and
    /// defaults of its login may be outdated, and the pool must get the chance to replace it.
    #[must_use]
    pub fn may_be_kept(&self) -> bool {
        self.decision() == Decision::Keep
    }

    fn decision(&self) -> Decision {
        if self.is_reserved() && self.is_current() {
            return Decision::Keep;
        }
        decide(&self.pool.facts(self.inner()))
    }

    /// Whether even running work must leave this server. A session checks this before each
    /// statement on a connection that it has kept.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        let inner = self.inner();
        self.row().is_cut()
            || inner.has_stale_address() && (is_down(inner.address.as_ref()) || self.is_of_writer())
    }

    /// The address and TLS settings for a second login to the same server, which may no longer be
    /// in the placement.
    pub fn server(&self) -> Server {
        Server {
            tls: self.inner().tls.clone(),
            ..Server::new(self.hostgroup(), self.address().clone(), 1)
        }
    }

    /// Records this connection's row as the one in use, for a session that holds several
    /// connections.
    pub fn claim(&self) {
        self.holder.set(self.inner());
    }

    /// Whether the session keeps the connection until it ends (session mode).
    pub fn is_reserved(&self) -> bool {
        self.inner().is_reserved
    }

    /// How long the session has held the connection.
    pub fn held_for(&self) -> Duration {
        self.pool.worker.ticker().since(self.inner().last_used)
    }

    /// Whether another session is waiting at a limit that this connection counts against.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        self.inner().is_wanted()
    }

    /// Whether a busy session must leave a connection that it keeps only in case it asks for an id or a
    /// count. Each write renews such a pin, so the sessions that wait would never get their turn.
    #[must_use]
    #[inline]
    pub fn is_turn_over(&self) -> bool {
        self.is_wanted() && !self.is_reserved() && self.held_for() >= TICK
    }

    /// Swaps this connection for the most recently used idle one that has the same key and
    /// satisfies `wanted`. Neither waits nor allocates.
    ///
    /// Returns `false` if this connection is not clean, or if none of the few most recent ones
    /// matches.
    pub fn prefer(&mut self, wanted: impl Fn(&D::Backend) -> bool) -> bool {
        let is_own = self.inner().is_reserved || self.inner().is_withheld;
        if is_own || self.is_pipelined() || D::evidence(self).judge().is_err() {
            return false;
        }
        let pool = &self.pool;
        let mine = self.connection.as_mut().expect(CONSUMED);
        let mut idle = pool.idle.borrow_mut();
        let others = idle.youngest(mine.slot.server_id(), &mine.tls, &mine.key);
        // Swap only within one row, so that the row's counters stay right, and on one machine, so
        // that a read stays where its commits are.
        let found = others.iter().rposition(|other| {
            let is_alike = other.slot.id == mine.slot.id
                && other.setup == mine.setup
                && D::machine(&other.backend) == D::machine(&mine.backend);
            let is_outdated = other.has_stale_address() || pool.is_retired_at_gate(other);
            is_alike && !is_outdated && wanted(&other.backend)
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

    /// Returns the connection to the pool or passes it to a waiting session, unless the rules of
    /// `closing` close it.
    #[inline]
    pub fn release(self) {
        self.release_as(true, None);
    }

    /// Like [`Self::release`], but another session may get the connection even in session mode.
    /// The connection must have been reset, or have run nothing of its client's.
    pub fn release_to_others(self) {
        self.release_as(false, None);
    }

    /// Releases a connection that has run only the node's own commands, which do not count as a use.
    pub fn end_loan(self) {
        let last_used = self.inner().last_used;
        self.release_as(false, Some(last_used));
    }

    fn release_as(mut self, may_reserve: bool, last_used: Option<u64>) {
        if !matches!(self.destination, Destination::Pool) {
            return self.release_elsewhere();
        }
        let Some(mut connection) = self.take() else {
            return;
        };
        let stays_with_session = may_reserve && connection.is_reserved;
        let verdict = if connection.is_withheld && !stays_with_session {
            Err(CloseReason::StoredCode)
        } else {
            connection.judge()
        };
        let pool = &self.pool;
        let stats = pool.worker.stats(D::PROTOCOL);
        if let Err(reason) = verdict {
            stats.discarded.add(1);
            return connection.abandon(reason);
        }
        stats.released.add(1);
        connection.last_used = last_used.unwrap_or(pool.worker.ticker().now());
        if stays_with_session {
            pool.reserve(&self.holder, connection);
        } else {
            pool.keep_or_close(connection);
        }
    }

    /// Returns the connection if the server answers a ping within `limit`.
    pub(crate) async fn ping_or_close(mut self, limit: Duration) -> Option<Self> {
        let ticker = self.pool.worker.ticker().clone();
        let ping = Box::pin(D::ping(&mut self));
        if matches!(ticker.guard(limit, ping).await, Ok(Ok(()))) {
            return Some(self);
        }
        self.close(CloseReason::Lost);
        None
    }

    /// Closes a connection on which no statement runs, with the protocol's quit message.
    pub(crate) fn close(mut self, reason: CloseReason) {
        if let Some(connection) = self.take() {
            self.pool.worker.stats(D::PROTOCOL).discarded.add(1);
            connection.close(reason);
        }
    }

    /// Takes the connection out of the guard, and stops counting it as used.
    pub(crate) fn take(&mut self) -> Option<Box<ServerConnection<D>>> {
        let mut connection = self.connection.take()?;
        let cells = self.pool.worker.row_cells(&connection.slot);
        cells.used.sub(1);
        connection.has_written = false;
        if std::mem::take(&mut connection.is_writing) {
            cells.writes_waiting.sub(1);
        }
        self.holder.clear();
        Some(connection)
    }

    pub(crate) fn inner(&self) -> &ServerConnection<D> {
        self.connection.as_ref().expect(CONSUMED)
    }

    pub(crate) fn inner_mut(&mut self) -> &mut ServerConnection<D> {
        self.connection.as_mut().expect(CONSUMED)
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
        &mut self.inner_mut().backend
    }
}

impl<D: Dialect> Drop for PooledConnection<D> {
    fn drop(&mut self) {
        self.end_pipeline();
        if let Some(mut connection) = self.take() {
            let reason = connection.reason_for_drop();
            connection.abandon(reason);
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
