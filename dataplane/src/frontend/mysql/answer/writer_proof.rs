//! An answer that waits, unread, for the proof that its server is still the writer.

use std::pin::pin;

use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::mysql::Writes;
use quorumsql_servers::pool::PooledConnection;

use crate::frontend::mysql::client::ClientSide;
use crate::frontend::mysql::running::RunningRequest;
use crate::frontend::mysql::state::SessionState;
use crate::session::parts::{UNPROVEN, confirm_writer, is_unproven};
use crate::worker::WorkerContext;
use crate::worker::session::Interruption;

/// Whether the server's bytes must stay unread until the writer is proven.
#[inline]
pub(crate) fn must_hold(
    ctx: &WorkerContext,
    state: &SessionState,
    running: &RunningRequest,
) -> bool {
    state.affinity.writes != Writes::No
        && running.request.may_confirm_write(state)
        && is_unproven(ctx, &running.server)
}

/// How the wait for the proof has ended.
pub(crate) enum WriterProof {
    /// The answer may be relayed.
    Given,
    /// The statement's outcome is unknown, for this cause.
    Missing(&'static str),
    ClientGone,
}

pub(crate) async fn await_proof(
    client: &mut ClientSide,
    ctx: &WorkerContext,
    server: &mut PooledConnection<Mysql>,
) -> WriterProof {
    // The server has answered, so this wait is no write stall.
    server.end_write(false);
    match client.watch(pin!(confirm_writer(ctx, server))).await {
        Ok(Ok(())) => WriterProof::Given,
        Ok(Err(cause)) => WriterProof::Missing(cause),
        Err(Interruption::Signal(_)) => WriterProof::Missing(UNPROVEN),
        Err(Interruption::ClientGone) => WriterProof::ClientGone,
    }
}
