//! The slot that every connection owns: its permits under its row's `max_connections` and under the
//! limits of `pgsql_pools`.

use std::ops::Deref;
use std::sync::Arc;

use super::permits::{Limit, Permit};
use crate::pool::{Dialect, Pool, PoolKey, ServerRow};

/// The right to have one connection to a row's server. Derefs to the row. Dropping the slot passes
/// each of its permits to the first waiter, or frees it.
#[derive(Debug)]
pub(crate) struct Slot {
    row: Arc<ServerRow>,
    pub(crate) of_row: Permit,
    /// The permits under the limits of `pgsql_pools`, narrowest first; empty if there are none.
    pub(crate) permits: Vec<Permit>,
}

impl Slot {
    /// Takes a free slot of the row, unless sessions are queued for one.
    pub(crate) fn take(row: &Arc<ServerRow>) -> Option<Self> {
        Permit::take(&row.slots).map(|permit| Self::new(row, permit))
    }

    /// A slot for a permit of the row's own limit.
    pub(crate) fn new(row: &Arc<ServerRow>, of_row: Permit) -> Self {
        Self {
            row: Arc::clone(row),
            of_row,
            permits: Vec::new(),
        }
    }

    /// Sets the kind under which the queues count this slot's connection.
    pub(crate) fn assign(&mut self, kind: Option<u64>) {
        self.of_row.assign(kind);
        for permit in &mut self.permits {
            permit.assign(kind);
        }
    }

    /// The limits that the slot counts against, widest first.
    pub(crate) fn limits(&self) -> impl Iterator<Item = &Arc<Limit>> {
        let narrower = self.permits.iter().rev().map(|permit| &permit.limit);
        std::iter::once(&self.of_row.limit).chain(narrower)
    }

    /// Whether a session waits at any of the slot's limits.
    pub(crate) fn is_wanted(&self) -> bool {
        self.limits().any(|limit| limit.has_waiters())
    }

    /// Records under the limits of `pgsql_pools` that the connection is idle on `worker`.
    pub(crate) fn note_idle(&self, worker: usize) {
        for permit in &self.permits {
            permit.limit.note_idle(worker);
        }
    }

    /// Keeps the permit of `limit`, and gives up the others.
    pub(crate) fn into_permit(mut self, limit: &Arc<Limit>) -> Permit {
        let is_meant = |permit: &Permit| Arc::ptr_eq(&permit.limit, limit);
        match self.permits.iter().position(is_meant) {
            Some(at) => self.permits.remove(at),
            None => self.of_row,
        }
    }
}

impl<D: Dialect> Pool<D> {
    /// Takes a free slot of `row` with all permits that `key` needs, without waiting.
    pub(crate) fn take_slot(&self, row: &Arc<ServerRow>, key: &PoolKey) -> Option<Slot> {
        let mut slot = Slot::take(row)?;
        let taken = self.limits().take(key, row.hostgroup(), &mut slot.permits);
        taken.ok().map(|()| slot)
    }
}

impl Deref for Slot {
    type Target = Arc<ServerRow>;

    fn deref(&self) -> &Arc<ServerRow> {
        &self.row
    }
}
