//! Logging in to a PostgreSQL server: TLS, the start-up packet and authentication.

use std::sync::Arc;

use quorumsql_config::tls::{ServerTls, TlsError};
use quorumsql_config::{Password, Protocol, Server, ServerAddress};
use quorumsql_io::{Endpoint, Link};
use quorumsql_wire::pgsql::auth::{CleartextPolicy, ClientAuth, ClientStep};
use quorumsql_wire::pgsql::backend::{self, tag};
use quorumsql_wire::pgsql::channel_binding::server_end_point;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::scram::NONCE_BYTES;
use quorumsql_wire::pgsql::startup::{self, ACCEPT_TLS, REFUSE_ENCRYPTION};

use super::messages::MessageReader;
use super::settings::Settings;
use super::{BackendError, CancelKey, ConnectionState, PgBackend, Pgsql};
use crate::backend::{LoginTarget, start_tls};
use crate::login_limits;
use crate::login_warnings::{WarnedLogin, Warnings};
use crate::passwords::Caller;
use crate::pool::{ConnectError, Dialect as _, WorkerResources};

/// The most bytes that a server may send during a login.
const LOGIN_CAP: usize = 65_536;
/// The most parameters that a server may report during a login; PostgreSQL 18 reports 16.
const MAX_PARAMETERS: usize = 256;

/// The account, database and start-up parameters of a login.
#[derive(Clone, Copy, Debug)]
pub struct Credentials<'a> {
    /// The role to log in as.
    pub user: &'a str,
    /// The password. A stored one may be the text form of a key obtained from a client's login.
    pub password: &'a Password,
    /// The database to connect to.
    pub database: &'a str,
    /// The start-up parameters. RESET returns to these values.
    pub startup: &'a [(String, String)],
}

/// A connection that has just logged in.
pub struct LoggedIn {
    /// The socket, with its TLS.
    pub link: Link,
    /// The bodies of the login's ParameterStatus messages.
    pub(crate) parameters: Vec<Vec<u8>>,
    pub(crate) key: Option<CancelKey>,
}

/// A server's answer to a client's password, unless it is an error.
#[derive(Debug)]
pub enum PasswordCheck {
    /// The server has checked the password, and lets the user in.
    Accepted,
    /// The server has accepted the password, but has no room for the user: this is its error.
    AtLimit(ConnectError),
    /// The server has asked for no password, as with `trust`.
    NotAsked,
}

/// Opens a connection and logs in once. The caller sets the deadline; dropping the future abandons the
/// attempt.
pub async fn log_in(
    target: LoginTarget<'_>,
    credentials: Credentials<'_>,
) -> Result<LoggedIn, BackendError> {
    let target = target.for_user(credentials.user);
    let mut link = start(target, credentials).await?;
    let mut messages = MessageReader::new(&mut link, LOGIN_CAP);
    authenticate(target, credentials, &mut messages).await?;
    let (parameters, key) = await_ready(target, credentials, messages).await?;
    Ok(LoggedIn {
        link,
        parameters,
        key,
    })
}

/// Like [`log_in`], but follows a referenced password, and does not repeat a refused one.
pub(crate) async fn log_in_for(
    caller: Caller,
    target: LoginTarget<'_>,
    credentials: Credentials<'_>,
) -> Result<LoggedIn, ConnectError> {
    let Some(reference) = credentials.password.reference() else {
        return log_in_fixed(caller, target, credentials, log_in(target, credentials)).await;
    };
    let attempt = async |password: Arc<str>| {
        let password = &Password::Stored(password);
        let credentials = Credentials {
            password,
            ..credentials
        };
        log_in(target, credentials)
            .await
            .map_err(ConnectError::from)
    };
    let to = target.server_user(credentials.user);
    Box::pin((target.dialer.passwords).log_in(reference, &to, caller, attempt)).await
}

/// Runs an `attempt` with a password that is no reference.
async fn log_in_fixed<T>(
    caller: Caller,
    target: LoginTarget<'_>,
    credentials: Credentials<'_>,
    attempt: impl Future<Output = Result<T, BackendError>>,
) -> Result<T, ConnectError> {
    // `pg_hba.conf` can check a password differently for each database, and with TLS.
    let rule = (credentials.database, target.tls.tag());
    let login = (
        target.server_user(credentials.user),
        rule,
        credentials.password,
    );
    let attempt = Box::pin(async { attempt.await.map_err(ConnectError::from) });
    (target.dialer.passwords)
        .log_in_fixed(login, caller, attempt)
        .await
}

