//! A request on its way through the proposer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorumsql_proto::log as pb;
use quorumsql_store::command::{Committed, LayerCopy, Op, Origin, Rejection, RequestId, Value};
use quorumsql_store::state_machine::ApplyResult;
use quorumsql_store::tables::Schema;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::publication::referring_module;

/// What is to be done.
#[derive(Debug)]
pub(super) enum What {
    /// A statement of a user, to be run on the leader's rows.
    Sql {
        text: String,
        params: Vec<Value>,
        masked: String,
    },
    /// LOAD or SAVE.
    LayerCopy(LayerCopy),
    /// An encoded `Commit`.
    Commit(Bytes),
    /// An operation that needs no rows to be computed.
    Op(Box<pb::log_entry::Op>),
}

impl What {
    pub(super) fn of(op: Op) -> Result<Self, Rejection> {
        Ok(match op {
            Op::Sql {
                text,
                params,
                masked,
            } => Self::Sql {
                text,
                params,
                masked,
            },
            Op::Commit(commit) => Self::Commit(commit),
            Op::FeedAppend(op) => Self::Op(Box::new(pb::log_entry::Op::FeedAppend(op))),
            Op::FeedCut(op) => Self::Op(Box::new(pb::log_entry::Op::FeedCut(op))),
            Op::Curate(op) => Self::Op(Box::new(pb::log_entry::Op::Curate(op))),
            Op::LayerCopy(copy) => Self::LayerCopy(copy),
            Op::NodeOverride {
                node_id,
                name,
                value,
            } => Self::Op(Box::new(pb::log_entry::Op::NodeOverride(
                pb::NodeOverride {
                    node_id,
                    name,
                    value,
                },
            ))),
            Op::JoinToken {
                sha256,
                voter,
                expires_ms,
            } => {
                let token_sha256 = Bytes::copy_from_slice(&sha256);
                Self::Op(Box::new(pb::log_entry::Op::JoinToken(pb::JoinToken {
                    token_sha256,
                    voter,
                    expires_ms,
                })))
            }
            Op::McpToken(token) => Self::Op(Box::new(pb::log_entry::Op::McpToken(token))),
            Op::FinalizeUpgrade { level } => {
                let added = Schema::at(level)
                    .variables
                    .iter()
                    .filter(|variable| variable.since > Schema::first().version);
                let variables = added
                    .map(|variable| pb::Override {
                        name: variable.name.into(),
                        value: variable.default.into(),
                    })
                    .collect();
                Self::Op(Box::new(pb::log_entry::Op::Migrate(pb::Migrate {
                    to: level,
                    variables,
                })))
            }
            Op::ChangeNode { node_id, change } => Self::Op(Box::new(
                pb::log_entry::Op::NodeUpsert(change.entry(node_id)),
            )),
            Op::RemoveNode { node_id, force: _ } => {
                Self::Op(Box::new(pb::log_entry::Op::NodeRemove(pb::NodeRemove {
                    node_id,
                })))
            }
        })
    }

    pub(super) fn lane(&self) -> Lane {
        match self {
            Self::Op(op)
                if !depends_on_rows(op) && !comes_from_agents(op) && !must_fit_rows(op) =>
            {
                Lane::Decisions
            }
            Self::Sql { .. } | Self::LayerCopy(_) | Self::Commit(_) | Self::Op(_) => {
                Lane::Statements
            }
        }
    }

    /// Bytes that it occupies in the queue, roughly.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Sql {
                text,
                params,
                masked,
            } => text.len() + masked.len() + params.iter().map(Value::size).sum::<usize>(),
            Self::LayerCopy(_) => 256,
            Self::Commit(commit) => commit.len(),
            Self::Op(op) => op.encoded_len(),
        }
    }
}

/// Two queues, each worked off in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lane {
    /// What the cluster decides (failover, members, levels, tokens, most overrides): small, and right whatever rows the admin tables have.
    Decisions,
    /// Changes of the admin tables: they may take long.
    Statements,
}

/// Whether an entry is right only on the rows on which it was computed.
pub(super) fn depends_on_rows(op: &pb::log_entry::Op) -> bool {
    use pb::log_entry::Op;
    matches!(
        op,
        Op::Change(_) | Op::LayerCopy(_) | Op::Transaction(_) | Op::Migrate(_)
    )
}

