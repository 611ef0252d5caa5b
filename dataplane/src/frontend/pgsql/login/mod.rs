//! The login of a PostgreSQL client, from its first byte to the first ReadyForQuery. [`proof`] has
//! the authentication, and [`welcome`](mod@welcome) the parameters that the client is told.

pub(crate) mod identity;
mod proof;
mod welcome;

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorumsql_config::access::HbaLogin;
use quorumsql_config::mapping::{Mapping, MappingError};
use quorumsql_config::tls::{ALPN_POSTGRESQL, ClientTls};
use quorumsql_config::{Protocol, UnsetSettings, User, UserSharing};
use quorumsql_errors::{ErrorMessage, NodeError, ServerErrorKind};
use quorumsql_io::{Chunk, Link};
use quorumsql_observe::logs::AuditEvent;
use quorumsql_observe::stats::client_errors::RefusalCause;
use quorumsql_servers::backend::pgsql::Login;
use quorumsql_servers::backend::pgsql::settings::Settings;
use quorumsql_servers::pool::KeyParts;
use quorumsql_types::Counter;
use quorumsql_wire::pgsql::WireError;
use quorumsql_wire::pgsql::backend::{self, TransactionStatus};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::startup::{self, FirstPacket, StartupPacket, StartupParameters};

use self::identity::{PgsqlIdentity, Told};
use self::proof::authenticate;
use self::welcome::{password_warnings, welcome};
use super::PendingLogin;
use super::session::{PgsqlCore, PgsqlSession, shutdown};
use super::state::SessionState;
use super::worker::{PgsqlWorker, variables};
use crate::client_limits::Permit;
use crate::frontend::{accept_tls, login_with_timeout, read_proxy_header};
use crate::logins::Unavailable;
use crate::private::{Target, take_server};
use crate::session::DefaultHostgroup;
use crate::session::parts::ServerAccount;
use crate::weak_commits::{SYNCHRONOUS_COMMIT, Source, is_weak};
use crate::worker::WorkerContext;
use crate::worker::kill::{KillAuthority, KillRequest};
use crate::worker::session::{SessionGuard, Signal};

/// Why a client is not let in.
pub(crate) enum Refused {
    /// The connection is closed without an error: the peer is no client, has gone, or has been
    /// answered.
    Quiet,
    /// The client gets this error.
    Told(ErrorFields),
    /// The node cannot check the account, and the client is told so.
    Unchecked,
}

impl From<io::Error> for Refused {
    fn from(_: io::Error) -> Self {
        Self::Quiet
    }
}

impl From<ErrorFields> for Refused {
    fn from(fields: ErrorFields) -> Self {
        Self::Told(fields)
    }
}

impl From<MappingError> for Refused {
    fn from(error: MappingError) -> Self {
        let row = match error {
            MappingError::Database(_) => NodeError::InactiveDatabase,
            MappingError::Backend(_) => NodeError::LoginRefused,
        };
        ErrorFields::fatal(row.with(error.to_string())).into()
    }
}

impl From<Unavailable> for Refused {
    fn from(_: Unavailable) -> Self {
        Self::Unchecked
    }
}

impl From<WireError> for Refused {
    fn from(_: WireError) -> Self {
        Self::Quiet
    }
}

/// Logs a client in. Returns `None` if the client was refused, or was served by a tunnel.
pub(crate) async fn log_in(pending: Box<PendingLogin>) -> Option<Box<PgsqlSession>> {
    let PendingLogin {
        mut link,
        session,
        ctx,
        worker,
    } = *pending;
    let address = *link.peer_addr();
    let login = async {
        read_proxy_header(&mut link, &ctx, Protocol::Pgsql).await?;
        let mut names = <[String; 2]>::default();
        let (fields, cause) = match dialogue(&mut link, &session, &ctx, worker, &mut names).await {
            Ok(identity) => return Some(identity),
            Err(Refused::Quiet) => return None,
            Err(Refused::Told(fields)) => (fields, RefusalCause::Denied),
            Err(Refused::Unchecked) => (
                ErrorFields::fatal(NodeError::AccountUnchecked),
                RefusalCause::Unchecked,
            ),
        };
        let client = link.peer_addr().host();
        ctx.logins.refusals.log(&client, &fields.message);
        ctx.note_refused_login(Protocol::Pgsql, &names[0], &client, &fields.message, cause);
        if fields.kind() == ServerErrorKind::WrongPassword {
            ctx.stats(Protocol::Pgsql).denied_password.add(1);
        }
        let event = AuditEvent::ConnectRefused;
        let names = names.each_ref().map(String::as_str);
        ctx.audit_as(&session, &link, event, names, &fields.message);
        link.send_bytes(&fields.to_bytes());
        None
    };
    let (core, identity) = login_with_timeout(&ctx, &session, address, login).await??;
    ctx.audit(&session, &link, AuditEvent::Connect, "");
    if let Some(kind) = identity.tunnel {
        Box::pin(crate::frontend::pgsql::tunnel::serve(
            link, session, core, identity, kind,
        ))
        .await;
        return None;
    }
    let state = SessionState::new(session.id(), &identity.start);
    Some(Box::new(PgsqlSession::new(
        link, session, core, identity, state,
    )))
}

