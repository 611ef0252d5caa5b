//! Logging in at a server.

use std::sync::Arc;

use quorumsql_io::Link;
use quorumsql_wire::mysql::auth::RsaError;
use quorumsql_wire::mysql::client_auth::{ClientAuth, ClientAuthError, ClientStep};
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::handshake::{
    Greeting, HandshakeResponse, MAX_LOGIN_PACKET, SslRequest, put_attribute,
};
use quorumsql_wire::mysql::{Capabilities, ErrPacket, OkPacket, Status, WireError};

use super::super::LoginTarget;
use super::call::{BrokenBackend, query};
use super::packets::Packets;
use super::settings::{REPORT_CHANGES, Settings, handshake_id};
use super::{
    Backend, BackendState, KEY_CAPABILITIES, PreparedStatements, Product, ServerLogin, Traces,
};
use crate::config::{Protocol, Server};
use crate::pool::{ConnectError, Fault, PoolKey, ServerError, WorkerResources};
use crate::tls::{Fingerprint, TlsError};

/// Capabilities that every connection wants.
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

/// Largest packet that we say to take.
const MAX_PACKET: u32 = 1 << 30;

/// A connection behind its login.
pub(crate) struct LoggedIn {
    pub(crate) link: Link,
    pub(crate) thread_id: u32,
    pub(crate) product: Product,
    pub(crate) capabilities: Capabilities,
    pub(crate) status: Status,
}

/// Opens a connection and logs in. `client` are capabilities that it is to have beside [`WANTED`].
pub(crate) async fn log_in(
    target: LoginTarget<'_>,
    user: &str,
    login: &ServerLogin,
    client: Capabilities,
) -> Result<LoggedIn, ConnectError> {
    let mut link = target
        .connect(Protocol::Mysql)
        .await
        .inspect_err(|_| target.logins.versions.note_silent(target.address))?;
    let mut packets = Packets::new(&mut link, MAX_LOGIN_PACKET);
    let payload = packets.read().await?;
    refuse(&payload)?;
    let greeting = Greeting::decode(&payload).map_err(protocol)?;
    target.logins.versions.note(target.address, &greeting);
    let capabilities = negotiate(&greeting, client)?;
    let product = Product::of(&greeting.server_version);
    let charset = handshake_id(login.charset, product);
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
    if let Err(ConnectError::Unusable(_) | ConnectError::UnknownServer(_)) = outcome {
        // A wrong answer: who leaves without any counts as a broken handshake, for some of which a server shuts out this whole host
        // (`max_connect_errors`).
        packets.write(&[0]).await?;
    }
    let status = outcome?;
    packets.end()?;
    Ok(LoggedIn {
        link,
        thread_id: greeting.connection_id,
        product,
        capabilities,
        status,
    })
}

/// Opens a connection for the pool, logged in as its key's user.
pub(super) async fn connect(
    worker: &WorkerResources,
    server: &Server,
    key: &PoolKey,
    login: &ServerLogin,
) -> Result<Backend, ConnectError> {
    let client = Capabilities(key.parts().capabilities);
    let LoggedIn {
        link,
        thread_id,
        product,
        capabilities,
        status,
    } = log_in(
        LoginTarget::of_worker(worker, server),
        &key.parts().user,
        login,
        client & KEY_CAPABILITIES,
    )
    .await?;
    let mut backend = Backend {
        link,
        cells: Arc::clone(&worker.cells),
        state: BackendState {
            thread_id,
            product,
            capabilities,
            settings: Settings::of_login(
                login.charset,
                capabilities.contains(Capabilities::MULTI_STATEMENTS),
            ),
            setup: server.attributes.setup.clone(),
            due: 0,
            status,
            in_doubt: false,
            kills: Vec::new(),
            traces: Traces::Nothing,
            has_insert_id: false,
            initial: Vec::new(),
            is_new: true,
            is_ones_own: false,
            is_galera: false,
            prepared: PreparedStatements::new(product),
        },
    };
    let broken = |error: BrokenBackend| ConnectError::Protocol(error.to_string());
    backend
        .run_init_connect()
        .await
        .map_err(broken)?
        .map_err(|reason| ConnectError::of_init_connect(&reason))?;
    backend.get_ready().await.map_err(broken)?;
    Ok(backend)
}

impl Backend {
    /// Behind the login: asks for session state in OK packets, and for what a reset would not bring back. A server that cannot tell the
    /// first is used without.
    async fn get_ready(&mut self) -> Result<(), BrokenBackend> {
        if self
            .state
            .capabilities
            .contains(Capabilities::SESSION_TRACK)
        {
            let _told = self.run(REPORT_CHANGES).await?;
        }
        self.state.is_galera = self.state.product == Product::Mariadb
            && self.select_row("SELECT @@global.wsrep_on").await? == [Some("1".into())];
        self.state.initial = self.initial_state().await?;
        (
            self.state.is_new,
            self.state.traces,
            self.state.has_insert_id,
        ) = (true, Traces::Nothing, false);
        Ok(())
    }

