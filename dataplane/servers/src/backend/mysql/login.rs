//! Logging in to a MySQL or MariaDB server: greeting, capabilities, TLS and authentication.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorumsql_config::tls::TlsError;
use quorumsql_config::{Protocol, Server};
use quorumsql_descriptors::Share;
use quorumsql_errors::ServerErrorKind;
use quorumsql_io::Link;
use quorumsql_wire::mysql::auth::RsaError;
use quorumsql_wire::mysql::client_auth::{ClientAuth, ClientAuthError, ClientStep};
use quorumsql_wire::mysql::handshake::{
    Greeting, HandshakeResponse, MAX_LOGIN_PACKET, SslRequest, put_attribute,
};
use quorumsql_wire::mysql::server_auth::Proof;
use quorumsql_wire::mysql::{Capabilities, ErrPacket, OkPacket, Status, WireError};

use super::call::BrokenBackend;
use super::compression;
use super::packets::Packets;
use super::reset::LoginState;
use super::settings::{Settings, handshake_id};
use super::{
    Backend, BackendState, KEY_CAPABILITIES, Leftovers, PreparedStatements, Product, ServerLogin,
};
use crate::backend::{LoginTarget, start_tls};
use crate::known_servers::Fingerprint;
use crate::login_limits;
use crate::machine::{self, Machine};
use crate::passwords::Caller;
use crate::pool::{ConnectError, Fault, PoolKey, ServerError, WorkerResources};
use crate::versions::has_0900_collations;

/// Capabilities that every connection requests.
const WANTED: Capabilities = Capabilities(
    Capabilities::LONG_PASSWORD.0
        | Capabilities::PROTOCOL_41.0
        | Capabilities::SECURE_CONNECTION.0
        | Capabilities::TRANSACTIONS.0
        | Capabilities::PLUGIN_AUTH.0
        | Capabilities::PLUGIN_AUTH_LENENC.0
        | Capabilities::CONNECT_ATTRS.0
        | Capabilities::SESSION_TRACK.0,
);

/// The maximum packet size that the handshake announces.
const MAX_PACKET: u32 = 1 << 30;

/// A connection that has just logged in.
pub(crate) struct LoggedIn {
    pub(crate) link: Link,
    pub(crate) thread_id: u32,
    pub(crate) product: Product,
    pub(crate) capabilities: Capabilities,
    pub(crate) status: Status,
}

/// Opens a connection and logs in. `client` has the capabilities to request besides [`WANTED`].
pub(crate) async fn log_in(
    target: LoginTarget<'_>,
    user: &str,
    login: &ServerLogin,
    client: Capabilities,
    caller: Caller,
) -> Result<LoggedIn, ConnectError> {
    let passwords = &target.dialer.passwords;
    let to = target.server_user(user);
    let Some(reference) = &login.password_ref else {
        let password: &[u8] = match &login.proof {
            Proof::Empty => &[],
            Proof::Clear(clear) => clear,
            Proof::Stage1(stage1) => &stage1[..],
        };
        let attempt = Box::pin(log_in_once(target, user, login, client));
        return passwords
            .log_in_fixed((to, target.tls.tag(), password), caller, attempt)
            .await;
    };
    let attempt = async |password: Arc<str>| {
        let proof = Proof::Clear(password.as_bytes().to_vec().into());
        log_in_once(
            target,
            user,
            &ServerLogin::new(proof, login.charset),
            client,
        )
        .await
    };
    Box::pin(passwords.log_in(reference, &to, caller, attempt)).await
}

