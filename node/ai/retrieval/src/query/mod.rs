//! The tools of the group `rag`.
//!
//! A call's arguments become a `Request`, which names the sources that its caller may use.
//! `dispatch` decides whether this node or a peer answers it, and `execute` makes the result.

mod admin;
mod dispatch;
mod execute;
mod fetch;
mod request;
mod results;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use serde_json::{Map, Value};
use tokio::time::{Instant, timeout_at};

pub(super) use self::dispatch::answer_peer;
pub(crate) use self::fetch::target_of_documents;
use self::request::{Caps, Request};
use super::config::{RagConfig, Source};
use crate::mcp::{
    Arguments, Call, Effect, ErrorCode, Handler, Kind, Output, Parameter, Scope, TargetUse, Tool,
    ToolError, User,
};
use crate::worker::Worker;

/// Ids in one call of a tool that fetches.
const MAX_IDS: usize = 50;
/// The room for an admin's result, which no model has to take in.
const ADMIN_BYTES: usize = 5_000_000;
/// Caps that are variables give `LIMIT_EXCEEDED`, so the kinds here are wider.
const TEXT: Kind = Kind::Text(1 << 20);
const COUNT: Kind = Kind::Integer(1, i64::MAX);
const IDS: Kind = Kind::List(&Kind::Text(8192), 1000);

const QUERY: Parameter = Parameter::required("query", TEXT);
const K: Parameter = Parameter::optional("k", COUNT).about("hits; default 10");
const DOC_IDS: Parameter = Parameter::required("doc_ids", IDS);
const FILTERS: Parameter = Parameter::optional("filters", Kind::Object(1 << 20)).about(
    "lists source_names, source_ids, doc_ids, tags_any, tags_all, post_type_ids; created_after, created_before (RFC 3339); min_score; metadata {key: value}",
);
const RETURN: Parameter = Parameter::optional("return", Kind::Object(256)).about(
    "include_title, include_metadata (default true); include_body, include_snippets (default false)",
);
const RETURN_WHOLE: Parameter =
    RETURN.about("include_title, include_metadata, include_body (default true)");

const SEARCH_FTS: &str = "rag.search_fts";
const SEARCH_VECTOR: &str = "rag.search_vector";
const SEARCH_HYBRID: &str = "rag.search_hybrid";
const GET_CHUNKS: &str = "rag.get_chunks";
const GET_DOCS: &str = "rag.get_docs";

const fn tool(
    name: &'static str,
    description: &'static str,
    parameters: &'static [Parameter],
    run: Handler,
) -> Tool {
    Tool {
        name,
        description,
        scope: Scope::Rag,
        target: TargetUse::None,
        effect: Effect::Reads,
        parameters,
        run,
    }
}

/// The tools of the group `rag`.
pub const TOOLS: &[Tool] = &[
    tool(
        SEARCH_HYBRID,
        "Find passages of the indexed rows by words and by meaning together. Use this first. Read a hit with rag.get_chunks, or ask for include_body. degraded says that only words were used for some source.",
        &[
            QUERY,
            K,
            FILTERS,
            RETURN,
            Parameter::optional("mode", Kind::Choice(&["fuse", "fts_then_vec"])),
            Parameter::optional("fuse", Kind::Object(256))
                .about("fts_k, vec_k (50), rrf_k0 (60), w_fts, w_vec (1)"),
            Parameter::optional("fts_then_vec", Kind::Object(256))
                .about("candidates_k (200), rerank_k (50), vec_metric (cosine, euclidean)"),
        ],
        |call| Box::pin(read(call, SEARCH_HYBRID)),
    ),
    tool(
        SEARCH_FTS,
        "Find passages by words alone, for names, codes and error messages. Any word may match; there are no operators.",
        &[
            QUERY,
            K,
            Parameter::optional("offset", Kind::ID),
            FILTERS,
            RETURN,
        ],
        |call| Box::pin(read(call, SEARCH_FTS)),
    ),
    tool(
        SEARCH_VECTOR,
        "Find passages by meaning alone. Give query_text or query_embedding. The score is the cosine.",
        &[
            Parameter::optional("query_text", TEXT),
            Parameter::optional("query_embedding", Kind::Object(1 << 20))
                .about("{dim, values_b64}: little-endian 32-bit floats"),
            K,
            FILTERS,
            RETURN,
            Parameter::optional("exact", Kind::Flag).about("slower, and only for large sources"),
        ],
        |call| Box::pin(read(call, SEARCH_VECTOR)),
    ),
    tool(
        GET_CHUNKS,
        "The text of passages that a search has found.",
        &[Parameter::required("chunk_ids", IDS), RETURN_WHOLE],
        |call| Box::pin(read(call, GET_CHUNKS)),
    ),
    tool(
        GET_DOCS,
        "Whole documents, as they were indexed.",
        &[DOC_IDS, RETURN_WHOLE],
        |call| Box::pin(read(call, GET_DOCS)),
    ),
    Tool {
        target: TargetUse::Connection,
        ..tool(
            "rag.fetch_from_source",
            "The present rows behind documents, from the database. Only the columns that the source offers; target_id can be left out.",
            &[
                DOC_IDS,
                Parameter::optional("columns", Kind::List(&Kind::NAME, 512)),
                Parameter::optional("limits", Kind::Object(256)).about("max_rows (10), max_bytes"),
            ],
            |call| Box::pin(fetch::rows(call)),
        )
    },
    admin::STATS,
    admin::SYNC,
];

