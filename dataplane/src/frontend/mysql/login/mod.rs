//! The login of a MySQL client, from the [`greeting`] to the first OK, and a later change of user
//! ([`users`]). The authentication exchange is in `quorumsql_wire::mysql::server_auth`.

pub(super) mod accounts;
pub(super) mod greeting;
pub(super) mod proof;
pub(super) mod users;

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::mapping::Mapping;
use quorumsql_config::origin::Origin;
use quorumsql_config::{Protocol, User, Variables};
use quorumsql_errors::NodeError;
use quorumsql_observe::logs::AuditEvent;
use quorumsql_servers::backend::mysql::{KEY_CAPABILITIES, Mysql, ServerLogin};
use quorumsql_servers::compression;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::pool::{KeyParts, Pool, PoolKey};
use quorumsql_wire::mysql::compression::{Algorithm, Role};
use quorumsql_wire::mysql::handshake::{
    CACHING_SHA2, Greeting, HandshakeResponse, NATIVE, Scramble, SslRequest, new_scramble,
};
use quorumsql_wire::mysql::server_auth::{FirstReply, Proof};
use quorumsql_wire::mysql::{Capabilities, OkPacket, Status};

use super::client::ClientSide;
use super::reply::send_packets;
use super::session::MysqlSession;
use super::state::SessionState;
use super::{MysqlCore, MysqlWorker};
use crate::client_limits::Permit;
use crate::frontend::{PendingLogin, accept_tls, login_with_timeout, read_proxy_header};
use crate::private::split_user;
use crate::session::DefaultHostgroup;
use crate::session::parts::ServerAccount;
use greeting::{ServerProfile, profile};
use proof::{Attempt, LoginWire};
use users::{apply_user_options, schema_refusal};

/// The most bytes of a client's `program_name` that its session keeps.
const MAX_PROGRAM_BYTES: usize = 64;

/// The client's user, and the session's permits under the node's and the user's connection limits.
pub(crate) struct MysqlIdentity {
    user: Arc<User>,
    _permit: Permit,
    user_permit: Permit,
    /// The scramble of the greeting, with which the client proves a change of user.
    scramble: Scramble,
}

impl MysqlIdentity {
    pub(crate) fn user(&self) -> &User {
        &self.user
    }

    /// Whether `schema_locked` keeps the session out of `schema`.
    pub(crate) fn is_locked_out(&self, origin: &Origin, schema: &str) -> bool {
        let user = &self.user;
        // Without a `default_schema`, the session is locked to the first schema that it enters.
        let own = (user.default_schema.as_deref()).unwrap_or(&origin.schema);
        user.options.schema_locked && !own.is_empty() && !schema.is_empty() && schema != own
    }
}

/// Runs the handshake with a client. Returns the new session, or `None` if the login has failed.
pub(super) async fn log_in(pending: PendingLogin<MysqlWorker>) -> Option<Box<MysqlSession>> {
    let address = *pending.link.peer_addr();
    let entry = pending.session.entry();
    let ctx = Rc::clone(&pending.ctx);
    login_with_timeout(&ctx, &entry, address, pending.run(ctx.config())).await
}