async fn log_in_once(
    target: LoginTarget<'_>,
    user: &str,
    login: &ServerLogin,
    client: Capabilities,
) -> Result<LoggedIn, ConnectError> {
    let target = target.for_user(user);
    let mut link = target
        .connect(Protocol::Mysql)
        .await
        .inspect_err(|_| target.dialer.versions.note_silent(target.address))?;
    let mut packets = Packets::new(&mut link, MAX_LOGIN_PACKET);
    let payload = packets.read().await?;
    login_limits::note_answer();
    refuse(&payload)?;
    let greeting = Greeting::decode(&payload).map_err(protocol)?;
    target.dialer.versions.note(target.address, &greeting);
    let capabilities = negotiate(&greeting, client)?;
    let product = Product::of(&greeting.server_version);
    let charset = handshake_id(login.charset, has_0900_collations(&greeting.server_version));
    let request = SslRequest {
        capabilities: capabilities.with(Capabilities::SSL),
        max_packet: MAX_PACKET,
        charset,
    };
    encrypt(target, &mut packets, &greeting, request).await?;
    let capabilities = if packets.link.tls().is_some() {
        request.capabilities
    } else {
        capabilities
    };
    let secure = packets.link.is_secure();
    let (auth, plugin, reply) = ClientAuth::begin(
        login.proof.clone(),
        &greeting.plugin,
        greeting.scramble,
        secure,
    )
    .map_err(unusable)?;
    let mut attributes = Vec::new();
    put_attribute(&mut attributes, "program_name", "quorumsql");
    let response = HandshakeResponse {
        capabilities,
        max_packet: MAX_PACKET,
        charset,
        user: user.as_bytes(),
        auth: &reply,
        schema: None,
        plugin: Some(plugin.as_bytes()),
        attributes: &attributes,
    };
    let mut payload = Vec::new();
    response.encode(&mut payload);
    packets.write(&payload).await?;
    let outcome = authenticate(target, &mut packets, auth, capabilities).await;
    if let Err(
        ConnectError::Unusable(_) | ConnectError::UnfitPassword(_) | ConnectError::UnknownServer(_),
    ) = outcome
    {
        // Send a wrong password. The server counts a disconnect without a reply as a broken
        // handshake, and blocks this whole host after `max_connect_errors` of them.
        let _may_have_closed = packets.write(&[0]).await;
    }
    let status = outcome?;
    if target
        .dialer
        .known_servers
        .lacks_certificate(target.address)
    {
        // After a change to TLS the server's cache may answer for months, in which an impostor
        // would be the first to show a certificate.
        let _recorded = target.may_read_password(packets.link, None);
    }
    packets.end()?;
    Ok(LoggedIn {
        link,
        thread_id: greeting.connection_id,
        product,
        capabilities,
        status,
    })
}

/// Opens a connection for the pool, logged in as the user of `key`. With `ip`, the connection goes
/// there whatever the server's name resolves to.
pub(super) async fn connect(
    worker: &WorkerResources,
    (server, ip, share): (&Server, Option<IpAddr>, Share),
    key: &PoolKey,
    login: &ServerLogin,
) -> Result<Backend, ConnectError> {
    let client = Capabilities(key.parts().capabilities);
    let accounts = worker.dialer.generation();
    let LoggedIn {
        mut link,
        thread_id,
        product,
        capabilities,
        status,
    } = log_in(
        LoginTarget {
            ip,
            share,
            ..LoginTarget::of_worker(worker, server)
        },
        &key.parts().user,
        login,
        client & KEY_CAPABILITIES | compression::wanted(server),
        Caller::Pool,
    )
    .await?;
    compression::start(&mut link, server, capabilities);
    let mut backend = Backend {
        link,
        cells: Arc::clone(&worker.cells),
        state: BackendState {
            thread_id,
            machine: None,
            product,
            capabilities,
            settings: Settings::of_login(
                login.charset,
                capabilities.contains(Capabilities::MULTI_STATEMENTS),
            ),
            setup: server.attributes.setup.clone(),
            due: 0,
            status,
            has_ansi_default: false,
            in_doubt: false,
            kills: Vec::new(),
            traces: Leftovers::Nothing,
            residue: Default::default(),
            has_typed_variables: false,
            has_insert_id: false,
            row_count: 0,
            login: LoginState::default(),
            is_new: true,
            tenure: Default::default(),
            is_dedicated: login.born == crate::pool::DEDICATED,
            accounts,
            born: worker.dialer.generation(),
            prepared: PreparedStatements::new(product),
        },
    };
    let broken = |error| match error {
        BrokenBackend::Aborted(error) => refusal(error, Fault::Client),
        error => ConnectError::Protocol(error.to_string()),
    };
    let row = backend.select_row(machine::MYSQL_QUERY).await;
    backend.state.machine = Machine::of_row(&row.map_err(broken)?);
    let max_packet = backend
        .initialize(login.charset)
        .await
        .map_err(broken)?
        .map_err(|reason| ConnectError::of_init_connect(&reason))?;
    worker
        .dialer
        .max_packet
        .fetch_max(max_packet, Ordering::Relaxed);
    (worker.dialer.versions).note_session_quotes(&server.address, backend.state.has_ansi_default);
    (worker.dialer.versions)
        .note_autocommit(&server.address, backend.state.default_autocommit().global);
    Ok(backend)
}

fn negotiate(greeting: &Greeting, client: Capabilities) -> Result<Capabilities, ConnectError> {
    let missing = client.without(greeting.capabilities);
    if missing.contains(Capabilities::EXTENDED_METADATA) {
        let text = format!(
            "the client was greeted as by MariaDB and uses its extended metadata, which server {} lacks",
            greeting.server_version
        );
        return Err(ConnectError::Unusable(text));
    }
    // These capabilities change the format of every response, so they cannot be dropped silently.
    if missing.0 & (Capabilities::DEPRECATE_EOF.0 | Capabilities::MULTI_STATEMENTS.0) != 0 {
        let text = format!(
            "server {} lacks capabilities that the client uses: {:#x}",
            greeting.server_version, missing.0
        );
        return Err(ConnectError::Unusable(text));
    }
    Ok(compression::choose(
        (WANTED | client) & greeting.capabilities,
    ))
}

