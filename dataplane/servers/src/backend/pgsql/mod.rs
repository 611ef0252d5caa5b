//! Connections to PostgreSQL servers.

mod cancel;
mod dialect;
pub mod login;
pub mod messages;
pub mod names;
pub mod pending;
pub mod prepared;
mod read_only;
pub mod settings;

use std::fmt;
use std::sync::Arc;

use quorumsql_config::ConnectionSetup;
use quorumsql_config::tls::TlsError;
use quorumsql_io::Link;
use quorumsql_wire::pgsql::backend::{self, TransactionStatus, tag};
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};
use quorumsql_wire::pgsql::scanner::{MessagePart, Scanner};
use tokio::sync::oneshot::error::TryRecvError;

use crate::backend::pgsql::names::SettingNames;
use crate::backend::pgsql::pending::PendingResponses;
use crate::backend::pgsql::prepared::HeldStatements;
use crate::backend::pgsql::settings::{
    APPLICATION_NAME, ParameterChange, Settings, encode, name_before_16,
};
use crate::known_servers::UnknownServer;
use crate::notifiers::Notifier;

pub use cancel::{CancelKey, CancelRequest, ack_wait, send_cancel};
pub use dialect::{Login, Pgsql};
pub use login::{Credentials, nonce};

/// The start-up parameter that asks for a replication connection.
pub const REPLICATION: &str = "replication";

/// PostgreSQL 18 reports 16 parameters; a server that invents names is not followed.
const REPORT_LIMIT: usize = 64;

/// Name and value of a ParameterStatus.
type ReportedParameter = (Box<[u8]>, Box<[u8]>);

/// One connection with everything that we know of its state.
pub struct PgBackend {
    pub link: Link,
    pub scanner: Scanner,
    pub status: TransactionStatus,
    /// What it still owes.
    pub due: PendingResponses,
    /// A cancel request that is under way: it would hit whatever runs next.
    pub cancel: Option<CancelRequest>,
    /// Something is there that no reset ends: it must not go to another client.
    pub tainted: bool,
    pub state: ConnectionState,
}

/// What is known of a connection on which nothing runs.
#[derive(Default)]
pub struct ConnectionState {
    pub prepared: HeldStatements,
    /// Settings that it was opened with: what RESET leads to.
    pub opened: Settings,
    /// That of the hostgroup for which it was opened.
    pub(crate) setup: Option<Arc<ConnectionSetup>>,
    /// Settings that it has.
    pub settings: Settings,
    /// How often what new sessions begin with had changed before it was opened.
    pub(crate) born: u64,
    /// The stamp of the session that was the last to use sequences on it; 0 = none has.
    pub sequences: u64,
    /// Its role or database is read-only by default, though its server is not.
    pub is_read_only_account: bool,
    /// The custom settings that it may have seen.
    pub names: SettingNames,
    /// The session whose plans it has; 0 = none.
    pub planned_by: u32,
    /// Settings that decide what literals mean have changed since its plans were discarded last.
    pub has_other_literals: bool,
    /// An event trigger has run at its login.
    pub has_login_trigger: bool,
    /// What it has said of itself behind its login, which a reset must bring back.
    at_login: Vec<u8>,
    /// As reported last, in the order in which they first came.
    report: Vec<ReportedParameter>,
    /// To cancel what it runs; `None` for servers that tell no key.
    pub key: Option<CancelKey>,
    /// Tells listeners whose notifications come from it.
    pub notifier: Option<Notifier>,
}

/// Whether an error of this severity ends the connection it came on.
pub fn ends_connection(severity: Severity) -> bool {
    matches!(severity, Severity::Fatal | Severity::Panic)
}

