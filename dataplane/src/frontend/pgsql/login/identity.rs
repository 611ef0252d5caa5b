//! The outcome of a login: who the client is, and what it believes about its server.

use std::rc::Rc;

use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::backend::pgsql::prepared::{PreparedStatement, StatementText};
use quorumsql_servers::backend::pgsql::settings::{APPLICATION_NAME, Settings};
use quorumsql_servers::backend::pgsql::{ClientEncoding, ConnectionState, Pgsql};
use quorumsql_servers::pool::KeyParts;
use quorumsql_wire::pgsql::{backend, frame};
use quorumsql_wire::sql::{Encoding, SessionChange};

use crate::client_limits::Permit;
use crate::frontend::pgsql::worker::PgsqlWorker;
use crate::session::parts::ServerAccount;

pub(crate) const ENCODING: &str = "client_encoding";

const STANDARD_STRINGS: &str = "standard_conforming_strings";

pub(crate) struct PgsqlIdentity {
    pub(crate) worker: Rc<PgsqlWorker>,
    /// The client's start-up parameters.
    pub(crate) start: Settings,
    pub(crate) told: Told,
    /// Set if the client gets a tunnel in place of a session.
    pub(crate) tunnel: Option<crate::frontend::pgsql::tunnel::TunnelKind>,
    pub(crate) _permits: (Permit, Permit),
}

/// The reported parameters by which the client's driver quotes its strings.
#[derive(Default)]
pub(crate) struct Told {
    /// The settings of the role or database turn `standard_conforming_strings` off.
    has_legacy_strings: bool,
    /// The `client_encoding` that the client was told at its login, which may be that of its role.
    encoding: Encoding,
    /// The default `client_encoding` that a server has told the client. `None` while it is a guess,
    /// and if the start-up parameters have an encoding.
    default_encoding: Option<ClientEncoding>,
    /// No server was available at login, or the database has moved. The parameters reported to the
    /// client are guesses that no server has corrected yet.
    is_guessed: bool,
}

impl Told {
    /// The parameters in the `messages` of a login with the start-up parameters `start`.
    pub(crate) fn of_welcome(messages: &[u8], start: &Settings, is_guessed: bool) -> Self {
        let name = reported_in(messages, ENCODING);
        let is_default = !is_guessed && start.get(ENCODING).is_none();
        Self {
            has_legacy_strings: reported_in(messages, STANDARD_STRINGS) == Some("off"),
            encoding: lexed_as(name),
            default_encoding: name.filter(|_| is_default).and_then(ClientEncoding::named),
            is_guessed,
        }
    }

    #[inline]
    pub(crate) fn is_guessed(&self) -> bool {
        self.is_guessed
    }

    /// Has the parameters corrected from the next connection.
    pub(crate) fn doubt(&mut self) {
        self.is_guessed = true;
    }

    #[inline]
    pub(crate) fn encoding(&self) -> Encoding {
        self.encoding
    }

    #[inline]
    pub(crate) fn default_encoding(&self) -> Option<ClientEncoding> {
        self.default_encoding
    }

    /// Whether `standard_conforming_strings` is off by default for a session with these `settings`.
    #[inline]
    pub(crate) fn has_legacy_strings(&self, settings: &Settings) -> bool {
        self.has_legacy_strings && settings.get(STANDARD_STRINGS).is_none()
    }

    /// Whether a connection reads backslashes in strings otherwise than the client has been told.
    #[inline]
    pub(crate) fn expects_other_strings(
        &self,
        settings: &Settings,
        state: &ConnectionState,
    ) -> bool {
        state.has_legacy_strings != self.has_legacy_strings
            && settings.get(STANDARD_STRINGS).is_none()
    }

    /// Whether a connection would find other strings in a text than the client's driver.
    pub(crate) fn differs_from(&self, settings: &Settings, state: &ConnectionState) -> bool {
        self.expects_other_strings(settings, state)
            || default_encoding(state).is_some_and(|own| own != self.encoding)
    }
}

