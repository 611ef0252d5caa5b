//! A connection that stays out of the pool for a moment, in case its last session needs it next.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::time::Duration;

use quorumsql_io::driver;

use super::PooledConnection;
use crate::pool::{ConnectionRequest, Dialect};

/// A session's claim on such a connection. The connection returns to the pool in time, whatever
/// becomes of the session.
pub struct BriefClaim<D: Dialect>(Option<Weak<RefCell<Option<PooledConnection<D>>>>>);

impl<D: Dialect> Default for BriefClaim<D> {
    fn default() -> Self {
        Self(None)
    }
}

impl<D: Dialect> BriefClaim<D> {
    /// Keeps a `connection` that could be released, for at most `limit`.
    pub fn keep(&mut self, mut connection: PooledConnection<D>, limit: Duration) {
        self.release();
        connection.detach();
        let place = Rc::new(RefCell::new(Some(connection)));
        self.0 = Some(Rc::downgrade(&place));
        driver::spawn(async move {
            driver::sleep(limit).await;
            place.take().into_iter().for_each(PooledConnection::release);
        });
    }

    #[inline]
    fn take_any(&mut self) -> Option<PooledConnection<D>> {
        self.0.take()?.upgrade()?.take()
    }

    /// The connection, if it is still kept and can serve `request`. Otherwise it is released.
    pub fn take(&mut self, request: &ConnectionRequest<'_, D>) -> Option<PooledConnection<D>> {
        let mut connection = self.take_any()?;
        if connection.is_alive()
            && connection.serves(request)
            && D::fits(&connection, request.login)
        {
            return Some(connection.attach(request.holder));
        }
        connection.release();
        None
    }

    /// See [`PooledConnection::is_turn_over`].
    #[inline]
    pub fn is_turn_over(&self) -> bool {
        let place = self.0.as_ref().and_then(Weak::upgrade);
        place.is_some_and(|place| place.borrow().iter().any(PooledConnection::is_turn_over))
    }

    /// Releases the connection now.
    #[inline]
    pub fn release(&mut self) {
        if let Some(connection) = self.take_any() {
            connection.release();
        }
    }
}
