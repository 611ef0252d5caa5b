//! One source's task: when it reads, when it embeds, and how it handles failures.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_ai_tool::first_chars;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::access::Access;
use super::index::Index;
use super::passes::ReadState;
use super::progress::Reporter;
use super::reported::ReportedKeys;
use super::vectors::Embedding;
use super::{Definition, IngestError, Progress, Run, State, Status};
use crate::binlog::BinlogError;
use crate::context::RagContext;
use crate::embed::back_off;
use crate::machine::ReadError;
use crate::sink::Sink;

/// The pause between two tries while the workload class is shed or the account is denied.
const SHED_PAUSE: Duration = Duration::from_secs(1);
/// The pause between two looks at servers that are catching up with the index.
const CATCH_UP_PAUSE: Duration = Duration::from_secs(2);
/// After this many failures, a position that no server reaches counts as lost in a failover.
const MAX_FAILURES_BEHIND: u32 = 3;
/// The longest error that the status shows.
const MAX_ERROR_CHARS: usize = 700;

/// A request for a manual run.
pub(super) struct Request {
    pub(super) run: Run,
    pub(super) progress: watch::Sender<Progress>,
    pub(super) answer: oneshot::Sender<Result<Progress, IngestError>>,
}

/// Why the task has stopped waiting.
enum Wake {
    Request(Request),
    /// A search has reported rows that are changed or gone.
    Report,
    Timer,
}

/// The timer of one kind of work: reading or embedding. Each kind fails and backs off
/// independently.
#[derive(Default)]
pub(super) struct Schedule {
    /// `None` while no work is planned.
    pub(super) due: Option<Instant>,
    pub(super) failures: u32,
    pub(super) error: String,
}

impl Schedule {
    fn is_due(&self) -> bool {
        self.due.is_some_and(|due| due <= Instant::now())
    }

    pub(super) fn succeed(&mut self, next: Option<Duration>) {
        *self = Self {
            due: next.map(|pause| Instant::now() + pause),
            ..Self::default()
        };
    }

    pub(super) fn fail(&mut self, error: &impl ToString) {
        self.failures = self.failures.saturating_add(1);
        self.due = Some(Instant::now() + back_off(self.failures));
        self.error = error.to_string();
    }
}

/// The task that indexes one source. More of its methods are in `continuity`, `passes`, `deletions`,
/// `reported`, `layout` and `vectors`.
pub(super) struct Task {
    pub(super) rag: Arc<RagContext>,
    pub(super) definition: Arc<Definition>,
    pub(super) sink: Option<Arc<Sink>>,
    pub(super) access: Arc<Access>,
    pub(super) reported: Arc<ReportedKeys>,
    pub(super) index: Index,
    pub(super) reporter: Reporter,
    pub(super) reading: ReadState,
    pub(super) embedding: Embedding,
    /// The manual run in progress.
    pub(super) manual_run: Option<Run>,
    syncing: Schedule,
    is_shed: bool,
    requests: Option<mpsc::Receiver<Request>>,
    answer: Option<oneshot::Sender<Result<Progress, IngestError>>>,
}

impl Task {
    pub(super) fn new(
        rag: Arc<RagContext>,
        definition: Arc<Definition>,
        sink: Option<Arc<Sink>>,
        access: Arc<Access>,
        status: watch::Sender<Status>,
    ) -> Self {
        let mut syncing = Schedule::default();
        syncing.succeed(Some(Duration::ZERO));
        Self {
            index: Index::new(rag.replica.clone(), definition.source.id),
            reporter: Reporter {
                status,
                caller: None,
            },
            reported: Arc::default(),
            reading: ReadState::default(),
            embedding: Embedding::default(),
            manual_run: None,
            is_shed: false,
            requests: None,
            answer: None,
            syncing,
            rag,
            definition,
            sink,
            access,
        }
    }

    pub(super) async fn run(mut self, requests: mpsc::Receiver<Request>) {
        self.requests = Some(requests);
        if self.definition.source.refresh.is_none() {
            self.show_committed().await;
        }
        loop {
            let times = [self.syncing.due, self.embedding.schedule.due];
            let due = times.into_iter().flatten().min();
            let due = due.filter(|_| self.definition.source.refresh.is_some());
            let Some(requests) = &mut self.requests else {
                return;
            };
            let wake = tokio::select! {
                biased;
                request = requests.recv() => match request {
                    Some(request) => Wake::Request(request),
                    None => return,
                },
                () = self.reported.added.notified() => Wake::Report,
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => Wake::Timer,
            };
            match wake {
                Wake::Request(request) => self.serve(request).await,
                Wake::Report => self.reindex().await,
                Wake::Timer => {}
            }
            // A stream of reports must not hold back the passes.
            if due.is_some() {
                self.work().await;
            }
        }
    }

