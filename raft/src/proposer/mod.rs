//! The leader turns requests into entries, in two lanes: what the cluster decides never waits behind an
//! operator's SQL. Each lane is a task of the same kind with its own queue.
//!
//! An entry holds the rows that a statement changed; the SQL text is never replayed. The cluster's
//! lane carries failover decisions, members, feature levels and tokens. A statement delays the
//! applying of entries by at most 50 ms; a slower one runs on a private copy of the tables.

mod authorizer;
mod batch;
mod capture;
mod commit;
mod draft;
mod entry;
mod publication;
mod replaced;
mod secrets;
mod speculation;
mod stored_faults;
#[cfg(test)]
mod tests;
mod work;
mod worker;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorumsql_proto::log as pb;
use quorumsql_store::command::{Origin, Outcome, Rejection, Request, RequestId, Validator};
use quorumsql_store::state_machine::{ApplyResult, StateMachine};
use tokio::sync::{mpsc, watch};

pub use commit::TableRead;
pub use draft::{Draft, DraftReader};
pub(crate) use entry::MAX_HISTORY_BYTES;
use work::{Lane, QueuedRequest, RequestResult, What};
use worker::Worker;

/// Why an entry was not applied, as far as the leader knows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ProposeError {
    /// Refused: this node does not lead (any more). The entry has no effect.
    NotLeader {
        /// Who leads, if known.
        leader: Option<u64>,
    },
    /// Refused: the leader has not heard from a quorum for too long. The entry has no effect; try again.
    LeaseExpired,
    /// Leadership was lost before the answer: it may still be applied.
    Discarded,
    /// Consensus on this node has ended: it may still be applied.
    Fatal(String),
}

/// The log as the proposer sees it; implemented with openraft.
pub(crate) trait Log: Send + Sync + 'static {
    /// Appends the entries in order in this term only, and waits until they are applied here. One answer for each.
    fn propose(
        &self,
        term: u64,
        entries: Vec<Bytes>,
    ) -> impl Future<Output = Vec<Result<ApplyResult, ProposeError>>> + Send;
}

/// What the proposer answers.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum ProposerAnswer {
    /// It is decided (or unknown).
    Outcome(Outcome),
    /// Nothing was proposed: ask the leader, with the same request id, after a short back-off.
    NotLeader,
}

/// The answer to an entry made by this crate itself.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum CommandAnswer {
    /// It was applied, with this result (look at its `outcome`).
    Applied(ApplyResult),
    /// It has no effect and never will.
    Rejected(Rejection),
    /// It may still be applied.
    Unknown(Rejection),
    /// Nothing was proposed.
    NotLeader,
}

/// Requests that may wait in a lane.
const QUEUE_LENGTH: usize = 256;
/// Bytes of requests that may wait in a lane, or be under way.
const QUEUE_BYTES: usize = 8 << 20;

/// Handle of both lanes.
#[derive(Clone)]
pub(crate) struct Proposer {
    validator: Arc<dyn Validator>,
    decisions: Queue,
    statements: Queue,
    lead: Arc<watch::Sender<Option<u64>>>,
}

/// The way into a lane.
#[derive(Clone, Debug)]
struct Queue {
    tasks: mpsc::Sender<QueuedRequest>,
    bytes: Arc<AtomicUsize>,
}

impl Proposer {
    /// Starts the lanes on the current tokio runtime; they end when the last handle is dropped.
    pub(crate) fn start<L: Log>(
        state: Arc<StateMachine>,
        log: Arc<L>,
        validator: Arc<dyn Validator>,
    ) -> Self {
        let (proposer, task) = Self::new(state, log, validator);
        tokio::spawn(task);
        proposer
    }

    /// A handle and the lanes behind it, which the caller spawns.
    pub(crate) fn new<L: Log>(
        state: Arc<StateMachine>,
        log: Arc<L>,
        validator: Arc<dyn Validator>,
    ) -> (Self, impl Future<Output = ()> + Send) {
        let (lead, leading) = watch::channel(None);
        let speculation = Arc::default();
        let start = |lane| {
            let (tasks, waiting) = mpsc::channel(QUEUE_LENGTH);
            let worker = Worker::new(
                lane,
                state.clone(),
                log.clone(),
                validator.clone(),
                leading.clone(),
                Arc::clone(&speculation),
            );
            (
                Queue {
                    tasks,
                    bytes: Arc::default(),
                },
                worker::run(worker, waiting),
            )
        };
        let ((decisions, deciding), (statements, executing)) =
            (start(Lane::Decisions), start(Lane::Statements));
        let lanes = async {
            tokio::join!(deciding, executing);
        };
        (
            Self {
                validator,
                decisions,
                statements,
                lead: Arc::new(lead),
            },
            lanes,
        )
    }

    /// What checks the rows of a LOAD.
    pub(crate) fn validator(&self) -> Arc<dyn Validator> {
        self.validator.clone()
    }

