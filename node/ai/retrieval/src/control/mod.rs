//! Operators' requests: the status of sources, manual runs, and searches.
//!
//! The requests are the messages of the gRPC service `Retrieval`, as JSON. They come from this
//! worker's node or from another member, which has checked the caller's rights.
//! `node/ai/src/retrieval.rs` brings the calls of `ctl rag` here, and builds the status itself
//! while the worker is dead.

mod runs;
mod status;

use quorumsql_ai_tool::{ErrorCode, ToolError};
use quorumsql_proto::admin::{RetrievalHits, RetrievalQuery};
use serde_json::{Map, json};
use tonic::{Code, Status};

pub(crate) use self::runs::Runs;
pub use self::runs::{follow_at_leader, start_at_leader};
pub(crate) use self::status::indexing;
pub use self::status::{configured, sources};
use crate::context::RagContext;
use crate::query::{SEARCH_FTS, SEARCH_HYBRID, SEARCH_VECTOR, search_as_admin};

/// Runs the search of `ctl rag`, over all active sources.
pub(crate) async fn query(
    rag: &RagContext,
    query: RetrievalQuery,
) -> Result<RetrievalHits, Status> {
    let (operation, text) = match query.mode.as_str() {
        "fts" => (SEARCH_FTS, "query"),
        "vector" => (SEARCH_VECTOR, "query_text"),
        "hybrid" | "" => (SEARCH_HYBRID, "query"),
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
    let result = search_as_admin(rag, operation, arguments).await;
    let json = result.map_err(refusal)?.to_string();
    Ok(RetrievalHits { json })
}

fn refusal(error: ToolError) -> Status {
    let code = match error.code {
        ErrorCode::InvalidArgument | ErrorCode::LimitExceeded | ErrorCode::NotFound => {
            Code::InvalidArgument
        }
        ErrorCode::Forbidden => Code::FailedPrecondition,
        // A search changes nothing, so it is always safe to retry.
        _ if error.retryable => Code::Unavailable,
        _ => Code::Internal,
    };
    Status::new(code, error.message)
}
