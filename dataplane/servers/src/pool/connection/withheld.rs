//! Connections that are kept from other sessions until a verdict on stored code clears them. The
//! pool neither swaps nor takes back such a connection, so a session that forgets one closes it.

use std::rc::Rc;
use std::time::Duration;

use quorumsql_observe::stats::CloseReason;

use crate::pool::{ConnectionRequest, Dialect, Holder, PooledConnection};

/// How long a server may take for a reset, or for the question before it.
const CLEAN_LIMIT: Duration = Duration::from_secs(5);

impl<D: Dialect> PooledConnection<D> {
    pub(crate) fn set_withheld(&mut self, is_withheld: bool) {
        self.inner_mut().is_withheld = is_withheld;
    }

    /// Stops recording the connection as the one that its session uses.
    pub(crate) fn detach(&mut self) {
        std::mem::take(&mut self.holder).clear();
    }

    /// Records a detached connection as the one that the session of `holder` uses.
    pub(crate) fn attach(mut self, holder: &Rc<Holder>) -> Self {
        self.holder = Rc::clone(holder);
        self.claim();
        self
    }

    /// Whether the pool could have offered this connection for `request`.
    pub(crate) fn serves(&self, request: &ConnectionRequest<'_, D>) -> bool {
        let candidates = self.pool.worker.candidates();
        let mut servers = candidates.of(D::PROTOCOL, request.hostgroup).iter();
        servers.any(|server| server.row.id == self.row().id && server.is_open())
            && self.is_current()
            && self.has_applied(request.since)
            && self.inner().key == *request.key
            && request.avoid.is_none_or(|avoid| avoid.row != self.row().id)
            && !self.pool.is_paused(request.key, request.hostgroup)
    }

    /// Whether a session that keeps the connection only as a precaution must give it up: another
    /// client waits, or the node wants no connections to this database or server.
    #[must_use]
    pub fn must_be_given_up(&self) -> bool {
        let hostgroup = self.hostgroup();
        self.is_wanted()
            || self.is_place_wanted()
            || !self.is_current()
            || self.pool.is_paused(&self.inner().key, hostgroup)
            || (self.pool.worker.rows.cutovers(D::PROTOCOL)).is_closing(hostgroup)
    }

    /// Whether the idle socket is still open.
    pub(crate) fn is_alive(&mut self) -> bool {
        self.inner_mut().is_alive()
    }

    /// Asks the server for session state. `None` if the connection must be closed.
    pub async fn shows_state(&mut self) -> Option<bool> {
        let ticker = self.pool.worker.ticker().clone();
        let question = Box::pin(D::shows_state(self));
        ticker.guard(CLEAN_LIMIT, question).await.ok()?
    }

    /// Resets the connection and gives it to other sessions. Closes it if the reset fails.
    pub async fn recycle(mut self) {
        let worker = Rc::clone(&self.pool.worker);
        let newest = worker.dialer.generation();
        worker.stats(D::PROTOCOL).resets.add(1);
        let reset = Box::pin(D::reset(&mut self));
        if !matches!(worker.ticker().guard(CLEAN_LIMIT, reset).await, Ok(true)) {
            return self.close(CloseReason::SessionState);
        }
        if let Some(born) = D::born_if_resettable(&mut self) {
            *born = newest;
        }
        self.set_withheld(false);
        self.release_to_others();
    }

    /// Makes a connection that no session needs fit for others, if a reset can do that.
    pub(crate) fn reset_or_close(self) {
        if D::is_reset_as_new(&self) {
            self.reset_for_others();
        } else {
            self.close(CloseReason::StoredCode);
        }
    }

    /// Whether this is its user's last connection to the server.
    pub(crate) fn is_last(&self) -> bool {
        self.row().server.usage(self.inner().key.hash()).connections <= 1
    }

    /// Whether closing the connection would help a waiter. A waiter at a full server may not get
    /// the place, so the last connection stays.
    pub(crate) fn is_place_wanted(&self) -> bool {
        let slot = &self.inner().slot;
        slot.is_wanted() || !slot.server.kinds_awaiting_place().is_empty() && !self.is_last()
    }
}