    /// Publishes the status of the last committed batch, for a source that only runs manually.
    async fn show_committed(&mut self) {
        if self.index.catch_up().await.is_ok() {
            let cursor = &self.index.cursor;
            self.reporter.status.send_modify(|status| {
                (status.last_ok_ms, status.last_error) = (cursor.synced_ms, cursor.error.clone());
            });
        }
    }

    /// Reads and embeds, as far as each is due.
    async fn work(&mut self) {
        if self.syncing.is_due() {
            match self.sync(false).await {
                Ok(is_complete) => self.note_sync(is_complete),
                Err(error) => self.note_failure(&error),
            }
            self.conclude().await;
        }
        if self.embedding.schedule.is_due() {
            if let Err(error) = self.fill().await {
                self.note_failure(&error);
            }
            self.conclude().await;
        }
    }

    async fn reindex(&mut self) {
        match self.read_reported().await {
            Ok(()) => {}
            Err(error @ (IngestError::Moved | IngestError::Index(_))) => self.note_failure(&error),
            // The next search reports the rows again, and the next pass shows a lasting failure.
            Err(error) => {
                let source = &self.definition.source.name;
                tracing::debug!(source, %error, "reported rows cannot be read");
            }
        }
        self.conclude().await;
    }

    async fn serve(&mut self, request: Request) {
        if request.answer.is_closed() {
            return;
        }
        (self.manual_run, self.answer) = (Some(request.run), Some(request.answer));
        self.reporter.caller = Some(request.progress);
        self.reporter.count(|all| *all = Progress::default());
        self.access.check().await;
        let outcome = if request.run.dry_run {
            self.dry_run(request.run).await
        } else {
            let outcome = self.real_run(request.run).await;
            if let Err(error) = &outcome {
                self.note_failure(error);
            }
            let failure = self.conclude().await;
            outcome.and_then(|()| failure.map_or(Ok(()), Err))
        };
        (self.manual_run, self.reporter.caller) = (None, None);
        self.publish();
        if let Some(answer) = self.answer.take() {
            let _caller_has_left = answer.send(outcome.map(|()| self.reporter.progress()));
        }
    }

    async fn real_run(&mut self, run: Run) -> Result<(), IngestError> {
        let is_complete = self.sync_manually(run).await?;
        self.note_sync(is_complete);
        self.commit().await?;
        if !run.no_embed {
            self.embedding.schedule.succeed(Some(Duration::ZERO));
            while self.embedding.schedule.due.is_some() && !self.is_abandoned() {
                self.fill().await?;
            }
        }
        self.index.catch_up().await
    }

    async fn dry_run(&mut self, run: Run) -> Result<(), IngestError> {
        self.index.forget();
        self.index.is_dry = true;
        let outcome = async {
            self.sync_manually(run).await?;
            self.commit().await?;
            self.estimate_fill().await
        };
        let outcome = outcome.await;
        self.restart_from_commit();
        outcome
    }

    /// Returns whether the run has reached the table's end.
    async fn sync_manually(&mut self, run: Run) -> Result<bool, IngestError> {
        if let Err(IngestError::Moved) = self.index.catch_up().await {
            self.restart_from_commit();
            self.index.is_dry = run.dry_run;
        }
        self.index.catch_up().await?;
        // A pass that began before this run is finished and then repeated, because its first rows
        // may have changed since.
        let mut is_resumed = self.index.cursor.pass.is_some() && !run.full && run.limit.is_none();
        let mut is_full = run.full;
        loop {
            match self.sync(is_full).await {
                Ok(true) if std::mem::take(&mut is_resumed) && !run.dry_run => {}
                Err(IngestError::Shed(_)) if !self.is_abandoned() => {
                    is_full &= !self.index.cursor.pass.as_ref().is_some_and(|it| it.is_scan);
                    self.reporter.enter(State::Paused);
                    sleep(SHED_PAUSE).await;
                }
                outcome => {
                    let is_partial = matches!(outcome, Ok(false));
                    self.reporter.count(|all| all.is_partial = is_partial);
                    return outcome;
                }
            }
        }
    }

    /// How many more rows the pass may read. At 0 the pass stops, and is resumed later.
    pub(super) fn rows_allowed(&self) -> usize {
        let is_wanted = self.requests.as_ref().is_some_and(|it| !it.is_empty());
        match self.manual_run {
            None if is_wanted => 0,
            Some(_) if self.is_abandoned() => 0,
            Some(Run {
                limit: Some(limit), ..
            }) => limit.saturating_sub(self.reporter.progress().rows_read) as usize,
            _ => usize::MAX,
        }
    }

