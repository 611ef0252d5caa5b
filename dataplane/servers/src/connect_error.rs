//! The errors of one login to a server, for the pools and the node's own connections alike.

use std::io;

use quorumsql_config::tls::TlsError;
use quorumsql_errors::{ServerErrorKind, SqlstateClass};
use quorumsql_observe::stats::LoginFailureKind;
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Routine};

use crate::known_servers::UnknownServer;

/// Why a credential does not work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Denial {
    /// Another password might work. Servers also say this of an account that was dropped.
    Password,
    /// No password would work: the account is locked, for example.
    Account,
    /// A reference gives no password.
    Unreadable,
}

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
    /// The login's time limit expired.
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
    pub(crate) fn is_shortage(&self) -> bool {
        matches!(self, Self::Io(error) if quorumsql_descriptors::is_shortage(error))
    }

    /// Whether the error suggests that the server is down or going down, not misconfigured.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self.fault(), Fault::Server | Fault::Unproven)
            && !matches!(self, Self::Tls(_) | Self::UnknownServer(_))
    }

    /// Whether the server runs, but cannot be logged in to as configured. A client's unknown
    /// database does not count.
    pub(crate) fn is_login_refused(&self) -> bool {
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
    pub(crate) fn failure_kind(&self) -> LoginFailureKind {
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
    pub(crate) fn is_refusal(&self) -> bool {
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
