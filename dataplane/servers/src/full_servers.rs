//! Remembers which servers have refused a login with "too many connections", so that the pools of
//! all workers give their idle connections back.
//!
//! A refusal concerns the connections that were dialled before it. Each is closed as soon as it is
//! idle, however long the burst lasts, and later connections are kept as usual. The pool makes an
//! exception for a user's last connection.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_errors::ServerErrorKind;

use crate::pool::{ConnectError, Fault, KeyParts, ServerError};

/// Most refusals that are remembered. Clients choose the users and databases that they name.
const MAX_REFUSALS: usize = 256;

/// Whose login a server has refused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Refused {
    /// The node itself, as for a health check.
    Node,
    /// A client, which may need the place of any other connection.
    Client,
}

/// A refusal that concerns a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Refusal {
    pub(crate) who: Refused,
    /// The limit is that of the connection's user or database, and not the whole server's.
    pub(crate) is_own_limit: bool,
}

/// The connections that count against the limit that was reached.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Limit {
    Server,
    User(String),
    Database(String),
}

impl Limit {
    /// `None` if closing connections would not help.
    fn of(error: &ServerError, user: &str, database: &str) -> Option<Self> {
        // PostgreSQL has one SQLSTATE for all limits. A translated message counts as the server's.
        let names = |limit: &str| error.message.contains(limit);
        match error.kind() {
            ServerErrorKind::UserLimit if names("_per_hour") => None,
            ServerErrorKind::UserLimit => Some(Self::User(user.into())),
            _ if names("connections for role") => Some(Self::User(user.into())),
            _ if names("connections for database") => Some(Self::Database(database.into())),
            _ => Some(Self::Server),
        }
    }

    fn counts(&self, key: &KeyParts) -> bool {
        match self {
            Self::Server => true,
            Self::User(user) => *user == key.user,
            Self::Database(database) => *database == key.database,
        }
    }
}

/// The latest refusals of all servers.
#[derive(Default)]
pub(crate) struct FullServers {
    count: AtomicU64,
    /// The value of `count` after the latest refusal of each kind.
    latest: Mutex<HashMap<(Protocol, ServerAddress, Limit, Refused), u64>>,
}

impl FullServers {
    /// The number of refusals so far. A connection keeps the value from when it was dialled.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// Records a failed login, if the server has refused it for lack of connections.
    pub(crate) fn note(
        &self,
        (protocol, server): (Protocol, &ServerAddress),
        (user, database): (&str, &str),
        who: Refused,
        error: &ConnectError,
    ) {
        if let ConnectError::Server { error, fault } = error
            && *fault == Fault::Full
            && let Some(limit) = Limit::of(error, user, database)
        {
            let mut latest = self.latest.lock();
            if latest.len() >= MAX_REFUSALS {
                latest.clear();
            }
            let count = self.count.fetch_add(1, Ordering::AcqRel) + 1;
            latest.insert((protocol, server.clone(), limit, who), count);
        }
    }

    /// Who has been refused, since [`Self::count`] was `dialled`, at a limit that a connection with
    /// `key` counts against.
    pub(crate) fn refused_since(
        &self,
        dialled: u64,
        server: (Protocol, &ServerAddress),
        key: &KeyParts,
    ) -> Option<Refusal> {
        if dialled == self.count() {
            return None;
        }
        let latest = self.latest.lock();
        let relevant = latest
            .iter()
            .filter(|((protocol, address, limit, _), count)| {
                **count > dialled && (*protocol, address) == server && limit.counts(key)
            });
        let refusals = relevant.map(|((.., limit, who), _)| Refusal {
            who: *who,
            is_own_limit: *limit != Limit::Server,
        });
        refusals.max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_of_one_user_or_database_costs_the_others_nothing() {
        let (user, database) = (Limit::User("u".into()), Limit::Database("d".into()));
        for (code, message, expected) in [
            (1040, "Too many connections", Some(Limit::Server)),
            (1203, "", Some(user.clone())),
            (1226, "'max_user_connections'", Some(user.clone())),
            (1226, "'max_connections_per_hour'", None),
            (0, "sorry, too many clients already", Some(Limit::Server)),
            (0, "too many connections for role", Some(user)),
            (0, "too many connections for database", Some(database)),
        ] {
            let error = ServerError {
                code,
                sqlstate: *b"53300",
                message: message.into(),
                raw: Vec::new(),
            };
            assert_eq!(Limit::of(&error, "u", "d"), expected, "{error:?}");
        }
    }
}
