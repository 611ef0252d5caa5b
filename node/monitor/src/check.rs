//! The kinds of checks, their answers, and the meaning of their failures.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorumsql_errors::ServerErrorKind;
use quorumsql_runtime::{RoleCheck, Schedule, Target};
use quorumsql_servers::pool::{ConnectError, ServerError};
use quorumsql_topology::ServerFacts;
use tokio::time::Instant;

use super::machine::Sighting;

/// A kind of health check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Check {
    Role(RoleCheck),
    Ping,
    Lag,
    /// Whether a new connection can be opened.
    Connect,
}

/// The result of a successful probe.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::large_enum_variant, reason = "most answers are roles")]
pub(super) enum CheckAnswer {
    /// The facts, and the error for any facts that could not be read.
    Role(ServerFacts, Option<String>),
    /// The round-trip time, without any preceding login.
    Ping(Duration),
    /// The lag in seconds; 0 for a server that is no replica, and `None` for NULL.
    Lag(Option<u64>),
    /// An upper bound of the lag in seconds, for a standby without positions. The bound also grows
    /// while the primary is idle.
    LagAtMost(u64),
    /// The names of Aurora's instances, and the server's own lag in milliseconds if it is listed.
    Instances(Arc<[String]>, Option<u64>),
    Connected,
}

/// Why a probe failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Failure {
    pub(super) text: String,
    pub(super) sign: Sign,
    /// The server has reported a shutdown or `offline_mode`.
    pub(super) is_shutdown: bool,
}

/// The meaning of a failure for the server's health.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Sign {
    /// The server runs and may well serve clients: access was denied, there are too many
    /// connections, or the answer makes no sense.
    Answered,
    /// The server runs, but takes no new connection from this node: the host is blocked, or TLS
    /// fails.
    Barred,
    /// The server is starting or shutting down.
    Starting,
    /// The connection was refused, or ended before the login did, or the server cannot read the
    /// files that every login needs.
    Refused,
    /// Nothing came in time, or there is no route.
    Silent,
    /// The fault is this node's, and says nothing about the server: the name does not resolve, or
    /// no descriptors are left.
    Local,
}

/// Why a probe runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    /// The check's interval is over.
    Schedule,
    /// The leader has asked for a burst, or a client has met an error.
    Request,
    /// The previous probe failed or found a change.
    Recheck,
    /// The domain has just lost its writable server.
    Search,
}

/// The result of one probe.
#[derive(Clone, Debug)]
pub(super) struct ProbeResult {
    pub(super) check: Check,
    pub(super) cause: Cause,
    pub(super) started: Instant,
    /// `started` by the wall clock.
    pub(super) time: SystemTime,
    pub(super) took: Duration,
    /// How late this node ran, at the probe's start or at the probe's deadline.
    pub(super) delay: Duration,
    pub(super) answer: Result<CheckAnswer, Failure>,
    pub(super) sighting: Sighting,
}

impl Check {
    /// The check from which the vote on a server comes.
    pub(super) fn main(target: &Target) -> Self {
        target.role.map_or(Self::Ping, Self::Role)
    }

    /// All checks of a server, the main check first.
    pub(super) fn all(target: &Target) -> impl Iterator<Item = Self> {
        [
            target.role.map(Self::Role),
            Some(Self::Ping),
            target.lag.then_some(Self::Lag),
            Some(Self::Connect),
        ]
        .into_iter()
        .flatten()
    }

    pub(super) fn schedule(self, target: &Target) -> Schedule {
        match self {
            Self::Role(RoleCheck::ReadOnly(_)) => target.settings.read_only,
            Self::Role(RoleCheck::Galera) => target.settings.galera,
            Self::Role(RoleCheck::Group) => target.settings.group,
            Self::Ping => target.settings.ping,
            Self::Lag => (target.aurora.as_ref()).map_or(target.settings.lag, |it| it.schedule),
            Self::Connect => target.settings.connect,
        }
    }

    /// The check's name in tables and counters.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Role(RoleCheck::ReadOnly(_)) => "read_only",
            Self::Role(RoleCheck::Galera) => "galera",
            Self::Role(RoleCheck::Group) => "group_replication",
            Self::Ping => "ping",
            Self::Lag => "replication_lag",
            Self::Connect => "connect",
        }
    }
}

impl ProbeResult {
    /// Whether this node was held up for so long that the result says more about the node than
    /// about the server.
    pub(super) fn is_late(&self, target: &Target) -> bool {
        let schedule = self.check.schedule(target);
        self.delay > schedule.interval.max(schedule.timeout)
    }

    /// The meaning of the failure; `None` if the probe succeeded.
    pub(super) fn sign(&self) -> Option<Sign> {
        self.answer.as_ref().err().map(|failure| failure.sign)
    }
}

impl Failure {
    /// The most characters that are kept of an error text, whose length the server chooses.
    const MAX_TEXT: usize = 600;

    pub(super) fn new(sign: Sign, text: &str) -> Self {
        Self {
            text: text.chars().take(Self::MAX_TEXT).collect(),
            sign,
            is_shutdown: false,
        }
    }

