//! The facts about one server that hold in all its hostgroups: the node's open connections there,
//! and whether the server is full.
//!
//! A refusal for lack of connections concerns the connections that were dialled before it. Later ones
//! are kept as usual, so a server stops counting as full without any timer.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorumsql_config::intern::HashedMap;
use quorumsql_errors::ServerErrorKind;

use crate::pool::closing::rules::FullServer;
use crate::pool::connection::exempt::Room;
use crate::pool::limits::permits::Limit;
use crate::pool::{Fault, PoolKey, ServerError};

/// Most limits of one server whose refusals are remembered. Clients choose the users and databases
/// that they name.
const MAX_REACHED_LIMITS: usize = 256;

/// The state that all workers, and all rows with one protocol and address, share.
#[derive(Default)]
pub(crate) struct ServerState {
    /// The [`Machine::server`](crate::machine::Machine::server) that the pools' latest login has
    /// reached, or 0.
    pub(crate) last_reached: AtomicU64,
    /// The requests that wait for an open connection, because the server is full or their password is
    /// being rotated. A queue without permits.
    pub(crate) refused_waiters: Arc<Limit>,
    places: Mutex<Places>,
    pub(crate) room: Mutex<Room>,
}

#[derive(Default)]
struct Places {
    /// By the hash of the key. A key without connections has no entry.
    usage: HashedMap<Usage>,
    /// The number of the latest refusal at each limit; see `ServerRows::refusals`.
    reached: HashMap<ServerLimit, u64>,
    /// The connections that were closed for the full server since the pools' last login there.
    freed: u64,
    /// The tick at which the first of the `freed` connections was closed.
    freed_at: u64,
}

/// The node's use of a server with one key.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    /// The open connections. Logins in progress do not count: all of them may be refused.
    pub(crate) connections: u64,
    /// The tick at which the server last accepted a login, or rejected one for good.
    pub(crate) last_login: u64,
}

/// Counts one open connection in its server's [`Usage`] until it is dropped.
pub(crate) struct OpenPlace {
    server: Arc<ServerState>,
    kind: u64,
}

/// A limit of connections that a server enforces.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum ServerLimit {
    Global,
    User(String),
    Database(String),
}

impl ServerLimit {
    /// `None` if closing connections would not help.
    pub(super) fn of(error: &ServerError, user: &str, database: &str) -> Option<Self> {
        // PostgreSQL has one SQLSTATE for all limits. A translated message counts as the server's.
        let names = |limit: &str| error.message.contains(limit);
        match error.kind() {
            ServerErrorKind::UserLimit if names("_per_hour") => None,
            ServerErrorKind::UserLimit => Some(Self::User(user.into())),
            _ if names("connections for role") => Some(Self::User(user.into())),
            _ if names("connections for database") => Some(Self::Database(database.into())),
            _ => Some(Self::Global),
        }
    }
}

impl ServerState {
    /// Counts a connection that has just logged in.
    pub(crate) fn open_place(self: &Arc<Self>, kind: u64) -> OpenPlace {
        let mut places = self.places.lock();
        places.usage.entry(kind).or_default().connections += 1;
        places.freed = 0;
        OpenPlace {
            server: Arc::clone(self),
            kind,
        }
    }

    pub(crate) fn usage(&self, kind: u64) -> Usage {
        let places = self.places.lock();
        places.usage.get(&kind).copied().unwrap_or_default()
    }

    /// Records that the server has accepted a login, or rejected one for good.
    pub(crate) fn note_login(&self, kind: u64, now: u64) {
        if let Some(usage) = self.places.lock().usage.get_mut(&kind) {
            usage.last_login = usage.last_login.max(now);
        }
    }

    /// Records a refusal at `limit`, and numbers it by the node's count of `refusals`.
    pub(super) fn note_full(&self, limit: ServerLimit, refusals: &AtomicU64) {
        let reached = &mut self.places.lock().reached;
        if reached.len() >= MAX_REACHED_LIMITS {
            reached.clear();
        }
        reached.insert(limit, refusals.fetch_add(1, Ordering::Relaxed) + 1);
    }

