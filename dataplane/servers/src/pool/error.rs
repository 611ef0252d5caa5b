//! The errors of opening and acquiring a server connection.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use quorumsql_config::tls::TlsError;
use quorumsql_config::{HostgroupId, Server};
use quorumsql_errors::{NodeError, ServerErrorKind, SqlstateClass};
use quorumsql_observe::stats::LoginFailureKind;
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Routine};

use super::limits::scopes::Scope;
use crate::known_servers::UnknownServer;
use crate::passwords::Denial;

/// The error with which a server rejected a login.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct ServerError {
    /// MySQL error number; 0 for PostgreSQL.
    pub code: u16,
    /// SQLSTATE.
    pub sqlstate: [u8; 5],
    /// The error message.
    pub message: String,
    /// The ERR packet's payload or the ErrorResponse's body, to pass on verbatim.
    pub raw: Vec<u8>,
}

impl ServerError {
    /// The meaning of the error's code.
    #[must_use]
    pub const fn kind(&self) -> ServerErrorKind {
        ServerErrorKind::of(self.code, &self.sqlstate)
    }

    /// The class of the SQLSTATE.
    #[must_use]
    pub fn sqlstate_class(&self) -> SqlstateClass {
        SqlstateClass::of(&self.sqlstate)
    }

    /// MySQL's error number, or PostgreSQL's SQLSTATE.
    pub(crate) fn code_text(&self) -> String {
        match self.code {
            0 => String::from_utf8_lossy(&self.sqlstate).into(),
            number => number.to_string(),
        }
    }

    fn is_wrong_password(&self) -> bool {
        match self.kind() {
            ServerErrorKind::WrongPassword => true,
            // PostgreSQL reports a failure of LDAP or PAM, as for the tokens of RDS, with the SQLSTATE
            // of a missing line in `pg_hba.conf`.
            ServerErrorKind::LoginRejected => ErrorFields::decode(&self.raw)
                .is_ok_and(|fields| fields.routine == Routine::Password),
            _ => false,
        }
    }

    /// Whether the server has denied the user access: a wrong or expired password, a locked
    /// account, or a failure of the server's own `init_connect`.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        let kind = self.kind();
        kind.is_login_denied() || kind == ServerErrorKind::ConnectionAborted
    }
}

/// Who is to blame for a failed login. The dialect decides by the server's error code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The server is broken or shutting down. The login is retried, and counts towards shunning.
    Server,
    /// The server may be broken, but the login's own options or a login trigger can cause the same
    /// error. The login is retried after a pause, and only the monitor's probe can shun the server.
    Unproven,
    /// The server is starting up. The pool waits, and never shuns the server for this.
    Starting,
    /// The server, the user on it, or this node has too many connections. The login is retried
    /// after a pause, and never causes shunning.
    Full,
    /// A referenced password is being read or rotated. The pool waits, and never shuns the server
    /// for this.
    Rotating,
    /// The client is wrong (bad password, unknown schema) and gets the error at once. The server
    /// is never shunned for this.
    Client,
}