    /// Converts `error`, and advises `grant` if the server has denied a privilege.
    pub(super) fn needing(grant: &str, error: ConnectError) -> Self {
        let is_denied = error
            .server_kind()
            .is_some_and(ServerErrorKind::is_privilege_missing);
        let failure = Self::from(error);
        if is_denied {
            Self {
                text: format!("{}; grant {grant} to the monitor's user", failure.text),
                ..failure
            }
        } else {
            failure
        }
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        let text = match server_error(&error) {
            Some(ServerError {
                code: 0,
                sqlstate,
                message,
                ..
            }) => format!("{}: {message}", String::from_utf8_lossy(sqlstate)),
            Some(ServerError {
                code,
                sqlstate,
                message,
                ..
            }) => format!("{code} ({}): {message}", String::from_utf8_lossy(sqlstate)),
            None => error.to_string(),
        };
        let sign = match &error {
            ConnectError::Server { error, .. } => sign_of_answer(error),
            ConnectError::Io(error) => sign_of_socket(error),
            ConnectError::Timeout => Sign::Silent,
            ConnectError::Protocol(_) => Sign::Refused,
            ConnectError::Tls(_) => Sign::Barred,
            // The server asks for a login method that the proxy lacks or refuses. MySQL 9 also does
            // so for accounts that do not exist.
            ConnectError::Unusable(_)
            | ConnectError::UnfitPassword(_)
            | ConnectError::UnknownServer(_) => Sign::Answered,
            // Even without the password, a health check gets the server's refusal of a login.
            ConnectError::UnreadablePassword(_)
            | ConnectError::AwaitedPassword(_)
            | ConnectError::Withheld(_) => Sign::Answered,
        };
        Self {
            is_shutdown: server_error(&error).is_some_and(announces_shutdown),
            ..Self::new(sign, &text)
        }
    }
}

/// The error that the server has sent, if any.
pub(super) fn server_error(error: &ConnectError) -> Option<&ServerError> {
    match error {
        ConnectError::Server { error, .. } => Some(error),
        _ => None,
    }
}

fn announces_shutdown(error: &ServerError) -> bool {
    use ServerErrorKind::*;
    match error.kind() {
        ShuttingDown | OfflineMode => true,
        // A crash has the same code: "terminating connection due to unexpected postmaster exit".
        Terminated => !error.message.to_lowercase().contains("postmaster"),
        // PostgreSQL refuses logins with the same code while it starts.
        CannotConnectNow => error.message.contains("shutting down"),
        _ => false,
    }
}

fn sign_of_answer(error: &ServerError) -> Sign {
    use ServerErrorKind::*;
    match error.kind() {
        NotReady | ShuttingDown | OfflineMode | Terminated | Crashed | CannotConnectNow => {
            Sign::Starting
        }
        kind if kind.is_host_refused() => Sign::Barred,
        // A file is missing, unreadable or damaged. Only the directory `global` concerns all
        // accounts and databases; the same codes for another file may be the monitor's own trouble.
        MissingFile | StorageFailure if error.message.contains("global/") => Sign::Refused,
        _ => Sign::Answered,
    }
}

fn sign_of_socket(error: &io::Error) -> Sign {
    use ErrorKind::*;
    match error.kind() {
        ConnectionRefused | ConnectionReset | ConnectionAborted | BrokenPipe | UnexpectedEof
        | NotConnected => Sign::Refused,
        // The file of a Unix socket is missing.
        NotFound if error.raw_os_error().is_some() => Sign::Refused,
        TimedOut | HostUnreachable | NetworkUnreachable | NetworkDown => Sign::Silent,
        // A TLS alert.
        InvalidData => Sign::Barred,
        _ => Sign::Local,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_without_its_shared_files_refuses_everybody() {
        for (sqlstate, file, expected) in [
            (b"58P01", "global/pg_filenode.map", Sign::Refused),
            (b"58030", "global/1262", Sign::Refused),
            (b"58P01", "base/5/2601", Sign::Answered),
            (b"58P01", "$libdir/auto_explain", Sign::Answered),
            // Too many open files.
            (b"53000", "global/pg_filenode.map", Sign::Answered),
        ] {
            let error = ServerError {
                code: 0,
                sqlstate: *sqlstate,
                message: format!("could not open file \"{file}\""),
                raw: Vec::new(),
            };
            assert_eq!(sign_of_answer(&error), expected, "{file}");
        }
    }

    #[test]
    fn a_killed_postmaster_has_announced_no_shutdown() {
        for (sqlstate, message, expected) in [
            (b"57P01", "due to administrator command", true),
            (b"57P01", "due to unexpected postmaster exit", false),
            (b"57P01", "wegen unerwartetem Ende des Postmasters", false),
            (b"57P03", "the database system is shutting down", true),
            (b"57P03", "the database system is starting up", false),
        ] {
            let error = ServerError {
                code: 0,
                sqlstate: *sqlstate,
                message: message.into(),
                raw: Vec::new(),
            };
            assert_eq!(announces_shutdown(&error), expected, "{message}");
        }
    }
}
