//! Connections to PostgreSQL servers.
//!
//! A [`PgBackend`] is one connection. [`pending`] lists the responses that it owes, [`settings`]
//! and [`names`] track its parameters, [`prepared`] tracks its prepared statements, and
//! [`messages`] runs the proxy's internal commands. [`check`] asks what state the connection has.
//! [`reuse`] keeps the plans of frequent reads.

mod cancel;
pub mod check;
mod dialect;
mod encoding;
pub mod login;
pub mod messages;
pub mod names;
pub mod pending;
mod pipelining;
pub mod prepared;
mod read_only;
pub mod reuse;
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

use crate::known_servers::UnknownServer;
use crate::machine::Machine;
use crate::notifiers::Notifier;
use crate::pool::Residue;
use names::SettingNames;
use pending::PendingResponses;
use prepared::{HeldStatements, StatementMap};
use settings::{APPLICATION_NAME, ParameterChange, Settings, encode, name_before_16};

pub use cancel::{CancelKey, CancelRequest, ack_wait, ack_wait_in_pool, send_cancel};
pub use dialect::{Login, Pgsql};
pub use encoding::ClientEncoding;
pub use login::{Credentials, PasswordCheck, nonce};

/// The start-up parameter that asks for a replication connection.
pub const REPLICATION: &str = "replication";

/// The most reported parameters that are remembered. PostgreSQL 18 reports 16.
const REPORT_LIMIT: usize = 64;

/// Name and value of a ParameterStatus.
type ReportedParameter = (Box<[u8]>, Box<[u8]>);

/// A server connection and its known state.
pub struct PgBackend {
    /// The socket, with its TLS.
    pub link: Link,
    /// Finds the message boundaries in the server's bytes.
    pub scanner: Scanner,
    /// The transaction status of the last ReadyForQuery.
    pub status: TransactionStatus,
    /// The responses that the server still owes.
    pub due: PendingResponses,
    /// A cancel request in flight, which could hit whatever runs next.
    pub cancel: Option<CancelRequest>,
    /// A cancel request was given up without the server's confirmation, and may still arrive.
    has_unconfirmed_cancel: bool,
    /// The connection has state that no reset clears, and must not serve another client.
    pub tainted: bool,
    /// The state that outlasts a statement.
    pub state: ConnectionState,
}

/// The state of a connection that outlasts its statements and moves with it between workers.
#[derive(Default)]
pub struct ConnectionState {
    /// The statements prepared on the connection.
    pub prepared: HeldStatements,
    /// The settings that the connection was opened with. RESET returns to these.
    pub opened: Settings,
    /// The `init_connect` and ignored parameters of the hostgroup that the connection was opened
    /// for.
    pub(crate) setup: Option<Arc<ConnectionSetup>>,
    /// The connection's current settings.
    pub settings: Settings,
    /// [`MESSAGE_LEVEL`] after the login; empty if the server has not told it.
    default_message_level: String,
    /// The `Dialer::generation` when the connection was opened.
    pub born: u64,
    /// The newest generation whose sessions may rely on the connection's login.
    pub(crate) accounts: u64,
    /// The stamp of the last session that used sequences on the connection; 0 if none has.
    pub sequences: u64,
    /// The role or database is read-only by default, although the server accepts writes.
    pub is_read_only_account: bool,
    /// The custom settings that the connection may have seen.
    pub names: SettingNames,
    /// The session whose cached plans the connection holds; 0 if none, `u32::MAX` if several.
    pub planned_by: u32,
    /// Settings that affect literals have changed since the connection's plans were last discarded.
    pub has_other_literals: bool,
    /// The client whose stored code may have left state since the last reset.
    pub residue: Residue,
    /// A login event trigger may have run on the connection.
    pub has_login_trigger: bool,
    /// The fingerprint of the state after the login, which a reset must restore.
    at_login: Vec<u8>,
    /// The last value of each reported parameter, in the order of first appearance.
    report: Vec<ReportedParameter>,
    /// The server has reported `standard_conforming_strings = off`.
    pub has_legacy_strings: bool,
    /// The `client_encoding` that the server reported at the login.
    pub login_encoding: Option<ClientEncoding>,
    /// The machine that the connection has reached; `None` if the server did not say.
    machine: Option<Machine>,
    /// The process that has greeted also runs the statements, so no pooler is in between.
    pub is_direct: bool,
    /// The key for cancel requests; `None` if the server sent none.
    pub key: Option<CancelKey>,
    /// Tells listening sessions which session sent a notification from this connection.
    pub notifier: Option<Notifier>,
}