/// Why a connection cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackendError {
    /// The server refused, in its own words.
    #[error("{}", .0.message)]
    Server(Box<ErrorFields>),
    /// The socket.
    #[error("{0}")]
    Io(#[from] std::io::Error),
    /// A reset has not brought back the state of the login.
    #[error("a reset does not restore the state of its login")]
    NotRestored,
    /// It closed.
    #[error("server closed the connection unexpectedly")]
    Closed,
    /// What it said is not PostgreSQL.
    #[error("protocol error of the server: {0}")]
    Protocol(#[from] quorumsql_wire::pgsql::WireError),
    /// A message that does not belong there.
    #[error("unexpected message \"{}\" from server", *.0 as char)]
    Unexpected(u8),
    /// We cannot prove who we are.
    #[error("server login failed: {0}")]
    Auth(#[from] quorumsql_wire::pgsql::auth::ClientAuthError),
    /// It would read the password, and is not the server that was there before.
    #[error("{0}")]
    UnknownServer(#[from] Box<UnknownServer>),
    /// TLS was wanted and there is none.
    #[error("TLS: {0}")]
    Tls(#[from] TlsError),
}

impl ConnectionState {
    /// Notes a ParameterStatus.
    pub fn note_parameter(&mut self, name: &[u8], value: &[u8]) {
        if let Some((_, known)) = self.report.iter_mut().find(|(known, _)| **known == *name) {
            *known = value.into();
        } else if self.report.len() < REPORT_LIMIT {
            self.report.push((name.into(), value.into()));
        }
    }

    /// The same by the body of its message.
    pub(crate) fn on_parameter_status(&mut self, body: &[u8]) {
        if let Ok((name, value)) = backend::decode_parameter_status(body) {
            self.note_parameter(name, value);
        }
    }

    /// What it reported last of `name`.
    pub fn reported(&self, name: &str) -> Option<&str> {
        let (_, value) = self
            .report
            .iter()
            .find(|(known, _)| **known == *name.as_bytes())?;
        std::str::from_utf8(value).ok()
    }

    /// The names and last values of all reported parameters.
    pub fn reports(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.report.iter().map(|(name, value)| (&**name, &**value))
    }

    /// The ParameterStatus messages of a welcome.
    pub fn welcome(&self, out: &mut Vec<u8>) {
        self.report
            .iter()
            .for_each(|(name, value)| backend::parameter_status(out, name, value));
    }

    /// What gives it the settings of a session. Those that its hostgroup ignores go back to their first values.
    pub fn steps_to<'s>(&'s self, want: &'s Settings) -> Vec<ParameterChange<'s>> {
        let is_ignored = |name| self.setup.as_ref().is_some_and(|setup| setup.ignores(name));
        want.align(&self.settings)
            .into_iter()
            .map(|(name, value)| (name, value.filter(|_| !is_ignored(name))))
            .collect()
    }

    /// The first number of the server's version.
    pub(crate) fn major_version(&self) -> Option<u32> {
        let version = self.reported("server_version")?;
        version
            .split(|symbol: char| !symbol.is_ascii_digit())
            .next()?
            .parse()
            .ok()
    }

    /// Appends what takes these steps on this server.
    pub fn encode_steps(&self, out: &mut Vec<u8>, steps: &[ParameterChange<'_>]) {
        // The name is the last step.
        if let [others @ .., (APPLICATION_NAME, Some(name))] = steps
            && name.contains('\\')
            && self.major_version() < Some(16)
        {
            let name = name_before_16(name);
            return encode(out, &[others, &[(APPLICATION_NAME, Some(&name))]].concat());
        }
        encode(out, steps);
    }

    /// `init_connect`, if it does more than set parameters.
    pub fn init_connect(&self) -> Option<String> {
        self.setup
            .as_ref()
            .map(|setup| setup.statements.clone())
            .filter(|sql| !sql.is_empty())
    }

    /// DISCARD ALL has been done on it.
    pub fn forget(&mut self) {
        self.prepared.clear();
        (self.sequences, self.planned_by) = (0, 0);
    }
}

impl PgBackend {
    /// A connection on which nothing runs.
    pub(crate) fn new(link: Link, state: ConnectionState) -> Self {
        let (scanner, due, status) = (
            Scanner::default(),
            PendingResponses::default(),
            TransactionStatus::Idle,
        );
        Self {
            link,
            scanner,
            status,
            due,
            cancel: None,
            tainted: false,
            state,
        }
    }

    /// Whether no cancel request is under way.
    pub fn is_spared(&mut self) -> bool {
        if self
            .cancel
            .as_mut()
            .is_some_and(|request| matches!(request.try_recv(), Err(TryRecvError::Closed) | Ok(())))
        {
            self.cancel = None;
        }
        self.cancel.is_none()
    }

    /// An idle connection said something: parameters and notices are noted. A notification means a LISTEN that we do not know of;
    /// anything else, that the connection is ending: false.
    pub(crate) fn on_idle_bytes(&mut self, mut bytes: &[u8]) -> bool {
        while !bytes.is_empty() {
            match self.scanner.next(bytes) {
                Ok(MessagePart::Whole {
                    tag: tag::PARAMETER_STATUS,
                    body,
                    size,
                }) => {
                    self.state.on_parameter_status(body);
                    bytes = &bytes[size..];
                }
                Ok(MessagePart::Whole {
                    tag: tag::NOTICE,
                    size,
                    ..
                }) => bytes = &bytes[size..],
                // Half a message is as good as another: the connection can be done without.
                Ok(_) | Err(_) => return false,
            }
        }
        true
    }
}

impl fmt::Debug for PgBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PgBackend")
            .field("link", &self.link)
            .field("status", &self.status)
            .finish_non_exhaustive()
    }
}
