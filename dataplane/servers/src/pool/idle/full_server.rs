//! Chooses the idle connections that go back to a server that has too many.
//!
//! Another program may take each place that the node frees. Then the waiter gains nothing, and the
//! sessions that used the connection fail too. So their last connection closes only while the node
//! gets back the places that it frees.

use std::sync::atomic::Ordering;

use super::Closing;
use crate::full_servers::Refused;
use crate::pool::connection::ServerConnection;
use crate::pool::{Dialect, Pool, PoolKey};

impl<D: Dialect> Pool<D> {
    /// Whether `idle` must close because its server has refused a login. Records that it does.
    pub(super) fn yields_to_full_server(
        &self,
        idle: &ServerConnection<D>,
        closing: &Closing,
        has_client: &dyn Fn(&PoolKey) -> bool,
    ) -> bool {
        let (row, now) = (&idle.slot, self.worker.ticker().now());
        let Some(refusal) = self.worker.dialer.full_servers.refused_since(
            idle.refusals_before,
            (D::PROTOCOL, row.address()),
            idle.key.parts(),
        ) else {
            return false;
        };
        let of_row = closing.of_row(row);
        // The logins that are under way may all be refused.
        let logins = row.logins().saturating_sub(of_row);
        let yields = if closing.left_like(idle) > 1 + u64::from(logins) {
            true
        } else if refusal.who == Refused::Node {
            false
        } else if refusal.is_own_limit || !idle.is_in_use(now) {
            row.overflow.has_waiters() || self.waiters_of_others(idle) > 0
        } else {
            let waiters = self.waiters_of_others(idle);
            // The first place is freed without evidence, so it must not be the node's only one.
            let may_risk = u64::from(of_row) < waiters
                && row.slots.held().saturating_sub(of_row + logins) > 1
                && row.place_freed_at.load(Ordering::Relaxed) >= now;
            waiters > 0 && (may_risk || !has_client(&idle.key))
        };
        if yields {
            row.place_freed_at.fetch_min(now, Ordering::Relaxed);
        }
        yields
    }

    /// The requests that the server of `idle` has refused, in the queues that have one with another
    /// key. A request with the same key takes the connection at its next attempt, in any hostgroup.
    fn waiters_of_others(&self, idle: &ServerConnection<D>) -> u64 {
        let candidates = self.worker.candidates();
        let rows = candidates.all(D::PROTOCOL).iter().map(|it| &it.row);
        rows.filter(|row| row.peer == idle.slot.peer)
            .filter(|row| {
                (row.overflow).with_queue(|queue| queue.waits_for_other_than(idle.key.hash()))
            })
            .map(|row| row.overflow.queued())
            .sum()
    }
}
