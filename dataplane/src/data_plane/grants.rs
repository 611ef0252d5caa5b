//! Names a missing grant before any client has needed a catalog.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use quorumsql_config::Protocol::Mysql;
use quorumsql_config::{HostgroupId, Password, ProbeAccount, User, UserSharing};
use quorumsql_servers::probe::ProbedServer;
use quorumsql_servers::sharing::CatalogSurvey;
use tokio::sync::oneshot;

use super::DataPlane;

/// The most users that log in for the check.
const MAX_USERS: usize = 16;
/// The time limit for all of them.
const TIME: Duration = Duration::from_secs(15);

impl DataPlane {
    /// Logs the GRANT that is missing if no account sees the triggers in a MySQL user's schemas. Every
    /// role may read PostgreSQL's catalog unless someone has revoked that.
    pub fn log_missing_grants(&self) -> BoxFuture<'_, ()> {
        let config = self.config();
        let users = config.mysql.users.values();
        let logins = users.filter_map(|user| self.login_of(user));
        let logins: Vec<_> = logins.take(MAX_USERS).collect();
        Box::pin(async move {
            if logins.is_empty() {
                return;
            }
            let Ok(prober) = self.start_prober() else {
                return;
            };
            let databases = Arc::clone(&self.plane.shared.databases);
            let (done, end) = oneshot::channel::<()>();
            prober.spawn(move |connector| async move {
                for (hostgroup, server, client) in &logins {
                    let survey = CatalogSurvey {
                        connector: &connector,
                        server,
                        monitor: config.mysql.monitor.as_deref(),
                        client: Some(client),
                    };
                    if let Some(cause) = survey.missing_grant().await {
                        databases.log_missing_grant(Mysql, *hostgroup, &cause);
                    }
                }
                drop(done);
            });
            let _late = tokio::time::timeout(TIME, end).await;
        })
    }

    /// The writer of `user` with the user's login there, if the node can log in without a client.
    fn login_of(&self, user: &User) -> Option<(HostgroupId, ProbedServer, ProbeAccount)> {
        let side = &self.config().mysql;
        let hostgroup = side.writer_of(user.default_hostgroup);
        let placement = self.placement();
        let server = placement.online(Mysql, hostgroup).next()?;
        let password: &Password = side.accounts.backends.get(&user.name)?;
        let is_hash = (password.text()).is_some_and(|text| text.starts_with(['*', '$']));
        let account = ProbeAccount {
            user: user.name.clone(),
            password: password.clone(),
            database: String::new(),
        };
        (user.sharing == UserSharing::Verified && !is_hash)
            .then(|| (hostgroup, ProbedServer::of(Mysql, server), account))
    }
}