/// The setting that decides whether the server says that it has ended a wait for a standby.
pub const MESSAGE_LEVEL: &str = "client_min_messages";

impl ConnectionState {
    /// Whether the server's commits may wait for a standby, now or after its promotion.
    #[inline]
    pub fn is_synchronous(&self) -> bool {
        self.key.as_ref().is_some_and(|key| key.is_synchronous)
    }

    /// The value that a RESET gives [`MESSAGE_LEVEL`]; empty if it is unknown.
    #[must_use]
    pub fn default_message_level(&self) -> &str {
        &self.default_message_level
    }

    /// The value of [`MESSAGE_LEVEL`]; empty if it is unknown.
    #[inline]
    pub fn message_level(&self) -> &str {
        (self.settings.get(MESSAGE_LEVEL)).unwrap_or(&self.default_message_level)
    }
}

/// Whether the server closes the connection after an error of this severity.
pub fn ends_connection(severity: Severity) -> bool {
    matches!(severity, Severity::Fatal | Severity::Panic)
}

/// Why a login or an internal command failed.
#[derive(Debug, thiserror::Error)]
pub enum BackendError {
    /// The server sent an ErrorResponse.
    #[error("{}", .0.message)]
    Server(Box<ErrorFields>),
    /// The socket failed.
    #[error("{0}")]
    Io(#[from] std::io::Error),
    /// A reset did not restore the state of the login.
    #[error("a reset does not restore the state of its login")]
    NotRestored,
    /// The server closed the connection.
    #[error("server closed the connection unexpectedly")]
    Closed,
    /// The server sent a malformed message.
    #[error("protocol error of the server: {0}")]
    Protocol(#[from] quorumsql_wire::pgsql::WireError),
    /// The server sent a message that is not valid at this point.
    #[error("unexpected message \"{}\" from server", *.0 as char)]
    Unexpected(u8),
    /// The proxy could not authenticate.
    #[error("server login failed: {0}")]
    Auth(#[from] quorumsql_wire::pgsql::auth::ClientAuthError),
    /// The server asked for the password itself, and its certificate is not the known one.
    #[error("{0}")]
    UnknownServer(#[from] Box<UnknownServer>),
    /// TLS could not be established.
    #[error("TLS: {0}")]
    Tls(#[from] TlsError),
}

impl ConnectionState {
    /// Records a parameter that the server reported.
    pub fn note_parameter(&mut self, name: &[u8], value: &[u8]) {
        if name == b"standard_conforming_strings" {
            self.has_legacy_strings = value == b"off";
        }
        if let Some((_, known)) = self.report.iter_mut().find(|(known, _)| **known == *name) {
            *known = value.into();
        } else if self.report.len() < REPORT_LIMIT {
            self.report.push((name.into(), value.into()));
        }
    }

    /// Records the parameter in the body of a ParameterStatus.
    pub(crate) fn on_parameter_status(&mut self, body: &[u8]) {
        if let Ok((name, value)) = backend::decode_parameter_status(body) {
            self.note_parameter(name, value);
        }
    }

    /// The last value that the server reported for `name`.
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

    /// Appends a ParameterStatus for each reported parameter, as a server does after a login.
    pub fn welcome(&self, out: &mut Vec<u8>) {
        self.report
            .iter()
            .for_each(|(name, value)| backend::parameter_status(out, name, value));
    }

    /// The changes that give the connection the settings `want`. Parameters that its hostgroup
    /// ignores are reset instead of set.
    pub fn steps_to<'s>(&'s self, want: &'s Settings) -> Vec<ParameterChange<'s>> {
        self.steps_between(&self.settings, want)
    }

    fn steps_between<'s>(
        &self,
        have: &'s Settings,
        want: &'s Settings,
    ) -> Vec<ParameterChange<'s>> {
        let is_ignored = |name| self.setup.as_ref().is_some_and(|setup| setup.ignores(name));
        want.align(have)
            .into_iter()
            .map(|(name, value)| (name, value.filter(|_| !is_ignored(name))))
            .collect()
    }

    /// The first number of the server's version.
    #[must_use]
    pub fn major_version(&self) -> Option<u32> {
        let version = self.reported("server_version")?;
        version
            .split(|symbol: char| !symbol.is_ascii_digit())
            .next()?
            .parse()
            .ok()
    }

    /// Appends the messages that make these changes, in the form that the server's version needs.
    pub fn encode_steps(&self, out: &mut Vec<u8>, steps: &[ParameterChange<'_>]) {
        if let (Some(name), [others @ .., _]) = (self.name_for_version(steps), steps) {
            return encode(out, &[others, &[(APPLICATION_NAME, Some(&name))]].concat());
        }
        encode(out, steps);
    }

    /// The value for the step of `application_name`, which is always the last, if the server's
    /// version needs another one.
    fn name_for_version(&self, steps: &[ParameterChange<'_>]) -> Option<String> {
        let [.., (APPLICATION_NAME, Some(name))] = steps else {
            return None;
        };
        (name.contains('\\') && self.major_version() < Some(16)).then(|| name_before_16(name))
    }

    /// `init_connect`, if it does more than set parameters.
    pub fn init_connect(&self) -> Option<String> {
        self.setup
            .as_ref()
            .map(|setup| setup.statements.clone())
            .filter(|sql| !sql.is_empty())
    }

    /// The queries that reset an idle connection, apart from `init_connect`. None of them can fail for
    /// lack of a right, and the state is updated at once, so a client's statement may follow without
    /// a wait.
    ///
    /// `RESET ROLE` is needed because DISCARD ALL drops the login's role on older servers
    /// ([`Settings::discarded`]). DISCARD ALL leaves the seed of `random()`.
    pub fn begin_reset(&mut self) -> [String; 2] {
        let seed = (std::mem::take(&mut self.residue).exists())
            .then(|| format!("; SET seed = {}", check::new_seed()));
        self.forget();
        self.prepared.unnamed = 0;
        self.settings = self.opened.clone();
        [
            "DISCARD ALL".into(),
            format!("RESET ROLE{}", seed.unwrap_or_default()),
        ]
    }

    /// Records that DISCARD ALL has run on the connection.
    pub fn forget(&mut self) {
        self.prepared.clear();
        (self.sequences, self.planned_by) = (0, 0);
    }
}

impl PgBackend {
    /// An idle connection.
    pub(crate) fn new(link: Link, state: ConnectionState) -> Self {
        let scanner = Scanner::default();
        let due = PendingResponses::default();
        let status = TransactionStatus::Idle;
        Self {
            link,
            scanner,
            status,
            due,
            cancel: None,
            has_unconfirmed_cancel: false,
            tainted: false,
            state,
        }
    }

    /// The map from clients' statements to this connection's.
    #[inline]
    pub fn statements(&mut self) -> StatementMap<'_> {
        StatementMap::new(&mut self.state.prepared, &mut self.due)
    }

    /// Whether no cancel request is in flight.
    #[inline]
    pub fn has_no_pending_cancel(&mut self) -> bool {
        if let Some(request) = &mut self.cancel {
            match request.try_recv() {
                Err(TryRecvError::Empty) => return false,
                outcome => self.end_cancel(outcome.is_ok()),
            }
        }
        true
    }

    /// Waits until no cancel request is in flight.
    pub async fn await_cancel(&mut self) {
        if let Some(request) = &mut self.cancel {
            let is_confirmed = request.await.is_ok();
            self.end_cancel(is_confirmed);
        }
    }

    /// Whether a cancel request could hit another client's statement.
    #[inline]
    pub fn may_be_cancelled(&mut self) -> bool {
        !self.has_no_pending_cancel() || self.has_unconfirmed_cancel
    }

    fn end_cancel(&mut self, is_confirmed: bool) {
        self.cancel = None;
        self.has_unconfirmed_cancel |= !is_confirmed;
    }

    /// Handles bytes that arrive on an idle connection: records parameters and skips notices.
    ///
    /// Returns `false` if the connection must be closed. A notification means an untracked LISTEN,
    /// and any other message means that the server is closing.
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
                // A partial message also closes the connection, which is easy to replace.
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
