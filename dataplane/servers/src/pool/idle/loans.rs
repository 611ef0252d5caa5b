//! Lends a connection of any user for a query of the node's own.

use std::rc::Rc;

use quorumsql_config::ServerAddress;
use tokio::sync::oneshot;

use crate::pool::limits::wait::Connection;
use crate::pool::{Dialect, Pool, PooledConnection};

/// A request for the next released connection to a database.
pub(crate) struct Borrower<D: Dialect> {
    address: ServerAddress,
    database: String,
    loan: oneshot::Sender<Connection<D>>,
}

fn leads_to<D: Dialect>(
    connection: &Connection<D>,
    address: &ServerAddress,
    database: &str,
) -> bool {
    connection.key.parts().database == database
        && connection.slot.address() == address
        && !connection.has_stale_address()
}

impl<D: Dialect> Pool<D> {
    /// Takes an idle connection to `database` at `address`, or else one that is released before `given_up`.
    /// A busy pool has no idle connection. [`PooledConnection::end_loan`] gives it back.
    pub(crate) async fn borrow(
        self: &Rc<Self>,
        address: &ServerAddress,
        database: &str,
        given_up: impl Future,
    ) -> Option<PooledConnection<D>> {
        let mut found = self.take_idle_by(|lists| {
            lists.pop_last(|idle| leads_to(idle, address, database) && idle.is_alive())
        });
        if found.is_none() {
            let (loan, released) = oneshot::channel();
            self.borrowers.borrow_mut().push(Borrower {
                address: address.clone(),
                database: database.into(),
                loan,
            });
            tokio::select! {
                biased;
                released = released => found = released.ok(),
                _ = given_up => {}
            }
            self.borrowers
                .borrow_mut()
                .retain(|it| !it.loan.is_closed());
        }
        let found = found?;
        let last_used = found.last_used;
        let mut lent = PooledConnection::new(Rc::clone(self), Rc::default(), found);
        lent.connection.as_mut()?.last_used = last_used;
        Some(lent)
    }

    /// Returns the connection unless a borrower takes it.
    #[cold]
    pub(crate) fn lend(&self, connection: Connection<D>) -> Option<Connection<D>> {
        let mut borrowers = self.borrowers.borrow_mut();
        match borrowers
            .iter()
            .position(|it| leads_to(&connection, &it.address, &it.database))
        {
            Some(at) => borrowers.swap_remove(at).loan.send(connection).err(),
            None => Some(connection),
        }
    }
}
