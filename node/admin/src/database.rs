//! Authenticates the clients of the admin ports, and opens their sessions.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use quorumsql_config::{FALLBACK_VERSION, Protocol};
use quorumsql_errors::NodeError;
use quorumsql_runtime::validate_variables::credentials;
use quorumsql_sql::{Account, Database, Face, Login, Parameters, SqlError};
use quorumsql_stats::audit::AuditEvent;
use quorumsql_store::command::random_id;

use super::context::Context;
use super::error::handler_error;
use super::read::Audience;
use super::session::AdminSession;
use super::variables::value_or_default;

/// The admin interface as a database of the SQL server.
pub(crate) struct AdminDatabase {
    pub(super) context: Arc<Context>,
}

impl AdminDatabase {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context }
    }

    /// Opens the session of a gRPC call, which uses the SQL dialect of the MySQL port.
    pub(super) fn open_grpc(
        &self,
        user: String,
        audience: Audience,
        peer: IpAddr,
    ) -> Result<AdminSession, SqlError> {
        let login = Login {
            face: Face::Mysql,
            user,
            database: String::new(),
            peer,
            connection_id: 0,
        };
        Ok(AdminSession::new(
            Arc::clone(&self.context),
            login,
            audience,
            random_id().map_err(handler_error)?,
        )
        .through_grpc())
    }

    /// Opens a session for a tool of the MCP server. The AI worker calls by gRPC, so secrets are
    /// masked.
    pub(super) fn open_for_agent(&self, user: &str) -> Result<AdminSession, SqlError> {
        let peer = std::net::Ipv4Addr::LOCALHOST.into();
        self.open_grpc(format!("mcp:{user}"), Audience::Admin, peer)
    }
}

impl Database for AdminDatabase {
    type Session = AdminSession;

    async fn parameters(&self, face: Face) -> Parameters {
        let values = self.context.variables().await.unwrap_or_default();
        let value = |name: &str| value_or_default(&values, name).to_owned();
        let off = |name: &str| matches!(value_or_default(&values, name), "false" | "0");
        match face {
            Face::Mysql => Parameters {
                server_version: Some(value("mysql-server_version"))
                    .filter(|set| !set.is_empty())
                    .unwrap_or_else(|| FALLBACK_VERSION.into()),
                default_plugin: value("mysql-default_authentication_plugin"),
                plain: off("mysql-have_ssl"),
                access_denied_prefix: "ProxySQL Error: ",
                ..Parameters::default()
            },
            Face::Pgsql => Parameters {
                server_version: value("pgsql-server_version"),
                pgsql: vec![("is_superuser".into(), "on".into())],
                plain: off("pgsql-have_ssl"),
                ..Parameters::default()
            },
        }
    }

    async fn account(&self, login: &Login) -> Result<Account, SqlError> {
        let values = self.context.variables().await?;
        let is_local = login.peer.is_loopback();
        // These names are well known, so the refusal does not reveal whether the accounts exist.
        if matches!(login.user.as_str(), "admin" | "stats") && !is_local {
            return Err(SqlError::of(
                NodeError::LocalOnly
                    .with(format!("User '{}' can only connect locally", login.user)),
            ));
        }
        let is_monitor = login.user == value_or_default(&values, "mysql-monitor_username");
        Ok(match find(&values, &login.user) {
            Some((_, secret)) if is_local || !is_monitor => Account::of_user(secret),
            _ => {
                let others =
                    credentials(value_or_default(&values, "admin-admin_credentials")).next();
                Account::stand_in(others.map_or("", |(_, secret)| secret), login)
            }
        })
    }

    fn refused(&self, login: &Login, message: &str) {
        log_login(&self.context, login, Some(message));
        self.context.audit.record(
            AuditEvent::LoginRefused,
            &self.context.origin(login),
            "",
            message,
        );
    }

    fn cancel(&self, connection_id: u32) {
        self.context.running.interrupt((Face::Pgsql, connection_id));
    }

    async fn open(&self, login: Login) -> Result<AdminSession, SqlError> {
        let values = self.context.variables().await?;
        let audience = find(&values, &login.user).map_or(Audience::Stats, |(audience, _)| audience);
        let event = match audience {
            Audience::Stats => AuditEvent::StatsLogin,
            Audience::Admin => AuditEvent::Login,
        };
        self.context
            .audit
            .record(event, &self.context.origin(&login), "", "");
        log_login(&self.context, &login, None);
        Ok(AdminSession::new(
            Arc::clone(&self.context),
            login,
            audience,
            random_id().map_err(handler_error)?,
        ))
    }
}

/// Adds a login to the client audit log of its protocol.
fn log_login(context: &Context, login: &Login, refusal: Option<&str>) {
    let protocol = match login.face {
        Face::Mysql => Protocol::Mysql,
        Face::Pgsql => Protocol::Pgsql,
    };
    let who = (login.connection_id, &*login.user);
    let client = login.peer.to_string();
    context
        .dataplane
        .audit_admin_login(protocol, who, client, refusal);
}

/// Finds a user's rights and secret. The admin list takes precedence; the monitor's user may read
/// statistics.
fn find(values: &BTreeMap<String, String>, user: &str) -> Option<(Audience, String)> {
    let listed = |name: &str| {
        credentials(value_or_default(values, name))
            .find(|(known, _)| *known == user)
            .map(|(_, secret)| secret.to_owned())
    };
    // With a password reference, the stored password is unused and may still be the default.
    let is_stored = value_or_default(values, "mysql-monitor_password_ref").is_empty();
    let password = value_or_default(values, "mysql-monitor_password");
    // A cluster without stats accounts gets none with a well-known password.
    let is_closed =
        password == "monitor" && value_or_default(values, "admin-stats_credentials").is_empty();
    let is_monitor = !user.is_empty() && value_or_default(values, "mysql-monitor_username") == user;
    let monitor = || (is_stored && is_monitor && !is_closed).then(|| password.to_owned());
    listed("admin-admin_credentials")
        .map(|secret| (Audience::Admin, secret))
        .or_else(|| {
            listed("admin-stats_credentials")
                .or_else(monitor)
                .map(|secret| (Audience::Stats, secret))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_come_from_the_lists_in_force() {
        let values = BTreeMap::from([(
            "admin-admin_credentials".to_owned(),
            "admin:admin; root:*14E6:5567".to_owned(),
        )]);
        for (user, expected) in [
            ("admin", Some((Audience::Admin, "admin".to_owned()))),
            ("root", Some((Audience::Admin, "*14E6:5567".to_owned()))),
            ("stats", Some((Audience::Stats, "stats".to_owned()))),
            ("monitor", Some((Audience::Stats, "monitor".to_owned()))),
            ("nobody", None),
        ] {
            assert_eq!(find(&values, user), expected, "{user}");
        }
    }
}
