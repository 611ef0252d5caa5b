//! The limits of `pgsql_pools`: on the connections of one user to one database (`pool_size`), of
//! one database, and of one user. All workers of a node count together.
//!
//! Each limit has its own queue, so sessions that wait at one delay no other user or database. While
//! any limit is set, each connection has a permit of all three kinds, also where there is no bound.
//! The counts are then right when an operator adds a bound.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorumsql_config::{ANY_NAME, HostgroupId, Pools};
use quorumsql_observe::stats::LimitRow;

use super::permits::{Limit, Permit};
use crate::pool::key::PoolKey;

/// Number of limits up to which unused ones are kept. Clients can name any number of databases.
const KEEP_UNUSED: usize = 1024;

/// The connections that one limit counts. A user is an account on the servers, and a database has
/// the name that clients use.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Scope {
    /// The connections of a user to a database.
    Pair(HostgroupId, String, String),
    /// The connections of all users to a database.
    Database(HostgroupId, String),
    /// The connections of a user, in all hostgroups.
    User(String),
}

/// The limits of one protocol on this node.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    is_on: AtomicBool,
    state: Mutex<LimitsState>,
}

#[derive(Debug, Default)]
struct LimitsState {
    pools: Arc<Pools>,
    all: HashMap<Scope, Arc<Limit>>,
    /// The size of `all` after unused limits were last removed.
    in_use: usize,
}

/// A limit that has no free permit.
pub(crate) struct FullLimit {
    pub(crate) scope: Scope,
    pub(crate) limit: Arc<Limit>,
}

impl Scope {
    /// The limit's column in `pgsql_pools`.
    pub(crate) fn column(&self) -> &'static str {
        match self {
            Self::Pair(..) => "pool_size",
            Self::Database(..) => "max_db_connections",
            Self::User(_) => "max_user_connections",
        }
    }

    /// Whether the limit counts a connection with `key` in `hostgroup`.
    pub(crate) fn counts(&self, key: &PoolKey, hostgroup: HostgroupId) -> bool {
        Self::all_of(key, hostgroup).contains(self)
    }

    /// The limits that count a connection, narrowest first.
    fn all_of(key: &PoolKey, hostgroup: HostgroupId) -> [Self; 3] {
        let user = &key.parts().user;
        let database = key.client().1;
        [
            Self::Pair(hostgroup, user.clone(), database.into()),
            Self::Database(hostgroup, database.into()),
            Self::User(user.clone()),
        ]
    }

    /// The limit and its reserve.
    fn size(&self, pools: &Pools) -> (u32, u32) {
        let (max, reserve) = match self {
            Self::Pair(_, user, database) => {
                let settings = pools.of(user, database);
                (settings.size, settings.reserve)
            }
            Self::Database(_, database) => (pools.of(ANY_NAME, database).database_limit, None),
            Self::User(user) => (pools.of(user, ANY_NAME).user_limit, None),
        };
        let max = max.filter(|max| *max > 0).unwrap_or(u32::MAX);
        (max, reserve.unwrap_or(0))
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pair(_, user, database) => {
                write!(
                    f,
                    "pool_size of user \"{user}\" and database \"{database}\""
                )
            }
            Self::Database(_, database) => {
                write!(f, "max_db_connections of database \"{database}\"")
            }
            Self::User(user) => write!(f, "max_user_connections of user \"{user}\""),
        }
    }
}

impl Limits {
    /// Whether any limit is set. Costs one atomic load.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Applies a new configuration, and serves the waiters for which it makes room.
    pub(crate) fn apply(&self, pools: &Arc<Pools>) {
        let mut state = self.state.lock();
        if Arc::ptr_eq(&state.pools, pools) {
            return;
        }
        state.pools = Arc::clone(pools);
        self.is_on.store(pools.has_limits(), Ordering::Relaxed);
        for (scope, limit) in &state.all {
            let (max, reserve) = scope.size(pools);
            limit.set_max(max, reserve);
            limit.serve_waiters();
        }
    }

