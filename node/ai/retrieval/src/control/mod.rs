//! What operators ask of retrieval: how the sources stand, a run by hand, a search.
//!
//! The questions are the messages of the gRPC service `Retrieval`, as JSON. They come from this
//! worker's node or from another member, which has checked the caller's rights.

mod runs;
mod status;

use std::sync::Arc;

use quorumsql_proto::admin::{RetrievalHits, RetrievalQuery};
use quorumsql_proto::ai::Topic;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, json};
use tonic::{Code, Status};

pub(super) use self::runs::{Runs, follow_at_leader, start_at_leader};
pub use self::status::configured;
pub(super) use self::status::sources;
use super::tools::search_as_admin;
use crate::mcp::{ErrorCode, ToolError};
use crate::worker::Worker;

/// Answers a question of one of the operators' topics.
pub(super) async fn answer(
    worker: &Arc<Worker>,
    topic: Topic,
    body: &[u8],
) -> Result<Vec<u8>, Status> {
    match topic {
        Topic::Indexing => encode(&status::indexing(worker).await?),
        Topic::Status => encode(&sources(worker, |_| true).await?),
        Topic::StartIngest => encode(&runs::start(worker, &decode(body)?).await?),
        Topic::GetIngest => encode(&worker.rag.runs.follow(&decode(body)?).await?),
        Topic::Query => encode(&query(worker, decode(body)?).await?),
        other => Err(Status::unimplemented(other.as_str_name())),
    }
}

/// The body of a question or an answer.
///
/// # Errors
/// `INTERNAL`, if it has no form in JSON.
pub fn encode(message: &impl Serialize) -> Result<Vec<u8>, Status> {
    serde_json::to_vec(message).map_err(|error| Status::internal(error.to_string()))
}

/// The message in a body.
///
/// # Errors
/// `INTERNAL`, if it is another one.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(body).map_err(|error| Status::internal(error.to_string()))
}

async fn query(worker: &Arc<Worker>, query: RetrievalQuery) -> Result<RetrievalHits, Status> {
    let (tool, text) = match query.mode.as_str() {
        "fts" => ("rag.search_fts", "query"),
        "vector" => ("rag.search_vector", "query_text"),
        "hybrid" | "" => ("rag.search_hybrid", "query"),
        _ => {
            return Err(Status::invalid_argument(
                "mode must be fts, vector or hybrid",
            ));
        }
    };
    let mut filters = Map::new();
    if !query.source_names.is_empty() {
        filters.insert("source_names".into(), query.source_names.into());
    }
    if !query.source_ids.is_empty() {
        filters.insert("source_ids".into(), query.source_ids.into());
    }
    let mut arguments = Map::from_iter([
        (text.into(), query.text.into()),
        ("filters".into(), filters.into()),
        ("return".into(), json!({"include_snippets": true})),
    ]);
    if query.limit > 0 {
        arguments.insert("k".into(), query.limit.into());
    }
    let result = search_as_admin(worker, tool, arguments).await;
    let json = result.map_err(refusal)?.to_string();
    Ok(RetrievalHits { json })
}

fn refusal(error: ToolError) -> Status {
    let code = match error.code {
        ErrorCode::InvalidArgument | ErrorCode::LimitExceeded | ErrorCode::NotFound => {
            Code::InvalidArgument
        }
        ErrorCode::Forbidden => Code::FailedPrecondition,
        // A search changes nothing, so its outcome is never in doubt.
        _ if error.retryable => Code::Unavailable,
        _ => Code::Internal,
    };
    Status::new(code, error.message)
}