    fn is_abandoned(&self) -> bool {
        self.answer.as_ref().is_some_and(oneshot::Sender::is_closed)
    }

    fn note_sync(&mut self, is_complete: bool) {
        let goes_on = !is_complete || self.reading.is_following(&self.index.cursor);
        let pause = goes_on.then_some(Duration::ZERO);
        self.syncing
            .succeed(pause.or(self.definition.source.refresh));
        self.is_shed = false;
    }

    fn note_failure(&mut self, error: &IngestError) {
        match error {
            IngestError::Embed(error) => return self.embedding.schedule.fail(error),
            IngestError::Moved => self.restart_from_commit(),
            IngestError::Shed(_) | IngestError::Denied(_) => self.syncing.succeed(Some(SHED_PAUSE)),
            IngestError::Index(_) => {
                self.restart_from_commit();
                self.syncing.fail(error);
            }
            IngestError::Machine(ReadError::Behind) => {
                self.syncing.fail(error);
                self.syncing.due = Some(Instant::now() + CATCH_UP_PAUSE);
            }
            _ => self.syncing.fail(error),
        }
        self.is_shed = matches!(error, IngestError::Shed(_));
        self.reading.interrupt();
        let is_behind = matches!(error, IngestError::Binlog(BinlogError::Behind));
        let cursor = &mut self.index.cursor;
        if is_behind && self.syncing.failures >= MAX_FAILURES_BEHIND && cursor.pass.is_some() {
            (cursor.pass, cursor.position) = (None, None);
        }
    }

    /// Drops everything that is not committed, and continues from the committed cursor.
    pub(super) fn restart_from_commit(&mut self) {
        self.index.forget();
        self.reading = ReadState::default();
        self.embedding.restart_from_commit();
        self.syncing.due = Some(Instant::now());
    }

    /// Commits the remaining changes and the current errors, and publishes the status. Returns the
    /// error if the commit fails.
    async fn conclude(&mut self) -> Option<IngestError> {
        let mut failure = None;
        if self.index.is_loaded() {
            self.index.cursor.error = self.errors();
            if self.index.has_changes()
                && let Err(error) = self.commit().await
            {
                self.note_failure(&error);
                failure = Some(error);
            }
        }
        self.publish();
        failure
    }

    /// Embeds as many staged documents as time allows, and commits the batch.
    pub(super) async fn commit(&mut self) -> Result<(), IngestError> {
        self.embed_staged().await?;
        self.note_history();
        self.index.cursor.error = self.errors();
        let sink = self.sink.clone().filter(|_| !self.index.is_dry);
        let keys = sink.as_ref().map(|_| self.index.staged_keys().cloned());
        let keys: Vec<String> = keys.into_iter().flatten().collect();
        let has_vectors = self.index.has_staged_vectors();
        let outcome = self.index.commit().await;
        // The sink gets the keys in any case, because a commit that reports a failure may still
        // have succeeded.
        sink.inspect(|sink| sink.add(keys));
        if outcome.is_ok() && has_vectors {
            self.embedding.forget_uncommitted();
        }
        outcome
    }

    fn errors(&self) -> String {
        let all = [
            &self.syncing.error,
            &self.reading.notice,
            &self.embedding.schedule.error,
        ];
        let all: Vec<&str> = all
            .into_iter()
            .map(String::as_str)
            .filter(|it| !it.is_empty())
            .collect();
        first_chars(&all.join("; "), MAX_ERROR_CHARS)
    }

    fn publish(&self) {
        let error = self.errors();
        let is_automatic = self.definition.source.refresh.is_some();
        let state = if self.is_shed {
            State::Paused
        } else if self.syncing.failures + self.embedding.schedule.failures > 0 {
            State::Failed
        } else if self.embedding.schedule.due.is_some() && is_automatic {
            State::Embedding
        } else {
            State::Idle
        };
        self.reporter.status.send_modify(|status| {
            let source = &self.definition.source.name;
            match (error == status.last_error, error.is_empty()) {
                (true, _) => {}
                (false, true) => tracing::info!(source, "indexing has recovered"),
                (false, false) => tracing::warn!(source, "indexing is impaired: {error}"),
            }
            if self.index.is_loaded() {
                status.last_ok_ms = self.index.synced_ms();
            }
            (status.state, status.last_error) = (state, error);
        });
    }
}