    /// What a server gives a connection when it logs in, and not again when it is reset: `init_connect`, which can set anything, and the
    /// account's role.
    async fn initial_state(&mut self) -> Result<Vec<Option<String>>, BrokenBackend> {
        let state = self
            .select_row("SELECT @@init_connect, CURRENT_ROLE()")
            .await?;
        // MySQL 5.7 has no roles.
        if state.is_empty() {
            self.select_row("SELECT @@init_connect").await
        } else {
            Ok(state)
        }
    }

    async fn all_succeed(&mut self, commands: &[Vec<u8>]) -> Result<bool, BrokenBackend> {
        Ok(self.pipeline(commands).await?.iter().all(Result::is_ok))
    }

    /// Takes all session state but the schema off the connection, so that it may serve another client. `false` = it must be closed instead.
    pub(crate) async fn reset(&mut self) -> Result<bool, BrokenBackend> {
        if self.state.is_new {
            return Ok(true);
        }
        let has_init_connect = self
            .state
            .initial
            .first()
            .is_some_and(|statements| statements.as_ref().is_some_and(|text| !text.is_empty()));
        if has_init_connect || self.state.is_ones_own || self.state.is_galera {
            return Ok(false);
        }
        let mut commands = vec![vec![byte::RESET_CONNECTION]];
        // As after a login, `init_connect` comes before the reports: it can neither turn them off nor show in them.
        if self.state.setup.is_some()
            && !(self.all_succeed(&std::mem::take(&mut commands)).await?
                && self.run_init_connect().await?.is_ok())
        {
            return Ok(false);
        }
        if self
            .state
            .capabilities
            .contains(Capabilities::SESSION_TRACK)
        {
            commands.push(query(REPORT_CHANGES));
        }
        if !self.all_succeed(&commands).await? || self.initial_state().await? != self.state.initial
        {
            return Ok(false);
        }
        self.state.prepared.clear();
        self.state.settings.variables = Arc::default();
        (
            self.state.is_new,
            self.state.traces,
            self.state.has_insert_id,
        ) = (true, Traces::Nothing, false);
        Ok(true)
    }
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
    // The form of every answer depends on these: they cannot be left out quietly.
    if missing.0 & (Capabilities::DEPRECATE_EOF.0 | Capabilities::MULTI_STATEMENTS.0) != 0 {
        let text = format!(
            "server {} lacks capabilities that the client uses: {:#x}",
            greeting.server_version, missing.0
        );
        return Err(ConnectError::Unusable(text));
    }
    Ok((WANTED | client) & greeting.capabilities)
}

async fn authenticate(
    target: LoginTarget<'_>,
    packets: &mut Packets<'_>,
    mut auth: ClientAuth,
    capabilities: Capabilities,
) -> Result<Status, ConnectError> {
    loop {
        let payload = packets.read().await?;
        refuse(&payload)?;
        match auth.on_packet(&payload).map_err(unusable)? {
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

/// An ERR packet ends the login.
pub(crate) fn refuse(payload: &[u8]) -> Result<(), ConnectError> {
    if payload.first() != Some(&0xff) {
        return Ok(());
    }
    let err = ErrPacket::decode(payload).map_err(protocol)?;
    let fault = fault(err.code);
    let mut raw = Vec::new();
    err.encode(&mut raw);
    Err(ConnectError::Server {
        error: ServerError {
            code: err.code,
            sqlstate: err.sqlstate,
            message: err.message,
            raw,
        },
        fault,
    })
}

/// Errors that are the user's or the schema's fault and never shun a server.
fn fault(code: u16) -> Fault {
    match code {
        1007
        | 1008
        | 1044
        | 1045
        | 1048..=1052
        | 1054..=1075
        | 1099..=1104
        | 1106..=1113
        | 1116..=1118
        | 1120
        | 1136
        | 1138..=1149
        | 1820
        | 1862
        | 3118 => Fault::Client,
        1040 | 1203 | 1226 => Fault::Full,
        _ => Fault::Server,
    }
}

pub(crate) fn protocol(error: WireError) -> ConnectError {
    ConnectError::Protocol(error.to_string())
}

fn unusable(error: ClientAuthError) -> ConnectError {
    match error {
        ClientAuthError::Wire(error) => protocol(error),
        other => ConnectError::Unusable(other.to_string()),
    }
}

/// TLS as the server's row says. A Unix socket needs none.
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
    if packets.has_early() {
        return Err(TlsError::PlainBytes.into());
    }
    let mut payload = Vec::new();
    request.encode(&mut payload);
    packets.write(&payload).await?;
    Ok(connector
        .encrypt(packets.link, &target.address.host)
        .await?)
}
