//! Lends a client's connection for a query of the node's own.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{Protocol, ServerAddress};
use tokio::sync::oneshot;

use crate::pool::connection::ServerConnection;
use crate::pool::limits::wait::Connection;
use crate::pool::{Dialect, Pool, PooledConnection};

/// How long a second connection may take to answer its ping. The callers' own limits, one second or
/// more, must leave time for a login.
const SECOND_PING_LIMIT: Duration = Duration::from_millis(500);

/// The connections that can serve a borrower.
#[derive(Clone)]
pub(crate) struct Lender {
    pub(crate) address: ServerAddress,
    /// PostgreSQL: the database. MySQL: the user.
    pub(crate) scope: String,
}

/// A request for the next released connection of a lender.
pub(crate) struct Borrower<D: Dialect> {
    lender: Lender,
    loan: oneshot::Sender<Connection<D>>,
}

impl Lender {
    fn has<D: Dialect>(&self, connection: &ServerConnection<D>) -> bool {
        let key = connection.key.parts();
        let is_in_scope = match D::PROTOCOL {
            // Only a reset takes the borrower's settings off again.
            Protocol::Mysql => key.user == self.scope && D::is_reset_as_new(&connection.backend),
            Protocol::Pgsql => key.database == self.scope,
        };
        is_in_scope && *connection.slot.address() == self.address && !connection.has_stale_address()
    }
}

impl<D: Dialect> PooledConnection<D> {
    pub(crate) fn is_of(&self, lender: &Lender) -> bool {
        lender.has(self.inner())
    }

    /// Borrows a second connection with this one's server and key, for a command such as `KILL`: an
    /// idle one of this worker, or else a new one that then stays in the pool. Never queues, and
    /// yields `None` at a limit. [`Self::end_loan`] gives the connection back.
    pub fn borrow_second(&self) -> impl Future<Output = Option<Self>> + use<D> {
        let pool = Rc::clone(&self.pool);
        let row = Arc::clone(self.row());
        let key = self.inner().key.clone();
        let login = self.inner().login.clone();
        async move {
            let server = pool.server_for_login(&row, &key)?;
            let is_fit = |idle: &Connection<D>| idle.is_made_for(&server);
            let idle = pool.take_idle_by(|all| all.pop(row.server_id(), &server.tls, &key, is_fit));
            // A firewall may have dropped the connection silently. Find out before the command is
            // sent: an unanswered `KILL` could still arrive, so it cannot be repeated elsewhere.
            if let Some(idle) = idle.and_then(|idle| pool.review(idle))
                && let Some(second) = pool.on_loan(idle).ping_or_close(SECOND_PING_LIMIT).await
            {
                return Some(second);
            }
            let slot = pool.take_slot(&row, &key)?;
            let opened = pool.open(slot, &server, &key, &login, None).await.ok()?;
            Some(pool.on_loan(pool.review_opened(opened, &server)?))
        }
    }
}

impl<D: Dialect> Pool<D> {
    /// Wraps a connection that was idle, for the node's own commands. These do not update `last_used`:
    /// a connection that gets them regularly would otherwise never count as idle.
    pub(crate) fn on_loan(self: &Rc<Self>, idle: Connection<D>) -> PooledConnection<D> {
        let last_used = idle.last_used;
        let mut lent = PooledConnection::new(Rc::clone(self), Rc::default(), idle);
        lent.inner_mut().last_used = last_used;
        lent
    }

    /// Takes an idle connection of `lender`, or else one that is released before `given_up`. A busy
    /// pool has no idle connection. [`PooledConnection::end_loan`] gives it back.
    pub(crate) async fn borrow(
        self: &Rc<Self>,
        lender: &Lender,
        given_up: impl Future,
    ) -> Option<PooledConnection<D>> {
        let mut found =
            self.take_idle_by(|lists| lists.pop_last(|idle| lender.has(idle) && idle.is_alive()));
        if found.is_none() {
            let (loan, released) = oneshot::channel();
            self.borrowers.borrow_mut().push(Borrower {
                lender: lender.clone(),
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
        Some(self.on_loan(found?))
    }

    /// Returns the connection unless a borrower takes it.
    #[cold]
    pub(crate) fn lend(&self, connection: Connection<D>) -> Option<Connection<D>> {
        let mut borrowers = self.borrowers.borrow_mut();
        match borrowers.iter().position(|it| it.lender.has(&connection)) {
            Some(at) => borrowers.swap_remove(at).loan.send(connection).err(),
            None => Some(connection),
        }
    }
}
