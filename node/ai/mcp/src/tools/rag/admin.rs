//! The tools `rag.admin.stats` and `rag.admin.sync`.

use std::time::Duration;

use quorumsql_ai_retrieval::config::Source;
use quorumsql_ai_retrieval::control;
use quorumsql_ai_retrieval::query::enabled;
use quorumsql_ai_tool::{ErrorCode, Kind, Parameter, ToolError, now_ms};
use quorumsql_proto::admin::{SourceStatus, StartIngestRequest};
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use super::{searchable, tool};
use crate::call::Call;
use crate::output::{OFFSET, Output};
use crate::scope::Scope;
use crate::tool::{Effect, Tool};

/// How long a call waits for the end of a run.
const RUN_TIME: Duration = Duration::from_secs(10);

pub(super) const STATS: Tool = Tool {
    scope: Scope::RagAdmin,
    ..tool(
        "rag.admin.stats",
        "Each source's state, size, freshness and last error. The index has all changes that are older than lag_ms.",
        &[OFFSET],
        |call| Box::pin(stats(call)),
    )
};

pub(super) const SYNC: Tool = Tool {
    scope: Scope::RagAdmin,
    effect: Effect::Sets,
    ..tool(
        "rag.admin.sync",
        "Read a source now, named by source_id or name. While state is running, call again with only the run_id. dry_run counts, and changes nothing.",
        &[
            Parameter::optional("source_id", Kind::Integer(i64::MIN, i64::MAX)),
            Parameter::optional("name", Kind::NAME),
            Parameter::optional("mode", Kind::Choice(&["incremental", "full", "dry_run"])),
            Parameter::optional("run_id", Kind::NAME),
        ],
        |call| Box::pin(sync(call)),
    )
};

async fn stats(call: &Call) -> Result<Output, ToolError> {
    enabled(&call.services.rag)?;
    let is_shown = |source: &Source| call.sources.iter().any(|it| **it == *source);
    let sources = control::sources(&call.services.rag, is_shown).await?;
    let now_ms = now_ms();
    let show = |source: &SourceStatus| {
        let mut shown = json!(source);
        let lag_ms = now_ms.saturating_sub(source.synced_ms);
        shown["lag_ms"] = (source.synced_ms > 0).then_some(lag_ms).into();
        shown
    };
    let shown: Vec<_> = sources.iter().map(show).collect();
    Ok(Output::list(call, "sources", shown))
}

async fn sync(call: &Call) -> Result<Output, ToolError> {
    let rag = &call.services.rag;
    enabled(rag)?;
    // The caller needs the run's id before its time is up.
    let until = Instant::now() + RUN_TIME.min(call.limits.time / 2);
    let mut run = match call.arguments.text("run_id") {
        Some(run_id) => control::follow_at_leader(rag, run_id).await?,
        None => control::start_at_leader(rag, &request(call)?).await?,
    };
    let sources = searchable(call);
    if sources.iter().all(|source| source.name != run.source) {
        return Err(ToolError::new(ErrorCode::NotFound, "the run is unknown"));
    }
    while run.state == "running" {
        let later = timeout_at(until, control::follow_at_leader(rag, &run.run_id)).await;
        let Ok(later) = later else { break };
        run = later?;
    }
    Ok(Output::data(json!(run)))
}

fn request(call: &Call) -> Result<StartIngestRequest, ToolError> {
    let id = call.arguments.integer("source_id");
    let name = call.arguments.text("name");
    if id.is_none() && name.is_none() {
        return Err(ToolError::argument("name", "given, or source_id or run_id"));
    }
    let is_meant = |source: &&Source| {
        id.is_none_or(|id| id == source.id) && name.is_none_or(|name| name == source.name)
    };
    let source = searchable(call).into_iter().find(is_meant);
    let source = source.ok_or_else(|| {
        let error = ToolError::new(ErrorCode::NotFound, "there is no such enabled source");
        error.hint("rag.admin.stats lists the sources")
    })?;
    let mode = call.arguments.text("mode");
    Ok(StartIngestRequest {
        source: source.name.clone(),
        full: mode == Some("full"),
        dry_run: mode == Some("dry_run"),
        ..StartIngestRequest::default()
    })
}
