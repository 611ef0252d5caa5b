//! The parameters that a client is told at its login.

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_errors::NodeError;
use quorumsql_io::Link;
use quorumsql_servers::backend::pgsql::settings::APPLICATION_NAME;
use quorumsql_servers::backend::pgsql::{BackendError, ClientEncoding, ConnectionState};
use quorumsql_servers::pool::{AcquireError, KeyParts};
use quorumsql_wire::pgsql::backend;
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};

use super::Refused;
use crate::frontend::pgsql::input::messages::MessageStep;
use crate::frontend::pgsql::plan::quoting::{ENCODING, default_encoding, lexed_as};
use crate::frontend::pgsql::run::Source;
use crate::frontend::pgsql::worker::{Welcome, variables};
use crate::frontend::pgsql::{End, PgsqlCore, PgsqlIdentity, PgsqlSession, shutdown};
use crate::session::parts::ServerAccount;
use crate::worker::session::{Interruption, NoConnection, SessionGuard};

/// The longest wait for a server at login. After that, the client is let in without one.
const PROBE_LIMIT: Duration = Duration::from_secs(2);

/// Appends the ParameterStatus messages, from the cache or from a server of the user's hostgroup.
/// Returns true if no server is available and the messages are a guess.
pub(crate) async fn welcome(
    link: &mut Link,
    session: &SessionGuard,
    core: &PgsqlCore,
    identity: &PgsqlIdentity,
    hostgroup: HostgroupId,
    out: &mut Vec<u8>,
) -> Result<bool, Refused> {
    let ctx = &core.ctx;
    let config = ctx.config();
    let worker = &identity.worker;
    let start = &identity.start;
    let ServerAccount { pool, key, login } = &core.account;
    if let Some(text) = ctx.fenced(Protocol::Pgsql, hostgroup, false) {
        return Err(ErrorFields::fatal(NodeError::LoginFenced.with(text)).into());
    }
    let version = (config.index, login.born);
    let known_by = (
        hostgroup,
        key.parts().user.clone(),
        key.parts().database.clone(),
        start.clone(),
    );
    let last = worker.welcomes.borrow().get(&known_by).cloned();
    if let Some(current) = last.as_ref().filter(|last| last.version == version) {
        out.extend_from_slice(&current.messages);
        return Ok(false);
    }
    let probe = async {
        loop {
            let released = pin!(ctx.rows.cutovers(Protocol::Pgsql).released(hostgroup));
            session.watch(link, released).await?;
            let request = core.account.any_in(session, hostgroup);
            let mut server = session
                .watch(link, pin!(pool.acquire(&config, request)))
                .await??;
            match server.align(start).await {
                // The previous client's settings may be the cause, so try another connection.
                Err(_) if server.state.settings != server.state.opened => {}
                aligned => return Ok::<_, NoConnection>((server, aligned)),
            }
        }
    };
    let probe = core.unless_outdated(&config, Box::pin(probe));
    let refusal = match ctx.ticker().guard(PROBE_LIMIT, probe).await.ok().flatten() {
        Some(Ok((server, Ok(())))) => {
            let mut messages = Vec::with_capacity(512);
            server.state.welcome(&mut messages);
            // In session mode, a client gets its connection only with its first statement.
            server.release_to_others();
            out.extend_from_slice(&messages);
            let messages = messages.into();
            worker.keep_welcome(known_by, Welcome { version, messages });
            return Ok(false);
        }
        // Pass a server's refusal of a parameter, or of the login, on to the client.
        Some(Ok((_, Err(BackendError::Server(fields))))) => *fields,
        Some(Err(NoConnection::Unavailable(AcquireError::Refused(error)))) => {
            ErrorFields::decode(&error.raw)?
        }
        Some(Err(NoConnection::Interrupted(Interruption::ClientGone))) => {
            return Err(Refused::Quiet);
        }
        Some(Err(NoConnection::Interrupted(Interruption::Signal(_)))) => {
            return Err(shutdown().into());
        }
        failed => {
            tracing::info!(
                session.id = session.id(),
                ?failed,
                "client is let in without a server"
            );
            match last {
                Some(last) => out.extend_from_slice(&last.messages),
                None => made_up_welcome(core, identity, out),
            }
            return Ok(true);
        }
    };
    Err(ErrorFields {
        severity: Severity::Fatal,
        ..refusal
    }
    .into())
}

/// The warnings that the servers have given about the client's password. The password of a
/// `backend_user` is not the client's concern.
pub(crate) fn password_warnings(core: &PgsqlCore, hostgroup: HostgroupId) -> Vec<u8> {
    let KeyParts { user, database, .. } = core.account.key.parts();
    if *user != *core.origin.user {
        return Vec::new();
    }
    let candidates = core.ctx.candidates();
    let servers = candidates.of(Protocol::Pgsql, hostgroup);
    core.ctx.dialer.login_warnings.for_client(|login| {
        login.user == *user
            && login.database == *database
            && (servers.iter()).any(|candidate| candidate.server.address == login.server)
    })
}

