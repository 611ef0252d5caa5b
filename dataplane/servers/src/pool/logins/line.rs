//! Serves requests in order of arrival while connections are being opened for them.
//!
//! A login can take a busy server a second, in which a connection that is already open serves
//! hundreds of statements. So a request that opens a connection also stands in its worker's *line*,
//! and takes a released connection if that comes first. A login that has begun then continues as a
//! *background login*. A later request gives up its slot and waits for such a login instead of
//! starting another, so the pool does not grow beyond the number of requests.
//!
//! A login also continues if its request is cancelled. Otherwise clients whose deadline is shorter
//! than a login would never fill an empty pool.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Poll, Waker};

use quorumsql_config::Server;
use quorumsql_io::driver;
use tokio::sync::OwnedSemaphorePermit;

use super::pacing::LONGEST_WAIT;
use crate::passwords::PasswordStatus;
use crate::pool::key::PoolKey;
use crate::pool::limits::slots::Slot;
use crate::pool::limits::wait::{Connection, Requirements};
use crate::pool::rows::row::ServerRow;
use crate::pool::{ConnectError, ConnectionRequest, Dialect, Pool};

type Attempt<D> = Pin<Box<dyn Future<Output = Result<Connection<D>, ConnectError>>>>;

/// One worker's requests that wait for logins, and the logins that have outlasted their requests.
/// The line has at most one request of each session, and each background login holds a slot.
pub(crate) struct Line<D: Dialect> {
    /// In order of arrival.
    waiters: VecDeque<Rc<Waiter<D>>>,
    background: Vec<Rc<BackgroundLogin<D>>>,
}

struct Waiter<D: Dialect> {
    requirements: Requirements<D>,
    granted: Cell<Option<Connection<D>>>,
    /// Whether the awaited background login has opened a connection that fits; set at its end.
    login_fitted: Cell<Option<bool>>,
    waker: Cell<Option<Waker>>,
}

struct BackgroundLogin<D: Dialect> {
    row: Arc<ServerRow>,
    key: PoolKey,
    /// The request that waits for this login instead of starting its own.
    claimant: RefCell<Weak<Waiter<D>>>,
}

/// A request's own login. Dropping it before its end makes it a background login.
struct BegunLogin<D: Dialect> {
    pool: Rc<Pool<D>>,
    row: Arc<ServerRow>,
    server: Arc<Server>,
    key: PoolKey,
    /// `None` once the login has ended.
    attempt: Option<Attempt<D>>,
    turn: Option<OwnedSemaphorePermit>,
}

impl<D: Dialect> Drop for BegunLogin<D> {
    fn drop(&mut self) {
        let Some(attempt) = self.attempt.take() else {
            return;
        };
        let background = Rc::new(BackgroundLogin {
            row: Arc::clone(&self.row),
            key: self.key.clone(),
            claimant: RefCell::default(),
        });
        (self.pool.line.borrow_mut().background).push(Rc::clone(&background));
        let finish = Rc::clone(&self.pool).finish(attempt, background, Arc::clone(&self.server));
        let turn = self.turn.take();
        driver::spawn(async move {
            finish.await;
            drop(turn);
        });
    }
}

/// The outcome of a request's turn to log in.
pub(crate) enum Opened<D: Dialect> {
    /// The result of the request's own login.
    New(Result<Connection<D>, ConnectError>),
    /// The request goes on without its login: with a released connection, or to pick again.
    Without(Option<Connection<D>>),
}

/// A place in the line. Dropping it passes on a connection that was granted and not taken.
pub(crate) struct Place<'a, D: Dialect> {
    pool: &'a Pool<D>,
    /// The id of the row whose connections the request waits for.
    pub(crate) row: u64,
    waiter: Rc<Waiter<D>>,
}

impl<D: Dialect> Default for Line<D> {
    fn default() -> Self {
        Self {
            waiters: VecDeque::new(),
            background: Vec::new(),
        }
    }
}

impl<D: Dialect> Line<D> {
    /// The oldest background login for `key` at `row` that no request waits for.
    fn unclaimed(&self, row: u64, key: &PoolKey) -> Option<&Rc<BackgroundLogin<D>>> {
        self.background.iter().find(|background| {
            background.row.id == row
                && background.key == *key
                && background.claimant.borrow().strong_count() == 0
        })
    }
}

impl<D: Dialect> Waiter<D> {
    /// Waits for a connection, or with `None` for the end of the awaited background login.
    async fn next_grant(&self) -> Option<Connection<D>> {
        poll_fn(|cx| {
            let granted = self.granted.take();
            if granted.is_some() || self.login_fitted.get().is_some() {
                return Poll::Ready(granted);
            }
            self.waker.set(Some(cx.waker().clone()));
            Poll::Pending
        })
        .await
    }

    fn wake(&self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

impl<D: Dialect> Place<'_, D> {
    /// Waits for a released connection.
    pub(crate) async fn released(&self) -> Option<Connection<D>> {
        self.waiter.next_grant().await
    }

    /// Waits for a background login for `key`, or for a released connection if that comes first.
    /// Returns `None` if the login fails or its connection does not fit.
    pub(crate) async fn await_background_login(&self, key: &PoolKey) -> Option<Connection<D>> {
        loop {
            let claimant = Rc::downgrade(&self.waiter);
            (self.pool.line.borrow().unclaimed(self.row, key)?.claimant).replace(claimant);
            let granted = self.released().await;
            // A connection that fitted went to an earlier request, which may have left its login.
            if granted.is_some() || self.waiter.login_fitted.take() == Some(false) {
                return granted;
            }
        }
    }
}

impl<D: Dialect> Drop for Place<'_, D> {
    fn drop(&mut self) {
        let is_other = |other: &Rc<Waiter<D>>| !Rc::ptr_eq(other, &self.waiter);
        self.pool.line.borrow_mut().waiters.retain(is_other);
        if let Some(connection) = self.waiter.granted.take() {
            self.pool.give_back(connection);
        }
    }
}

