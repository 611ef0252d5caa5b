//! Closes idle connections to a PostgreSQL database that someone drops, renames or copies directly on
//! the server.
//!
//! Such a command locks the database, and then waits 5 s for its connections to end
//! (`CountOtherDBBackends` in procarray.c). So one idle connection to each server looks for these
//! locks. Only connections whose clients have all left do so, or are closed.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_io::driver;
use quorumsql_observe::stats::CloseReason;

use super::ticks;
use crate::pool::{Dialect, Pool, PoolKey};

/// A query for the OIDs of the databases that such a command has locked. 1262 is `pg_database`.
pub(crate) const CLAIMED_DATABASES: &str = "SELECT objid FROM pg_lock_status() \
    WHERE locktype = 'object' AND classid = 1262 AND mode IN ('ShareLock', 'AccessExclusiveLock')";
/// The time between two looks.
const INTERVAL: Duration = Duration::from_secs(2);
/// Clients that connect for each request leave their pool for shorter times than this.
const MIN_IDLE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Claims {
    /// The tick of the last look.
    checked: u64,
    /// The kinds of idle connections that have no client. Proving that again would visit every session.
    deserted: HashSet<u64>,
}

impl Claims {
    pub(crate) fn note_client(&mut self, key: &PoolKey) {
        self.deserted.remove(&key.hash());
    }
}

impl<D: Dialect> Pool<D> {
    pub(super) fn yield_claimed_databases(self: &Rc<Self>, has_client: &dyn Fn(&PoolKey) -> bool) {
        let now = self.worker.ticker().now();
        let mut claims = self.claims.borrow_mut();
        if D::PROTOCOL != Protocol::Pgsql || now - claims.checked < ticks(INTERVAL) {
            return;
        }
        let mut servers = HashSet::new();
        let mut kinds = HashMap::new();
        let askers = self.take_all_idle(|idle| {
            let is_deserted = |kind: &u64| claims.deserted.contains(kind) || !has_client(&idle.key);
            now - idle.last_used >= ticks(MIN_IDLE)
                && *kinds.entry(idle.key.hash()).or_insert_with_key(is_deserted)
                && servers.insert(idle.slot.server_id())
        });
        kinds.retain(|_, is_deserted| *is_deserted);
        *claims = Claims {
            checked: now,
            deserted: kinds.into_keys().collect(),
        };
        drop(claims);
        for asker in askers {
            let pool = Rc::clone(self);
            let mut asker = self.on_loan(asker);
            driver::spawn(async move {
                let question = Box::pin(D::claimed_databases(&mut asker));
                let Ok(Some(claimed)) = pool.worker.ticker().guard(INTERVAL, question).await else {
                    return asker.close(CloseReason::Lost);
                };
                let server = asker.row().server_id();
                asker.end_loan();
                if !claimed.is_empty() {
                    pool.close_idle_if(CloseReason::DatabaseNeeded, |idle| {
                        idle.slot.server_id() == server
                            && pool.claims.borrow().deserted.contains(&idle.key.hash())
                            && claimed.contains(&idle.key.parts().database)
                    });
                }
            });
        }
    }
}
