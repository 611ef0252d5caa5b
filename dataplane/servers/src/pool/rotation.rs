//! Carries the connections of a referenced password through a rotation.
//!
//! Only a login shows that the server's password has changed. So a connection that reaches its age
//! stays until another login has ended, and asks for one: a *renewal*. If the server refuses that
//! login, the connections stay, and the sessions of all workers queue for them. Renewals then go on
//! at each sweep, but reach the server only when [`crate::passwords`] allows it.
//!
//! Without a reference, only a user's last connection waits for a renewal, and only while it is in
//! use: a server that other programs have filled would not replace it.

use std::cell::Cell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorumsql_config::Server;
use quorumsql_io::driver;

use super::acquire::offer::Offer;
use super::acquire::search::Event;
use super::connection::ServerConnection;
use super::limits::slots::Slot;
use super::{ConnectionRequest, Dialect, Limit, Pool, PoolKey, ServerRow};
use crate::passwords::{Health, ServerUser, Standing};

/// The ticks for which a request queues before it picks a server again.
const QUEUE_TICKS: u64 = 10;
/// The ticks after its last use for which a connection counts as being in use.
const IN_USE_TICKS: u64 = 100;

/// The part of a connection that has logged in with a reference.
pub(crate) struct Referenced {
    standing: Arc<Standing>,
    _counted: Arc<()>,
    /// [`Standing::logins`] when the connection was first found too old.
    aged_at: Cell<Option<u64>>,
}

/// By the id of the row and the hash of the key; `None` while the renewal runs.
pub(super) type Renewals<D> = HashMap<(u64, u64), Option<Renewal<D>>>;

pub(super) struct Renewal<D: Dialect> {
    row: Arc<ServerRow>,
    key: PoolKey,
    login: D::Login,
    /// Passes to the new connection, so that an unused pool still empties.
    last_used: u64,
}

impl Referenced {
    pub(super) fn new(standing: Arc<Standing>) -> Box<Self> {
        Box::new(Self {
            _counted: Arc::clone(&standing.connections),
            standing,
            aged_at: Cell::new(None),
        })
    }
}

impl<D: Dialect> ServerConnection<D> {
    /// A queue of requests whose logins the server refuses, for their password or because it is full.
    #[inline]
    pub(super) fn refused_queue(&self) -> Option<&Arc<Limit>> {
        match &self.referenced {
            Some(own) if own.standing.queue.has_waiters() => Some(&own.standing.queue),
            _ => self
                .slot
                .overflow
                .has_waiters()
                .then_some(&self.slot.overflow),
        }
    }

    /// Whether a session waits for the connection or its slot.
    pub(super) fn is_wanted(&self) -> bool {
        self.slot.is_wanted() || self.refused_queue().is_some()
    }

    /// Whether the user has no other connection to the server. The logins that are under way may all
    /// be refused.
    pub(super) fn is_last(&self) -> bool {
        let row = &self.slot;
        row.slots.connections(self.key.hash()) <= 1 + u64::from(row.logins())
    }

    pub(super) fn is_in_use(&self, now: u64) -> bool {
        now < self.last_used + IN_USE_TICKS
    }
}

impl<D: Dialect> Pool<D> {
    /// `None` unless the login has a reference.
    pub(super) fn standing(
        &self,
        server: &Server,
        key: &PoolKey,
        login: &D::Login,
    ) -> Option<Arc<Standing>> {
        let reference = D::reference(login)?;
        let (address, user) = (server.address.clone(), key.parts().user.clone());
        (self.worker.dialer.passwords).standing(reference, &ServerUser { address, user })
    }

    /// The standing of the request's reference, if only its open connections can serve.
    pub(super) fn rotation(
        &self,
        server: &Server,
        request: &ConnectionRequest<'_, D>,
    ) -> Option<Arc<Standing>> {
        let standing = self.standing(server, request.key, request.login);
        standing.filter(|it| it.health() == Health::Rotating && it.has_connections())
    }