impl<D: Dialect> Pool<D> {
    /// Whether a login for `key` at `row` is in progress that no request waits for.
    pub(crate) fn has_background_login(&self, row: &ServerRow, key: &PoolKey) -> bool {
        self.line.borrow().unclaimed(row.id, key).is_some()
    }

    /// Waits for a login under `slot`, or for a released connection if that comes first.
    pub(crate) async fn open_in_turn(
        self: &Rc<Self>,
        slot: Slot,
        server: &Arc<Server>,
        place: Place<'_, D>,
        request: &ConnectionRequest<'_, D>,
    ) -> Opened<D> {
        let row = Arc::clone(&slot);
        let was_shunned = row.health.is_shunned();
        let turn = tokio::select! {
            biased;
            // Give up a login that has not begun, which would delay other users' logins.
            Some(connection) = place.released() => return Opened::Without(Some(connection)),
            turn = self.pacing.turn(row.id) => turn,
        };
        // The logins ahead have failed, so another server is the better choice.
        if !was_shunned && row.health.is_shunned() {
            return Opened::Without(None);
        }
        // No connection can be replaced while its password is being rotated.
        let password = self.password_state(server, request.key, request.login);
        if password.is_none_or(|password| password.status() != PasswordStatus::Rotating) {
            self.close_replaced(&row, server, request);
        }
        let mut begun = BegunLogin {
            pool: Rc::clone(self),
            row,
            server: Arc::clone(server),
            key: request.key.clone(),
            attempt: None,
            turn,
        };
        let attempt = begun.attempt.insert(self.attempt(slot, server, request));
        let opened = loop {
            tokio::select! {
                biased;
                opened = &mut *attempt => break opened,
                Some(connection) = place.released() => return Opened::Without(Some(connection)),
                () = driver::sleep(LONGEST_WAIT), if begun.turn.is_some() => begun.turn = None,
            }
        };
        begun.attempt = None;
        Opened::New(opened)
    }

    /// A place in the line for a request that may not log in now. Without one, later requests would
    /// take every released connection.
    pub(crate) fn stand_by(
        &self,
        row: &ServerRow,
        server: &Arc<Server>,
        request: &ConnectionRequest<'_, D>,
    ) -> Option<Place<'_, D>> {
        // Each release searches the line, so the clients of a dead server stay out of it.
        let is_in_use = self.worker.row_cells(row).used.get() > 0;
        is_in_use.then(|| self.join_line(None, row, server, request))
    }

    /// Joins the line for the connections of `row`, unless `kept` is a place there already.
    pub(crate) fn join_line<'p>(
        &'p self,
        kept: Option<Place<'p, D>>,
        row: &ServerRow,
        server: &Arc<Server>,
        request: &ConnectionRequest<'_, D>,
    ) -> Place<'p, D> {
        if let Some(kept) = kept.filter(|kept| kept.row == row.id) {
            return kept;
        }
        let waiter = Rc::new(Waiter {
            requirements: Requirements::new(vec![(row.id, Arc::clone(server))], request),
            granted: Cell::new(None),
            login_fitted: Cell::new(None),
            waker: Cell::new(None),
        });
        self.line.borrow_mut().waiters.push_back(Rc::clone(&waiter));
        Place {
            pool: self,
            row: row.id,
            waiter,
        }
    }

    /// A login that borrows nothing, so that it can outlast its request.
    pub(crate) fn attempt(
        self: &Rc<Self>,
        slot: Slot,
        server: &Arc<Server>,
        request: &ConnectionRequest<'_, D>,
    ) -> Attempt<D> {
        let pool = Rc::clone(self);
        let server = Arc::clone(server);
        let key = request.key.clone();
        let login = request.login.clone();
        Box::pin(async move { pool.open(slot, &server, &key, &login, None).await })
    }

    /// Completes a background login, and gives its connection to the pool.
    async fn finish(
        self: Rc<Self>,
        attempt: Attempt<D>,
        background: Rc<BackgroundLogin<D>>,
        server: Arc<Server>,
    ) {
        let opened = tokio::select! {
            biased;
            () = self.out_of_service(&background.row) => None,
            opened = attempt => opened.ok(),
        };
        (self.line.borrow_mut().background).retain(|other| !Rc::ptr_eq(other, &background));
        let opened = opened.and_then(|opened| self.review_opened(opened, &server));
        let claimant = background.claimant.take().upgrade();
        if let Some(claimant) = &claimant {
            let fits = |opened: &Connection<D>| claimant.requirements.are_met_by(opened);
            (claimant.login_fitted).set(Some(opened.as_ref().is_some_and(fits)));
        }
        if let Some(opened) = opened {
            self.give_back(opened);
        }
        // Wake the claimant last, so that an earlier request which got the connection has left its
        // own login to claim.
        if let Some(claimant) = claimant {
            claimant.wake();
        }
    }

    /// Gives a free connection to the first request in line that it fits, or else returns it.
    #[inline]
    pub(crate) fn serve_line(&self, connection: Connection<D>) -> Option<Connection<D>> {
        let line = &mut self.line.borrow_mut().waiters;
        let fits = |waiter: &Rc<Waiter<D>>| waiter.requirements.are_met_by(&connection);
        let Some(waiter) = line.iter().position(fits).and_then(|at| line.remove(at)) else {
            return Some(connection);
        };
        waiter.granted.set(Some(connection));
        waiter.wake();
        None
    }
}
