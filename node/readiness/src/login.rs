//! A trial login, and the reason why it has failed. The verifier, the checks of a cutover and
//! `ctl setup` share both.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;

use quorumsql_config::{ProbeAccount, Protocol};
use quorumsql_errors::ServerErrorKind;
use quorumsql_servers::pool::{ConnectError, Fault};
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector, ProbedServer};
use quorumsql_wire::sql::quote::mysql_identifier;
use serde::{Deserialize, Serialize};

/// The most characters of a server's error that are kept.
const MAX_TEXT: usize = 400;

/// Logs in and runs a statement, because MySQL refuses an expired password only then. On MySQL, the
/// account's database is selected too, unless it is empty.
pub async fn log_in(
    connector: &ProbeConnector,
    server: &ProbedServer,
    account: &ProbeAccount,
    limit: Duration,
) -> Result<ProbeConnection, LoginFailure> {
    let login = async {
        let mut connection = connector.connect(server, account).await?;
        connection.query("SELECT 1").await?;
        if server.protocol == Protocol::Mysql && !account.database.is_empty() {
            let schema = mysql_identifier(&account.database);
            connection.query(&format!("USE {schema}")).await?;
        }
        Ok(connection)
    };
    let result = tokio::time::timeout(limit, login).await;
    let result = result.unwrap_or(Err(ConnectError::Timeout));
    result.map_err(|error| LoginFailure::new(server.protocol, &error))
}

/// A failed login.
#[derive(Clone, Debug)]
pub struct LoginFailure {
    /// What the operator has to mend.
    pub cause: Cause,
    /// The error message of the server or the operating system.
    pub text: String,
    /// The host has answered that nothing listens on the port.
    pub is_port_closed: bool,
    pub(crate) kind: FailureKind,
}

impl LoginFailure {
    /// Classifies the error of a login, or of a session's first statements.
    pub fn new(protocol: Protocol, error: &ConnectError) -> Self {
        Self {
            cause: Cause::of(protocol, error),
            text: error.to_string().chars().take(MAX_TEXT).collect(),
            is_port_closed: matches!(error, ConnectError::Io(error) if error.kind() == ErrorKind::ConnectionRefused),
            kind: FailureKind::of(error),
        }
    }

    pub(crate) fn inconclusive(text: impl Into<String>) -> Self {
        Self {
            cause: Cause::Other,
            text: text.into(),
            is_port_closed: false,
            kind: FailureKind::Inconclusive,
        }
    }

    /// Whether the failure says something about the account.
    pub fn is_refusal(&self) -> bool {
        self.kind != FailureKind::Inconclusive
    }
}

/// The fault behind a failed login. Members send each other these names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Cause {
    /// No database server answers at the address.
    Unreachable,
    /// The server offers no TLS, or its certificate is refused.
    Tls,
    /// No line of `pg_hba.conf` admits this address of the node.
    Hba(Option<IpAddr>),
    /// The server takes only encrypted connections.
    NeedsTls,
    /// The password is wrong, or the account is missing.
    Password,
    /// The role has `NOLOGIN`.
    NoLogin,
    /// The database does not exist.
    NoDatabase,
    /// The account may not use the database.
    DatabaseDenied,
    /// Only the error's text tells the fault.
    Other,
}

impl Cause {
    fn of(protocol: Protocol, error: &ConnectError) -> Self {
        match error {
            ConnectError::Io(_) | ConnectError::Timeout | ConnectError::Protocol(_) => {
                Self::Unreachable
            }
            ConnectError::Server { error, .. } => Self::of_answer(error.kind(), &error.message),
            ConnectError::Tls(_) => Self::Tls,
            // For an account that does not exist, MySQL 9 requests a randomly chosen plugin.
            ConnectError::Unusable(_) | ConnectError::UnfitPassword(_)
                if protocol == Protocol::Mysql =>
            {
                Self::Password
            }
            _ => Self::Other,
        }
    }

    /// Classifies a server's login error. PostgreSQL has one SQLSTATE for several causes.
    fn of_answer(kind: ServerErrorKind, message: &str) -> Self {
        use ServerErrorKind::*;
        match kind {
            LoginRejected if message.contains("pg_hba.conf") => {
                // The message holds the node's address as the server sees it, even behind NAT. The
                // surrounding words depend on the server's language.
                let is_in_address = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == ':';
                let mut words = message.split(|c| !is_in_address(c));
                Self::Hba(words.find_map(|word| word.parse().ok()))
            }
            LoginRejected if message.ends_with("is not permitted to log in") => Self::NoLogin,
            LoginRejected if message.ends_with("does not exist") => Self::Password,
            WrongPassword | HostNotAllowed => Self::Password,
            // MySQL hides an unknown account behind a random plugin, which 8.4 may not have loaded.
            PluginNotLoaded => Self::Password,
            UnknownDatabase => Self::NoDatabase,
            InsufficientPrivilege | DatabaseDenied => Self::DatabaseDenied,
            TlsRequired => Self::NeedsTls,
            _ => Self::Other,
        }
    }
}

/// What a failure may do to the account, which decides when the login is repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FailureKind {
    /// A refusal that may count towards locking the account.
    Password,
    /// Any other refusal.
    Access,
    /// The failure says nothing about the account.
    Inconclusive,
}

impl FailureKind {
    fn of(error: &ConnectError) -> Self {
        use ServerErrorKind::*;
        match error {
            ConnectError::Server { error, fault } => match error.kind() {
                WrongPassword => Self::Password,
                // LDAP, PAM and RADIUS share this state with a missing rule.
                LoginRejected if !error.message.contains("pg_hba.conf") => Self::Password,
                kind if kind.is_host_refused() => Self::Access,
                // `offline_mode` and `require_secure_transport` spare some accounts or open sessions.
                OfflineMode | TlsRequired => Self::Access,
                // The session was killed, as the executor does with its account's sessions.
                Interrupted | ConnectionKilled => Self::Inconclusive,
                _ if *fault == Fault::Client => Self::Access,
                _ => Self::Inconclusive,
            },
            ConnectError::Unusable(_) | ConnectError::UnfitPassword(_) => Self::Password,
            ConnectError::Tls(_) | ConnectError::UnknownServer(_) => Self::Access,
            _ => Self::Inconclusive,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_plugin_may_mean_a_missing_account() {
        let message = "Plugin 'mysql_native_password' is not loaded";
        assert_eq!(
            Cause::of_answer(ServerErrorKind::of_mysql(1524), message),
            Cause::Password
        );
    }

    #[test]
    fn the_address_that_pg_hba_lacks_is_read_in_any_language() {
        for (message, address) in [
            (
                r#"no pg_hba.conf entry for host "10.0.0.7", user "1.2.3.4", database "a""#,
                "10.0.0.7",
            ),
            (
                r#"pg_hba.conf rejects connection for host "fd00::7", user "app""#,
                "fd00::7",
            ),
            (
                "kein pg_hba.conf-Eintrag für Host »10.0.0.7«, Benutzer »app«",
                "10.0.0.7",
            ),
        ] {
            assert_eq!(
                Cause::of_answer(ServerErrorKind::of_pgsql(b"28000"), message),
                Cause::Hba(address.parse().ok())
            );
        }
    }
}
