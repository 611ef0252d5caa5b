//! A session's account on the servers, and how a request acquires a pooled connection for that
//! account.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_config::{HostgroupId, Password};
use quorumsql_io::{Endpoint, driver};
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::backend::pgsql::{Credentials, Pgsql};
use quorumsql_servers::pool::pipelining::Follower;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::pool::{
    AcquireError, ConnectionRequest, Dialect, KeyParts, Pool, PoolKey, PoolShare, PooledConnection,
};
use quorumsql_servers::sharing::ClientLogin;

use super::admission::Admission;
use super::reader::Route;
use super::rules::Attempts;
use crate::worker::WorkerContext;
use crate::worker::session::SessionEntry;

/// How long a request keeps its workload slot while it waits for a connection. Long enough for a
/// login, or for another worker to hand over an idle connection.
const AT_ONCE: Duration = Duration::from_millis(250);

/// The differences between the protocols that the common parts of a session depend on.
pub(crate) trait SessionDialect: Dialect {
    /// The worker's pool for this protocol.
    fn pool(ctx: &WorkerContext) -> &Rc<Pool<Self>>;

    /// The login with which the catalog of stored code can be read.
    fn catalog_login(account: &ServerAccount<Self>) -> ClientLogin;

    /// The name under which that catalog is kept: the server account or the database.
    fn catalog_name(key: &KeyParts) -> &str;

    /// The lowest [`Dialect::born`] that the session accepts.
    fn oldest_accepted(login: &mut Self::Login) -> &mut u64;

    /// The node's end of a server connection.
    fn local_address(backend: &Self::Backend) -> Endpoint;
}

/// The pool that a session uses, and the identity of its connections there.
pub(crate) struct ServerAccount<D: Dialect> {
    pub(crate) pool: Rc<Pool<D>>,
    /// Sessions with equal keys share connections.
    pub(crate) key: PoolKey,
    /// The credential for new connections, and the conditions that idle ones must meet.
    pub(crate) login: D::Login,
}

/// A [`ServerAccount`] on its way to another worker.
pub(crate) struct DetachedAccount<D: Dialect> {
    key: PoolKey,
    login: D::Login,
    share: PoolShare<D>,
}

impl<D: Dialect> DetachedAccount<D> {
    pub(crate) fn attach(self, pool: &Rc<Pool<D>>) -> ServerAccount<D> {
        let key = pool.key(self.key.parts().clone());
        pool.adopt(self.share, &key);
        ServerAccount {
            pool: Rc::clone(pool),
            key,
            login: self.login,
        }
    }
}

impl<D: Dialect> ServerAccount<D> {
    /// Takes the account off its worker, for a session that moves.
    pub(crate) fn detach(self) -> DetachedAccount<D> {
        DetachedAccount {
            share: self.pool.take_along(&self.key),
            key: self.key,
            login: self.login,
        }
    }

    /// A pool request for any connection to `hostgroup`.
    #[inline]
    pub(crate) fn any_in<'a>(
        &'a self,
        session: &'a SessionEntry,
        hostgroup: HostgroupId,
    ) -> ConnectionRequest<'a, D> {
        ConnectionRequest {
            holder: session.holder(),
            key: &self.key,
            login: &self.login,
            hostgroup,
            avoid: None,
            since: 0,
            log: None,
            follower: None,
        }
    }

    /// A pool request for a server that is current enough for `route`. It avoids the server that
    /// failed the last attempt.
    #[inline]
    pub(crate) fn wanted<'a>(
        &'a self,
        session: &'a SessionEntry,
        route: &Route,
        attempts: &Attempts,
    ) -> ConnectionRequest<'a, D> {
        ConnectionRequest {
            avoid: attempts.avoid(),
            since: route.read().since,
            log: Some(&session.log),
            ..self.any_in(session, route.hostgroup())
        }
    }

    /// Waits for a connection, replacing the `unfit` one if given. The request gives up its
    /// workload slot if the wait may be long, so the caller must admit it again afterwards.
    pub(crate) async fn acquire(
        &self,
        (ctx, session): (&WorkerContext, &SessionEntry),
        config: &Snapshot,
        (route, attempts, follower): (&Route, &Attempts, Option<Follower<'_, D>>),
        admission: &mut Admission,
        unfit: Option<PooledConnection<D>>,
    ) -> Result<PooledConnection<D>, AcquireError> {
        let pool = &self.pool;
        let wanted = self.wanted(session, route, attempts).or_behind(follower);
        let is_new = attempts.needs_new_connection();
        let mut acquire =
            pin!(
                ctx.readers
                    .acquire_for(pool, config, wanted, route.read(), is_new, unfit)
            );
        // Keep the slot for a moment. With both the pool and the limit busy, a request might
        // otherwise never hold a slot and a connection at once.
        if admission.is_limited()
            && (admission.has_queued_again() || pool.has_spare(route.hostgroup()))
        {
            tokio::select! {
                biased;
                found = &mut acquire => return found,
                () = Box::pin(driver::sleep(AT_ONCE)) => {}
            }
        }
        admission.withdraw();
        acquire.await
    }
}

