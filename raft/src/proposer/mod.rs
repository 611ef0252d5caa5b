//! Turns requests into log entries, on the leader.
//!
//! There are two lanes, each a task with its own queue, so that the cluster's decisions never wait behind an operator's
//! SQL. The decision lane carries failover decisions, members, feature levels and tokens.
//!
//! An entry holds the rows that a statement changed; the SQL text is never replayed. A statement delays apply by at
//! most 50 ms. A slower statement runs on a private copy of the tables.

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
    /// This node does not lead. The entry has no effect.
    NotLeader {
        /// The leader, if known.
        leader: Option<u64>,
    },
    /// The leader has not heard from a quorum for too long. The entry has no effect, and may be retried.
    LeaseExpired,
    /// Leadership was lost before the answer. The entry may still be applied.
    Discarded,
    /// Consensus has ended on this node. The entry may still be applied.
    Fatal(String),
}

/// The proposer's interface to the log, implemented with openraft.
pub(crate) trait Log: Send + Sync + 'static {
    /// Appends the entries in order, only in `term`, and waits until this node has applied the entries. Returns one
    /// result for each entry.
    fn propose(
        &self,
        term: u64,
        entries: Vec<Bytes>,
    ) -> impl Future<Output = Vec<Result<ApplyResult, ProposeError>>> + Send;

    /// Whether the log has no other voter or learner.
    fn is_sole_member(&self) -> bool;
}

/// The proposer's answer to a client's request.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum ProposerAnswer {
    /// The request is committed or rejected, or the outcome is unknown.
    Outcome(Outcome),
    /// Nothing was proposed: ask the leader, with the same request id, after a short back-off.
    NotLeader,
}

/// The proposer's answer to an internal operation.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum CommandAnswer {
    /// The entry was applied. The result's `outcome` may still be a refusal.
    Applied(ApplyResult),
    /// The operation has no effect, now or later.
    Rejected(Rejection),
    /// The entry may still be applied.
    Unknown(Rejection),
    /// Nothing was proposed.
    NotLeader,
}

/// The most requests that wait in a lane.
const QUEUE_LENGTH: usize = 256;
/// The most bytes of requests that are waiting or under way in a lane.
const QUEUE_BYTES: usize = 8 << 20;

/// The handle of both lanes.
#[derive(Clone)]
pub(crate) struct Proposer {
    validator: Arc<dyn Validator>,
    decisions: Queue,
    statements: Queue,
    lead: Arc<watch::Sender<Option<u64>>>,
}

/// The sending end of a lane.
#[derive(Clone, Debug)]
struct Queue {
    tasks: mpsc::Sender<QueuedRequest>,
    bytes: Arc<AtomicUsize>,
}

impl Proposer {
    /// Starts the lanes on the current tokio runtime. The lanes end when the last handle is dropped.
    pub(crate) fn start<L: Log>(
        state: Arc<StateMachine>,
        log: Arc<L>,
        validator: Arc<dyn Validator>,
    ) -> Self {
        let (proposer, task) = Self::new(state, log, validator);
        quorumsql_tasks::spawn(task);
        proposer
    }

    /// Returns a handle, and the future that runs the lanes, which the caller must spawn.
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
        let (decisions, deciding) = start(Lane::Decisions);
        let (statements, executing) = start(Lane::Statements);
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

    /// The validator for the rows of a LOAD.
    pub(crate) fn validator(&self) -> Arc<dyn Validator> {
        self.validator.clone()
    }

    /// Tells the proposer the term in which this node leads, or `None`. Work begins once an entry of that term is
    /// applied.
    pub(crate) fn lead(&self, term: Option<u64>) {
        self.lead
            .send_if_modified(|leading| std::mem::replace(leading, term) != term);
    }

    /// Executes a request of an admin connection. Dropping the future does not undo the request.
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

    /// Proposes an internal operation, such as a change of members, a feature level or a failover decision.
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
        let progress = task.progress.clone();
        let deadline = task.deadline;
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
            // The worker's runtime has ended, or the time is over. A request that the worker has taken may still be
            // applied.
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

/// A request's share of [`QUEUE_BYTES`], which is released on drop.
struct Share {
    bytes: Arc<AtomicUsize>,
    size: usize,
}

impl Share {
    fn take(bytes: &Arc<AtomicUsize>, size: usize) -> Option<Self> {
        // A single large transaction must not fill the queue for all small changes.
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
