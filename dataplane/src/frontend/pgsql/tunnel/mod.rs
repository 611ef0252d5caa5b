//! Replication connections and sessions of `fast_forward` users. After its login, such a client
//! gets a new server connection and [a tunnel](crate::frontend::tunnel) to it.

mod dialogue;
mod observer;
mod stream;

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::origin::Origin;
use quorumsql_config::{Protocol, User};
use quorumsql_errors::NodeError;
use quorumsql_io::Link;
use quorumsql_observe::logs::EventError;
use quorumsql_servers::backend::pgsql::settings::APPLICATION_NAME;
use quorumsql_servers::backend::pgsql::{Login, Pgsql, REPLICATION};
use quorumsql_servers::pool::{AcquireError, ConnectionRequest, DEDICATED, PooledConnection};
use quorumsql_wire::pgsql::backend::{self, TransactionStatus};
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};
use quorumsql_wire::pgsql::startup::{Replication, StartupParameters};

use super::login::identity::PgsqlIdentity;
use super::login::new_key;
use super::session::{PgsqlCore, shutdown};
use crate::frontend::tunnel::ending::{self, Ending};
use crate::frontend::tunnel::{self, Client};
use crate::worker::WorkerContext;
use crate::worker::session::{NoConnection, SessionGuard};
use observer::Observer;
use stream::PgsqlStream;

/// Why a client gets a tunnel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TunnelKind {
    FastForward,
    Physical,
    Logical,
}

/// Applies the options of the authenticated `user` to `parameters`, and decides whether the client
/// gets a tunnel.
pub(super) fn choose(
    session: &SessionGuard,
    ctx: &WorkerContext,
    user: &User,
    origin: &Origin,
    parameters: &mut StartupParameters,
) -> Result<Option<TunnelKind>, ErrorFields> {
    if let Some(level) = user.options.isolation {
        // Put the user's option first, so that the client's own value wins.
        let setting = (
            "default_transaction_isolation".into(),
            level.as_str().into(),
        );
        parameters.settings.insert(0, setting);
    }
    match parameters
        .replication()
        .map_err(|error| error.error_fields())?
    {
        Some(_) if session.is_private.get() => Err(ErrorFields::fatal(
            NodeError::Forbidden.with("an MCP target takes no replication connection"),
        )),
        Some(Replication::Physical) => Ok(Some(TunnelKind::Physical)),
        Some(Replication::Logical) => Ok(Some(TunnelKind::Logical)),
        None if ctx.config().pgsql.forwards_fast(user, origin) => Ok(Some(TunnelKind::FastForward)),
        None => Ok(None),
    }
}

/// Serves a client from its AuthenticationOk to its end.
pub(super) async fn serve(
    mut link: Link,
    session: SessionGuard,
    mut core: PgsqlCore,
    identity: PgsqlIdentity,
    kind: TunnelKind,
) {
    let ctx = Rc::clone(&core.ctx);
    let opened = loop {
        let attempt = open(&mut link, &session, &mut core, &identity, kind).await;
        if let Some(opened) = attempt.transpose() {
            break opened;
        }
    };
    let reason = match opened {
        Ok(server) => {
            let config = ctx.config();
            let origin = Arc::clone(&core.origin);
            let observed = config.pgsql.variables.options.observed_length;
            let observer = observed
                .filter(|_| kind == TunnelKind::FastForward)
                .map(|length| {
                    Observer::new(
                        Rc::clone(&ctx),
                        Arc::clone(&origin),
                        server.hostgroup(),
                        length,
                        server.state.reports(),
                    )
                });
            drop(config);
            let stream = PgsqlStream {
                kind,
                core: &mut core,
                session: &session,
                dialogue: Default::default(),
                observer,
                cancel: None,
                commit: None,
            };
            let client = Client {
                link: &mut link,
                entry: &session,
                ctx: &ctx,
                origin,
            };
            match tunnel::run(client, server, stream).await {
                Ending::ClientGone | Ending::Finished => String::new(),
                ending => ending.to_string(),
            }
        }
        Err(fields) => {
            ctx.logins
                .refusals
                .log(&link.peer_addr().host(), &fields.message);
            link.send_bytes(&fields.to_bytes());
            fields.message
        }
    };
    if !reason.is_empty() {
        ctx.stats(Protocol::Pgsql).aborted.add(1);
    }
    let error = || EventError {
        number: 0,
        sqlstate: NodeError::ConnectionLost.pgsql().into(),
        message: reason.clone(),
    };
    ctx.log_close(&session, &link, error, &reason);
}

/// Opens the server connection with the client's own parameters, and ends the client's login with
/// the server's. Returns `None` if the database may have moved during a pause.
async fn open(
    link: &mut Link,
    session: &SessionGuard,
    core: &mut PgsqlCore,
    identity: &PgsqlIdentity,
    kind: TunnelKind,
) -> Result<Option<PooledConnection<Pgsql>>, ErrorFields> {
    let config = core.ctx.config();
    core.follow_mapping(session, &config, None)?;
    let ctx = &core.ctx;
    let origin = &core.origin;
    let hostgroup = core.default_hostgroup.get();
    if let Some(refusal) = ending::refusal::<Pgsql>(ctx, origin, hostgroup) {
        let error = match refusal {
            Ending::Protected => NodeError::Forbidden,
            _ => NodeError::LoginFenced,
        };
        return Err(ErrorFields::fatal(error.with(refusal.to_string())));
    }
    let mut parts = core.account.key.parts().clone();
    // `synchronous_standby_names` identifies a standby by its `application_name`.
    let name = identity
        .start
        .get(APPLICATION_NAME)
        .filter(|name| !name.is_empty());
    let replication = match kind {
        TunnelKind::FastForward => None,
        TunnelKind::Physical => Some("true"),
        TunnelKind::Logical => Some("database"),
    };
    for (parameter, value) in [(APPLICATION_NAME, name), (REPLICATION, replication)] {
        (parts.startup).extend(value.map(|value| (parameter.into(), value.into())));
    }
    let login = Login {
        born: DEDICATED,
        ..core.account.login.clone()
    };
    let request = ConnectionRequest {
        key: &core.account.pool.key(parts),
        login: &login,
        ..core.account.any_in(session, hostgroup)
    };
    let acquired = async {
        let acquire = pin!(core.account.pool.acquire(&config, request));
        let acquire = core.unless_outdated(&config, acquire);
        Ok(session.watch(link, acquire).await?.transpose()?)
    };
    let Some(server) = acquired.await.map_err(no_connection)? else {
        return Ok(None);
    };
    let key = new_key(session)
        .map_err(|error| ErrorFields::fatal(NodeError::ConnectFailed.with(error.to_string())))?;
    let mut out = Vec::with_capacity(512);
    server.state.welcome(&mut out);
    backend::backend_key_data(&mut out, session.id(), &key);
    backend::ready_for_query(&mut out, TransactionStatus::Idle);
    link.send_bytes(&out);
    Ok(Some(server))
}

/// The error for a client that gets no connection. A server's refusal is passed on unchanged.
fn no_connection(reason: NoConnection) -> ErrorFields {
    let NoConnection::Unavailable(error) = reason else {
        return shutdown();
    };
    if let AcquireError::Refused(refusal) = &error
        && let Ok(fields) = ErrorFields::decode(&refusal.raw)
    {
        return ErrorFields {
            severity: Severity::Fatal,
            ..fields
        };
    }
    ErrorFields::fatal(error.node_error().with(error.to_string())).detail(error.cause())
}
