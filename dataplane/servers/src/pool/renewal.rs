//! Opens the successor of a connection that must not close without one.
//!
//! The rules of `closing` ask for a renewal each time they see such a connection, and each sweep
//! starts at most one for a row and key. During a rotation the login reaches the server only when
//! [`crate::passwords`] allows it.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::Server;
use quorumsql_io::driver;
use quorumsql_observe::stats::CloseReason;

use super::closing::rules::{Decision, decide};
use super::connection::ServerConnection;
use super::limits::wait::Connection;
use super::{Dialect, Pool, PoolKey, ServerRow};
use crate::passwords::{PasswordState, ServerUser};

/// By the id of the row and the hash of the key; `None` while the renewal runs.
pub(super) type Renewals<D> = HashMap<(u64, u64), Option<Renewal<D>>>;

pub(super) struct Renewal<D: Dialect> {
    row: Arc<ServerRow>,
    key: PoolKey,
    login: D::Login,
    /// Passes to the successor, so that an unused pool still empties.
    last_used: u64,
}

impl<D: Dialect> Pool<D> {
    #[cold]
    pub(super) fn request_renewal(&self, connection: &ServerConnection<D>) {
        let id = (connection.slot.id, connection.key.hash());
        self.renewals.borrow_mut().entry(id).or_insert_with(|| {
            Some(Renewal {
                row: Arc::clone(&connection.slot),
                key: connection.key.clone(),
                login: connection.login.clone(),
                last_used: connection.last_used,
            })
        });
    }

    pub(super) fn start_renewals(self: &Rc<Self>) {
        for (&id, renewal) in self.renewals.borrow_mut().iter_mut() {
            if let Some(renewal) = renewal.take() {
                let pool = Rc::clone(self);
                driver::spawn(async move {
                    if let Some(successor) = Box::pin(pool.open_successor(&renewal)).await {
                        pool.give_back(successor);
                    }
                    pool.renewals.borrow_mut().remove(&id);
                });
            }
        }
    }

    async fn open_successor(&self, renewal: &Renewal<D>) -> Option<Connection<D>> {
        let Renewal {
            row, key, login, ..
        } = renewal;
        let server = self.server_for_login(row, key)?;
        let epoch = self.worker.rows.epoch(D::PROTOCOL);

        let mut slot = self.take_slot(row, key);
        let mut ready = None;
        if slot.is_none() {
            // The pool is at its limit. Log in first, because only that lets the old connection
            // close, and then take the old one's slot.
            let mut backend = self.dial(row, &server, key, login).await.ok()?;
            let too_old = Decision::Close(CloseReason::MaxAge);
            self.close_idle_if(CloseReason::MaxAge, |idle| {
                idle.key == *key && decide(&self.facts(idle)) == too_old
            });
            slot = self.take_slot(row, key);
            if slot.is_none() {
                D::link(&mut backend).send_bytes(D::quit_message());
            }
            ready = Some(backend);
        }
        let mut successor = self.open(slot?, &server, key, login, ready).await.ok()?;
        // A retirement during an early login must count for the successor too.
        successor.epoch.set(epoch);
        successor.last_used = renewal.last_used;
        self.review_opened(successor, &server)
    }

    /// The settings of `row`, if the pool may now open a connection with `key` there.
    pub(super) fn server_for_login(&self, row: &ServerRow, key: &PoolKey) -> Option<Arc<Server>> {
        let candidates = self.worker.candidates();
        let candidate = candidates.of_row(row)?;
        let may_log_in = candidate.takes_work() && !self.is_paused(key, row.hostgroup());
        may_log_in.then(|| Arc::clone(&candidate.server))
    }

    /// `None` unless the login's password comes from a `password_ref`.
    pub(super) fn password_state(
        &self,
        server: &Server,
        key: &PoolKey,
        login: &D::Login,
    ) -> Option<Arc<PasswordState>> {
        let reference = D::reference(login)?;
        let account = ServerUser {
            address: server.address.clone(),
            user: key.parts().user.clone(),
        };
        self.worker.dialer.passwords.state_of(reference, &account)
    }
}