    /// Completes `permits` for a new connection with `key`, or returns the limit to wait at. Only
    /// the permits of earlier limits are then left, so that waiters cannot deadlock.
    pub(crate) fn take(
        &self,
        key: &PoolKey,
        hostgroup: HostgroupId,
        permits: &mut Vec<Permit>,
    ) -> Result<(), FullLimit> {
        if !self.is_on() {
            return Ok(());
        }
        let scopes = Scope::all_of(key, hostgroup);
        let limits = {
            let mut state = self.state.lock();
            scopes.each_ref().map(|scope| state.find(scope))
        };
        let mut held = std::mem::take(permits);
        for (scope, limit) in scopes.into_iter().zip(limits) {
            let is_meant = |permit: &Permit| Arc::ptr_eq(&permit.limit, &limit);
            let own = held.iter().position(is_meant).map(|at| held.remove(at));
            let Some(permit) = own.or_else(|| Permit::take(&limit)) else {
                return Err(FullLimit { scope, limit });
            };
            permits.push(permit);
        }
        Ok(())
    }

    /// The permits that are taken under all limits together.
    #[cfg(test)]
    pub(crate) fn held(&self) -> u32 {
        self.state
            .lock()
            .all
            .values()
            .map(|limit| limit.held())
            .sum()
    }

    /// Records that a session has timed out at the limit of `scope`.
    pub(crate) fn count_timeout(&self, scope: &Scope) {
        let limit = self.state.lock().find(scope);
        limit.timeouts.fetch_add(1, Ordering::Relaxed);
    }

    /// The limits at which sessions wait or have ever timed out.
    pub(crate) fn reached(&self) -> Vec<LimitRow> {
        let state = self.state.lock();
        let mut rows = Vec::new();
        for (scope, limit) in &state.all {
            let queued = limit.queued();
            let timeouts = limit.timeouts.load(Ordering::Relaxed);
            if queued > 0 || timeouts > 0 {
                rows.push(LimitRow {
                    hostgroup: match scope {
                        Scope::Pair(id, ..) | Scope::Database(id, _) => Some(*id),
                        Scope::User(_) => None,
                    },
                    column: scope.column(),
                    name: scope.to_string(),
                    user: match scope {
                        Scope::Pair(_, user, _) | Scope::User(user) => Some(user.clone()),
                        Scope::Database(..) => None,
                    },
                    database: match scope {
                        Scope::Pair(_, _, name) | Scope::Database(_, name) => Some(name.clone()),
                        Scope::User(_) => None,
                    },
                    max: limit.max(),
                    held: limit.held(),
                    queued,
                    served: limit.served.load(Ordering::Relaxed),
                    timeouts,
                });
            }
        }
        rows
    }

    /// Whether the connection with these permits must be closed: a limit was lowered below its
    /// count, or the connection is older than the first limit and so is not counted.
    pub(crate) fn is_exceeded(&self, permits: &[Permit]) -> bool {
        let is_exceeded = |permit: &Permit| permit.limit.held() > permit.limit.ceiling();
        self.is_on() && (permits.is_empty() || permits.iter().any(is_exceeded))
    }
}

impl LimitsState {
    fn find(&mut self, scope: &Scope) -> Arc<Limit> {
        if let Some(limit) = self.all.get(scope) {
            return Arc::clone(limit);
        }
        if self.all.len() >= 2 * self.in_use + KEEP_UNUSED {
            self.all.retain(|_, limit| Arc::strong_count(limit) > 1);
            self.in_use = self.all.len();
        }
        let (max, reserve) = scope.size(&self.pools);
        let limit = Arc::new(Limit::new(max));
        limit.set_max(max, reserve);
        self.all.insert(scope.clone(), Arc::clone(&limit));
        limit
    }
}