/// One attempt to open a connection failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// A socket operation or the name resolution failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// `connect_timeout_server` expired.
    #[error("connect timeout")]
    Timeout,
    /// The server answered with an error.
    #[error("{error}")]
    Server {
        /// The server's error.
        error: ServerError,
        /// Who is to blame.
        fault: Fault,
    },
    /// The server violated the protocol, or closed the connection during the login.
    #[error("{0}")]
    Protocol(String),
    /// TLS is required, but the server does not offer it or its certificate is invalid. There is no
    /// fallback to plain text; another server may succeed.
    #[error("TLS: {0}")]
    Tls(#[from] TlsError),
    /// The server would see the password, but its key or certificate has changed. Another server
    /// may succeed.
    #[error("{0}")]
    UnknownServer(#[from] Box<UnknownServer>),
    /// The proxy cannot log in as configured, for example without a usable password. The login is
    /// not retried and never causes shunning.
    #[error("{0}")]
    Unusable(String),
    /// The password cannot answer the server's challenge. A changed SCRAM verifier looks like this,
    /// and so can an account that MySQL no longer has.
    #[error("{0}")]
    UnfitPassword(String),
    /// The account's `password_ref` gives no password. The login is not retried and never causes
    /// shunning.
    #[error("{0}")]
    UnreadablePassword(String),
    /// A pool's login has failed with this error, but its `password_ref` may soon give a password
    /// that works.
    #[error("{0}")]
    AwaitedPassword(Box<Self>),
    /// A pool's login was not tried, because an earlier one has failed with this error.
    #[error("{0}")]
    Withheld(Box<Self>),
}

impl ConnectError {
    /// The kind of the error, if the server has answered with one.
    #[must_use]
    pub const fn server_kind(&self) -> Option<ServerErrorKind> {
        match self {
            Self::Server { error, .. } => Some(error.kind()),
            _ => None,
        }
    }

    /// The error for a failed `init_connect`, which is the operator's mistake and not the server's.
    pub(crate) fn of_init_connect(reason: &str) -> Self {
        Self::Unusable(format!("init_connect fails: {reason}"))
    }

    /// Who is to blame, which decides about retries and shunning.
    pub fn fault(&self) -> Fault {
        match self {
            _ if self.is_shortage() => Fault::Full,
            Self::Io(_)
            | Self::Timeout
            | Self::Protocol(_)
            | Self::Tls(_)
            | Self::UnknownServer(_) => Fault::Server,
            Self::Server { fault, .. } => *fault,
            Self::Unusable(_) | Self::UnfitPassword(_) | Self::UnreadablePassword(_) => {
                Fault::Client
            }
            Self::Withheld(earlier) => earlier.fault(),
            Self::AwaitedPassword(_) => Fault::Rotating,
        }
    }

    /// Whether this node had no descriptor for the connection, which says nothing of the server.
    pub(super) fn is_shortage(&self) -> bool {
        matches!(self, Self::Io(error) if quorumsql_descriptors::is_shortage(error))
    }

    /// Whether the error suggests that the server is down or going down, not misconfigured.
    pub(super) fn is_outage(&self) -> bool {
        matches!(self.fault(), Fault::Server | Fault::Unproven)
            && !matches!(self, Self::Tls(_) | Self::UnknownServer(_))
    }

    /// Whether the server runs, but cannot be logged in to as configured. A client's unknown
    /// database does not count.
    pub(super) fn is_login_refused(&self) -> bool {
        match self {
            Self::Server { error, .. } if error.kind().is_host_refused() => true,
            Self::Server { fault, .. } => *fault == Fault::Full || self.is_refusal(),
            Self::Tls(_) | Self::UnknownServer(_) | Self::Unusable(_) => true,
            Self::UnfitPassword(_) | Self::UnreadablePassword(_) | Self::Withheld(_) => true,
            Self::AwaitedPassword(cause) => cause.is_refusal(),
            Self::Io(_) | Self::Timeout | Self::Protocol(_) => false,
        }
    }

    /// The kind under which the pool's statistics record the error.
    pub(super) fn failure_kind(&self) -> LoginFailureKind {
        match self {
            Self::UnreadablePassword(_) => LoginFailureKind::UnreadablePassword,
            Self::AwaitedPassword(cause) => match **cause {
                Self::UnreadablePassword(_) => LoginFailureKind::UnreadablePassword,
                _ => LoginFailureKind::AccessDenied,
            },
            _ if self.is_refusal() => LoginFailureKind::AccessDenied,
            _ => LoginFailureKind::Other,
        }
    }

    /// Whether the server has denied the user access.
    pub(super) fn is_refusal(&self) -> bool {
        matches!(self, Self::Server { error, .. } if error.is_refusal())
    }

    /// Why the login's credential does not work; `None` if something else has failed.
    pub(crate) fn denial(&self) -> Option<Denial> {
        match self {
            Self::Server { error, .. } if error.is_wrong_password() => Some(Denial::Password),
            Self::Server { error, .. } if error.is_refusal() => Some(Denial::Account),
            Self::UnfitPassword(_) => Some(Denial::Password),
            Self::UnreadablePassword(_) => Some(Denial::Unreadable),
            _ => None,
        }
    }

    /// Whether another password might have been accepted.
    pub(crate) fn is_wrong_password(&self) -> bool {
        self.denial() == Some(Denial::Password)
    }
}

/// A statement could not get a server connection.
#[derive(Debug, thiserror::Error)]
pub enum AcquireError {
    /// `connect_timeout_server_max` expired. The message is ProxySQL's.
    #[error("Max connect timeout reached while reaching hostgroup {} after {}ms", hostgroup.0, waited.as_millis())]
    Timeout {
        /// The requested hostgroup.
        hostgroup: HostgroupId,
        /// How long the statement waited.
        waited: Duration,
        /// The statement's last obstacle, for logs.
        cause: String,
        /// The limit of `pgsql_pools` at which the statement was waiting, if any.
        limit: Option<Box<Scope>>,
    },
    /// The pool gave up connecting, and has no error from a server to pass on.
    #[error("Max connect failure while reaching hostgroup {}", hostgroup.0)]
    Failed {
        /// The requested hostgroup.
        hostgroup: HostgroupId,
        /// The last attempt's error.
        cause: String,
        /// The session's password is unfit or unreadable.
        is_denial: bool,
    },
    /// The server rejected the login. The client gets [`ServerError::raw`] unchanged.
    #[error("{0}")]
    Refused(ServerError),
}

impl AcquireError {
    /// The node's error for a client that does not get a server's refusal passed on.
    #[must_use]
    pub const fn node_error(&self) -> NodeError {
        match self {
            Self::Timeout { .. } => NodeError::ConnectTimeout,
            Self::Failed { .. } | Self::Refused(_) => NodeError::ConnectFailed,
        }
    }

    /// Whether the session's credential does not work, and no other is awaited. The session must
    /// end, so that the application's pool replaces it.
    #[must_use]
    pub fn is_denial(&self) -> bool {
        match self {
            Self::Timeout { .. } => false,
            Self::Failed { is_denial, .. } => *is_denial,
            Self::Refused(error) => error.is_refusal(),
        }
    }

    /// The detailed reason, for logs. The client sees only the `Display` text.
    #[must_use]
    pub fn cause(&self) -> &str {
        match self {
            Self::Timeout { cause, .. } | Self::Failed { cause, .. } => cause,
            Self::Refused(error) => &error.message,
        }
    }
}

/// Why a request has no connection yet.
#[derive(Default)]
pub(crate) enum Cause {
    #[default]
    Unknown,
    /// The server is at its limit, with this many connections. That is common, so the text is
    /// formatted only if the request fails.
    Full(u32, Arc<Server>),
    /// A limit of `pgsql_pools` is reached, with this many connections.
    Limit(u32, Scope),
    /// `throttle_connections_per_sec` is reached, which has this value.
    Throttled(u32),
    /// The server's host name has a new address that the monitor has not checked.
    Unchecked(Arc<Server>),
    Text(String),
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => Ok(()),
            Self::Full(held, server) => {
                write!(f, "{held} connections of {} are in use", server.address)
            }
            Self::Limit(held, scope) => {
                write!(
                    f,
                    "{held} connections are in use, which is the {scope} in pgsql_pools"
                )
            }
            Self::Throttled(limit) => {
                write!(f, "new connections are throttled to {limit} a second")
            }
            Self::Unchecked(server) => write!(
                f,
                "{} has moved, and has not been checked at its new address",
                server.address
            ),
            Self::Text(text) => f.write_str(text),
        }
    }
}