async fn authenticate(
    target: LoginTarget<'_>,
    packets: &mut Packets<'_>,
    mut auth: ClientAuth,
    capabilities: Capabilities,
) -> Result<Status, ConnectError> {
    if target.address.port == 0 {
        auth.set_unix_socket();
    }
    loop {
        let payload = packets.read().await?;
        if payload.first() == Some(&0xff) {
            let error = ErrPacket::decode(&payload).map_err(protocol)?;
            let fault = fault_of_login(error.kind());
            return Err(match auth.unserved() {
                Some(cause) if error.kind() == ServerErrorKind::WrongPassword => unusable(cause),
                _ => refusal(error, fault),
            });
        }
        let is_slow = auth.is_dear();
        let packet = payload.clone();
        let work = move || auth.on_packet(&packet).map(|step| (auth, step));
        let step;
        (auth, step) = target
            .run_auth_step(is_slow, work)
            .await?
            .map_err(unusable)?;
        match step {
            ClientStep::Send(reply) => packets.write(&reply).await?,
            ClientStep::Reveal { key, payload } => {
                let key = key
                    .map(|pem| {
                        Fingerprint::of_key(&pem).ok_or_else(|| unusable(RsaError::Key.into()))
                    })
                    .transpose()?;
                target.may_read_password(packets.link, key)?;
                packets.write(&payload).await?;
            }
            ClientStep::Wait => {}
            ClientStep::Done => {
                return Ok(OkPacket::decode(&payload, capabilities)
                    .map_err(protocol)?
                    .status);
            }
        }
    }
}

/// Fails if `payload` is an ERR packet. For errors that do not concern an account, such as an ERR
/// in place of the greeting.
pub(crate) fn refuse(payload: &[u8]) -> Result<(), ConnectError> {
    if payload.first() != Some(&0xff) {
        return Ok(());
    }
    let error = ErrPacket::decode(payload).map_err(protocol)?;
    let fault = match fault_of_login(error.kind()) {
        Fault::Full => Fault::Full,
        _ => Fault::Server,
    };
    Err(refusal(error, fault))
}

fn refusal(error: ErrPacket, fault: Fault) -> ConnectError {
    let mut raw = Vec::new();
    error.encode(&mut raw);
    ConnectError::Server {
        error: ServerError {
            code: error.code,
            sqlstate: error.sqlstate,
            message: error.message,
            raw,
        },
        fault,
    }
}

/// Classifies the error of a refused login. Each server version adds reasons to refuse an account,
/// so only the server's own problems are listed; no other error shuns the server.
const fn fault_of_login(kind: ServerErrorKind) -> Fault {
    use ServerErrorKind::*;
    match kind {
        _ if kind.is_connection_limit() => Fault::Full,
        _ if kind.is_unavailable() || kind.is_host_refused() => Fault::Server,
        // A bad or oversized handshake holds names that the client has chosen.
        ProtocolViolation => Fault::Unproven,
        OutOfMemory | OutOfSortMemory | OfflineMode | TlsRequired => Fault::Server,
        // The network, or another proxy on the way to the server.
        ConnectionFailure | ProxyError | WorkloadLimited => Fault::Server,
        _ => Fault::Client,
    }
}

pub(crate) fn protocol(error: WireError) -> ConnectError {
    ConnectError::Protocol(error.to_string())
}

fn unusable(error: ClientAuthError) -> ConnectError {
    match error {
        ClientAuthError::Wire(error) => protocol(error),
        ClientAuthError::UnknownPlugin(_)
        | ClientAuthError::PasswordNotKnown(_)
        | ClientAuthError::NotSecure => ConnectError::UnfitPassword(error.to_string()),
        other => ConnectError::Unusable(other.to_string()),
    }
}

/// Starts TLS if the server's row asks for it. A Unix socket needs none.
async fn encrypt(
    target: LoginTarget<'_>,
    packets: &mut Packets<'_>,
    greeting: &Greeting,
    request: SslRequest,
) -> Result<(), ConnectError> {
    let Some(connector) = target.tls.connector().filter(|_| target.address.port != 0) else {
        return Ok(());
    };
    if !greeting.capabilities.contains(Capabilities::SSL) {
        return Ok(target.tls.not_offered()?);
    }
    if packets.has_unread() {
        return Err(TlsError::PlainBytes.into());
    }
    let mut payload = Vec::new();
    request.encode(&mut payload);
    packets.write(&payload).await?;
    Ok(start_tls(packets.link, connector, &target.address.host).await?)
}
