//! Searches and fetches, from a caller's arguments to the JSON result.
//!
//! The arguments of an [`Operation`] become a `Request`, which names the sources that the caller
//! may use. `dispatch` decides whether this node or a peer answers the request, and `execute`
//! builds the result from the documents that `evidence` confirms. The MCP tools `rag.*` and
//! `ctl rag` both come here.

mod dispatch;
mod evidence;
mod execute;
mod request;
mod results;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use quorumsql_ai_tool::{Arguments, ErrorCode, Kind, Parameter, ToolError};
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::time::{Instant, timeout_at};

pub(crate) use self::dispatch::answer_peer;
use self::request::{Caps, Request, ResultFields, Task, ids};
use crate::config::{RagConfig, Source};
use crate::context::RagContext;

/// The most ids in one fetch.
pub const MAX_IDS: usize = 50;
/// The size limit of an admin's result, which no model has to read.
const ADMIN_BYTES: usize = 5_000_000;
/// The kinds here are wide, because exceeding a cap that a variable sets must give
/// `LIMIT_EXCEEDED`, not `INVALID_ARGUMENT`.
const TEXT: Kind = Kind::Text(1 << 20);
/// A count of one or more.
pub const COUNT: Kind = Kind::Integer(1, i64::MAX);
const IDS: Kind = Kind::List(&Kind::Text(8192), 1000);

const QUERY: Parameter = Parameter::required("query", TEXT);
/// The aliases in this file are the names in ProxySQL's manual, under "RAG Tools".
const K: Parameter = Parameter::optional("k", COUNT)
    .alias("limit")
    .about("hits; default 10");
/// The ids of the documents to fetch.
pub const DOC_IDS: Parameter = Parameter::required("doc_ids", IDS);
const FILTERS: Parameter = Parameter::optional("filters", Kind::Object(request::FILTERS, 1 << 20));
const RETURN: Parameter = Parameter::optional("return", Kind::Object(request::RETURN, 256))
    .about("default: title and metadata");
const RETURN_WHOLE: Parameter = RETURN.about("default: title, metadata and body");

/// One way to read the stores. MCP offers each as a tool.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The name of its tool.
    pub name: &'static str,
    /// The parameters of its tool.
    pub parameters: &'static [Parameter],
}

/// Searches by words and by vectors together.
pub const SEARCH_HYBRID: Operation = Operation {
    name: "rag.search_hybrid",
    parameters: &[
        QUERY,
        K,
        FILTERS,
        RETURN,
        Parameter::optional("mode", Kind::Choice(&["fuse", "fts_then_vec"])),
        Parameter::optional("fuse", Kind::Object(request::FUSE, 256))
            .about("defaults: fts_k, vec_k 50; rrf_k0 60; weights 1"),
        Parameter::optional("fts_then_vec", Kind::Object(request::FTS_THEN_VEC, 256))
            .about("defaults: candidates_k 200, rerank_k as k, cosine"),
    ],
};

/// Searches by words.
pub const SEARCH_FTS: Operation = Operation {
    name: "rag.search_fts",
    parameters: &[
        QUERY,
        K,
        Parameter::optional("offset", Kind::ID),
        FILTERS,
        RETURN,
    ],
};

/// Searches by vectors.
pub const SEARCH_VECTOR: Operation = Operation {
    name: "rag.search_vector",
    parameters: &[
        Parameter::optional("query_text", TEXT).alias("query"),
        Parameter::optional("query_embedding", Kind::Object(request::EMBEDDING, 1 << 20)),
        K,
        FILTERS,
        RETURN,
        Parameter::optional("exact", Kind::Flag).about("slower, and only for large sources"),
        // ProxySQL's callers name a model here, but only the source's model fits its vectors.
        Parameter::optional("embedding", Kind::Json(1024)).about("ignored"),
    ],
};

/// Fetches chunks by their ids.
pub const GET_CHUNKS: Operation = Operation {
    name: "rag.get_chunks",
    parameters: &[Parameter::required("chunk_ids", IDS), RETURN_WHOLE],
};

/// Fetches documents by their ids.
pub const GET_DOCS: Operation = Operation {
    name: "rag.get_docs",
    parameters: &[DOC_IDS, RETURN_WHOLE],
};

/// The configuration in force. Fails with `FORBIDDEN` if retrieval is switched off.
pub fn enabled(rag: &RagContext) -> Result<Arc<RagConfig>, ToolError> {
    let config = Some(rag.current()).filter(|config| config.is_enabled);
    let message = "retrieval is switched off: genai-rag_enabled is false";
    config.ok_or_else(|| ToolError::new(ErrorCode::Forbidden, message))
}

/// Runs a search on all active sources, for an admin.
///
/// # Errors
/// The tool's.
pub(crate) async fn search_as_admin(
    rag: &RagContext,
    operation: Operation,
    arguments: Map<String, Value>,
) -> Result<Value, ToolError> {
    let config = enabled(rag)?;

    let arguments = Arguments::check(operation.parameters, arguments)?;
    let sources: Vec<_> = config.active().map(Arc::as_ref).collect();
    let mut limits = config.limits;
    limits.response_max_bytes = limits.response_max_bytes.max(ADMIN_BYTES);
    let caps = Caps::new(&limits, usize::MAX, usize::MAX);
    let request = Request::parse(operation, &arguments, &sources, &caps)?;
    let deadline = Instant::now() + config.limits.timeout;
    let answer = timeout_at(deadline, dispatch::answer(rag, request, deadline)).await;
    answer.map_err(|_| ToolError::timeout(config.limits.timeout))?
}

/// Runs `operation` on `sources`, which the caller may search. Returns the result and the number of
/// items in its list. `max_rows` and `max_bytes` are the caller's own limits.
pub async fn run(
    rag: &RagContext,
    config: &RagConfig,
    operation: Operation,
    arguments: &Arguments,
    sources: &[&Source],
    (max_rows, max_bytes): (usize, usize),
    deadline: Instant,
) -> Result<(Value, usize), ToolError> {
    let caps = Caps::new(&config.limits, max_rows, max_bytes);
    let request = Request::parse(operation, arguments, sources, &caps)?;
    let list = request.list_name();
    let result = dispatch::answer(rag, request, deadline).await?;
    let rows = result[list].as_array().map_or(0, Vec::len);
    Ok((result, rows))
}

/// The source row of a document.
#[derive(Deserialize)]
pub struct Origin {
    /// The id that callers see.
    pub doc_id: String,
    source_id: i64,
    /// The primary key of the document's row, as the index stores it.
    pub key: String,
}

/// The source and key of each document in the argument `doc_ids` that one of `sources` has.
pub async fn origins<'a>(
    rag: &RagContext,
    sources: &[&'a Source],
    arguments: &Arguments,
    deadline: Instant,
) -> Result<Vec<(&'a Source, Origin)>, ToolError> {
    let task = Task::Keys(ids(arguments, "doc_ids", MAX_IDS)?);
    let request = Request::new(sources, task, ResultFields::default(), usize::MAX);
    let list = request.list_name();
    let found = dispatch::answer(rag, request, deadline).await?[list].take();
    let found: Vec<Origin> = serde_json::from_value(found).map_err(ToolError::internal)?;
    let with_source = |origin: Origin| {
        let source = sources.iter().find(|source| source.id == origin.source_id);
        Some((*source?, origin))
    };
    Ok(found.into_iter().filter_map(with_source).collect())
}