/// Logs in and out, to learn whether the server accepts a password.
pub(crate) async fn check_password(
    target: LoginTarget<'_>,
    credentials: Credentials<'_>,
) -> Result<PasswordCheck, ConnectError> {
    log_in_fixed(
        Caller::Probe,
        target,
        credentials,
        try_password(target, credentials),
    )
    .await
}

async fn try_password(
    target: LoginTarget<'_>,
    credentials: Credentials<'_>,
) -> Result<PasswordCheck, BackendError> {
    let target = target.for_user(credentials.user);
    let mut link = start(target, credentials).await?;
    let mut messages = MessageReader::new(&mut link, LOGIN_CAP);
    let was_asked = authenticate(target, credentials, &mut messages).await?;
    let ready = await_ready(target, credentials, messages).await;
    if ready.is_ok() {
        link.send_bytes(Pgsql::quit_message());
    }
    match ready {
        _ if !was_asked => Ok(PasswordCheck::NotAsked),
        Err(BackendError::Server(fields)) if fields.kind().is_connection_limit() => {
            Ok(PasswordCheck::AtLimit(BackendError::Server(fields).into()))
        }
        ready => ready.map(|_| PasswordCheck::Accepted),
    }
}

/// Connects, and sends the start-up packet.
async fn start(
    target: LoginTarget<'_>,
    credentials: Credentials<'_>,
) -> Result<Link, BackendError> {
    let mut link = target.connect(Protocol::Pgsql).await?;
    encrypt(&mut link, target.address, target.tls).await?;
    let mut out = Vec::with_capacity(256);
    let identity = [
        ("user", credentials.user),
        ("database", credentials.database),
    ];
    let more = credentials
        .startup
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    startup::startup_message(&mut out, identity.into_iter().chain(more));
    link.send_bytes(&out).await?;
    Ok(link)
}

/// Reads the parameters and the cancel key that follow the authentication.
async fn await_ready(
    target: LoginTarget<'_>,
    credentials: Credentials<'_>,
    mut messages: MessageReader<'_>,
) -> Result<(Vec<Vec<u8>>, Option<CancelKey>), BackendError> {
    let mut parameters = Vec::new();
    let mut key = None;
    let mut warnings = Warnings::default();
    loop {
        let (message, body) = messages.next().await?;
        match message {
            tag::PARAMETER_STATUS if parameters.len() < MAX_PARAMETERS => parameters.push(body),
            tag::BACKEND_KEY_DATA => {
                let (pid, secret) = backend::decode_backend_key_data(&body)?;
                key = Some(CancelKey {
                    address: target.address.clone(),
                    ip: messages.link.peer_addr().ip(),
                    tls: target.tls.clone(),
                    pid,
                    secret: secret.into(),
                    is_synchronous: false,
                });
            }
            tag::NOTICE => warnings.add(&body),
            tag::ERROR => return Err(BackendError::Server(Box::new(ErrorFields::decode(&body)?))),
            tag::READY => break,
            other => return Err(BackendError::Unexpected(other)),
        }
    }
    messages.end()?;
    let login = WarnedLogin {
        server: target.address.clone(),
        user: credentials.user.into(),
        database: credentials.database.into(),
    };
    target.dialer.login_warnings.note(login, warnings);
    Ok((parameters, key))
}