    /// Tells it that this node leads in `term` (it opens for work once an entry of that term is applied), or that it does not.
    pub(crate) fn lead(&self, term: Option<u64>) {
        self.lead
            .send_if_modified(|leading| std::mem::replace(leading, term) != term);
    }

    /// Executes a request of an admin connection. Dropping the future does not undo it.
    pub(crate) async fn execute(&self, request: Request) -> ProposerAnswer {
        let Request {
            id,
            origin,
            op,
            timeout,
        } = request;
        let what = match What::of(op) {
            Ok(what) => what,
            Err(rejection) => return ProposerAnswer::Outcome(Outcome::Rejected(rejection)),
        };
        let (answer, warnings) = self.submit(id, origin, what, timeout).await;
        ProposerAnswer::Outcome(match answer {
            RequestResult::NotLeader => return ProposerAnswer::NotLeader,
            RequestResult::Rejected(rejection) => Outcome::Rejected(rejection),
            RequestResult::Unknown => Outcome::Unknown(Rejection::no_answer(
                timeout.as_millis(),
                &id.client,
                id.seq,
            )),
            RequestResult::Unchanged(mut committed) => {
                committed.warnings.extend(warnings);
                Outcome::Committed(committed)
            }
            RequestResult::Applied(result) => match result.into_committed() {
                Ok(mut committed) => {
                    committed.warnings.extend(warnings);
                    Outcome::Committed(committed)
                }
                Err(rejection) => Outcome::Rejected(rejection),
            },
        })
    }

    /// Proposes an operation of this crate: `NodeAlloc`, `NodeUpsert`, `NodeRemove`, `Bootstrap`, `Tick`.
    pub(crate) async fn command(
        &self,
        id: RequestId,
        origin: Origin,
        op: pb::log_entry::Op,
        timeout: Duration,
    ) -> CommandAnswer {
        match self
            .submit(id, origin, What::Op(Box::new(op)), timeout)
            .await
            .0
        {
            RequestResult::Applied(result) => CommandAnswer::Applied(result),
            RequestResult::Unchanged(committed) => {
                CommandAnswer::Applied(ApplyResult::ok(committed.index))
            }
            RequestResult::Rejected(rejection) => CommandAnswer::Rejected(rejection),
            RequestResult::Unknown => CommandAnswer::Unknown(Rejection::no_answer(
                timeout.as_millis(),
                &id.client,
                id.seq,
            )),
            RequestResult::NotLeader => CommandAnswer::NotLeader,
        }
    }

    async fn submit(
        &self,
        id: RequestId,
        origin: Origin,
        what: What,
        timeout: Duration,
    ) -> (RequestResult, Vec<String>) {
        if self.lead.borrow().is_none() {
            return (RequestResult::NotLeader, Vec::new());
        }
        let queue = match what.lane() {
            Lane::Decisions => &self.decisions,
            Lane::Statements => &self.statements,
        };
        let _share = match Share::take(&queue.bytes, what.size()) {
            Some(share) => share,
            None => return (RequestResult::Rejected(Rejection::queue_full()), Vec::new()),
        };
        let (task, reply) = QueuedRequest::new(id, origin, what, timeout);
        let (progress, deadline) = (task.progress.clone(), task.deadline);
        match queue.tasks.try_send(task) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => {
                return (RequestResult::Rejected(Rejection::queue_full()), Vec::new());
            }
            Err(mpsc::error::TrySendError::Closed(_)) => {
                return (RequestResult::NotLeader, Vec::new());
            }
        }
        match tokio::time::timeout_at(deadline, reply).await {
            Ok(Ok(answer)) => answer,
            // The worker is gone together with its runtime, or the time is over.
            Ok(Err(_)) | Err(_) if !progress.abandon() => (RequestResult::Unknown, Vec::new()),
            Ok(Err(_)) | Err(_) => (RequestResult::Rejected(not_executed(timeout)), Vec::new()),
        }
    }
}

fn not_executed(timeout: Duration) -> Rejection {
    Rejection::read_only(format!(
        "configuration is read-only: the leader did not come to this change within {} ms; it has no effect",
        timeout.as_millis()
    ))
}

/// A request's part of the bytes that may wait.
struct Share {
    bytes: Arc<AtomicUsize>,
    size: usize,
}

impl Share {
    fn take(bytes: &Arc<AtomicUsize>, size: usize) -> Option<Self> {
        // One large transaction must not fill the queue for all small changes.
        let size = if size > QUEUE_BYTES {
            QUEUE_BYTES * 3 / 4
        } else {
            size
        };
        let before = bytes.fetch_add(size, Ordering::Relaxed);
        let share = Self {
            bytes: bytes.clone(),
            size,
        };
        (before == 0 || before + size <= QUEUE_BYTES).then_some(share)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.bytes.fetch_sub(self.size, Ordering::Relaxed);
    }
}
