//! The tools of the group `rag`. `access` decides which sources the caller may see; the searches
//! themselves are in `quorumsql_ai_retrieval::query`.

mod access;
mod admin;
mod fetch;

use std::sync::Arc;

use quorumsql_ai_retrieval::config::Source;
use quorumsql_ai_retrieval::query::{
    self, DOC_IDS, GET_CHUNKS, GET_DOCS, Operation, SEARCH_FTS, SEARCH_HYBRID, SEARCH_VECTOR,
    enabled,
};
use quorumsql_ai_tool::{Kind, Parameter, ToolError};

use crate::call::Call;
use crate::output::Output;
use crate::scope::Scope;
use crate::tool::{Handler, TargetUse, Tool};

pub(crate) use self::access::SourceVerdicts;
pub(crate) use self::fetch::target_of_documents;

const fn tool(
    name: &'static str,
    description: &'static str,
    parameters: &'static [Parameter],
    run: Handler,
) -> Tool {
    Tool::reader(Scope::Rag, name, description, parameters, run)
}

pub(crate) const TOOLS: &[Tool] = &[
    tool(
        SEARCH_HYBRID.name,
        "Find passages of the indexed rows by words and by meaning together. Use this first. Read a hit with rag.get_chunks, or ask for include_body. degraded says that only words were used for some source; reindexing, that changed rows are missing for a moment.",
        SEARCH_HYBRID.parameters,
        |call| Box::pin(read(call, SEARCH_HYBRID)),
    ),
    tool(
        SEARCH_FTS.name,
        "Find passages by words alone, for names, codes and error messages. Any word may match; there are no operators.",
        SEARCH_FTS.parameters,
        |call| Box::pin(read(call, SEARCH_FTS)),
    ),
    tool(
        SEARCH_VECTOR.name,
        "Find passages by meaning alone. Give query_text or query_embedding. The score is the cosine.",
        SEARCH_VECTOR.parameters,
        |call| Box::pin(read(call, SEARCH_VECTOR)),
    ),
    tool(
        GET_CHUNKS.name,
        "The text of passages that a search has found.",
        GET_CHUNKS.parameters,
        |call| Box::pin(read(call, GET_CHUNKS)),
    ),
    tool(
        GET_DOCS.name,
        "Whole documents, if their rows are unchanged.",
        GET_DOCS.parameters,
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
                Parameter::optional("limits", Kind::Object(fetch::LIMITS, 256)),
            ],
            |call| Box::pin(fetch::rows(call)),
        )
    },
    admin::STATS,
    admin::SYNC,
];

/// The enabled sources that the call may read, by id.
fn searchable(call: &Call) -> Vec<&Source> {
    let sources = call.sources.iter().map(Arc::as_ref);
    sources.filter(|it| it.is_enabled).collect()
}

async fn read(call: &Call, operation: Operation) -> Result<Output, ToolError> {
    let rag = &call.services.rag;
    let caps = (call.limits.rows, call.limits.bytes);
    let config = enabled(rag)?;
    let sources = searchable(call);
    let (result, rows) = query::run(
        rag,
        &config,
        operation,
        &call.arguments,
        &sources,
        caps,
        call.deadline,
    )
    .await?;
    let is_cut = result["truncated"] == true;
    Ok(Output::data(result).rows(rows, is_cut))
}