/// Guesses a server's parameters when no server can be asked. An outage of the servers must not
/// lock clients out.
fn made_up_welcome(core: &PgsqlCore, identity: &PgsqlIdentity, out: &mut Vec<u8>) {
    let variables = variables(&core.ctx);
    let encoding = match variables.default_charset.as_str() {
        "" | "utf8mb4" => "UTF8",
        other => other,
    };
    let values = [
        ("application_name", ""),
        ("client_encoding", encoding),
        ("DateStyle", "ISO, MDY"),
        ("default_transaction_read_only", "off"),
        ("in_hot_standby", "off"),
        ("integer_datetimes", "on"),
        ("IntervalStyle", "postgres"),
        ("is_superuser", "off"),
        ("server_encoding", "UTF8"),
        ("server_version", &variables.server_version),
        ("session_authorization", &core.account.key.parts().user),
        ("standard_conforming_strings", "on"),
        ("TimeZone", "GMT"),
    ];
    for (name, otherwise) in values {
        let value = identity
            .start
            .get(&name.to_ascii_lowercase())
            .unwrap_or(otherwise);
        backend::parameter_status(out, name.as_bytes(), value.as_bytes());
    }
}

impl PgsqlSession {
    /// Whether the session has not set `standard_conforming_strings` itself.
    pub(crate) fn has_default_strings(&self) -> bool {
        (self.state.settings.get("standard_conforming_strings")).is_none()
    }

    /// Whether a connection reads backslashes in strings otherwise than the client has been told.
    #[inline]
    pub(crate) fn expects_other_strings(&self, state: &ConnectionState) -> bool {
        state.has_legacy_strings != self.identity.has_legacy_strings && self.has_default_strings()
    }

    /// Makes `told` a start-up parameter of the session, because the default of its role or database
    /// has changed. So the session keeps its encoding, as on a server. Otherwise the server would
    /// store other characters than the client has meant, and could end strings elsewhere.
    #[cold]
    pub(crate) fn keep_encoding(&mut self, told: ClientEncoding) {
        let identity = &mut self.identity;
        let account = &mut self.core.account;
        let known = &mut *identity.worker.parameters.borrow_mut();
        identity.default_encoding = None;
        identity.start = identity.start.or_encoding(told.name()).shared(known);
        self.state.settings = self.state.settings.or_encoding(told.name()).shared(known);
        let former = account.key.parts().clone();
        let name = (former.startup.iter()).filter(|(name, _)| name == APPLICATION_NAME);
        let mut startup = identity.start.opening();
        startup.extend(name.cloned());
        account.key = account.pool.key(KeyParts { startup, ..former });
    }

    /// Ends the session if its connection would find other strings in the request than the driver
    /// and the node have. A value could then run as code that no rule and no pin has seen.
    #[cold]
    pub(crate) fn pass_string_mode(&self, source: Source<'_>) -> ControlFlow<MessageStep> {
        let has_backslash = match source {
            Source::Query(bytes) | Source::Batch(bytes) => bytes.contains(&b'\\'),
            Source::FunctionCall(_) => false,
        };
        let server = self.server.as_ref();
        let differs = server.is_some_and(|server| {
            let state = &server.conn.state;
            self.expects_other_strings(state)
                || default_encoding(state).is_some_and(|own| own != self.identity.encoding)
        });
        if !has_backslash || !differs {
            return Continue(());
        }
        let text = "the statement has a backslash, and the server's standard_conforming_strings or \
                    client_encoding is not the one that this session was told; connect again";
        let fields = ErrorFields::fatal(NodeError::QuotingChanged.with(text));
        Break(MessageStep::End(End::Fatal(fields)))
    }
}

impl PgsqlIdentity {
    /// Notes the `client_encoding` that the client is told at its login.
    pub(crate) fn note_encoding(&mut self, name: Option<&str>) {
        self.encoding = lexed_as(name);
        let is_default = !self.is_welcome_guessed && self.start.get(ENCODING).is_none();
        self.default_encoding = name.filter(|_| is_default).and_then(ClientEncoding::named);
    }

    /// The messages that correct the parameters that the login has guessed, from a connection
    /// with the session's settings. Drivers convert times and escape strings by these parameters.
    #[cold]
    pub(crate) fn correct_welcome(&mut self, state: &ConnectionState) -> Vec<u8> {
        self.is_welcome_guessed = false;
        self.has_legacy_strings = state.has_legacy_strings;
        self.encoding = default_encoding(state).unwrap_or(self.encoding);
        self.default_encoding =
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
}