    /// Records that a connection is closed because the server is full.
    pub(crate) fn note_freed_place(&self, now: u64) {
        let mut places = self.places.lock();
        if places.freed == 0 {
            places.freed_at = now;
        }
        places.freed += 1;
    }

    /// The kinds of connection that requests wait for because the server is full. A request that
    /// waits for its password's rotation gains nothing from a freed place.
    pub(crate) fn kinds_awaiting_place(&self) -> Vec<u64> {
        if !self.refused_waiters.has_waiters() {
            return Vec::new();
        }
        self.refused_waiters.with_queue(|queue| {
            (queue.first_waiters())
                .filter(|waiter| waiter.entry.refusal == Some(Fault::Full))
                .map(|waiter| waiter.kind)
                .collect()
        })
    }

    /// Whether a refused request can use a connection of this kind, or the connection's place.
    #[cold]
    pub(crate) fn wants(&self, kind: u64) -> bool {
        self.refused_waiters.with_queue(|queue| {
            (queue.first_waiters())
                .any(|waiter| waiter.kind == kind || waiter.entry.refusal == Some(Fault::Full))
        })
    }

    /// The facts for a connection with `key` that was dialled after `refusals_before` refusals.
    /// `None` if no later refusal concerns that connection.
    pub(crate) fn fullness(
        &self,
        key: &PoolKey,
        refusals_before: u64,
        now: u64,
        has_client: &dyn Fn(&PoolKey) -> bool,
    ) -> Option<FullServer> {
        let places = self.places.lock();
        if places.reached.is_empty() {
            return None;
        }
        let is_reached =
            |limit| (places.reached.get(&limit)).is_some_and(|at| *at > refusals_before);
        let is_own_limit = is_reached(ServerLimit::User(key.parts().user.clone()))
            || is_reached(ServerLimit::Database(key.parts().database.clone()));
        if !is_own_limit && !is_reached(ServerLimit::Global) {
            return None;
        }
        let is_last = (places.usage.get(&key.hash())).is_none_or(|usage| usage.connections == 1);
        let waiting = self.kinds_awaiting_place();
        let has_none = |kind: &&u64| !places.usage.contains_key(kind);
        let has_foreign_waiter = waiting.iter().any(|kind| *kind != key.hash());
        let mut full = FullServer {
            is_last,
            is_only: is_last && places.usage.len() == 1,
            is_own_limit,
            has_waiter: !waiting.is_empty(),
            has_foreign_waiter,
            keys_without_connection: waiting.iter().filter(has_none).count() as u64,
            has_sessions: false,
            places_freed: places.freed,
            is_freed_place_not_regained: places.freed > 0 && places.freed_at < now,
        };
        drop(places);
        // The search visits every session of the worker, so skip it where no rule asks.
        full.has_sessions = is_last && has_foreign_waiter && has_client(key);
        Some(full)
    }
}

impl Drop for OpenPlace {
    fn drop(&mut self) {
        let all = &mut self.server.places.lock().usage;
        match all.get_mut(&self.kind) {
            Some(usage) if usage.connections > 1 => usage.connections -= 1,
            _ => drop(all.remove(&self.kind)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_of_one_user_or_database_costs_the_others_nothing() {
        let user = ServerLimit::User("u".into());
        let database = ServerLimit::Database("d".into());
        for (code, message, expected) in [
            (1040, "Too many connections", Some(ServerLimit::Global)),
            (1203, "", Some(user.clone())),
            (1226, "'max_user_connections'", Some(user.clone())),
            (1226, "'max_connections_per_hour'", None),
            (
                0,
                "sorry, too many clients already",
                Some(ServerLimit::Global),
            ),
            (0, "too many connections for role", Some(user)),
            (0, "too many connections for database", Some(database)),
        ] {
            let error = ServerError {
                code,
                sqlstate: *b"53300",
                message: message.into(),
                raw: Vec::new(),
            };
            assert_eq!(ServerLimit::of(&error, "u", "d"), expected, "{error:?}");
        }
    }
}
