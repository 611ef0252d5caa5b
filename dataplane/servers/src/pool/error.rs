//! Why no server connection could be had.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use quorumsql_config::tls::TlsError;
use quorumsql_config::{HostgroupId, Server};

use crate::known_servers::UnknownServer;

/// An error that a server answered to a login, as it sent it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct ServerError {
    /// MySQL error number; 0 for PostgreSQL.
    pub code: u16,
    /// SQLSTATE.
    pub sqlstate: [u8; 5],
    /// Text.
    pub message: String,
    /// The ERR packet's payload or the ErrorResponse's body, to pass on verbatim.
    pub raw: Vec<u8>,
}

/// Whose fault a server's refusal is; the dialect judges by the code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The server's (shutting down, broken): tried again, counts for shunning.
    Server,
    /// Nobody's: the server says that it is coming up. It is waited for, never shunned.
    Starting,
    /// Nobody's: the server, or the user on it, has too many connections. Tried again after a pause, never shuns.
    Full,
    /// The client's (wrong password, unknown schema): told to the client at once, never shuns.
    Client,
}

/// One attempt to open a connection failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// Socket or name resolution.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// `connect_timeout_server` passed.
    #[error("connect timeout")]
    Timeout,
    /// The server answered with an error.
    #[error("{error}")]
    Server {
        /// Its answer.
        error: ServerError,
        /// Whose fault it is.
        fault: Fault,
    },
    /// The server does not speak the protocol, or closed in the middle of the login.
    #[error("{0}")]
    Protocol(String),
    /// TLS was wanted and there is none: the server does not offer it, or its certificate is not good. There is no way on in
    /// plain text; another server may do better.
    #[error("TLS: {0}")]
    Tls(#[from] TlsError),
    /// It is not the server that was there before, and would read the password; another server may do better.
    #[error("{0}")]
    UnknownServer(#[from] Box<UnknownServer>),
    /// This side cannot log in as configured (no usable password): never shuns, not retried.
    #[error("{0}")]
    Unusable(String),
}

impl ConnectError {
    /// The operator's mistake, and no fault of the server.
    pub(crate) fn of_init_connect(reason: &str) -> Self {
        Self::Unusable(format!("init_connect fails: {reason}"))
    }

    /// Whose fault it is.
    pub fn fault(&self) -> Fault {
        match self {
            Self::Io(_)
            | Self::Timeout
            | Self::Protocol(_)
            | Self::Tls(_)
            | Self::UnknownServer(_) => Fault::Server,
            Self::Server { fault, .. } => *fault,
            Self::Unusable(_) => Fault::Client,
        }
    }

    /// Whether it is what a server does that is down or going down, and no matter of configuration.
    pub(super) fn is_outage(&self) -> bool {
        self.fault() == Fault::Server && !matches!(self, Self::Tls(_) | Self::UnknownServer(_))
    }

    /// Whether the server keeps the user out: a wrong or expired password, a locked account, a
    /// failed `init_connect`; class 28 of PostgreSQL, which it also says of a role whose time is over.
    pub(super) fn is_refusal(&self) -> bool {
        let Self::Server { error, .. } = self else {
            return false;
        };
        match error.code {
            0 => error.sqlstate.starts_with(b"28"),
            code => matches!(code, 1045 | 1184 | 1698 | 1862 | 3118 | 3955 | 4150 | 4151),
        }
    }
}

/// A statement gets no connection. The client's session goes on.
#[derive(Debug, thiserror::Error)]
pub enum AcquireError {
    /// `connect_timeout_server_max` passed (9001/HY000, 08001). The text is ProxySQL's; `cause` is for logs.
    #[error("Max connect timeout reached while reaching hostgroup {} after {}ms", hostgroup.0, waited.as_millis())]
    Timeout {
        /// The hostgroup.
        hostgroup: HostgroupId,
        /// How long the statement waited.
        waited: Duration,
        /// What it waited for.
        cause: String,
    },
    /// All attempts failed on this side (9002/HY000, 08001).
    #[error("Max connect failure while reaching hostgroup {}", hostgroup.0)]
    Failed {
        /// The hostgroup.
        hostgroup: HostgroupId,
        /// The last attempt's error.
        cause: String,
    },
    /// The server refused: pass `raw` on.
    #[error("{0}")]
    Refused(ServerError),
}

impl AcquireError {
    /// What is behind the text that the client sees, for logs.
    #[must_use]
    pub fn cause(&self) -> &str {
        match self {
            Self::Timeout { cause, .. } | Self::Failed { cause, .. } => cause,
            Self::Refused(error) => &error.message,
        }
    }
}

/// Why a search has no connection yet.
pub(super) enum Cause {
    Unknown,
    /// So many connections of this server are in use. Every statement may meet that, so it is put
    /// into words only for one that fails.
    Full(u32, Arc<Server>),
    Text(String),
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => Ok(()),
            Self::Full(held, server) => {
                write!(f, "{held} connections of {} are in use", server.address)
            }
            Self::Text(text) => f.write_str(text),
        }
    }
}
