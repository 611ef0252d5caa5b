//! A session's account on the servers, and how a request gets a connection with it.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_config::HostgroupId;
use quorumsql_io::driver;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::backend::pgsql::{Credentials, Pgsql};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::pool::{
    AcquireError, ConnectionRequest, Dialect, Pool, PoolKey, PooledConnection,
};
use quorumsql_servers::sharing::ClientLogin;

use super::admission::Admission;
use super::reader::Route;
use super::rules::Attempts;
use crate::worker::WorkerContext;
use crate::worker::session::SessionEntry;

/// Time for a login, or for an idle connection to come over from another worker.
const AT_ONCE: Duration = Duration::from_millis(250);

/// The pool that a session uses, and the identity of its connections there.
pub(crate) struct ServerAccount<D: Dialect> {
    pub(crate) pool: Rc<Pool<D>>,
    /// Sessions with equal keys share connections.
    pub(crate) key: PoolKey,
    /// The secret for new connections, and the demands on idle ones.
    pub(crate) login: D::Login,
}

impl<D: Dialect> ServerAccount<D> {
    /// Asks for any connection to `hostgroup`.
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
        }
    }

    /// Asks for a connection whose server is current enough and has not just failed the request.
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

    /// Waits for a connection, perhaps in place of an `unfit` one. The request gives up its slot
    /// under the workload limits if the wait is long, so the caller admits it again afterwards.
    pub(crate) async fn acquire(
        &self,
        (ctx, session): (&WorkerContext, &SessionEntry),
        config: &Snapshot,
        (route, attempts): (&Route, &Attempts),
        admission: &mut Admission,
        unfit: Option<PooledConnection<D>>,
    ) -> Result<PooledConnection<D>, AcquireError> {
        let pool = &self.pool;
        let mut acquire = pin!(async {
            let wanted = self.wanted(session, route, attempts);
            match unfit {
                None => {
                    let is_new = attempts.needs_new_connection();
                    ctx.readers
                        .acquire_for(pool, config, wanted, route.read(), is_new)
                        .await
                }
                Some(unfit) => Box::pin(pool.acquire_instead(config, wanted, unfit)).await,
            }
        });
        // Between a busy pool and a busy limit, a request would otherwise never have both.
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

impl ServerAccount<Mysql> {
    /// The login with which the catalog of stored code can be read.
    pub(crate) fn catalog_login(&self) -> ClientLogin {
        ClientLogin::Mysql(self.key.parts().user.clone(), self.login.clone())
    }
}

impl ServerAccount<Pgsql> {
    /// The login with which the catalog of stored code can be read.
    pub(crate) fn catalog_login(&self) -> ClientLogin {
        ClientLogin::Pgsql {
            user: self.key.parts().user.clone(),
            password: self.login.password.clone(),
            database: self.key.client().1.into(),
        }
    }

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
