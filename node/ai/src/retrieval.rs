//! Serves the operators' retrieval calls. Workers answer the calls, and the node reports the status
//! when its worker is dead.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_ai_retrieval::config::RagConfig;
use quorumsql_ai_retrieval::control::configured;
use quorumsql_ai_retrieval::peers::{LEADER, decode, encode};
use quorumsql_proto::admin::{
    GetIngestRequest, IngestRun, RetrievalHits, RetrievalQuery, RetrievalStatus,
    RetrievalStatusRequest, SourceStatus, StartIngestRequest, retrieval_server,
};
use quorumsql_proto::ai::{Question, Topic};
use quorumsql_runtime::Runtime;
use quorumsql_stats::Statistics;
use quorumsql_stats::rag::STATUS_TIME;
use quorumsql_tasks::boxed;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::Link;
use super::supervisor::RUNNING;

/// The time limit for the status and for a question about a run. A worker's own waits end sooner.
const ANSWER_TIME: Duration = Duration::from_secs(10);

/// The gRPC service. The caller checks accounts.
pub struct Retrieval {
    link: Arc<Link>,
    runtime: Arc<Runtime>,
    statistics: Arc<Statistics>,
}

impl Retrieval {
    /// Creates the service, and a task that builds the status whenever a call, a table or a scrape
    /// asks.
    pub fn start(
        link: &Arc<Link>,
        runtime: &Arc<Runtime>,
        statistics: &Arc<Statistics>,
        tasks: &mut JoinSet<()>,
    ) -> Arc<Self> {
        let retrieval = Arc::new(Self {
            link: Arc::clone(link),
            runtime: Arc::clone(runtime),
            statistics: Arc::clone(statistics),
        });
        let own = Arc::clone(&retrieval);
        tasks.spawn(boxed(async move {
            own.statistics.rag.answer(|| own.status()).await
        }));
        retrieval
    }

    async fn status(&self) -> RetrievalStatus {
        let mcp = Arc::clone(&self.runtime.effective().committed.mcp);
        let asked = if mcp.has_rag() {
            self.ask_for_sources().await
        } else {
            Err("off".into())
        };
        let (worker, sources) = match asked {
            Ok(sources) => (RUNNING.into(), sources),
            Err(why) => {
                let config = RagConfig::new(&mcp.rag, &[]);
                let last = self.statistics.rag.last();
                let sources = config
                    .sources
                    .iter()
                    .map(|it| configured(it, config.is_enabled));
                let sources = sources.map(|it| without_worker(it, &last.sources, &why));
                let sources = sources.collect();
                (why, sources)
            }
        };
        RetrievalStatus {
            worker,
            worker_last_end: self.link.last_end(),
            sources,
        }
    }

    async fn ask_for_sources(&self) -> Result<Vec<SourceStatus>, String> {
        let asked = async { decode(&self.link.ask_own(question(Topic::Status, &())?).await?) };
        match timeout(ANSWER_TIME, asked).await {
            Ok(answer) => answer.map_err(|status| status.message().into()),
            Err(_) => Err("ai-worker does not answer".into()),
        }
    }

    async fn ask_leader(&self, question: Question) -> Result<Response<IngestRun>, Status> {
        self.require_rag()?;
        if self.link.is_drill() {
            return Err(Status::failed_precondition(
                "this cluster is a drill, which indexes nothing",
            ));
        }
        let answer = self.link.ask(LEADER, question, ANSWER_TIME).await?;
        decode(&answer).map(Response::new)
    }

    fn require_rag(&self) -> Result<(), Status> {
        let is_on = self.runtime.effective().committed.mcp.has_rag();
        let off = || Status::failed_precondition("retrieval is off: genai-rag_enabled is false");
        is_on.then_some(()).ok_or_else(off)
    }
}

/// A source's status while the worker does not answer. Keeps the worker's last figures, so that the
/// reported lag keeps growing.
fn without_worker(source: SourceStatus, last: &[SourceStatus], why: &str) -> SourceStatus {
    if source.state == "disabled" {
        return source;
    }
    let last = last.iter().find(|it| it.source_id == source.source_id);
    SourceStatus {
        source_id: source.source_id,
        name: source.name,
        target_id: source.target_id,
        mode: source.mode,
        state: source.state,
        last_error: why.into(),
        ..last.cloned().unwrap_or_default()
    }
}

fn question(topic: Topic, message: &impl Serialize) -> Result<Question, Status> {
    Ok(Question {
        topic: topic.into(),
        body: encode(message)?,
    })
}

impl retrieval_server::Retrieval for Retrieval {
    async fn get_status(
        &self,
        _: Request<RetrievalStatusRequest>,
    ) -> Result<Response<RetrievalStatus>, Status> {
        // Allow twice the time, because an answer that is already under way comes first.
        let status = self.statistics.rag.status(2 * STATUS_TIME).await;
        Ok(Response::new(RetrievalStatus::clone(&status)))
    }

    async fn start_ingest(
        &self,
        request: Request<StartIngestRequest>,
    ) -> Result<Response<IngestRun>, Status> {
        self.ask_leader(question(Topic::StartIngest, request.get_ref())?)
            .await
    }

    async fn get_ingest(
        &self,
        request: Request<GetIngestRequest>,
    ) -> Result<Response<IngestRun>, Status> {
        self.ask_leader(question(Topic::GetIngest, request.get_ref())?)
            .await
    }

    async fn query(
        &self,
        request: Request<RetrievalQuery>,
    ) -> Result<Response<RetrievalHits>, Status> {
        self.require_rag()?;
        let answer = self
            .link
            .ask_own(question(Topic::Query, request.get_ref())?)
            .await?;
        decode(&answer).map(Response::new)
    }
}
