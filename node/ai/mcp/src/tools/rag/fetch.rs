//! `rag.fetch_from_source`: reads the current rows of indexed documents from the database.

use quorumsql_ai_retrieval::RagContext;
use quorumsql_ai_retrieval::config::Source;
use quorumsql_ai_retrieval::query::{COUNT, MAX_IDS, enabled, origins};
use quorumsql_ai_tool::{Arguments, ErrorCode, Kind, Parameter, ToolError};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::{SourceVerdicts, searchable};
use crate::call::Call;
use crate::output::Output;
use crate::tools::sql::{KeyedTable, RowReader};

pub(super) const LIMITS: &[Parameter] = &[
    Parameter::optional("max_rows", Kind::Integer(1, MAX_IDS as i64)).about("default 10"),
    Parameter::optional("max_bytes", COUNT),
];
const DEFAULT_ROWS: usize = 10;
const DEFAULT_BYTES: usize = 200_000;

/// The target of the documents in a call that names no target. Closed sources are not read, so
/// that the rule's refusal does not tell whether a document exists.
pub(crate) async fn target_of_documents(
    rag: &RagContext,
    sources: &SourceVerdicts,
    arguments: &Arguments,
) -> Result<String, ToolError> {
    let config = enabled(rag)?;
    let (open, closed) = sources.open_and_closed();
    let deadline = Instant::now() + config.limits.timeout;
    let found = timeout_at(deadline, origins(rag, &open, arguments, deadline)).await;
    let found = found.map_err(|_| ToolError::timeout(config.limits.timeout))??;
    let mut targets = found.iter().map(|(source, _)| &source.target_id);
    let none = || ToolError::new(ErrorCode::NotFound, "no source has any of these documents");
    let first = targets.next().or(closed.first().map(|it| &it.target_id));
    let first = first.ok_or_else(none)?;
    match targets.find(|other| *other != first) {
        None => Ok(first.clone()),
        Some(other) => Err(ToolError::argument(
            "target_id",
            format!("given, since the documents are of {first} and {other}"),
        )),
    }
}

pub(super) async fn rows(call: &Call) -> Result<Output, ToolError> {
    let config = enabled(&call.services.rag)?;
    let limits = call.arguments.members("limits", LIMITS)?;
    let max_rows = limits.count("max_rows").unwrap_or(DEFAULT_ROWS);
    let max_bytes = limits.count("max_bytes").unwrap_or(DEFAULT_BYTES);
    let sources = searchable(call);
    let origins = origins(&call.services.rag, &sources, &call.arguments, call.deadline).await?;
    let tables = origins
        .iter()
        .map(|(source, _)| table(source, &call.arguments));
    let tables = tables.collect::<Result<Vec<_>, _>>()?;

    let mut missing = call.arguments.texts("doc_ids");
    missing.retain(|id| origins.iter().all(|(_, origin)| origin.doc_id != *id));
    let max_bytes = max_bytes.min(config.limits.response_max_bytes);
    let mut reader = RowReader::open(call, max_rows, max_bytes).await?;
    let mut rows = Vec::new();
    for ((source, origin), table) in origins.iter().zip(&tables) {
        match reader.read(table, &origin.key).await? {
            Some(mut row) => {
                row["doc_id"] = origin.doc_id.as_str().into();
                row["source_name"] = Value::from(source.name.as_str());
                rows.push(row);
            }
            None if reader.is_full() => break,
            None => missing.push(&origin.doc_id),
        }
    }
    let count = rows.len();
    let truncated = reader.is_full();
    let result = json!({"rows": rows, "missing": missing, "truncated": truncated});
    Ok(Output::data(result).rows(count, truncated))
}

/// The source's table with the columns that were asked for, or with all that it offers.
fn table<'a>(source: &'a Source, arguments: &Arguments) -> Result<KeyedTable<'a>, ToolError> {
    let offered: Vec<_> = source.fetch_columns.iter().map(String::as_str).collect();
    let forbidden = |what: &str| {
        let message = format!(
            "the fetch_columns of the source {} name {what}",
            source.name
        );
        ToolError::new(ErrorCode::Forbidden, message).detail("fetch_columns", &offered[..])
    };
    let offer = |name: &str| {
        let found = offered.iter().find(|it| it.eq_ignore_ascii_case(name));
        found
            .copied()
            .ok_or_else(|| forbidden(&format!("no column {name}")))
    };
    let columns = match &arguments.texts("columns")[..] {
        [] if offered.is_empty() => return Err(forbidden("no columns")),
        [] => offered.clone(),
        names => names.iter().copied().map(offer).collect::<Result<_, _>>()?,
    };
    Ok(KeyedTable {
        schema: source.schema.as_deref(),
        name: &source.table,
        key_columns: &source.key_columns,
        condition: source.where_sql.as_deref(),
        columns,
    })
}