/// Answers the server's requests. Returns whether the server has asked for a password.
async fn authenticate(
    target: LoginTarget<'_>,
    credentials: Credentials<'_>,
    messages: &mut MessageReader<'_>,
) -> Result<bool, BackendError> {
    let link = &messages.link;
    let policy = if link.is_secure() || is_local(link.peer_addr()) {
        CleartextPolicy::Allow
    } else {
        CleartextPolicy::Refuse
    };
    let keys = Arc::clone(&target.dialer.keys);
    let user = credentials.user;
    let auth = match credentials.password {
        Password::Stored(stored) => ClientAuth::new(user, stored, policy),
        Password::Given(password) => ClientAuth::with_clear(user, password, policy),
        Password::Reference(reference) => {
            let passwords = &target.dialer.passwords;
            let current = passwords.current(reference, &target.server_user(user));
            // Without a password, the login fails as soon as the server asks for one.
            ClientAuth::new(user, &current.unwrap_or_default(), policy)
        }
    };
    let mut auth = auth.bound_to(end_point(link)).remembering(keys);
    let mut was_asked = false;
    loop {
        let (message, body) = messages.next().await?;
        login_limits::note_answer();
        if message == tag::ERROR {
            return Err(BackendError::Server(Box::new(ErrorFields::decode(&body)?)));
        }
        if message != tag::AUTHENTICATION {
            return Err(BackendError::Unexpected(message));
        }
        let is_slow = auth.is_dear();
        let random = nonce()?;
        let work = move || {
            let mut out = Vec::new();
            let step = auth.on_request(&body, &random, &mut out);
            (auth, step, out)
        };
        let (step, out);
        (auth, step, out) = target.run_auth_step(is_slow, work).await?;
        let step = step?;
        if step == ClientStep::Reveal {
            target.may_read_password(messages.link, None)?;
        }
        if !out.is_empty() {
            messages.link.send_bytes(&out).await?;
        }
        if step == ClientStep::Done {
            return Ok(was_asked);
        }
        was_asked = true;
    }
}

/// Opens a connection for the pool.
pub(crate) async fn connect(
    worker: &WorkerResources,
    server: &Server,
    credentials: Credentials<'_>,
) -> Result<PgBackend, ConnectError> {
    let born = worker.dialer.generation();
    let setup = server.attributes.setup.clone();
    // The server uses the last value of a repeated name, so the client's parameters win.
    let of_client = credentials
        .startup
        .iter()
        .filter(|(name, _)| !setup.as_ref().is_some_and(|setup| setup.ignores(name)));
    let startup: Vec<_> = setup
        .iter()
        .flat_map(|setup| &setup.parameters)
        .chain(of_client)
        .cloned()
        .collect();
    let LoggedIn {
        link,
        parameters,
        key,
    } = log_in_for(
        Caller::Pool,
        LoginTarget::of_worker(worker, server),
        Credentials {
            startup: &startup,
            ..credentials
        },
    )
    .await?;
    let opened = Settings::opened_with(credentials.startup);
    let mut state = ConnectionState {
        settings: opened.clone(),
        opened,
        setup,
        born,
        accounts: born,
        key,
        ..ConnectionState::default()
    };
    parameters
        .iter()
        .for_each(|body| state.on_parameter_status(body));
    state.login_encoding =
        (state.reported("client_encoding")).and_then(super::ClientEncoding::named);
    Ok(PgBackend::new(link, state))
}

/// Fresh randomness for SCRAM.
pub fn nonce() -> std::io::Result<[u8; NONCE_BYTES]> {
    let mut bytes = [0; NONCE_BYTES];
    getrandom::fill(&mut bytes).map_err(std::io::Error::other)?;
    Ok(bytes)
}

/// `tls-server-end-point` of the server's certificate.
fn end_point(link: &Link) -> Option<Vec<u8>> {
    server_end_point(link.tls()?.peer_certificates()?.first()?)
}

fn is_local(peer: &Endpoint) -> bool {
    peer.ip().is_none_or(|ip| ip.is_loopback())
}

/// Starts TLS if the server's row asks for it. A Unix socket needs none, and PostgreSQL offers none
/// there.
pub(super) async fn encrypt(
    link: &mut Link,
    address: &ServerAddress,
    tls: &ServerTls,
) -> Result<(), BackendError> {
    let Some(connector) = tls.connector().filter(|_| address.port != 0) else {
        return Ok(());
    };
    let mut request = Vec::with_capacity(8);
    startup::ssl_request(&mut request);
    link.send_bytes(&request).await?;
    let answer = link.recv().await?;
    login_limits::note_answer();
    let started = match answer[..] {
        // An error of TLS would say that the server runs, but a proxy in front of a dead server
        // closes the connection too.
        [] => return Err(BackendError::Closed),
        [ACCEPT_TLS] => start_tls(link, connector, &address.host).await,
        [REFUSE_ENCRYPTION] => tls.not_offered(),
        [ACCEPT_TLS, ..] => Err(TlsError::PlainBytes),
        // Probably an error from a server that is too old or too busy. The text is not shown,
        // because anyone on the network could have sent it.
        _ => Err(TlsError::Setup(
            "the server answered neither yes nor no when it was asked for it".into(),
        )),
    };
    Ok(started?)
}