/// Runs the login. `names` receives the user and the database that the client asks for.
async fn dialogue(
    link: &mut Link,
    session: &SessionGuard,
    ctx: &Rc<WorkerContext>,
    worker: Rc<PgsqlWorker>,
    names: &mut [String; 2],
) -> Result<Option<(PgsqlCore, PgsqlIdentity)>, Refused> {
    let Some((packet, tls)) = first_packets(link, ctx).await? else {
        return Ok(None);
    };
    let mut parameters = packet.parameters().map_err(|error| error.error_fields())?;
    *names = [parameters.user.clone(), parameters.database.clone()];
    let mut out = Vec::with_capacity(1024);
    let (minor, tell) = packet.negotiate(&parameters);
    if tell {
        backend::negotiate_protocol_version(&mut out, minor, &parameters.extensions);
    }
    if session
        .take_signal()
        .is_some_and(|signal| matches!(signal, Signal::Drain | Signal::Kill))
    {
        return Err(shutdown().into());
    }

    let target = private_target(session, ctx, &mut parameters)?;
    let server = target
        .as_ref()
        .and_then(|_| take_server(&mut parameters.settings));
    let config = ctx.config();
    let (user, own_password) = match &target {
        Some(target) => (target.user(), target.password.as_str().into()),
        None => {
            authenticate(
                link,
                ctx,
                &config,
                &worker,
                &parameters,
                tls.as_deref(),
                &mut out,
            )
            .await?
        }
    };
    let mapping = match &target {
        Some(_) => Mapping::default(),
        None => config
            .pgsql
            .mapping(&parameters.user, &parameters.database)?,
    };
    let proved = own_password.text().filter(|_| !mapping.is_looked_up);
    let mapping = mapping.proved(
        proved.unwrap_or(&user.password).as_bytes(),
        own_password.reference(),
        ctx.logins.secret.bytes(),
    );
    check_hba(&user, &parameters, link)?;
    ctx.logins.check_backend(link, &mapping)?;
    let hostgroup = mapping.hostgroup.unwrap_or(user.default_hostgroup);
    // Take the permits only after authentication, or strangers could lock users out.
    let limit_name = target.as_ref().map(|target| target.limit_name());
    let permits = take_permits(ctx, &user, limit_name.as_ref().unwrap_or(&user.name))?;

    let origin = ctx.origin(
        link,
        &parameters.user,
        &parameters.database,
        mapping.is_looked_up,
    );
    let tunnel =
        crate::frontend::pgsql::tunnel::choose(session, ctx, &user, &origin, &mut parameters)?;
    let StartupParameters {
        user: name,
        database,
        settings,
        ..
    } = parameters;
    let start = Settings::from_startup(settings).shared(&mut worker.parameters.borrow_mut());
    if let Some(text) = start.unsuitable().filter(|_| tunnel.is_none()) {
        return Err(ErrorFields::fatal(NodeError::NotSupported.with(text)).into());
    }
    if start.get(SYNCHRONOUS_COMMIT).is_some_and(is_weak) {
        let committers = &ctx.shared().weak_committers;
        committers.note(&origin.user, hostgroup, Source::Startup);
    }
    let pool = Rc::clone(&ctx.pgsql_pool);
    let account = ServerAccount {
        key: pool.key(
            KeyParts {
                user: name,
                database,
                startup: start.opening(),
                target: target
                    .as_ref()
                    .map_or_else(String::new, |target| target.id.clone()),
                ..KeyParts::default()
            }
            .mapped(&mapping),
        ),
        pool,
        login: Login {
            password: (mapping.backend).map_or(own_password, |(_, password)| password.clone()),
            first_asked: None,
            takes_any_names: user.sharing == UserSharing::Always
                || user.options.unset_settings == UnsetSettings::Empty,
            server,
            ..Login::default()
        },
    };
    let default_hostgroup = DefaultHostgroup::new(&user)
        .mapped(&mapping)
        .fixed_if(target.is_some());
    let mut core = PgsqlCore::new(
        Rc::clone(ctx),
        origin,
        account,
        default_hostgroup,
        user.sharing,
    );
    let mut identity = PgsqlIdentity {
        worker,
        start,
        told: Told::default(),
        tunnel,
        _permits: permits,
    };
    if tunnel.is_some() {
        backend::authentication_ok(&mut out);
        session.logged_in();
        session.set_origin(&core.origin);
        link.send_bytes(&out).await?;
        return Ok(Some((core, identity)));
    }
    core.account.login.born = ctx.dialer.new_defaults.load(Ordering::Relaxed);
    // The catalog's reader also notices changes to the account.
    if let Some(view) = core.view(&ctx.config().pgsql, hostgroup)
        && !core.is_paused()
        && ctx.rows.cutovers(Protocol::Pgsql).hold(hostgroup).is_none()
    {
        core.refresh(&view);
        core.account.login.accounts = view.oldest_login(&ctx.catalogs);
    }
    backend::authentication_ok(&mut out);
    let is_guessed = welcome(link, session, &core, &identity, hostgroup, &mut out).await?;
    identity.told = Told::of_welcome(&out, &identity.start, is_guessed);
    out.extend(password_warnings(&core, hostgroup));
    backend::backend_key_data(&mut out, session.id(), &new_key(session)?);
    backend::ready_for_query(&mut out, TransactionStatus::Idle);
    session.logged_in();
    session.set_origin(&core.origin);
    link.send_before_read(&out).await?;
    Ok(Some((core, identity)))
}

