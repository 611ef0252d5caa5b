//! Operators' commands that pause databases or retire their connections. A *retired* connection is
//! closed instead of being reused. Databases have the names that clients use.
//!
//! Neither slows down a statement's usual path. A pause retires the database's connections, so
//! clients find no idle one, and only the path that opens a connection checks for the pause. Code
//! that keeps a connection outside the pools holds a [`DatabaseUse`].

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorumsql_config::{HostgroupId, Paused, ReplicationPair};
use tokio::sync::Notify;

use super::cutovers::Cutovers;

/// Most databases whose last retirement is remembered. One more retires all connections.
const MAX_RETIRED: usize = 1024;

/// The paused databases of one protocol, and the retirements of their connections.
#[derive(Debug, Default)]
pub struct Gate {
    /// Counts retirements. A connection remembers the count at which it was opened.
    epoch: AtomicU64,
    changed_at: AtomicU64,
    /// The holds of cutovers, which `PAUSE` and `RESUME` leave alone.
    pub cutovers: Cutovers,
    state: Mutex<State>,
    /// Notified on each `PAUSE` and `RESUME`.
    changed: Notify,
}

/// Registers a connection to a database outside the pools. `PAUSE` returns only after this guard is
/// dropped, so the holder checks [`Self::is_paused`] before connecting, and closes its connection
/// when the database is paused.
#[derive(Debug)]
pub struct DatabaseUse {
    gate: Arc<Gate>,
    database: String,
}

impl DatabaseUse {
    pub(crate) fn database(&self) -> &str {
        &self.database
    }

    /// Whether an operator has paused the database.
    pub fn is_paused(&self) -> bool {
        self.gate.is_paused(&self.database)
    }
}

impl Clone for DatabaseUse {
    fn clone(&self) -> Self {
        self.gate.enter(&self.database)
    }
}

impl Drop for DatabaseUse {
    fn drop(&mut self) {
        let uses = &mut self.gate.state.lock().uses;
        match uses.get_mut(&self.database) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(uses.remove(&self.database)),
        }
    }
}

#[derive(Debug, Default)]
struct State {
    paused: Paused,
    /// The epoch that began when all connections were last retired.
    all_retired: u64,
    /// The epoch that began when each database's connections were last retired.
    retired: HashMap<String, u64>,
    /// The epoch that began when a cutover last retired each hostgroup's connections.
    retired_hostgroups: HashMap<HostgroupId, u64>,
    /// The number of [`DatabaseUse`]s by database.
    uses: HashMap<String, usize>,
}

impl Gate {
    #[inline]
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Relaxed)
    }

    /// The log index of the last configuration that began or ended a pause.
    #[inline]
    pub fn changed_at(&self) -> u64 {
        self.changed_at.load(Ordering::Relaxed)
    }

    /// The databases that are paused.
    pub fn paused(&self) -> Paused {
        self.state.lock().paused.clone()
    }

    /// Whether `database` is paused, by name or with all others.
    pub fn is_paused(&self, database: &str) -> bool {
        self.state.lock().paused.covers(database)
    }

    /// Waits until `database` is paused.
    pub(crate) async fn pause_begun(&self, database: &str) {
        self.wait_until(|| self.is_paused(database)).await;
    }

    /// Waits until `database` is not paused.
    pub async fn resumed(&self, database: &str) {
        self.wait_until(|| !self.is_paused(database)).await;
    }

    async fn wait_until(&self, condition: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if condition() {
                return;
            }
            changed.await;
        }
    }

    /// Registers a use of `database` outside the pools, until the guard is dropped.
    pub fn enter(self: &Arc<Self>, database: &str) -> DatabaseUse {
        *self.state.lock().uses.entry(database.into()).or_default() += 1;
        DatabaseUse {
            gate: Arc::clone(self),
            database: database.into(),
        }
    }

    /// Counts the [`DatabaseUse`]s of `database`, or of all databases for `None`.
    pub fn uses(&self, database: Option<&str>) -> usize {
        let uses = &self.state.lock().uses;
        match database {
            Some(name) => uses.get(name).copied().unwrap_or(0),
            None => uses.values().sum(),
        }
    }

    /// Applies the pauses of the configuration at the log `index`, and retires the connections of
    /// newly paused databases.
    pub(crate) fn follow(&self, paused: &Paused, index: u64) {
        let state = &mut *self.state.lock();
        if state.paused == *paused {
            return;
        }
        tracing::warn!(all = paused.all, databases = ?paused.databases, "PAUSE or RESUME: the paused databases have changed");
        let before = std::mem::replace(&mut state.paused, paused.clone());
        self.changed_at.store(index, Ordering::Relaxed);
        self.changed.notify_waiters();
        if paused.all && !before.all {
            self.retire_in(state, None);
        }
        for database in paused.databases.difference(&before.databases) {
            self.retire_in(state, Some(database));
        }
    }

    /// Retires the connections to `database` (to all databases for `None`), including those being
    /// opened: no further client gets them.
    pub fn retire(&self, database: Option<&str>) {
        self.retire_in(&mut self.state.lock(), database);
    }

    /// Like [`Self::retire`], for the connections of a failover domain.
    pub(super) fn retire_domain(&self, pair: ReplicationPair) {
        let retired = &mut self.state.lock().retired_hostgroups;
        let epoch = self.epoch.fetch_add(1, Ordering::Relaxed) + 1;
        retired.extend([(pair.writer, epoch), (pair.reader, epoch)]);
    }

    fn retire_in(&self, state: &mut State, database: Option<&str>) {
        let epoch = self.epoch.fetch_add(1, Ordering::Relaxed) + 1;
        match database.filter(|_| state.retired.len() < MAX_RETIRED) {
            Some(database) => drop(state.retired.insert(database.into(), epoch)),
            None => {
                state.retired.clear();
                state.all_retired = epoch;
            }
        }
    }

    /// Whether the connections to `database` in `hostgroup` were retired after `epoch`. If not,
    /// advances `epoch` to the current one, so that the connection skips this check next time.
    #[cold]
    pub(crate) fn has_retired(
        &self,
        epoch: &Cell<u64>,
        database: &str,
        hostgroup: HostgroupId,
    ) -> bool {
        let state = self.state.lock();
        let by_name = state.retired.get(database).copied().unwrap_or(0);
        let by_hostgroup = state.retired_hostgroups.get(&hostgroup).copied();
        let is_retired = by_name
            .max(by_hostgroup.unwrap_or(0))
            .max(state.all_retired)
            > epoch.get();
        if !is_retired {
            epoch.set(self.epoch());
        }
        is_retired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retirement_concerns_its_database_and_the_connections_from_before() {
        let gate = Gate::default();
        let shop = Cell::new(0);
        let blog = Cell::new(0);
        let has_retired =
            |epoch: &Cell<u64>, name: &str| gate.has_retired(epoch, name, HostgroupId(1));
        gate.retire(Some("shop"));
        assert!(has_retired(&shop, "shop") && !has_retired(&blog, "blog"));
        assert_eq!((shop.get(), blog.get()), (0, gate.epoch()));
        assert!(!has_retired(&Cell::new(gate.epoch()), "shop"));
        (0..MAX_RETIRED).for_each(|number| gate.retire(Some(&number.to_string())));
        assert!(has_retired(&shop, "shop") && has_retired(&blog, "blog"));
    }
}
