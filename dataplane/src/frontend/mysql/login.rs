//! The login of a client (mysql-dataplane 1.3 to 1.8).

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_io::Link;
use quorumsql_wire::mysql::error_code;
use quorumsql_wire::mysql::handshake::{CACHING_SHA2, Greeting, HandshakeResponse, NATIVE, Scramble, SslRequest, new_scramble};
use quorumsql_wire::mysql::server_auth::{FirstReply, Proof};
use quorumsql_wire::mysql::{Capabilities, ErrPacket, OkPacket};

use super::greeting::{ServerProfile, profile};
use super::packet::CommandReader;
use super::proof::{AuthOccasion, Refusal, prove, read_payload};
use super::reply::send_packets;
use super::state::SessionState;
use super::{MysqlIdentity, MysqlSession, Phase};
use crate::backend::mysql::{KEY_CAPABILITIES, Mysql, ServerLogin};
use crate::config::{Protocol, User, Variables};
use crate::frontend::{accept_tls, let_in, read_proxy_header};
use crate::limits::Permit;
use crate::pool::snapshot::Snapshot;
use crate::pool::{KeyParts, Pool, PoolKey};
use crate::routing::DefaultHostgroup;
use crate::worker::WorkerContext;
use crate::worker::session::SessionGuard;

/// Greets a client and lets it in, or says why not.
pub(super) async fn log_in(link: Link, session: SessionGuard, ctx: Rc<WorkerContext>) -> Option<Box<MysqlSession>> {
    let (address, entry) = (link.peer_addr().host(), session.entry());
    let login = ClientLogin { wire: LoginWire { link, sequence: 0 }, session, config: ctx.config(), ctx: Rc::clone(&ctx) };
    let_in(&ctx, &entry, &address, login.run()).await
}

/// One packet at a time, both ways, with running sequence ids.
pub(super) struct LoginWire {
    pub(super) link: Link,
    pub(super) sequence: u8,
}

impl LoginWire {
    /// The client's next payload; `None` = gone, or no protocol.
    pub(super) async fn read(&mut self) -> Option<Vec<u8>> {
        read_payload(&mut self.link, &mut self.sequence).await
    }

    pub(super) fn write(&mut self, payload: &[u8]) {
        send_packets(&mut self.link, self.sequence, |packets| packets.payload(payload));
        self.sequence = self.sequence.wrapping_add(1);
    }
}

struct ClientLogin {
    wire: LoginWire,
    session: SessionGuard,
    ctx: Rc<WorkerContext>,
    config: Rc<Snapshot>,
}

impl ClientLogin {
    async fn run(mut self) -> Option<Box<MysqlSession>> {
        let variables = Arc::clone(&self.config.side(Protocol::Mysql).variables);
        let offered = if variables.default_authentication_plugin == CACHING_SHA2 { CACHING_SHA2 } else { NATIVE };
        let scramble = new_scramble().ok()?;
        let profile = profile(&self.ctx, &variables, self.wire.link.local_addr()).await;
        self.greet(&profile, offered, scramble);
        read_proxy_header(&mut self.wire.link, &self.ctx, Protocol::Mysql).await?;
        let mut payload = self.wire.read().await?;
        if let (Some(tls), Some(_)) = (&self.config.side(Protocol::Mysql).client_tls, SslRequest::decode(&payload)) {
            accept_tls(&mut self.wire.link, tls, &self.ctx, Protocol::Mysql).await.ok()?;
            payload = self.wire.read().await?;
        }
        let Ok(mut response) = HandshakeResponse::decode(&payload) else {
            return self.refuse((error_code::HANDSHAKE, "Bad handshake".into()));
        };
        response.capabilities = response.capabilities & profile.capabilities;
        if response.charset == 0 {
            response.charset = profile.collation;
        }
        let account = self.config.account(Protocol::Mysql, &String::from_utf8_lossy(response.user), &self.ctx.shared().logins.secret);
        let first = FirstReply {
            offered,
            scramble,
            client_plugin: response.plugin,
            reply: response.auth,
            fresh_scramble: new_scramble().ok()?,
            secure: self.wire.link.is_secure(),
        };
        let LoginWire { link, sequence } = &mut self.wire;
        let proof = match prove(link, sequence, &self.ctx, &account, AuthOccasion::Login, &first).await? {
            Ok(proof) => proof,
            Err(refusal) => return self.refuse(refusal),
        };
        let user = account.user;
        match self.admit(&user, &variables) {
            Ok(places) => {
                let sequence = self.wire.sequence;
                let mut client = self.into_client(&response, user, proof, &variables, places);
                (client.state.modes, client.state.login_modes) = (profile.status, profile.status);
                let ok = OkPacket { status: profile.status, ..OkPacket::default() };
                send_packets(&mut client.link, sequence, |packets| packets.packet(|out| ok.encode(0, out)));
                Some(client)
            }
            Err(refusal) => self.refuse(refusal),
        }
    }

