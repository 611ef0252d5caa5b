//! Manual runs of ingest. A run lives in the leader's worker, and continues when its caller
//! disconnects.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXUPPER;
use parking_lot::Mutex;
use quorumsql_proto::admin::{GetIngestRequest, IngestRun, StartIngestRequest};
use quorumsql_proto::ai::Topic;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tonic::Status;

use crate::config::RagConfig;
use crate::context::RagContext;
use crate::ingest::{self, Ingest, IngestError, Progress};
use crate::peers::{self, LEADER, decode, encode};

/// How many ended runs are kept for status requests. Ingest itself limits the runs that wait.
const KEPT_RUNS: usize = 256;
/// How long a status request waits for the end of a run.
const FOLLOW_TIME: Duration = Duration::from_secs(1);
/// How long a worker may take to learn of an election, or of a LOAD on another node.
const NEWS_TIME: Duration = Duration::from_secs(3);
/// The timeout of one request to the leader.
const ANSWER_TIME: Duration = Duration::from_secs(15);

enum Outcome {
    Running,
    Done(Progress),
    Failed(IngestError),
    Cancelled,
}

struct Run {
    id: String,
    source: String,
    progress: watch::Receiver<Progress>,
    outcome: watch::Sender<Outcome>,
    cancel: Notify,
}

impl Run {
    fn is_running(&self) -> bool {
        matches!(*self.outcome.borrow(), Outcome::Running)
    }

    fn describe(&self) -> IngestRun {
        let so_far = *self.progress.borrow();
        let (state, progress, error) = match &*self.outcome.borrow() {
            Outcome::Running => ("running", so_far, String::new()),
            Outcome::Done(all) if all.is_partial => ("partial", *all, String::new()),
            Outcome::Done(all) => ("done", *all, String::new()),
            Outcome::Failed(error) => ("failed", so_far, error.to_string()),
            Outcome::Cancelled => ("cancelled", so_far, String::new()),
        };
        let fields = json!(progress);
        let count = |(name, value): (&String, &Value)| Some((name.clone(), value.as_u64()?));
        let counts = fields.as_object().into_iter().flatten().filter_map(count);
        IngestRun {
            run_id: self.id.clone(),
            source: self.source.clone(),
            state: state.into(),
            error,
            counts: counts.collect(),
        }
    }
}

/// The runs of this worker, oldest first.
#[derive(Default)]
pub(crate) struct Runs(Mutex<VecDeque<Arc<Run>>>);

impl Runs {
    fn add(&self, run: Arc<Run>) {
        let mut runs = self.0.lock();
        let ended = runs.iter().filter(|run| !run.is_running()).count();
        let mut surplus = ended.saturating_sub(KEPT_RUNS);
        runs.retain(|run| {
            let goes = surplus > 0 && !run.is_running();
            surplus -= usize::from(goes);
            !goes
        });
        runs.push_back(run);
    }

    /// Starts a manual run. The caller must be the leader's worker.
    pub(crate) async fn start(
        &self,
        rag: &RagContext,
        ingest: &Arc<Ingest>,
        request: &StartIngestRequest,
    ) -> Result<IngestRun, Status> {
        let mut configs = rag.config.clone();
        let is_ready = configs.wait_for(|config| source_id(config, &request.source).is_ok());
        let _refused_below = timeout(NEWS_TIME, is_ready).await.is_err();
        let source_id = source_id(&rag.current(), &request.source)?;
        let options = ingest::Run {
            full: request.full,
            dry_run: request.dry_run,
            limit: Some(request.limit).filter(|limit| *limit > 0),
            no_embed: request.no_embed,
        };
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(|error| Status::internal(error.to_string()))?;
        let (reports, progress) = watch::channel(Progress::default());
        let run = Arc::new(Run {
            id: HEXUPPER.encode(&id),
            source: request.source.clone(),
            progress,
            outcome: watch::Sender::new(Outcome::Running),
            cancel: Notify::new(),
        });
        self.add(run.clone());
        let ingest = ingest.clone();
        let described = run.describe();
        quorumsql_tasks::spawn(async move {
            let outcome = tokio::select! {
                ended = ingest.run(source_id, options, reports) => {
                    ended.map_or_else(Outcome::Failed, Outcome::Done)
                }
                () = run.cancel.notified() => Outcome::Cancelled,
            };
            run.outcome.send_replace(outcome);
        });
        Ok(described)
    }

    pub(crate) async fn follow(&self, request: &GetIngestRequest) -> Result<IngestRun, Status> {
        let is_wanted = |run: &&Arc<Run>| run.id == request.run_id;
        let found = self.0.lock().iter().find(is_wanted).cloned();
        let run = found.ok_or_else(|| {
            Status::not_found("the run is unknown: it has ended with its leader or its ai-worker")
        })?;
        if request.cancel {
            run.cancel.notify_one();
        }
        let mut outcome = run.outcome.subscribe();
        let end = outcome.wait_for(|outcome| !matches!(outcome, Outcome::Running));
        let _still_running = timeout(FOLLOW_TIME, end).await.is_err();
        Ok(run.describe())
    }
}

fn source_id(config: &RagConfig, name: &str) -> Result<i64, Status> {
    match config.source_named(name) {
        _ if !config.is_enabled => Err(Status::failed_precondition("genai-rag_enabled is false")),
        _ if !config.is_leader => Err(Status::unavailable("the leader is changing")),
        Some(source) if source.is_enabled => Ok(source.id),
        Some(_) => Err(Status::failed_precondition(format!(
            "the source {name} is not enabled"
        ))),
        None => Err(Status::invalid_argument(
            "runtime_rag_sources has no source of that name",
        )),
    }
}

/// Asks the leader's worker to start a run.
pub async fn start_at_leader(
    rag: &RagContext,
    request: &StartIngestRequest,
) -> Result<IngestRun, Status> {
    ask_leader(rag, Topic::StartIngest, request).await
}

/// Asks the leader's worker for the state of a run. The answer comes when the run ends, or after a
/// second.
pub async fn follow_at_leader(rag: &RagContext, run_id: &str) -> Result<IngestRun, Status> {
    let request = GetIngestRequest {
        run_id: run_id.into(),
        cancel: false,
    };
    ask_leader(rag, Topic::GetIngest, &request).await
}

async fn ask_leader(
    rag: &RagContext,
    topic: Topic,
    request: &impl Serialize,
) -> Result<IngestRun, Status> {
    let body = encode(request)?;
    decode(&peers::ask(&rag.channel, LEADER, topic, body, ANSWER_TIME).await?)
}
