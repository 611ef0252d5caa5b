//! Handles a PostgreSQL request that may commit while the writer moves or stalls.

use std::future::ready;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_io::driver;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::AckWait;
use quorumsql_servers::backend::pgsql::{CancelKey, Credentials, ack_wait};
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{StatementClass, Transaction};

use crate::frontend::pgsql::request::{Executed, Request};
use crate::frontend::pgsql::{AttachedServer, PgsqlCore};
use crate::session::parts::{Commits, Rejection, Stake, UNACKNOWLEDGED, doubt, must_leave};
use crate::worker::WorkerContext;

/// The time that a server gets to say whether commits wait for a standby.
const ASK_LIMIT: Duration = Duration::from_secs(1);
/// [`ASK_LIMIT`] for a server whose statement is not cancelled without an answer.
const SYNCHRONOUS_ASK_LIMIT: Duration = Duration::from_secs(3);

impl Request {
    fn commits(&self, is_copying: bool) -> Commits {
        if self.class == StatementClass::Transaction(Transaction::Rollback) {
            Commits::Never
        } else if self.ends {
            Commits::Always
        } else if self.may_write() && !is_copying {
            Commits::WithoutTransaction
        } else {
            Commits::Never
        }
    }

    /// Whether the request may commit something if it is sent in a session with this `status`.
    pub(crate) fn may_commit_in(&self, status: TransactionStatus) -> bool {
        (self.commits(false)).is_possible(status != TransactionStatus::Idle || self.begins())
    }
}

impl AttachedServer {
    /// Whether the server may commit something while the request runs.
    pub(crate) fn may_commit(&self) -> bool {
        let commits = self.request.commits(self.is_copying());
        let in_transaction = self.conn.status != TransactionStatus::Idle;
        commits.is_possible(in_transaction || self.runs_in_new_transaction())
    }

    /// Whether the request in flight is a BEGIN with statements that leave its transaction open, as
    /// pgjdbc sends them. Such a request commits nothing: within a transaction block, not even a
    /// procedure can commit (PostgreSQL's manual, "CALL").
    pub(crate) fn runs_in_new_transaction(&self) -> bool {
        let has_statement = !matches!(self.request.class, StatementClass::Transaction(_));
        let runs_begin_first = matches!(
            self.request.executed,
            Executed::OnlyBegin | Executed::FromBegin
        );
        runs_begin_first && has_statement && !self.request.ends
    }

    /// Whether the connection must be given up now.
    pub(crate) fn is_cut(&self) -> bool {
        must_leave(&self.conn, || {
            self.conn.status == TransactionStatus::Idle
                && !self.pins.has_state()
                && !self.conn.due.is_empty()
                && !self.conn.due.awaits_sync()
                && !self.is_pinging()
        })
    }

    /// The facts about the request in flight, which the writer has refused as read-only.
    pub(crate) fn rejection(&self) -> Rejection {
        let is_open = self.conn.status == TransactionStatus::InTransaction && !self.request.ends;
        let stake = match self.conn.status {
            _ if self.pins.has_state() => Stake::State,
            TransactionStatus::Idle => Stake::Nothing,
            _ => Stake::Transaction,
        };
        Rejection {
            stake,
            // On a primary, the transaction itself may be READ ONLY.
            is_doomed: is_open && self.conn.state.reported("in_hot_standby") == Some("on"),
            // A primary becomes a standby only by a restart, which ends the session's state anyway.
            is_demoted: false,
            may_retry: self.may_retry(Failure::Refused),
        }
    }

    /// Checks a success before it is relayed. An error says why the client must not read it.
    pub(crate) fn check_success(&self) -> Result<(), &'static str> {
        if !self.may_commit() {
            return Ok(());
        }
        let cancelled = self.cancellation.as_ref();
        doubt(&self.conn, cancelled.map(|it| &it.commit)).map_or(Ok(()), Err)
    }

    /// Notes that the request has ended or failed.
    pub(crate) fn end_write(&mut self, is_storage_full: bool) {
        self.awaits_write = false;
        self.conn.end_write(is_storage_full);
    }

    /// The error for a request whose wait for a standby was interrupted. The request has committed,
    /// whatever its text looks like.
    pub(crate) fn unacknowledged(&mut self) -> Box<dyn std::error::Error> {
        self.request.ends = true;
        self.end_replay();
        UNACKNOWLEDGED.into()
    }

    /// Asks the server why it answers no writes, unless another session is already asking.
    pub(crate) fn explain_stall(&self, core: &PgsqlCore) {
        if self.conn.claim_stall_inquiry()
            && let Some(key) = &self.conn.state.key
        {
            let ctx = Rc::clone(&core.ctx);
            let key = key.clone();
            let account = core.account.clone();
            let row = Arc::clone(self.conn.row());
            driver::spawn(async move {
                let wait =
                    ask_ack_wait(&ctx, &key, account.credentials(), ready(None), ASK_LIMIT).await;
                if wait.is_ok_and(|wait| wait >= AckWait::Others) {
                    row.note_missing_acks();
                }
            });
        }
    }
}

/// Whether a notice says that the wait for a standby was interrupted. Checks the routine's name,
/// because the text may be translated.
pub(crate) fn ends_ack_wait(notice: &[u8]) -> bool {
    notice
        .split(|byte| *byte == 0)
        .any(|field| field == b"RSyncRepWaitForLSN")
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
async fn ask_ack_wait(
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