/// Whether the entry is an override that is checked against other modules, which takes its time.
fn must_fit_rows(op: &pb::log_entry::Op) -> bool {
    matches!(op, pb::log_entry::Op::NodeOverride(op) if referring_module(Schema::newest(), op).is_some())
}

/// Whether an AI agent can cause the entry. A failover must never wait behind those.
fn comes_from_agents(op: &pb::log_entry::Op) -> bool {
    use pb::log_entry::Op;
    matches!(op, Op::FeedAppend(_) | Op::FeedCut(_) | Op::Curate(_))
}

/// How far a task has come, seen by both ends.
///
/// `QUEUED ─► TAKEN` by the proposer, `QUEUED ─► ABANDONED` by a caller whose time is over: exactly one of them happens.
#[derive(Debug, Default)]
pub(super) struct Progress(AtomicU8);

const QUEUED: u8 = 0;
const TAKEN: u8 = 1;
const ABANDONED: u8 = 2;

impl Progress {
    pub(super) fn take(&self) -> bool {
        let outcome = self
            .0
            .compare_exchange(QUEUED, TAKEN, Ordering::AcqRel, Ordering::Acquire);
        outcome.is_ok() || outcome == Err(TAKEN)
    }

    pub(super) fn abandon(&self) -> bool {
        self.0
            .compare_exchange(QUEUED, ABANDONED, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }
}

/// A request in the queue.
#[derive(Debug)]
pub(super) struct QueuedRequest {
    pub(super) id: RequestId,
    pub(super) origin: Origin,
    pub(super) what: What,
    pub(super) deadline: Instant,
    /// When its statement is interrupted for good: early enough for the answer to arrive.
    pub(super) statement_deadline: Instant,
    pub(super) progress: Arc<Progress>,
    /// Warnings of the validator and of a REPLACE; they are for this client and not part of the result.
    warnings: Mutex<Vec<String>>,
    /// How often its entry met other rows than those on which it was computed.
    retries: u32,
    pub(super) reply: oneshot::Sender<(RequestResult, Vec<String>)>,
}

impl QueuedRequest {
    pub(super) fn new(
        id: RequestId,
        origin: Origin,
        what: What,
        timeout: Duration,
    ) -> (Self, oneshot::Receiver<(RequestResult, Vec<String>)>) {
        let (reply, receiver) = oneshot::channel();
        let now = Instant::now();
        let deadline = now.checked_add(timeout).unwrap_or(now);
        let statement_deadline = now.checked_add(timeout - timeout / 8).unwrap_or(now);
        let progress = Arc::new(Progress::default());
        (
            Self {
                id,
                origin,
                what,
                deadline,
                statement_deadline,
                progress,
                warnings: Mutex::default(),
                retries: 0,
                reply,
            },
            receiver,
        )
    }

    pub(super) fn add_warnings(&self, warnings: Vec<String>) {
        *self.warnings.lock() = warnings;
    }

    pub(super) fn retries(&self) -> u32 {
        self.retries
    }

    /// For another attempt.
    pub(super) fn once_more(mut self) -> Self {
        self.retries += 1;
        self
    }

    /// Tells the caller; a caller that is gone does not matter.
    pub(super) fn answer(self, answer: RequestResult) {
        let _ = self.reply.send((answer, self.warnings.into_inner()));
    }
}

/// How a task ended.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum RequestResult {
    /// Its entry was applied, now or at an earlier attempt.
    Applied(ApplyResult),
    /// Nothing had to be replicated.
    Unchanged(Committed),
    /// It has no effect.
    Rejected(Rejection),
    /// It may still be applied.
    Unknown,
    /// Nothing was proposed.
    NotLeader,
}

/// What computing a task gave.
#[derive(Debug)]
pub(super) enum Computed {
    /// An entry to propose.
    Entry(Bytes),
    /// A large entry in parts; the last one of its batch.
    Parts(Vec<Bytes>),
    /// It is done without one.
    RequestResult(RequestResult),
    /// Belongs into a later batch.
    Deferred,
    /// A whole turn was too short for it.
    Interrupted,
}
