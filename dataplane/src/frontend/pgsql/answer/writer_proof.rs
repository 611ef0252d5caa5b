//! An answer that waits for the proof of its writer.

use std::pin::pin;

use quorumsql_io::Link;

use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::session::parts::{UNPROVEN, confirm_writer, is_unproven};
use crate::worker::session::{Interruption, SessionGuard, Signal};

/// Whether the server's bytes must stay unread until the writer is proven.
#[inline]
pub(crate) fn must_hold_answer(server: &mut AttachedServer, core: &PgsqlCore) -> bool {
    let may_have_committed =
        server.answer.is_of_write() && server.request.may_change_data() && server.may_commit();
    if may_have_committed && is_unproven(&core.ctx, &server.conn) {
        server.answer.await_proof();
    }
    server.answer.lacks_proof()
}

/// How the wait for the proof has ended.
pub(crate) enum ProofOutcome {
    Proven,
    /// The connection counts as lost, for this reason.
    Lost(String),
    /// The client is gone, or a signal can be handled as at any other time.
    Interrupted(Interruption),
}

/// Waits until the writer of a held answer is proven.
pub(crate) async fn await_proof(
    server: &mut AttachedServer,
    core: &PgsqlCore,
    entry: &SessionGuard,
    client: Option<&mut Link>,
) -> ProofOutcome {
    // The server has answered, so this wait is no write stall.
    server.conn.end_write(false);
    let confirmed = {
        let confirm = pin!(confirm_writer(&core.ctx, &server.conn));
        match client {
            Some(link) => entry.watch(link, confirm).await,
            None => Ok(confirm.await),
        }
    };
    match confirmed {
        Ok(Ok(())) => {
            server.answer.note_proof();
            ProofOutcome::Proven
        }
        Ok(Err(cause)) => ProofOutcome::Lost(cause.into()),
        Err(gone @ Interruption::ClientGone) => ProofOutcome::Interrupted(gone),
        Err(kill @ Interruption::Signal(Signal::Kill)) if !server.may_commit() => {
            ProofOutcome::Interrupted(kill)
        }
        Err(Interruption::Signal(_)) => {
            server.exchange.end_replay();
            ProofOutcome::Lost(UNPROVEN.into())
        }
    }
}