impl PgsqlIdentity {
    /// A new prepared statement with this text.
    pub(crate) fn new_statement(&self, text: Rc<StatementText>) -> PreparedStatement {
        if text.needs_no_description() {
            self.worker.registry.borrow_mut().plain(text)
        } else {
            PreparedStatement::new(text)
        }
    }

    /// The messages that correct the parameters that the login has guessed, from a connection
    /// with the session's settings. Drivers convert times and escape strings by these parameters.
    #[cold]
    pub(crate) fn correct_welcome(&mut self, state: &ConnectionState) -> Vec<u8> {
        self.told.is_guessed = false;
        self.told.has_legacy_strings = state.has_legacy_strings;
        self.told.encoding = default_encoding(state).unwrap_or(self.told.encoding);
        self.told.default_encoding =
            (state.login_encoding).filter(|_| self.start.get(ENCODING).is_none());
        let mut corrections = Vec::new();
        // The server may be a reader, whose role is not the session's.
        for (name, value) in state
            .reports()
            .filter(|(name, _)| *name != b"in_hot_standby")
        {
            backend::parameter_status(&mut corrections, name, value);
        }
        corrections
    }

    /// Makes `told` a start-up parameter of the session, because the default of its role or database
    /// has changed. So the session keeps its encoding, as on a server. Otherwise the server would
    /// store other characters than the client has meant, and could end strings elsewhere.
    #[cold]
    pub(crate) fn keep_encoding(
        &mut self,
        account: &mut ServerAccount<Pgsql>,
        settings: &mut Settings,
        told: ClientEncoding,
    ) {
        let known = &mut *self.worker.parameters.borrow_mut();
        self.told.default_encoding = None;
        self.start = self.start.or_encoding(told.name()).shared(known);
        *settings = settings.or_encoding(told.name()).shared(known);
        let former = account.key.parts().clone();
        let name = (former.startup.iter()).filter(|(name, _)| name == APPLICATION_NAME);
        let mut startup = self.start.opening();
        startup.extend(name.cloned());
        account.key = account.pool.key(KeyParts { startup, ..former });
    }

    /// Switches the session to connections that are opened with its `application_name`, if a text
    /// resets that name and then goes on to write. Other connections are opened without a name and
    /// get it before each request, so a RESET in the middle of a text would leave it empty.
    pub(crate) fn name_connections(
        &self,
        account: &mut ServerAccount<Pgsql>,
        facts: &KnownStatement,
    ) {
        if facts.statements < 2 || !facts.writes {
            return;
        }
        let resets = |change: &SessionChange| match change {
            SessionChange::Reset(name) => name == APPLICATION_NAME,
            other => *other == SessionChange::ResetAll,
        };
        let name = self.start.get(APPLICATION_NAME).unwrap_or_default();
        if !name.is_empty() && facts.changes.iter().any(resets) {
            let mut startup = self.start.opening();
            startup.push((APPLICATION_NAME.into(), name.into()));
            account.key = account.pool.key(KeyParts {
                startup,
                ..account.key.parts().clone()
            });
        }
    }
}

pub(crate) fn lexed_as(encoding: Option<&str>) -> Encoding {
    encoding.map_or(Encoding::Plain, Encoding::of_pgsql)
}

/// The encoding of a connection on which no session has set one.
fn default_encoding(state: &ConnectionState) -> Option<Encoding> {
    let is_default = state.settings.get(ENCODING).is_none();
    is_default.then(|| lexed_as(state.reported(ENCODING)))
}

/// The value that the messages of a login report for a parameter.
fn reported_in<'a>(mut messages: &'a [u8], name: &str) -> Option<&'a str> {
    loop {
        let message = frame::decode(messages, usize::MAX).ok()??;
        // Each login passes all parameters, so only a candidate is decoded.
        if message.tag == b'S'
            && message.body.starts_with(name.as_bytes())
            && let Ok((found, value)) = backend::decode_parameter_status(message.body)
            && found == name.as_bytes()
        {
            return str::from_utf8(value).ok();
        }
        messages = &messages[message.size()..];
    }
}
