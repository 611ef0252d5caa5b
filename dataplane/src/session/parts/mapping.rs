//! Sessions follow their mapping: the default hostgroup, and the database on the servers.
//!
//! After a completed `PAUSE` no session has a connection, so only two things still name the old
//! place. One is the session's mapping, which is read again before a request is planned outside a
//! transaction ([`SessionCore::follow_mapping`]). The other is the plan of a waiting request, which
//! is dropped ([`SessionCore::is_outdated`]). Each node applies the log in order, so a configuration
//! with the `RESUME` has every change made during the pause.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use quorumsql_config::mapping::MappingError;
use quorumsql_config::origin::Origin;
use quorumsql_config::{HostgroupId, ProtocolConfig, RuntimeConfig};
use quorumsql_servers::pool::{KeyParts, PoolKey};
use quorumsql_servers::sharing::Lookup;

use super::account::SessionDialect;
use super::session_core::SessionCore;
use crate::session::DefaultHostgroup;
use crate::worker::session::SessionEntry;

/// The effect of a new configuration on a session that goes on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Followed {
    /// The database and the failover domain are the same.
    Stayed,
    Moved,
}

/// Why a session must end instead of following its mapping.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum CannotFollow {
    #[error(transparent)]
    Refused(#[from] MappingError),
    /// Only a login yields the credential of an account.
    #[error("the session's backend_user has changed; reconnect")]
    OtherAccount,
    #[error("the database has moved, and the session's user no longer exists")]
    NoUser,
    #[error("the database has moved, and the session is pinned to its old connection; reconnect")]
    Pinned,
    /// The client knows such a type by an OID of the old database.
    #[error("the database has moved, and a prepared statement has a user-defined type; reconnect")]
    UserType,
    #[error("the new configuration does not allow the transaction's BEGIN; reconnect")]
    Begin,
    #[error("a cutover cannot move the session's state ({0}); reconnect")]
    Cutover(String),
    #[error("a cutover has changed the OIDs of types; reconnect")]
    OtherTypes,
}

/// The default hostgroup and the database that `side` gives a session with this `key`.
fn destination<'a>(
    side: &'a ProtocolConfig,
    origin: &Origin,
    key: &'a PoolKey,
    current: DefaultHostgroup,
) -> Result<(DefaultHostgroup, &'a str), CannotFollow> {
    let (name, database) = key.client();
    let mapping = side.mapping(name, database)?;
    let database = mapping.dbname.unwrap_or(database);
    let account = mapping.backend.map_or(name, |(name, _)| name);
    let is_unmoved = mapping.hostgroup == current.of_database() && database == key.parts().database;
    match side.user_of(origin) {
        Some(_) if account != key.parts().user => Err(CannotFollow::OtherAccount),
        Some(user) => Ok((DefaultHostgroup::new(user).mapped(&mapping), database)),
        // A deleted user's session keeps what it has, and gets nothing new.
        None if is_unmoved => Ok((current, database)),
        None => Err(CannotFollow::NoUser),
    }
}

impl<D: SessionDialect, P> SessionCore<D, P> {
    /// Adopts the mapping of `config`. The session must have no transaction on a server. `held` is
    /// the hostgroup of the connection that the session keeps. An error changes nothing.
    #[cold]
    pub(crate) fn follow_mapping(
        &mut self,
        entry: &SessionEntry,
        config: &RuntimeConfig,
        held: Option<HostgroupId>,
    ) -> Result<Followed, CannotFollow> {
        let side = config.side(D::PROTOCOL);
        let current = self.default_hostgroup;
        let pool = &self.account.pool;
        let key = &self.account.key;
        let (next, database) = if entry.is_private.get() {
            (current, &*key.parts().database)
        } else {
            destination(side, &self.origin, key, current)?
        };
        let is_in_old_domain = |id| side.writer_of(id) == side.writer_of(current.get());
        let has_other_database = database != key.parts().database;
        if is_in_old_domain(next.get()) && !has_other_database {
            self.default_hostgroup.adopt(next, config);
            return Ok(Followed::Stayed);
        }
        let is_pinned = held.is_some_and(|held| has_other_database || is_in_old_domain(held))
            || self.parking.is_used()
            || self.hold.has_suspects_in(|_| true)
            || pool.has_reserved(entry.holder());
        if is_pinned {
            return Err(CannotFollow::Pinned);
        }
        if has_other_database {
            let (user, name) = key.client();
            self.account.key = pool.key(KeyParts {
                database: database.into(),
                client: Some(Box::new((user.into(), name.into()))),
                ..key.parts().clone()
            });
            // Forget the old database's catalog.
            self.lookup = Lookup::new(self.lookup.mode);
        }
        // A later verdict on stored code must not pin the session to the old place.
        self.hold.discard();
        self.default_hostgroup.adopt(next, config);
        Ok(Followed::Moved)
    }

    /// Whether a waiting request must be planned again: since `planned`, a pause has begun or ended,
    /// and something has been loaded.
    #[inline]
    pub(crate) fn is_outdated(&self, planned: &RuntimeConfig) -> bool {
        planned.index < self.ctx.rows.gate(D::PROTOCOL).changed_at()
            && planned.revision != self.ctx.config().revision
    }

    /// Awaits `acquire`, a wait for the pool, but returns `None` once `planned` is outdated: the old
    /// place may have no server left. In a pause, the pool wakes its waiters on every tick.
    pub(crate) fn unless_outdated<F: Future + Unpin>(
        &self,
        planned: &RuntimeConfig,
        mut acquire: F,
    ) -> impl Future<Output = Option<F::Output>> + Unpin {
        poll_fn(move |cx| {
            if self.is_outdated(planned) {
                return Poll::Ready(None);
            }
            Pin::new(&mut acquire).poll(cx).map(Some)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorumsql_config::{Accounts, Database};

    use super::CannotFollow::{NoUser, OtherAccount};
    use super::*;
    use crate::session::default_hostgroup::tests::user;

    #[test]
    fn a_session_goes_where_a_login_would_or_ends() {
        let origin = Origin {
            user: "app".into(),
            ..Origin::default()
        };
        let key = PoolKey::new(KeyParts {
            user: "app".into(),
            database: "shop".into(),
            ..KeyParts::default()
        });
        // The user's hostgroup, and the database's `hostgroup`, `dbname` and `backend_user`.
        for (of_user, (hostgroup, dbname, backend_user), expected) in [
            (Some(20), (None, "", ""), Ok((20, "shop"))),
            (Some(20), (Some(30), "new", ""), Ok((30, "new"))),
            (Some(10), (None, "", "other"), Err(OtherAccount)),
            (None, (None, "", ""), Ok((10, "shop"))),
            (None, (Some(30), "", ""), Err(NoUser)),
            (None, (None, "new", ""), Err(NoUser)),
        ] {
            let row = Database {
                is_active: true,
                hostgroup: hostgroup.map(HostgroupId),
                dbname: dbname.into(),
                backend_user: backend_user.into(),
                ..Database::default()
            };
            let users = of_user.map(|id| ("app".to_owned(), Arc::new(user(id))));
            let side = ProtocolConfig {
                users: users.into_iter().collect(),
                accounts: Arc::new(Accounts {
                    databases: [("shop".into(), row)].into(),
                    backends: [("other".into(), user(0).own_password())].into(),
                    ..Accounts::default()
                }),
                ..ProtocolConfig::default()
            };
            let found = destination(&side, &origin, &key, DefaultHostgroup::new(&user(10)));
            assert_eq!(found.map(|(next, name)| (next.get().0, name)), expected);
        }
    }
}