    fn greet(&mut self, profile: &ServerProfile, offered: &str, scramble: Scramble) {
        let greeting = Greeting {
            server_version: profile.version.clone(),
            connection_id: self.session.id(),
            scramble,
            capabilities: match self.config.side(Protocol::Mysql).client_tls {
                Some(_) => profile.capabilities.with(Capabilities::SSL),
                None => profile.capabilities,
            },
            charset: profile.collation,
            status: profile.status,
            plugin: offered.to_owned(),
        };
        let mut payload = Vec::new();
        greeting.encode(&mut payload);
        self.wire.write(&payload);
    }

    /// The checks after the password, in the order of mysql-dataplane 1.8: the client's places under the limits.
    fn admit(&self, user: &User, variables: &Variables) -> Result<(Permit, Permit), Refusal> {
        let limits = &self.ctx.shared().limits;
        let Some(place) = limits.client(Protocol::Mysql, variables.max_connections) else {
            self.ctx.stats(Protocol::Mysql).denied_limit.add(1);
            return Err((error_code::CON_COUNT, "Too many connections".into()));
        };
        let (name, max) = (&user.name, user.max_connections);
        let Some(user_place) = limits.user(Protocol::Mysql, name, max) else {
            let text = format!("User '{name}' has exceeded the 'max_user_connections' resource (current value: {max})");
            self.ctx.stats(Protocol::Mysql).denied_user_limit.add(1);
            return Err((error_code::USER_LIMIT, text));
        };
        if user.require_tls && self.wire.link.tls().is_none() {
            let using = if user.password.is_empty() { "NO" } else { "YES" };
            let text = format!("ProxySQL Error: Access denied for user '{name}' (using password: {using}). SSL is required");
            return Err((error_code::ACCESS_DENIED, text));
        }
        Ok((place, user_place))
    }

    /// The session as it is after login.
    fn into_client(
        self,
        response: &HandshakeResponse<'_>,
        user: Arc<User>,
        proof: Proof,
        variables: &Variables,
        (place, user_place): (Permit, Permit),
    ) -> Box<MysqlSession> {
        let schema = first_schema(response.schema, &user, variables);
        let mut capabilities = response.capabilities;
        if capabilities.contains(Capabilities::MULTI_STATEMENTS) {
            capabilities = capabilities.with(Capabilities::MULTI_RESULTS);
        }
        let charset = response.charset;
        let Self { wire, session, ctx, .. } = self;
        let identity = MysqlIdentity { _place: place, user_place, user };
        session.logged_in();
        let origin = ctx.origin(&wire.link, &identity.user.name, &schema);
        session.set_origin(&origin);
        let state = SessionState::new(origin, charset, capabilities.contains(Capabilities::MULTI_STATEMENTS));
        let pool = ctx.pool();
        Box::new(MysqlSession {
            key: pool_key(&pool, &identity.user.name, capabilities),
            pool,
            server_login: ServerLogin { proof, charset },
            state,
            link: wire.link,
            kept_until: 0,
            session,
            texts: ctx.extension(|_| Rc::default()),
            ctx,
            default_hostgroup: DefaultHostgroup::new(&identity.user),
            identity,
            capabilities,
            held: None,
            commands: CommandReader::default(),
            phase: Phase::Idle,
        })
    }

    fn refuse(&mut self, (code, text): Refusal) -> Option<Box<MysqlSession>> {
        self.ctx.shared().logins.refusals.log(&self.wire.link.peer_addr().host(), &text);
        let mut payload = Vec::new();
        ErrPacket::new(code, text).encode(&mut payload);
        self.wire.write(&payload);
        None
    }
}

/// The schema in which a session begins. The variable's default stands for none, as a client has that names none to a server.
pub(super) fn first_schema(asked: Option<&[u8]>, user: &User, variables: &Variables) -> String {
    const NONE: &str = "information_schema";
    let default = || if variables.default_schema == NONE { String::new() } else { variables.default_schema.clone() };
    asked.map(|name| String::from_utf8_lossy(name).into_owned()).or_else(|| user.default_schema.clone()).unwrap_or_else(default)
}

/// What connections must be like for this client.
pub(super) fn pool_key(pool: &Pool<Mysql>, user: &str, capabilities: Capabilities) -> PoolKey {
    let capabilities = (capabilities & KEY_CAPABILITIES).0;
    pool.key(KeyParts { user: user.to_owned(), capabilities, ..KeyParts::default() })
}
