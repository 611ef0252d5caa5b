//! `BEGIN … COMMIT`: the statements run on a draft, which is sent to the leader as a whole at COMMIT.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumsql_errors::NodeError;
use quorumsql_raft::{DraftReader, TableRead};
use quorumsql_sql::{Done, Face, SqlError, StatementResult};
use quorumsql_stats::audit::AuditEvent;
use quorumsql_store::command::{Committed, Op, ReadLevel};

use super::{AdminSession, done};
use crate::drafts::OpenDraft;
use crate::error::{WriteError, rejection};
use crate::parse::{Command, TransactionCommand};
use crate::variables::milliseconds;

/// The transaction of a connection.
///
/// ```text
/// Closed ─BEGIN─► Reading ─first write─► Writing      COMMIT and ROLLBACK lead from every state to Closed
///                    └─── an error, on the PostgreSQL port ───┴─► Failed
/// ```
pub(super) enum Transaction {
    Closed,
    /// No write has run, so reads use the committed tables at no extra cost. Drivers send BEGIN before every SELECT.
    Reading,
    Writing(OpenDraft, AfterCommit),
    /// Only COMMIT and ROLLBACK are accepted, as on a PostgreSQL server.
    Failed,
}

/// The work that follows once the LOADs of a change have taken effect.
#[derive(Default)]
pub(super) struct AfterCommit {
    /// The loaded modules, which are checked for warnings.
    pub(super) modules: Vec<String>,
    /// The timeout of `WAIT ALL`.
    pub(super) wait_all: Option<Duration>,
}

impl Transaction {
    pub(super) fn is_open(&self) -> bool {
        !matches!(self, Self::Closed)
    }

    /// Refuses a command that cannot run in this state.
    pub(super) fn admit(&self, command: &Command) -> Result<(), SqlError> {
        let ends = matches!(
            command,
            Command::Transaction(TransactionCommand::Commit | TransactionCommand::Rollback)
        );
        if matches!(self, Self::Failed) && !ends {
            return Err(SqlError::of(NodeError::FailedTransaction));
        }
        Ok(())
    }

    /// Fails the transaction of a PostgreSQL client. For a MySQL client, only the failed statement is undone.
    pub(super) fn on_error(&mut self, face: Face) {
        if face == Face::Pgsql && self.is_open() {
            *self = Self::Failed;
        }
    }

    /// The reader of the draft; `None` = the connection reads the committed tables.
    pub(super) async fn reader(&self) -> Result<Option<DraftReader>, SqlError> {
        let Self::Writing(draft, _) = self else {
            return Ok(None);
        };
        draft.run(|draft| Ok(Some(draft.reader()))).await
    }
}

impl AdminSession {
    pub(super) async fn control_transaction(
        &mut self,
        command: TransactionCommand,
    ) -> Result<StatementResult, SqlError> {
        let (tag, info) = match command {
            TransactionCommand::Begin => {
                if self.transaction.is_open() {
                    self.warn("there is already a transaction in progress");
                } else {
                    self.transaction = Transaction::Reading;
                }
                ("BEGIN", String::new())
            }
            TransactionCommand::Commit if !matches!(self.transaction, Transaction::Failed) => {
                self.check_still_writable()
                    .await
                    .inspect_err(|_| self.transaction = Transaction::Closed)?;
                ("COMMIT", self.commit(self.reads.clone()).await?.info)
            }
            TransactionCommand::Commit | TransactionCommand::Rollback => {
                self.transaction = Transaction::Closed;
                ("ROLLBACK", String::new())
            }
        };
        Ok(done(Done {
            tag: tag.into(),
            info,
            ..Done::default()
        }))
    }

    /// Refuses to commit changed rows after `PROXYSQL READONLY`, even if the transaction began earlier.
    async fn check_still_writable(&self) -> Result<(), SqlError> {
        match &self.transaction {
            Transaction::Writing(draft, _)
                if draft.run(|draft| Ok(draft.changes_rows())).await? =>
            {
                self.check_writable().await
            }
            _ => Ok(()),
        }
    }

    /// The draft of the open transaction, which the first write creates.
    pub(super) async fn draft(&mut self) -> Result<OpenDraft, SqlError> {
        if let Transaction::Writing(draft, _) = &self.transaction {
            return Ok(draft.clone());
        }
        let timeout = milliseconds(&*self.context.variables().await?, "admin-write_timeout_ms");
        self.context
            .consensus
            .barrier(ReadLevel::Linearizable, timeout)
            .await
            .map_err(rejection)?;
        let draft = self.context.drafts.open(&self.context.consensus).await?;
        self.transaction = Transaction::Writing(draft.clone(), AfterCommit::default());
        Ok(draft)
    }

    /// Makes a write part of the open transaction.
    pub(super) async fn add_to_transaction(&mut self, op: Op) -> Result<Committed, WriteError> {
        let result = self
            .draft()
            .await?
            .run(move |draft| Ok(draft.execute(&op)))
            .await??;
        result
            .warnings
            .iter()
            .for_each(|warning| self.warn(warning.clone()));
        Ok(result)
    }

    /// Commits and ends the transaction, whether or not the leader accepts. `reads` are checked for conflicts.
    pub(super) async fn commit(
        &mut self,
        reads: BTreeMap<&'static str, TableRead>,
    ) -> Result<Committed, SqlError> {
        let Transaction::Writing(draft, after) =
            std::mem::replace(&mut self.transaction, Transaction::Closed)
        else {
            return Ok(Committed::default());
        };
        let op = draft.finish(move |draft| draft.into_commit(&reads)).await?;
        let mut committed = self.submit(op).await?;
        self.after_commit(after, &mut committed).await?;
        Ok(committed)
    }
}

impl Drop for AdminSession {
    /// Audits a transaction that is discarded. ProxySQL ignores BEGIN, so a script for ProxySQL may lack the COMMIT.
    fn drop(&mut self) {
        if matches!(self.transaction, Transaction::Writing(..)) {
            self.context.audit.record(
                AuditEvent::Error,
                &self.origin(),
                "",
                "the connection ended without COMMIT: its changes are discarded",
            );
        }
    }
}
