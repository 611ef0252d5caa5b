//! The parameters that a client is told at its login.

use std::pin::pin;
use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_errors::NodeError;
use quorumsql_io::Link;
use quorumsql_servers::backend::pgsql::BackendError;
use quorumsql_servers::pool::{AcquireError, KeyParts};
use quorumsql_wire::pgsql::backend;
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};

use super::Refused;
use super::identity::PgsqlIdentity;
use crate::frontend::pgsql::session::{PgsqlCore, shutdown};
use crate::frontend::pgsql::worker::{Welcome, variables};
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
    let version = (config.index, login.born.max(login.accounts));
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