/// Applies the user's attribute `hba`.
fn check_hba(user: &User, parameters: &StartupParameters, link: &Link) -> Result<(), ErrorFields> {
    let login = HbaLogin {
        user: &parameters.user,
        database: &parameters.database,
        address: link.peer_addr().ip(),
        has_tls: link.tls().is_some(),
    };
    if user.access.hba_admits(login) {
        return Ok(());
    }
    let text = format!(
        "no hba rule admits host \"{}\", user \"{}\", database \"{}\", {}",
        link.peer_addr().host(),
        login.user,
        login.database,
        if login.has_tls { "TLS" } else { "no TLS" },
    );
    Err(ErrorFields::fatal(NodeError::LoginRefused.with(text)))
}

/// The target that a client of the private listener names. The target's account replaces the user
/// and database in `parameters`.
fn private_target(
    session: &SessionGuard,
    ctx: &WorkerContext,
    parameters: &mut StartupParameters,
) -> Result<Option<Arc<Target>>, ErrorFields> {
    if !session.is_private.get() {
        return Ok(None);
    }
    let target = ctx.shared().targets.get(Protocol::Pgsql, &parameters.user);
    let target = target.map_err(|text| ErrorFields::fatal(NodeError::LoginRefused.with(text)))?;
    // A client that names no database gets its user name as the database.
    if parameters.database == parameters.user {
        let default = [&target.default_schema, &target.username];
        let database = default.into_iter().find(|name| !name.is_empty());
        parameters.database = database.cloned().unwrap_or_default();
    }
    parameters.user.clone_from(&target.username);
    Ok(Some(target))
}

/// Counts the client against the limits of the node and, under `name`, of its user.
fn take_permits(
    ctx: &WorkerContext,
    user: &User,
    name: &str,
) -> Result<(Permit, Permit), ErrorFields> {
    let max = variables(ctx).max_connections;
    let stats = ctx.stats(Protocol::Pgsql);
    let place = ctx
        .shared()
        .limits
        .client(Protocol::Pgsql, max)
        .ok_or_else(|| too_many(&stats.denied_limit, NodeError::TooManyConnections.into()))?;
    let ledger = ctx.shared().rows.ledger(Protocol::Pgsql);
    ledger.turnovers.add_client(name);
    let user_place = ctx
        .shared()
        .limits
        .user(Protocol::Pgsql, name, user.max_connections);
    let user_place = user_place.ok_or_else(|| {
        let text = format!("too many connections for role \"{}\"", user.name);
        too_many(&stats.denied_user_limit, NodeError::UserLimit.with(text))
    })?;
    Ok((place, user_place))
}

