//! A lane's task: takes requests in order, computes a batch, proposes it, answers.
//!
//! ```text
//! queue ─► pending ─► batch, under the writer lock for a turn ─► propose ─► answer
//!             ▲               │ a turn was too short                ▲ │ the rows were changed meanwhile
//!             │               └─► aside, on a copy of the tables ───┘ │
//!             └───────────────────────────────────────────────────────┘
//! ```

use std::collections::VecDeque;
use std::future::{self, Future};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use prost::Message;
use quorumsql_proto::log as pb;
use quorumsql_store::command::{Applied, Rejection, Validator};
use quorumsql_store::state_machine::{ApplyOutcome, ApplyResult, StateMachine, StorageError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::timeout_at;

use super::speculation::Speculation;
use super::work::{Computed, Lane, QueuedRequest, RequestResult};
use super::{Log, ProposeError, batch};
use crate::blocking;

/// The most requests that are taken from the queue for one batch.
const BATCH_TASKS: usize = 64;
/// How often a request is computed again because the rows have changed meanwhile.
const MAX_RETRIES: u32 = 3;
/// The most statements that run on private copies at once; further statements wait until their deadline. Each copy
/// takes up to 512 MiB of memory, and a retried statement may use one more copy.
const COPIES: usize = 2;
/// The most parts of a large entry that are in flight at once, and so the most that a decision waits behind.
const PARTS_IN_FLIGHT: usize = 8;
/// The idle time after which the leader proposes an empty entry. Heartbeats touch no disk, so only an entry moves the
/// leadership off a hung or full disk before a failover needs that disk. The entry also has the members compare their
/// tables after the last change. A cluster of one gains neither, and proposes none.
const TICK: Duration = Duration::from_secs(5);

/// A statement that runs on a private copy. `None` = the computation panicked; the caller then reports an unknown
/// outcome.
type Aside = Pin<Box<dyn Future<Output = Option<(QueuedRequest, Computed)>> + Send>>;

/// The state of one lane's task.
pub(super) struct Worker<L> {
    lane: Lane,
    state: Arc<StateMachine>,
    log: Arc<L>,
    validator: Arc<dyn Validator>,
    lead: watch::Receiver<Option<u64>>,
    applied: watch::Receiver<Applied>,
    /// The connection to `state.db`, opened for the first batch. Both lanes take turns on the connection.
    speculation: Arc<Mutex<Option<Speculation>>>,
    pending: VecDeque<QueuedRequest>,
    aside: FuturesUnordered<Aside>,
    copies: Arc<Semaphore>,
}

/// The reason why the worker has woken up.
enum Event {
    /// Requests wait.
    Pending,
    /// A statement on a private copy has finished.
    Computed(Vec<(QueuedRequest, Computed)>),
    /// No request has come for [`TICK`].
    Idle,
}

/// Runs until all handles are dropped.
pub(super) async fn run<L: Log>(mut worker: Worker<L>, mut tasks: mpsc::Receiver<QueuedRequest>) {
    loop {
        let event = tokio::select! {
            biased;
            Some(computed) = worker.aside.next() => Event::Computed(computed.into_iter().collect()),
            () = future::ready(()), if !worker.pending.is_empty() => Event::Pending,
            task = tasks.recv() => match task {
                Some(task) => {
                    worker.pending.push_back(task);
                    Event::Pending
                }
                None => return,
            },
            () = tokio::time::sleep(TICK), if worker.lane == Lane::Decisions => Event::Idle,
        };
        let Some(term) = worker.term().await else {
            if let Event::Computed(computed) = event {
                worker
                    .pending
                    .extend(computed.into_iter().map(|(task, _)| task));
            }
            worker
                .pending
                .drain(..)
                .for_each(|task| task.answer(RequestResult::NotLeader));
            continue;
        };
        match event {
            Event::Computed(computed) => worker.settle(term, computed).await,
            Event::Idle if worker.log.is_sole_member() => {}
            Event::Idle => worker.tick(term).await,
            Event::Pending => {
                while worker.pending.len() < BATCH_TASKS
                    && let Ok(task) = tasks.try_recv()
                {
                    worker.pending.push_back(task);
                }
                worker.batch(term).await;
            }
        }
    }
}

impl<L: Log> Worker<L> {
    pub(super) fn new(
        lane: Lane,
        state: Arc<StateMachine>,
        log: Arc<L>,
        validator: Arc<dyn Validator>,
        lead: watch::Receiver<Option<u64>>,
        speculation: Arc<Mutex<Option<Speculation>>>,
    ) -> Self {
        let applied = state.watch();
        let copies = Arc::new(Semaphore::new(COPIES));
        Self {
            lane,
            state,
            log,
            validator,
            lead,
            applied,
            speculation,
            pending: VecDeque::new(),
            aside: FuturesUnordered::new(),
            copies,
        }
    }

    /// Waits until an entry of the leader's term is applied, so that the rows include all changes of earlier leaders.
    /// `None` = this node does not lead.
    async fn term(&mut self) -> Option<u64> {
        loop {
            let term = (*self.lead.borrow_and_update())?;
            if self.state.applied().term >= term {
                return Some(term);
            }
            tokio::select! {
                biased;
                changed = self.lead.changed() => changed.ok()?,
                changed = self.applied.changed() => changed.ok()?,
            }
        }
    }

    async fn tick(&mut self, term: u64) {
        let op = Some(pb::log_entry::Op::Tick(pb::Tick {}));
        let entry = pb::LogEntry {
            format: 1,
            required_level: 1,
            expect: Some(self.state.expected_root()),
            op,
            ..pb::LogEntry::default()
        };
        let answers = self
            .log
            .propose(term, vec![entry.encode_to_vec().into()])
            .await;
        if let Some(Err(error)) = answers.first() {
            tracing::debug!(?error, "tick not applied");
        }
    }

    async fn batch(&mut self, term: u64) {
        let taken: Vec<QueuedRequest> = self
            .pending
            .drain(..)
            .filter(|task| task.progress.take())
            .collect();
        if taken.is_empty() {
            return;
        }
        let state = self.state.clone();
        let speculation = self.speculation.clone();
        let validator = self.validator.clone();
        let work = blocking::run(move || {
            let computed = batch::compute(&state, &speculation, &*validator, &taken);
            (taken, computed)
        });
        match work.await {
            Ok((taken, Ok(computed))) => {
                self.settle(term, taken.into_iter().zip(computed).collect())
                    .await
            }
            Ok((taken, Err(error))) => {
                if error.is_broken_file() {
                    self.state.fail(&error);
                }
                let refusal = not_computed(&error);
                taken
                    .into_iter()
                    .for_each(|task| task.answer(refusal.clone()));
            }
            Err(error) => {
                // The panic has dropped the requests, so the callers report an unknown outcome.
                tracing::error!(%error, "proposer panicked");
                *self.speculation.lock() = None;
            }
        }
    }

    /// Proposes the computed entries, and answers the requests that need no entry.
    async fn settle(&mut self, term: u64, computed: Vec<(QueuedRequest, Computed)>) {
        let mut proposed = Vec::new();
        let mut entries = Vec::new();
        let mut large = Vec::new();
        for (task, computed) in computed {
            let done = match computed {
                // The rows changed during the previous run on a copy. This time the lane waits, so that no statement
                // changes the rows.
                Computed::Interrupted if task.retries() > 0 => {
                    compute_aside(self.state.clone(), self.validator.clone(), task, None).await
                }
                computed => Some((task, computed)),
            };
            match done {
                Some((task, Computed::Entry(entry))) => {
                    entries.push(entry);
                    proposed.push(task);
                }
                Some((task, Computed::Parts(parts))) => large.push((task, parts)),
                Some((task, Computed::RequestResult(answer))) => task.answer(answer),
                Some((task, Computed::Interrupted)) => self.set_aside(task),
                Some((task, Computed::Deferred)) => self.pending.push_back(task),
                None => {}
            }
        }
        if !entries.is_empty() {
            self.propose(term, proposed, entries).await;
        }
        for (task, parts) in large {
            self.propose_in_parts(term, task, parts).await;
        }
    }

    async fn propose_in_parts(
        &mut self,
        term: u64,
        task: QueuedRequest,
        mut parts: Vec<bytes::Bytes>,
    ) {
        tracing::info!(
            user = task.origin.actor,
            parts = parts.len(),
            "a large change is replicated in parts"
        );
        let last = parts.pop();
        for window in parts.chunks(PARTS_IN_FLIGHT) {
            if self
                .log
                .propose(term, window.to_vec())
                .await
                .iter()
                .any(Result::is_err)
            {
                // Without the last part the change has no effect, so the request can be sent again.
                return task.answer(RequestResult::NotLeader);
            }
        }
        self.propose(term, vec![task], last.into_iter().collect())
            .await;
    }

    /// Computes a statement on a private copy of the tables, while the lane goes on.
    fn set_aside(&self, task: QueuedRequest) {
        let state = self.state.clone();
        let validator = self.validator.clone();
        let copies = self.copies.clone();
        self.aside.push(Box::pin(async move {
            match timeout_at(task.statement_deadline, copies.acquire_owned()).await {
                Ok(Ok(turn)) => compute_aside(state, validator, task, Some(turn)).await,
                Ok(Err(_)) | Err(_) => Some((
                    task,
                    Computed::RequestResult(RequestResult::Rejected(Rejection::interrupted())),
                )),
            }
        }));
    }

    async fn propose(&mut self, term: u64, tasks: Vec<QueuedRequest>, entries: Vec<bytes::Bytes>) {
        let mut answers = self.log.propose(term, entries).await.into_iter();
        let mut again = Vec::new();
        for task in tasks {
            match answers.next() {
                Some(Ok(result))
                    if result.outcome == ApplyOutcome::Retry && task.retries() < MAX_RETRIES =>
                {
                    again.push(task.once_more());
                }
                Some(answer) => task.answer(final_answer(answer)),
                None => task.answer(RequestResult::Unknown),
            }
        }
        again
            .into_iter()
            .rev()
            .for_each(|task| self.pending.push_front(task));
    }
}

async fn compute_aside(
    state: Arc<StateMachine>,
    validator: Arc<dyn Validator>,
    task: QueuedRequest,
    turn: Option<OwnedSemaphorePermit>,
) -> Option<(QueuedRequest, Computed)> {
    let work = blocking::run(move || {
        let computed = batch::compute_on_copy(&state, &*validator, &task);
        drop(turn);
        (
            task,
            computed.unwrap_or_else(|error| Computed::RequestResult(not_computed(&error))),
        )
    });
    work.await
        .inspect_err(|error| tracing::error!(%error, "proposer panicked"))
        .ok()
}

fn not_computed(error: &StorageError) -> RequestResult {
    tracing::error!(%error, "a change could not be computed");
    RequestResult::Rejected(Rejection::admin(format!(
        "the change could not be computed: {error}"
    )))
}

fn final_answer(answer: Result<ApplyResult, ProposeError>) -> RequestResult {
    match answer {
        Ok(result) => RequestResult::Applied(result),
        Err(ProposeError::NotLeader { .. } | ProposeError::LeaseExpired) => {
            RequestResult::NotLeader
        }
        Err(ProposeError::Discarded | ProposeError::Fatal(_)) => RequestResult::Unknown,
    }
}