    /// Whether the connection must close for its age, or because a rotation has failed. Asks for a
    /// renewal if that keeps it open.
    #[inline]
    pub(super) fn has_expired(&self, connection: &ServerConnection<D>, now: u64) -> bool {
        let is_too_old = connection.is_too_old(now, self.max_age.get());
        let Some(own) = &connection.referenced else {
            return is_too_old && !self.awaits_successor(connection, now);
        };
        // A login sets the health before it is counted, so read them the other way round.
        let logins = own.standing.logins();
        match own.standing.health() {
            Health::Refused => return true,
            Health::Working if !is_too_old => return false,
            Health::Working if own.aged_at.get().is_some_and(|at| at < logins) => return true,
            Health::Working | Health::Rotating => {}
        }
        own.aged_at.set(is_too_old.then_some(logins));
        self.ask_for_renewal(connection);
        false
    }

    /// Whether a connection that is too old stays, because it is its user's last one and the server
    /// has judged no login since it became too old. Asks for a renewal if so.
    #[cold]
    fn awaits_successor(&self, connection: &ServerConnection<D>, now: u64) -> bool {
        let judged_at = connection.slot.login_judged_at.load(Ordering::Relaxed);
        let stays = connection.is_in_use(now)
            && !connection.is_too_old(judged_at, self.max_age.get())
            && connection.is_last();
        if stays {
            self.ask_for_renewal(connection);
        }
        stays
    }

    #[cold]
    fn ask_for_renewal(&self, connection: &ServerConnection<D>) {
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
                    Box::pin(pool.renew(renewal)).await;
                    pool.renewals.borrow_mut().remove(&id);
                });
            }
        }
    }

    /// Opens a connection. In a full pool, logs in first, and then takes the slot of an old one.
    async fn renew(
        &self,
        Renewal {
            row,
            key,
            login,
            last_used,
        }: Renewal<D>,
    ) {
        let server = (self.worker.candidates().all(D::PROTOCOL).iter())
            .find(|it| it.row.id == row.id && it.takes_work())
            .map(|it| Arc::clone(&it.server));
        let Some(server) = server.filter(|_| !self.is_paused(&key, row.hostgroup())) else {
            return;
        };
        let config = self.worker.config();
        let variables = config.variables(D::PROTOCOL);
        let take_slot = || {
            let mut slot = Slot::take(&row)?;
            let taken = self
                .limits()
                .take(&key, server.hostgroup, &mut slot.permits);
            taken.ok().map(|()| slot)
        };
        let (mut slot, mut ready, epoch) = (take_slot(), None, self.worker.rows.epoch(D::PROTOCOL));
        if slot.is_none()
            && let Ok(mut backend) = self.dial(&row, &server, &key, &login, variables).await
        {
            let now = self.worker.ticker().now();
            for old in self.take_all_idle(|idle| idle.key == key && self.has_expired(idle, now)) {
                old.close();
            }
            slot = take_slot();
            if slot.is_none() {
                D::link(&mut backend).send_bytes(D::quit_message());
            }
            ready = Some(backend);
        }
        let Some(slot) = slot else {
            return;
        };
        let opening = self.open_or_adopt(ready, slot, &server, &key, &login, variables);
        let Ok(mut opened) = opening.await else {
            return;
        };
        opened.epoch.set(epoch);
        opened.last_used = last_used;
        if self.keeps_opened(&opened, &server) && D::evidence(&mut opened.backend).judge().is_ok() {
            self.give_back(opened);
        } else {
            opened.close();
        }
    }

    /// Waits for a connection that any worker has to the server of `row`.
    pub(super) async fn await_working(
        &self,
        standing: &Standing,
        row: &ServerRow,
        server: &Arc<Server>,
        request: &ConnectionRequest<'_, D>,
    ) -> Event<D> {
        let rows = (self.worker.candidates().all(D::PROTOCOL).iter())
            .filter(|it| it.row.peer == row.peer)
            .map(|it| (it.row.id, Arc::clone(server)))
            .collect();
        let ticker = self.worker.ticker();
        let end = ticker.now() + QUEUE_TICKS;
        let is_over = async {
            while ticker.now() < end && standing.health() == Health::Rotating {
                ticker.next_tick().await;
            }
        };
        let event = tokio::select! {
            biased;
            event = self.wait_for_open(&standing.queue, rows, request) => event,
            () = is_over => Event::Woken,
        };
        match event {
            // The next pick moves the connection to the request's hostgroup.
            Event::Offered(Offer::Connection(other)) if other.slot.id != row.id => {
                self.worker.row_cells(&other.slot).free.add(1);
                self.keep_idle(other);
                Event::Woken
            }
            event => event,
        }
    }
}