/// The configuration, if retrieval is switched on.
fn enabled(worker: &Worker) -> Result<Arc<RagConfig>, ToolError> {
    let config = Some(worker.rag.current()).filter(|config| config.is_enabled);
    let message = "retrieval is switched off: genai-rag_enabled is false";
    config.ok_or_else(|| ToolError::new(ErrorCode::Forbidden, message))
}

/// Whether `user` may know of a source. An index outlasts its target's servers, but not the
/// admin's `active = 0`.
fn is_visible(config: &RagConfig, user: &User, source: &Source) -> bool {
    let target = config.target(&source.target_id);
    user.has_target(&source.target_id) && target.is_ok_and(|it| it.skip_reason != "inactive")
}

/// The sources that `user` may search, by id.
fn searchable<'a>(config: &'a RagConfig, user: &User) -> Vec<&'a Source> {
    let sources = config.active().map(Arc::as_ref);
    sources.filter(|it| is_visible(config, user, it)).collect()
}

async fn read(call: &Call, tool: &str) -> Result<Output, ToolError> {
    let config = enabled(&call.worker)?;
    let caps = Caps::new(&config.limits, call.limits.rows, call.limits.bytes);
    let sources = searchable(&config, &call.user);
    let request = Request::parse(tool, &call.arguments, &sources, &caps)?;
    let list = request.list_name();
    let result = dispatch::answer(&call.worker, request, call.deadline).await?;
    let rows = result[list].as_array().map_or(0, Vec::len);
    let is_cut = result["truncated"] == true;
    Ok(Output::data(result).rows(rows, is_cut))
}

/// Runs `rag.search_fts`, `rag.search_vector` or `rag.search_hybrid` on all sources, for an admin.
///
/// # Errors
/// The tool's.
pub async fn search_as_admin(
    worker: &Arc<Worker>,
    tool: &str,
    arguments: Map<String, Value>,
) -> Result<Value, ToolError> {
    let config = enabled(worker)?;
    let found = TOOLS.iter().find(|it| it.name == tool);
    let found = found.ok_or_else(|| ToolError::argument("mode", "fts, vector or hybrid"))?;
    let arguments = Arguments::check(found.parameters, arguments)?;
    let sources: Vec<_> = config.active().map(Arc::as_ref).collect();
    let mut limits = config.limits;
    limits.response_max_bytes = limits.response_max_bytes.max(ADMIN_BYTES);
    let caps = Caps::new(&limits, usize::MAX, usize::MAX);
    let request = Request::parse(tool, &arguments, &sources, &caps)?;
    let deadline = Instant::now() + config.limits.timeout;
    let answer = timeout_at(deadline, dispatch::answer(worker, request, deadline)).await;
    answer.map_err(|_| ToolError::timeout(config.limits.timeout))?
}