fn too_many(refusals: &Counter, error: ErrorMessage) -> ErrorFields {
    refusals.add(1);
    ErrorFields::fatal(error)
}

pub(crate) fn new_key(session: &SessionGuard) -> io::Result<[u8; 4]> {
    let mut key = [0; 4];
    getrandom::fill(&mut key).map_err(io::Error::other)?;
    session.cancel_key.set(Some(key));
    Ok(key)
}

/// Answers the requests before the start-up packet, and returns that packet with the TLS
/// configuration in use. Returns `None` after a cancel request. Inside TLS, only start-up packets
/// and cancel requests are legal.
pub(crate) async fn first_packets(
    link: &mut Link,
    ctx: &Rc<WorkerContext>,
) -> Result<Option<(StartupPacket, Option<Arc<ClientTls>>)>, Refused> {
    let offered = ctx.config().side(Protocol::Pgsql).client_tls.clone();
    let mut tls_asked = false;
    let mut gss_asked = false;
    let mut buffer = Vec::new();
    loop {
        let Some((packet, size)) = startup::decode_first_packet(&buffer)? else {
            let chunk = link.recv().await?;
            if chunk.is_empty() {
                return Err(Refused::Quiet);
            }
            buffer.extend_from_slice(&chunk);
            continue;
        };
        buffer.drain(..size);
        match (packet, &offered) {
            (FirstPacket::Startup(packet), _) => {
                link.unread(Chunk::from_vec(buffer));
                return Ok(Some((packet, offered.filter(|_| link.tls().is_some()))));
            }
            (FirstPacket::Cancel { pid, key }, _) => {
                let authority = KillAuthority::CancelKey(key.to_vec());
                // The sender sees the connection close when the request is done, and never learns
                // the outcome.
                let _ = ctx
                    .shared()
                    .kill(KillRequest {
                        session: pid,
                        authority,
                    })
                    .await;
                return Ok(None);
            }
            _ if link.tls().is_some() => return Err(Refused::Quiet),
            (FirstPacket::DirectTls, Some(tls)) => {
                direct_tls(link, ctx, tls, std::mem::take(&mut buffer)).await?
            }
            (FirstPacket::SslRequest, Some(tls)) => {
                // A real client waits for the answer, so an attacker has injected these bytes
                // (CVE-2021-23214).
                if !buffer.is_empty() {
                    let text = "received unencrypted data after SSL request";
                    return Err(ErrorFields::fatal(NodeError::Malformed.with(text)).into());
                }
                link.send_bytes(&[startup::ACCEPT_TLS]).await?;
                accept_tls(link, tls, ctx, Protocol::Pgsql)
                    .await
                    .map_err(|_| Refused::Quiet)?;
            }
            (FirstPacket::SslRequest, None) if !tls_asked => {
                tls_asked = true;
                link.send_before_read(&[startup::REFUSE_ENCRYPTION]).await?;
            }
            (FirstPacket::GssEncRequest, _) if !gss_asked => {
                gss_asked = true;
                link.send_bytes(&[startup::REFUSE_ENCRYPTION]).await?;
            }
            _ => return Err(Refused::Quiet),
        }
    }
}

/// Accepts TLS without an SSLRequest (`sslnegotiation=direct`). The client must name PostgreSQL in
/// ALPN, so that bytes from another protocol's client are never taken for a login.
async fn direct_tls(
    link: &mut Link,
    ctx: &Rc<WorkerContext>,
    tls: &ClientTls,
    hello: Vec<u8>,
) -> Result<(), Refused> {
    link.unread(Chunk::from_vec(hello));
    accept_tls(link, tls, ctx, Protocol::Pgsql)
        .await
        .map_err(|_| Refused::Quiet)?;
    if link.tls().and_then(|facts| facts.alpn_protocol()) == Some(ALPN_POSTGRESQL) {
        return Ok(());
    }
    ctx.shared().logins.refusals.log(
        &link.peer_addr().host(),
        "direct TLS without the ALPN name `postgresql`",
    );
    Err(Refused::Quiet)
}