impl<D: Dialect> Clone for ServerAccount<D> {
    fn clone(&self) -> Self {
        Self {
            pool: Rc::clone(&self.pool),
            key: self.key.clone(),
            login: self.login.clone(),
        }
    }
}

impl ServerAccount<Pgsql> {
    /// The credentials for a short connection outside the pool.
    pub(crate) fn credentials(&self) -> Credentials<'_> {
        Credentials {
            user: &self.key.parts().user,
            password: &self.login.password,
            database: &self.key.parts().database,
            startup: &[],
        }
    }
}

/// Whether a request may take an idle connection of its worker without a wait.
#[inline]
pub(crate) fn may_take_idle(route: &Route, attempts: &Attempts) -> bool {
    !route.read().must_wait && !attempts.needs_new_connection()
}

impl SessionDialect for Mysql {
    fn pool(ctx: &WorkerContext) -> &Rc<Pool<Self>> {
        &ctx.mysql_pool
    }

    fn catalog_login(account: &ServerAccount<Self>) -> ClientLogin {
        ClientLogin {
            user: account.key.parts().user.clone(),
            password: Password::default(),
            proof: Some(account.login.clone()),
            database: String::new(),
        }
    }

    #[inline]
    fn catalog_name(key: &KeyParts) -> &str {
        &key.user
    }

    #[inline]
    fn oldest_accepted(login: &mut Self::Login) -> &mut u64 {
        &mut login.born
    }

    fn local_address(backend: &Self::Backend) -> Endpoint {
        *backend.link.local_addr()
    }
}

impl SessionDialect for Pgsql {
    fn pool(ctx: &WorkerContext) -> &Rc<Pool<Self>> {
        &ctx.pgsql_pool
    }

    fn catalog_login(account: &ServerAccount<Self>) -> ClientLogin {
        ClientLogin {
            user: account.key.parts().user.clone(),
            password: account.login.password.clone(),
            proof: None,
            database: account.key.client().1.into(),
        }
    }

    #[inline]
    fn catalog_name(key: &KeyParts) -> &str {
        &key.database
    }

    #[inline]
    fn oldest_accepted(login: &mut Self::Login) -> &mut u64 {
        &mut login.born
    }

    fn local_address(backend: &Self::Backend) -> Endpoint {
        *backend.link.local_addr()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use quorumsql_config::rules::RuleActions;
    use quorumsql_config::workload::Class;
    use quorumsql_policy::pipeline::Run;
    use quorumsql_policy::pipeline::route::Destination;
    use quorumsql_servers::backend::mysql::ServerLogin;
    use quorumsql_servers::consistency::ReadRoute;

    use quorumsql_wire::mysql::server_auth::Proof;

    use super::*;
    use crate::session::parts::scope::testing::{Fixture, READER};

    pub(crate) fn account(fixture: &Fixture) -> ServerAccount<Mysql> {
        ServerAccount {
            pool: Rc::clone(&fixture.scope().ctx.mysql_pool),
            key: PoolKey::new(KeyParts::default()),
            login: ServerLogin::new(Proof::Empty, 0),
        }
    }

    /// A read that must see the commits up to time 5.
    fn planned_read(must_wait: bool, new_connection: bool) -> (Route, Attempts) {
        let mut run = Run {
            destination: Destination {
                hostgroup: READER,
                on_held: false,
                guarded: None,
            },
            read: ReadRoute {
                since: 5,
                must_wait,
                ..ReadRoute::default()
            },
            class: Class::default(),
            ticket: None,
            mirror: None,
            multiplex: None,
            timeout: None,
            cache: None,
            actions: Some(Box::new(RuleActions {
                new_connection: Some(new_connection),
                ..RuleActions::default()
            })),
        };
        let attempts = Attempts::planned(&mut run, &Default::default(), true);
        (Route::planned(&run), attempts)
    }

    #[test]
    fn an_idle_connection_serves_no_request_that_needs_a_fresher_reader_or_a_new_connection() {
        for (must_wait, new_connection, expected) in [
            (false, false, true),
            (true, false, false),
            (false, true, false),
        ] {
            let (route, attempts) = planned_read(must_wait, new_connection);
            assert_eq!(may_take_idle(&route, &attempts), expected);
        }
    }

    #[test]
    fn the_pool_is_asked_for_a_server_that_is_current_enough_for_the_route() {
        let fixture = Fixture::new();
        let account = account(&fixture);
        let session = fixture.session();
        let (route, attempts) = planned_read(false, false);
        let wanted = account.wanted(&session, &route, &attempts);
        assert_eq!((wanted.hostgroup, wanted.since), (READER, 5));
        assert_eq!(account.any_in(&session, READER).since, 0);
    }
}
