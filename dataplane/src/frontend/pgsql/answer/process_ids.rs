//! Translates the proxy's session ids, which drivers show in place of the servers' process ids, in
//! `pg_terminate_backend` and `pg_cancel_backend`.
//!
//! The server runs such a call, so that it checks the right to call the function and computes the
//! argument. For an unknown id it sends a warning and returns false. The proxy takes that warning
//! as the request: if it finds the session, it drops the warning and changes the result to true.

use quorumsql_config::Protocol;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_wire::pgsql::backend;
use quorumsql_wire::sql::Effects;

use crate::frontend::pgsql::client::ClientSide;
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::exchange::Exchange;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::worker::kill::{KillAuthority, KillOutcome, KillRequest};

/// The effects of the statement that is being answered, if it cancels or terminates a backend.
fn running_kill(conn: &Connection) -> Option<Effects> {
    let OnSuccess::Run(running) = &conn.due.head()?.on_success else {
        return None;
    };
    Some(running.text.effects)
        .filter(|effects| effects.intersects(Effects::KILLS | Effects::CANCELS))
}

/// Holds a notice back if it is the warning about an unknown process id.
#[cold]
pub(crate) fn hold_kill(
    exchange: &mut Exchange,
    conn: &Connection,
    body: &[u8],
    raw: &[u8],
) -> Option<()> {
    let effects =
        running_kill(conn).filter(|_| matches!(exchange, Exchange::Plain | Exchange::Killed))?;
    let session = backend::decode_unknown_process(body)?;
    *exchange = Exchange::Killing {
        session,
        query_only: effects.contains(Effects::CANCELS),
        warning: raw.into(),
    };
    Some(())
}

/// Changes the result of a successful kill to true, in text or binary format. If an OFFSET has
/// skipped that row, `row` belongs to another statement and stays unchanged.
#[cold]
pub(crate) fn confirm_kill(
    exchange: &mut Exchange,
    conn: &Connection,
    row: &[u8],
) -> Option<Vec<u8>> {
    *exchange = Exchange::Plain;
    match running_kill(conn).and(row.split_last())? {
        (b'f', start) => Some([start, b"t"].concat()),
        (0, start) => Some([start, &[1]].concat()),
        _ => None,
    }
}

/// Asks the node of the session that the held warning names. The client gets the warning unless
/// that node has stopped the session.
pub(crate) async fn kill_session(
    exchange: &mut Exchange,
    core: &PgsqlCore,
    client: &mut ClientSide,
) {
    let Exchange::Killing {
        session,
        query_only,
        warning,
    } = std::mem::take(exchange)
    else {
        unreachable!("the request waits for a kill");
    };
    let authority = KillAuthority::User {
        protocol: Protocol::Pgsql,
        name: core.origin.user.to_string(),
        query_only,
    };
    match core
        .ctx
        .shared()
        .kill(KillRequest { session, authority })
        .await
    {
        KillOutcome::Killed => *exchange = Exchange::Killed,
        KillOutcome::Denied | KillOutcome::NoSession => client.write(&core.ctx, &warning),
    }
}
