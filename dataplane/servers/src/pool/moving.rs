//! Moves a server connection to another worker: to a waiter there, or along with a session.

use quorumsql_io::DetachedLink;

use super::connection::ServerConnection;
use super::key::PoolKey;
use super::slots::Slot;
use super::wait::Connection;
use super::{Dialect, Pool};

/// A server connection on its way to another worker. Dropping it closes the connection.
pub struct MovingConnection<D: Dialect>(ServerConnection<D, (DetachedLink, D::State)>);

impl<D: Dialect> MovingConnection<D> {
    /// Takes a connection off its worker. If that fails, only its slot is left.
    pub(super) fn detach(connection: ServerConnection<D>) -> Result<Self, Slot> {
        let detached = connection.convert(|backend| {
            let (link, state) = D::into_parts(backend);
            link.detach().map(|link| (link, state))
        });
        detached.map(Self)
    }
}

impl<D: Dialect> Pool<D> {
    /// Takes out an idle connection for a session with `key` that moves. Without it, the session's
    /// new worker would open a connection while this one keeps an unused one.
    pub fn take_along(&self, key: &PoolKey) -> Option<MovingConnection<D>> {
        let idle = self.idle.borrow_mut().pop_any(key)?;
        self.worker.row_cells(&idle.slot).free.sub(1);
        MovingConnection::detach(*idle).ok()
    }

    /// Adds a connection that came with a session. `key` is this worker's copy of the session's key.
    pub fn adopt(&self, moving: MovingConnection<D>, key: &PoolKey) {
        let Some(mut connection) = self.attach(moving) else {
            return;
        };
        if connection.key != *key || self.is_unwanted(&connection, self.worker.ticker().now()) {
            return drop(connection.close());
        }
        connection.key = key.clone();
        self.give_back(connection);
    }

    /// Makes a connection this worker's. It is counted as neither used nor idle.
    pub(super) fn attach(&self, moving: MovingConnection<D>) -> Option<Connection<D>> {
        let attached = moving.0.convert(|(link, state)| {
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
