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

/// Requests in a batch.
const BATCH_TASKS: usize = 64;
/// A request whose entry met other rows is computed again this often.
const MAX_RETRIES: u32 = 3;
/// Statements that are computed aside at the same time; others wait for their turn until their deadline. Each has a copy of the tables
/// in memory (512 MiB at most), as has one more that is computed aside again.
const COPIES: usize = 2;
/// Parts of a large entry that are under way at the same time: a decision waits behind no more than these.
const PARTS_IN_FLIGHT: usize = 8;
/// An empty entry shows that the leader lives when no decision was proposed for this long.
const TICK: Duration = Duration::from_secs(5);

/// A statement on its copy; `None` = the computation panicked, and its caller sees a dropped reply, which is "unknown".
type Aside = Pin<Box<dyn Future<Output = Option<(QueuedRequest, Computed)>> + Send>>;

/// What the task owns.
pub(super) struct Worker<L> {
    lane: Lane,
    state: Arc<StateMachine>,
    log: Arc<L>,
    validator: Arc<dyn Validator>,
    lead: watch::Receiver<Option<u64>>,
    applied: watch::Receiver<Applied>,
    /// Opened at the first batch; both lanes use it in turns.
    speculation: Arc<Mutex<Option<Speculation>>>,
    pending: VecDeque<QueuedRequest>,
    aside: FuturesUnordered<Aside>,
    copies: Arc<Semaphore>,
}

/// What there is to do.
enum Event {
    /// Requests wait.
    Pending,
    /// A statement has been computed aside.
    Computed(Vec<(QueuedRequest, Computed)>),
    /// Nothing, for a while.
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

    /// The term in which this node leads, once an entry of it is applied here, so that the rows are those of all earlier leaders.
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
        let (state, speculation, validator) = (
            self.state.clone(),
            self.speculation.clone(),
            self.validator.clone(),
        );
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
                // The tasks are gone with the panic: their callers see a dropped reply, which is "unknown".
                tracing::error!(%error, "proposer panicked");
                *self.speculation.lock() = None;
            }
        }
    }

    /// Proposes what is computed and answers what is decided.
    async fn settle(&mut self, term: u64, computed: Vec<(QueuedRequest, Computed)>) {
        let mut proposed = Vec::new();
        let mut entries = Vec::new();
        let mut large = Vec::new();
        for (task, computed) in computed {
            let done = match computed {
                // Its rows were changed while it was computed aside. This time those who change them wait.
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
                // Without its last part the change has no effect, so it can be sent again.
                return task.answer(RequestResult::NotLeader);
            }
        }
        self.propose(term, vec![task], last.into_iter().collect())
            .await;
    }

    /// Has a statement computed on a copy of the tables while others go on.
    fn set_aside(&self, task: QueuedRequest) {
        let (state, validator, copies) = (
            self.state.clone(),
            self.validator.clone(),
            self.copies.clone(),
        );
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
