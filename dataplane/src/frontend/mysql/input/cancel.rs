//! Cancelling: a client's KILL, and stopping the running statement.
//!
//! A [`Kill`] signals the session that it names. That session gets `Signal::KillQuery`, and calls
//! [`cancel_statement`] if a server is running its statement. Any other wait of a request ends with
//! [`LossCause::Stopped`] or with the signal itself. The server gets its KILL on a
//! [second connection](crate::frontend::mysql::side_connection).

use quorumsql_errors::NodeError;

use super::packet::CommandPacket;
use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::client::ClientSide;
use crate::frontend::mysql::obstacle::LossCause;
use crate::frontend::mysql::reply::Reply;
use crate::frontend::mysql::running::RunningRequest;
use crate::frontend::mysql::side_connection::{KILLS, KillTarget};
use crate::frontend::mysql::state::SessionState;
use crate::session::parts::{CANCEL_LIMIT, CommitWatch, UNACKNOWLEDGED};
use crate::worker::kill::KillOutcome;
use crate::worker::session::SessionGuard;

/// A client's KILL or COM_PROCESS_KILL.
pub(crate) struct Kill {
    id: u32,
    query_only: bool,
    sequence: u8,
    /// The statements after the KILL in the same text.
    rest: Option<CommandPacket>,
}

impl Kill {
    pub(crate) fn new(
        id: u32,
        query_only: bool,
        sequence: u8,
        rest: Option<CommandPacket>,
    ) -> Self {
        Self {
            id,
            query_only,
            sequence,
            rest,
        }
    }

    /// Signals the target on behalf of `user`, and answers the client. Returns the rest of the
    /// text, which runs if the KILL has succeeded and targets another session.
    pub(crate) async fn run(
        self,
        client: &mut ClientSide,
        core: &MysqlCore,
        state: &mut SessionState,
        user: &str,
    ) -> Option<CommandPacket> {
        let Self {
            id,
            query_only,
            sequence,
            rest,
        } = self;
        let own_id = client.entry.id();
        let listed_at = client.entry.view.listed_at.get();
        let killed = Box::pin(
            core.ctx
                .shared()
                .kill_by_id(id, user, query_only, listed_at),
        )
        .await;
        let mut reply = Reply::new(client, core, state);
        let error = match killed {
            Ok((_, KillOutcome::Killed)) if rest.is_none() => {
                let _told = reply.ok(sequence, "");
                return None;
            }
            Ok((session, KillOutcome::Killed)) if session == own_id => NodeError::Canceled.into(),
            Ok((_, KillOutcome::Killed)) => {
                reply.ok_before_more(sequence);
                return rest;
            }
            Ok((_, KillOutcome::Denied)) => {
                NodeError::KillDenied.with(format!("You are not owner of thread {id}"))
            }
            Ok((session, KillOutcome::NoSession)) if session != id => NodeError::UnknownSession
                .with(format!(
                    "Unknown thread id: {id}; that pooled connection may have changed clients \
                     since you read its id. Read it again in this session, or kill the session \
                     {session} if you mean that one"
                )),
            Ok((_, KillOutcome::NoSession)) => {
                NodeError::UnknownSession.with(format!("Unknown thread id: {id}"))
            }
            Err(ambiguous) => NodeError::NotSupported.with(ambiguous.to_string()),
        };
        let _told = reply.error(sequence, error);
        None
    }
}

/// Asks the server to stop the statement, whose error 1317 is then relayed. An error says why the
/// connection must be given up instead.
#[cold]
pub(crate) fn cancel_statement(
    running: &mut RunningRequest,
    state: &SessionState,
    core: &MysqlCore,
    entry: &SessionGuard,
) -> Result<(), LossCause> {
    running.request.cache.abandon();
    if running.request.may_commit(state) {
        running.watch_commit();
    }
    let watch = running.commit_watch();
    if watch.is_some_and(CommitWatch::is_waiting) {
        return Err(LossCause::Server(UNACKNOWLEDGED.into()));
    }
    if running.server.state.kills.len() < KILLS {
        let commit = watch.map(|watch| (watch, entry));
        let kill = (core.account).kill(&core.ctx, &running.server, KillTarget::Statement, commit);
        running.server.state.kills.push(kill);
    }
    Ok(())
}

/// Like [`cancel_statement`], at the statement's time limit. A statement that may commit is
/// reported as interrupted only if its server confirms that.
#[cold]
pub(crate) fn stop_overdue(
    running: &mut RunningRequest,
    state: &SessionState,
    core: &MysqlCore,
    entry: &SessionGuard,
) -> Result<(), LossCause> {
    if !running.request.may_commit(state) {
        return Err(LossCause::TimedOut);
    }
    if running.is_overdue() {
        let cause = "the statement's time is over, and KILL QUERY has not ended it";
        return Err(LossCause::Server(cause.into()));
    }
    running.mark_overdue();
    entry.timer.arm(CANCEL_LIMIT);
    cancel_statement(running, state, core, entry)
}
