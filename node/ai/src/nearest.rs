//! Answers the data plane's `DISTANCE()` searches by asking this node's worker.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, TryFutureExt as _, future};
use quorumsql_ai_retrieval::nearest::{self, Neighbors, Question};
use quorumsql_policy::vector::{IndexError, IndexedColumn, Neighbor, Reply, Search, VectorIndex};
use quorumsql_proto::ai::{self, Topic};
use quorumsql_runtime::Runtime;
use quorumsql_tasks::boxed;
use quorumsql_wire::sql::DistanceFrom;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use tonic::Code;

use super::Link;

/// The most concurrent questions. Each question keeps a server connection waiting, so a hung worker
/// must not collect many.
const MAX_QUESTIONS: usize = 64;

/// Answers the data plane's searches for nearest rows from the index of this node's worker.
pub struct WorkerIndex {
    link: Arc<Link>,
    runtime: Arc<Runtime>,
    /// The control plane's runtime, because the data plane's threads have no tokio runtime.
    control: Handle,
    places: Arc<Semaphore>,
}

impl WorkerIndex {
    /// Must be called in the runtime that is to send the questions.
    pub fn new(link: Arc<Link>, runtime: Arc<Runtime>) -> Self {
        Self {
            link,
            runtime,
            control: Handle::current(),
            places: Arc::new(Semaphore::new(MAX_QUESTIONS)),
        }
    }

    fn ask<T: DeserializeOwned + Send + 'static>(&self, question: Question) -> Reply<T> {
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            let why = format!("{MAX_QUESTIONS} statements wait for it already");
            return future::err(unavailable(why)).boxed();
        };
        let settings = self.runtime.effective().committed.mcp.rag.settings.clone();
        let limit = Duration::from_millis(settings.unwrap_or_default().timeout_ms.into());
        let link = Arc::clone(&self.link);
        let (mut sender, receiver) = oneshot::channel();
        self.control.spawn(boxed(async move {
            let answer = tokio::select! {
                answer = timeout(limit, ask_worker(&link, question)) => answer,
                () = sender.closed() => return,
            };
            drop(place);
            let late = |_| Err(unavailable("no answer within genai-rag_timeout_ms"));
            let _withdrawn = sender.send(answer.unwrap_or_else(late));
        }));
        let stopped = |_| Err(unavailable("the node is stopping"));
        receiver.map(move |it| it.unwrap_or_else(stopped)).boxed()
    }
}

fn unavailable(why: impl ToString) -> IndexError {
    IndexError::Unavailable(why.to_string())
}

async fn ask_worker<T: DeserializeOwned>(link: &Link, question: Question) -> Result<T, IndexError> {
    let question = ai::Question {
        topic: Topic::Nearest.into(),
        body: serde_json::to_vec(&question).map_err(unavailable)?,
    };
    match link.ask_own(question).await {
        Ok(body) => serde_json::from_slice(&body).map_err(unavailable),
        Err(status) if status.code() == Code::InvalidArgument => {
            Err(IndexError::Arguments(status.message().into()))
        }
        Err(status) => Err(unavailable(status.message())),
    }
}

impl VectorIndex for WorkerIndex {
    fn describe(
        &self,
        schema: String,
        table: String,
        column: String,
    ) -> Reply<Option<IndexedColumn>> {
        let mcp = Arc::clone(&self.runtime.effective().committed.mcp);
        let is_named = |one: &ai::VectorColumn| one.schemaname == schema && one.tablename == table;
        // Statements on other tables must not depend on the worker.
        if !mcp.rag.vector_columns.iter().any(is_named) {
            return future::ok(None).boxed();
        }
        if !mcp.has_rag() {
            return future::err(unavailable("genai-rag_enabled is false")).boxed();
        }
        let convert = |found: nearest::Indexed| IndexedColumn {
            source_id: found.source_id,
            origin: found.origin,
            schema: found.schema,
            table: found.table,
            key: found.key,
            columns: found.columns,
            metric: found.metric,
        };
        let reply = self.ask::<Option<nearest::Indexed>>(Question::Describe {
            schema,
            table,
            column,
        });
        reply.map_ok(move |found| found.map(convert)).boxed()
    }

    fn nearest(&self, search: Search) -> Reply<Vec<Neighbor>> {
        let (vector, text) = match search.from {
            DistanceFrom::Vector(vector) => (vector, None),
            DistanceFrom::Question(text) => (Vec::new(), Some(text)),
        };
        let reply = self.ask::<Neighbors>(Question::Search(nearest::Search {
            source_id: search.source_id,
            origin: search.origin,
            vector,
            text,
            metric: search.metric,
            rows: search.rows,
            among: search.among,
        }));
        let convert = |(key, distance)| Neighbor { key, distance };
        let reply = reply.map_ok(move |rows| rows.into_iter().map(convert).collect());
        reply.boxed()
    }
}