impl PendingLogin<MysqlWorker> {
    async fn run(mut self, config: Rc<Snapshot>) -> Option<Box<MysqlSession>> {
        let variables = Arc::clone(&config.side(Protocol::Mysql).variables);
        let is_private = self.session.is_private.get();
        let offered = if variables.default_authentication_plugin == CACHING_SHA2 && !is_private {
            CACHING_SHA2
        } else {
            NATIVE
        };
        let scramble = new_scramble().ok()?;
        let profile = profile(
            &self.ctx,
            &self.worker.versions,
            &variables,
            self.link.local_addr(),
        )
        .await;
        let greeting = self.greeting(&config, &profile, offered, scramble);
        let mut wire = LoginWire {
            link: &mut self.link,
            sequence: 0,
            ctx: &self.ctx,
            attempt: Attempt::new(&self.session, AuditEvent::ConnectRefused),
        };
        wire.write(|out| greeting.encode(out));
        read_proxy_header(wire.link, &self.ctx, Protocol::Mysql).await?;
        let mut payload = wire.read().await?;
        if let (Some(tls), Some(_)) = (
            &config.side(Protocol::Mysql).client_tls,
            SslRequest::decode(&payload),
        ) {
            accept_tls(wire.link, tls, &self.ctx, Protocol::Mysql)
                .await
                .ok()?;
            payload = wire.read().await?;
        }
        let Ok(mut response) = HandshakeResponse::decode(&payload) else {
            return wire.refuse(NodeError::BadHandshake);
        };
        wire.attempt.asks_for(response.user, response.schema);
        if let Some(text) = compression_refusal(response.capabilities, profile.capabilities) {
            return wire.refuse(NodeError::NotSupported.with(text));
        }
        response.capabilities = response.capabilities & profile.capabilities;
        if response.charset == 0 {
            response.charset = profile.collation;
        }
        if is_private {
            let sequence = wire.sequence;
            let status = profile.status.with(Status::AUTOCOMMIT);
            return self.admit_private(&config, response, scramble, sequence, status);
        }
        let name = String::from_utf8_lossy(response.user);
        let first = FirstReply {
            offered: Some(offered),
            scramble,
            client_plugin: response.plugin,
            reply: response.auth,
            secure: wire.link.is_secure(),
        };
        // ProxySQL's order of checks: password, the node's limit, the user's limit.
        let (user, proof) = wire.prove(&config, &name, first).await?;
        let Some(place) = self
            .ctx
            .shared()
            .limits
            .client(Protocol::Mysql, variables.max_connections)
        else {
            self.ctx.stats(Protocol::Mysql).denied_limit.add(1);
            return wire.refuse(NodeError::TooManyConnections);
        };
        let identity = MysqlIdentity {
            _permit: place,
            user_permit: wire.user_permit(&user)?,
            user,
            scramble,
        };
        if let Some(text) = schema_refusal(&identity.user, response.schema) {
            return wire.refuse(NodeError::SchemaLocked.with(text));
        }

        let info = wire.login_info(&config, &proof, &scramble);
        let (mapping, login) = wire.map(&config.mysql, &identity.user, proof)?;
        let sequence = wire.sequence;
        let client = self.into_client(
            &config,
            &response,
            identity,
            login,
            &mapping,
            profile.status,
        );
        Some(welcome(client, sequence, &info))
    }

    /// Logs in a client of the private listener. Its user name is the id of the target to connect
    /// to.
    #[cold]
    fn admit_private(
        mut self,
        config: &Snapshot,
        mut response: HandshakeResponse<'_>,
        scramble: Scramble,
        sequence: u8,
        status: Status,
    ) -> Option<Box<MysqlSession>> {
        let mut wire = LoginWire {
            link: &mut self.link,
            sequence,
            ctx: &self.ctx,
            attempt: Attempt::new(&self.session, AuditEvent::ConnectRefused),
        };
        let user = String::from_utf8_lossy(response.user);
        let (id, server) = split_user(&user);
        wire.attempt.asks_for(id.as_bytes(), response.schema);
        let shared = self.ctx.shared();
        let target = match shared.targets.get(Protocol::Mysql, id) {
            Ok(target) => target,
            Err(text) => return wire.refuse(NodeError::LoginRefused.with(text)),
        };
        let max = config.variables(Protocol::Mysql).max_connections;
        let places = shared
            .limits
            .client(Protocol::Mysql, max)
            .zip(
                shared
                    .limits
                    .user(Protocol::Mysql, &target.limit_name(), u32::MAX),
            );
        let Some((_permit, user_permit)) = places else {
            return wire.refuse(NodeError::TooManyConnections);
        };
        let identity = MysqlIdentity {
            _permit,
            user_permit,
            user: target.user(),
            scramble,
        };
        let proof = match target.password.as_bytes() {
            [] => Proof::Empty,
            clear => Proof::Clear(clear.to_vec().into()),
        };
        response.capabilities = response
            .capabilities
            .without(Capabilities::MULTI_STATEMENTS | Capabilities::IGNORE_SPACE);
        response.schema = response.schema.filter(|schema| !schema.is_empty());
        let secret = self.ctx.logins.secret.bytes();
        let mapping = Mapping::default().proved(target.password.as_bytes(), None, secret);
        let mut client = self.into_client(
            config,
            &response,
            identity,
            ServerLogin::new(proof, 0),
            &mapping,
            status,
        );
        client.core.default_hostgroup = DefaultHostgroup::new(&client.identity.user).fixed_if(true);
        client.core.account.login.server = server;
        client.core.account.key = client.core.account.pool.key(KeyParts {
            target: target.id.clone(),
            ..client.core.account.key.parts().clone()
        });
        Some(welcome(client, sequence, ""))
    }

