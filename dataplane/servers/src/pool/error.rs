//! The errors of acquiring a server connection.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{HostgroupId, Server};
use quorumsql_errors::NodeError;

use super::ServerError;
use super::limits::scopes::Scope;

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
