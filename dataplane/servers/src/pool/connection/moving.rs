//! Moves a server connection to another worker: to a waiter there, or along with a session.

use quorumsql_io::DetachedLink;

use super::ServerConnection;
use crate::pool::idle::minimum::Demand;
use crate::pool::key::PoolKey;
use crate::pool::limits::slots::Slot;
use crate::pool::limits::wait::Connection;
use crate::pool::{Dialect, Pool};

/// A server connection on its way to another worker. Dropping it closes the connection.
pub(crate) struct MovingConnection<D: Dialect>(ServerConnection<D, (DetachedLink, D::State)>);

/// The pool state that a moving session takes from one worker's pool to the next.
pub struct PoolShare<D: Dialect> {
    /// An idle connection, so that the new worker need not log in while the old one has one unused.
    idle: Option<MovingConnection<D>>,
    /// Only workers with a client of a key keep its `min_pool_size`.
    demand: Option<Demand<D>>,
}

impl<D: Dialect> MovingConnection<D> {
    /// Takes a connection off its worker. If that fails, only its slot is left.
    pub(crate) fn detach(connection: ServerConnection<D>) -> Result<Self, Slot> {
        let detached = connection.convert(|backend| {
            let (link, state) = D::into_parts(backend);
            link.detach().map(|link| (link, state))
        });
        detached.map(Self)
    }
}

impl<D: Dialect> Pool<D> {
    /// Takes out the share of a session with `key` that moves.
    pub fn take_along(&self, key: &PoolKey) -> PoolShare<D> {
        let idle = self.take_idle_by(|lists| lists.pop_any(key));
        let idle = idle.and_then(|idle| MovingConnection::detach(*self.review(idle)?).ok());
        let demand = self.copy_demand(key);
        PoolShare { idle, demand }
    }

    /// Adds the share that came with a session. `key` is this worker's copy of the session's key.
    pub fn adopt(&self, share: PoolShare<D>, key: &PoolKey) {
        if let Some(demand) = share.demand {
            self.adopt_demand(demand);
        }
        let Some(mut connection) = share.idle.and_then(|moving| self.attach(moving)) else {
            return;
        };
        if connection.key == *key {
            // Later comparisons with this worker's copy are by pointer.
            connection.key = key.clone();
        }
        self.keep_or_close(connection);
    }

    /// Attaches a connection to this worker, counted as neither used nor idle.
    pub(crate) fn attach(&self, moving: MovingConnection<D>) -> Option<Connection<D>> {
        let attached = moving.0.convert(|(link, state)| {
            let link = link.attach(self.worker.chunks().clone())?;
            Ok(D::from_parts(link, state, &self.worker))
        });
        let mut connection = attached.ok()?;
        let now = self.worker.ticker().now();
        // This worker's clock may be behind that of the previous worker.
        connection.born = connection.born.min(now);
        (connection.last_used, connection.last_heard) = (now, now);
        Some(Box::new(connection))
    }
}
