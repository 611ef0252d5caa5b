//! Retrieval over the sample runbooks of the embedded database.

use std::path::Path;

use anyhow::Context as _;
use mysql_async::prelude::Queryable as _;
use quorumsql_wire::sql::quote;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::STEP;
use super::args::ModelArgs;
use super::layout::{self, Layout};
use super::nodes::POLL;

/// Returns the statements that stage the source and the optional model.
pub(super) fn configuration(model: &ModelArgs) -> Vec<String> {
    let doc_map = json!({
        "doc_id": {"format": "runbooks:{id}"},
        "title": {"concat": [{"col": "title"}]},
        "body": {"concat": [{"col": "body"}]},
        "metadata": {"pick": ["team"]},
    });
    let embedding = json!({"endpoint": "demo", "dim": model.model_dim});
    let embedding = model.model.as_ref().map(|_| embedding.to_string());
    let endpoint = model.model.as_deref().map(|url| {
        format!(
            "REPLACE INTO genai_endpoints (endpoint_id, base_url, model) VALUES ('demo', {}, {})",
            quote::string(url),
            quote::string(&model.model_name)
        )
    });
    let source = format!(
        "REPLACE INTO rag_sources (source_id, name, target_id, table_name, pk_column, doc_map_json, \
         embedding_json, watermark_json, fetch_columns, refresh_sec) VALUES (1, 'runbooks', 'shop', \
         'runbooks', 'id', '{doc_map}', '{}', '{{\"mode\": \"hash\"}}', 'title,body,team', 5)",
        embedding.unwrap_or_default()
    );
    let switch = "SET genai-rag_enabled = true".into();
    endpoint.into_iter().chain([source, switch]).collect()
}

/// Waits until the node has indexed the runbooks. A failing model does not stop the demo.
pub(super) async fn await_index(admin: &mut mysql_async::Conn) -> anyhow::Result<()> {
    let sql = "SELECT ifnull(docs > 0, 0), last_error FROM stats_rag_sources";
    let deadline = Instant::now() + STEP;
    loop {
        let row: Option<(i64, String)> = admin.query_first(sql).await?;
        match row.context("the source is not in force")? {
            (1, _) => return Ok(()),
            (_, why) => anyhow::ensure!(Instant::now() < deadline, "no runbook is indexed: {why}"),
        }
        sleep(POLL).await;
    }
}

/// Returns the commands to suggest.
pub(super) fn advice(program: &Path, layout: &Layout, model: &ModelArgs) -> String {
    let endpoint = layout.address(*layout.nodes().end(), layout::GRPC);
    let rag = format!("{} ctl --endpoint {endpoint} rag", program.display());
    let (how, query) = match model.model {
        Some(_) => ("by words and by meaning", "'no storage left'"),
        None => (
            "by words (--model adds meaning)",
            "--mode fts 'the disk is full'",
        ),
    };
    format!("search the rows of the table runbooks {how}:\n  {rag} query {query}\n  {rag} status\n")
}