    fn greeting(
        &self,
        config: &Snapshot,
        profile: &ServerProfile,
        offered: &str,
        scramble: Scramble,
    ) -> Greeting {
        Greeting {
            server_version: profile.version.clone(),
            connection_id: self.session.id(),
            scramble,
            capabilities: match config.side(Protocol::Mysql).client_tls {
                Some(_) => profile.capabilities.with(Capabilities::SSL),
                None => profile.capabilities,
            },
            charset: profile.collation,
            status: profile.status,
            plugin: offered.to_owned(),
        }
    }

    /// Builds the session of an authenticated client.
    fn into_client(
        self,
        config: &Snapshot,
        response: &HandshakeResponse<'_>,
        identity: MysqlIdentity,
        login: ServerLogin,
        mapping: &Mapping<'_>,
        modes: Status,
    ) -> Box<MysqlSession> {
        let schema = first_schema(
            response.schema,
            &identity.user,
            config.variables(Protocol::Mysql),
        );
        let mut capabilities = response.capabilities;
        if capabilities.contains(Capabilities::MULTI_STATEMENTS) {
            capabilities = capabilities.with(Capabilities::MULTI_RESULTS);
        }
        let charset = response.charset;
        let Self {
            link,
            session,
            ctx,
            worker,
        } = self;
        session.logged_in();
        let origin = ctx.origin(&link, &identity.user.name, &schema, mapping.is_looked_up);
        session.set_origin(&origin);
        if let Some(name) = response.attribute("program_name") {
            let name = &name[..name.len().min(MAX_PROGRAM_BYTES)];
            session
                .program
                .replace(String::from_utf8_lossy(name).into());
        }
        let state = SessionState::new(
            &schema,
            charset,
            modes,
            capabilities.contains(Capabilities::MULTI_STATEMENTS),
        );
        let pool = Rc::clone(&ctx.mysql_pool);
        let account = ServerAccount {
            key: pool_key(&pool, &identity.user.name, capabilities, charset),
            pool,
            login: ServerLogin { charset, ..login },
        };
        let user = &identity.user;
        let mut core = MysqlCore::new(
            ctx,
            origin,
            account,
            DefaultHostgroup::new(user),
            user.sharing,
        );
        core.apply_mapping(user, mapping);
        let client = ClientSide {
            link,
            entry: session,
            capabilities,
        };
        Box::new(MysqlSession::new(client, core, worker, identity, state))
    }
}

/// The session's initial schema: the client's choice, else the user's default, else
/// `mysql-default_schema`.
pub(crate) fn first_schema(asked: Option<&[u8]>, user: &User, variables: &Variables) -> String {
    asked
        .map(|name| String::from_utf8_lossy(name).into_owned())
        .or_else(|| user.default_schema.clone())
        .unwrap_or_else(|| variables.default_schema.clone())
}

/// The pool key of the connections that can serve this client.
pub(crate) fn pool_key(
    pool: &Pool<Mysql>,
    user: &str,
    capabilities: Capabilities,
    collation: u8,
) -> PoolKey {
    let capabilities = (capabilities & KEY_CAPABILITIES).0;
    pool.key(KeyParts {
        user: user.to_owned(),
        capabilities,
        collation,
        ..KeyParts::default()
    })
}

/// Ends a login with its OK packet, and prepares the session for its first command.
fn welcome(mut session: Box<MysqlSession>, sequence: u8, info: &str) -> Box<MysqlSession> {
    let MysqlSession {
        client,
        core,
        state,
        identity,
        ..
    } = &mut *session;
    let ok = OkPacket {
        info: info.as_bytes(),
        status: state.first_autocommit.login_modes(),
        ..OkPacket::default()
    };
    send_packets(&mut client.link, sequence, |packets| {
        packets.packet(|out| ok.encode(0, out))
    });
    client.audit(core, AuditEvent::Connect);
    // From here on, only the link knows of compression.
    let level = core.variables().protocol.compression_level;
    compression::start(&mut client.link, Role::Server, client.capabilities, level);
    client.capabilities = client.capabilities.without(Capabilities::COMPRESSION);
    apply_user_options(state, core, &client.entry, &identity.user);
    state.quoting.guess(core, &state.statements);
    session.arm_timer();
    session
}

/// The error text for a client that asks for compression although it was not offered. PHP's driver
/// does that and then compresses anyway, so both sides would wait for ever.
fn compression_refusal(asked: Capabilities, offered: Capabilities) -> Option<&'static str> {
    (Algorithm::of(asked).is_some() && Algorithm::of(offered).is_none())
        .then_some("The client asks for compression, and mysql-have_compress is false")
}
