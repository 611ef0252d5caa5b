//! The parameters that a client is told at its login.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_io::Link;
use quorumsql_wire::pgsql::backend;
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};
use quorumsql_wire::pgsql::sqlstate;

use super::login::Refused;
use super::worker::variables;
use super::{PgsqlIdentity, shutdown};
use crate::backend::pgsql::BackendError;
use crate::config::{HostgroupId, Protocol};
use crate::pool::{AcquireError, ConnectionRequest};
use crate::worker::WorkerContext;
use crate::worker::session::{Interruption, NoConnection, SessionGuard};

/// Longest wait for a server at login: after it the client is let in without one.
const PROBE_LIMIT: Duration = Duration::from_secs(2);

/// Appends the ParameterStatus messages: from memory, from a server of the user's hostgroup, or, if none can be had, made up.
pub(super) async fn welcome(
    link: &mut Link,
    session: &SessionGuard,
    ctx: &Rc<WorkerContext>,
    identity: &PgsqlIdentity,
    hostgroup: HostgroupId,
    out: &mut Vec<u8>,
) -> Result<(), Refused> {
    let (
        config,
        PgsqlIdentity {
            worker,
            pool,
            key,
            login,
            start,
            ..
        },
    ) = (ctx.config(), identity);
    if let Some(text) = ctx.fenced(Protocol::Pgsql, hostgroup, false) {
        return Err(ErrorFields::fatal(sqlstate::CANNOT_CONNECT_NOW, text).into());
    }
    let known_by = (
        config.index,
        hostgroup,
        key.parts().user.clone(),
        key.parts().database.clone(),
        start.clone(),
        login.born,
    );
    if let Some(known) = worker.welcomes.borrow().get(&known_by) {
        out.extend_from_slice(known);
        return Ok(());
    }
    let probe = async {
        loop {
            let request = ConnectionRequest {
                holder: session.holder(),
                key,
                login,
                hostgroup,
                avoid: None,
                since: 0,
                log: None,
            };
            let mut server = session
                .watch(link, pin!(pool.acquire(&config, request)))
                .await??;
            match server.align(start).await {
                // What its last client has set there may be why.
                Err(_) if server.state.settings != server.state.opened => {}
                aligned => return Ok::<_, NoConnection>((server, aligned)),
            }
        }
    };
    let refusal = match ctx.ticker().guard(PROBE_LIMIT, Box::pin(probe)).await {
        Ok(Ok((server, Ok(())))) => {
            let mut messages = Vec::with_capacity(512);
            server.state.welcome(&mut messages);
            server.release();
            out.extend_from_slice(&messages);
            worker.keep_welcome(known_by, &messages);
            return Ok(());
        }
        // The server's refusal of a parameter, or of the login, is the client's to read.
        Ok(Ok((_, Err(BackendError::Server(fields))))) => *fields,
        Ok(Err(NoConnection::Unavailable(AcquireError::Refused(error)))) => {
            ErrorFields::decode(&error.raw)?
        }
        Ok(Err(NoConnection::Interrupted(Interruption::ClientGone))) => return Err(Refused::Quiet),
        Ok(Err(NoConnection::Interrupted(Interruption::Signal(_)))) => {
            return Err(shutdown().into());
        }
        failed => {
            tracing::info!(
                session.id = session.id(),
                ?failed,
                "client is let in without a server"
            );
            made_up_welcome(ctx, identity, out);
            return Ok(());
        }
    };
    Err(ErrorFields {
        severity: Severity::Fatal,
        ..refusal
    }
    .into())
}

/// What a PostgreSQL server would report, when none can be asked: an outage of the servers must not lock clients out.
fn made_up_welcome(ctx: &WorkerContext, identity: &PgsqlIdentity, out: &mut Vec<u8>) {
    let variables = variables(ctx);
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
        ("session_authorization", &identity.key.parts().user),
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
