//! Cancels a session's running statement, for its client or at a time limit.
//!
//! A client's CancelRequest comes on a socket of its own, and the login passes it on as
//! `Signal::KillQuery`. So does a call of `pg_cancel_backend` with a session's id.
//!
//! `on_signal` in `run/events.rs` decides what a cancel means for the request. A request that is
//! not sent yet has no statement to cancel, and fails instead.

use std::rc::Rc;
use std::time::Duration;

use quorumsql_errors::NodeError;
use quorumsql_io::driver;
use quorumsql_policy::cache::TimeoutKind;
use quorumsql_servers::backend::AckWait;
use quorumsql_servers::backend::pgsql::{
    CancelKey, Credentials, ack_wait, ack_wait_in_pool, send_cancel,
};

use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::session::parts::CommitWatch;
use crate::worker::WorkerContext;
use crate::worker::session::SessionGuard;

/// The time that a server gets to say whether commits wait for a standby.
pub(crate) const ASK_LIMIT: Duration = Duration::from_secs(1);

/// [`ASK_LIMIT`] for a server whose statement is not cancelled without an answer.
const SYNCHRONOUS_ASK_LIMIT: Duration = Duration::from_secs(3);

/// How long a cancel request waits for the server to get past the deferred commands in front of a
/// statement. The server answers them only together with that statement.
const COMMANDS_TIME: Duration = Duration::from_millis(20);

/// The cancellation of the request in flight.
#[derive(Default)]
pub(crate) struct Cancellation {
    /// The time limit that has expired; `None` if the cancel has another cause.
    timeout: Option<TimeoutKind>,
    /// Tells whether the commit waits for a standby. Stays empty if the request cannot commit.
    commit: CommitWatch,
}

impl Cancellation {
    pub(crate) fn timeout(&self) -> Option<TimeoutKind> {
        self.timeout
    }

    pub(crate) fn commit(&self) -> &CommitWatch {
        &self.commit
    }
}

/// The statement is a commit that waits for its standby. It is not cancelled ([`CommitWatch`]), so
/// the session must give its connection up.
pub(crate) struct CommitWaits;

/// Cancels the statement that runs on `server`, if there is one; `timeout` picks the error. Nothing
/// else is sent until the cancel request has arrived.
pub(crate) fn cancel_statement(
    server: &mut AttachedServer,
    core: &PgsqlCore,
    entry: &SessionGuard,
    timeout: Option<TimeoutKind>,
) -> Result<(), CommitWaits> {
    if server.conn.due.is_empty() {
        return Ok(());
    }
    let Some(key) = server.conn.state.key.clone() else {
        // The server accepts no cancel requests.
        return Ok(());
    };
    let asked = core.ask_before_cancel(key.clone(), ack_wait_in_pool(&server.conn));
    server.exchange.end_replay();
    server.request.cache.abandon();
    let may_commit = server.may_commit();
    let cancellation = server.cancellation.get_or_insert_default();
    if cancellation.commit.is_waiting() {
        return Err(CommitWaits);
    }
    cancellation.timeout = timeout;
    let gate = may_commit.then(|| cancellation.commit.gate(entry.entry()));
    // Send one cancel request at a time: the session can wait for only one.
    if server.conn.has_no_pending_cancel() {
        let has_command = server.conn.due.has_command();
        let is_wanted = async move {
            if has_command {
                driver::sleep(COMMANDS_TIME).await;
            }
            if let Some(may_go_on) = gate {
                may_go_on(asked.await)
            } else {
                true
            }
        };
        server.conn.cancel = Some(send_cancel(&core.ctx, key, is_wanted));
    }
    Ok(())
}

pub(crate) fn timeout_error(kind: TimeoutKind) -> NodeError {
    if kind == TimeoutKind::Node {
        NodeError::QueryTimeout
    } else {
        NodeError::StatementTimeout
    }
}

impl PgsqlCore {
    /// Runs [`ask_before_cancel`] as this session's user. The future may outlive the session.
    pub(crate) fn ask_before_cancel<P: Future<Output = Option<AckWait>>>(
        &self,
        key: CancelKey,
        in_pool: P,
    ) -> impl Future<Output = AckWait> + use<P> {
        let ctx = Rc::clone(&self.ctx);
        let account = self.account.clone();
        async move { ask_before_cancel(&ctx, &key, account.credentials(), in_pool).await }
    }
}

/// Asks whether the statement that is to be cancelled is a commit that waits for a standby.
///
/// If a server with synchronous standbys does not say, the commit counts as waiting. Waiting
/// commits use up a server's connections, so the login fails just when the answer matters; and a
/// cancel request would show other clients rows that a failover loses.
pub(crate) async fn ask_before_cancel(
    ctx: &WorkerContext,
    key: &CancelKey,
    credentials: Credentials<'_>,
    in_pool: impl Future<Output = Option<AckWait>>,
) -> AckWait {
    if !key.is_synchronous {
        let wait = ask_ack_wait(ctx, key, credentials, in_pool, ASK_LIMIT).await;
        return wait.unwrap_or(AckWait::Possible);
    }
    let wait = ask_ack_wait(ctx, key, credentials, in_pool, SYNCHRONOUS_ASK_LIMIT).await;
    wait.unwrap_or_else(|error| {
        tracing::warn!(
            error,
            server = %key.address,
            pid = key.pid,
            "statement not cancelled: the server does not say whether its commit waits for a standby"
        );
        AckWait::Own
    })
}

/// Takes the answer of `in_pool`, or else runs [`ack_wait`], for at most `limit` in all.
pub(crate) async fn ask_ack_wait(
    ctx: &WorkerContext,
    key: &CancelKey,
    credentials: Credentials<'_>,
    in_pool: impl Future<Output = Option<AckWait>>,
    limit: Duration,
) -> Result<AckWait, String> {
    let asked = Box::pin(async {
        match in_pool.await {
            Some(wait) => Ok(wait),
            None => ack_wait(ctx, key, credentials).await,
        }
    });
    let answer = ctx.ticker().guard(limit, asked).await;
    (answer.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
}
