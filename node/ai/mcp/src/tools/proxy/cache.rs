//! Tools on the query cache and on prepared statements. No tool shows a cached result.

use quorumsql_ai_tool::ToolError;

use super::select::{DB_TYPE, LIMIT, Select, output, schema_column};
use crate::call::Call;
use crate::output::{OFFSET, Output};
use crate::scope::Scope;
use crate::tool::Tool;

pub(crate) const TOOLS: &[Tool] = &[
    Tool::reader(
        Scope::CacheRead,
        "get_cache_stats",
        "Counters of the query cache (entries, bytes, lookups, hits) and of prepared statements on the node that answers, and the query rules that cache.",
        &[DB_TYPE],
        |call| Box::pin(counters(call)),
    ),
    Tool::reader(
        Scope::CacheRead,
        "get_cache_entries",
        "The statements that the query cache has answered, by digest, with their hits. Never their results.",
        &[DB_TYPE, LIMIT, OFFSET],
        |call| Box::pin(entries(call)),
    ),
];

async fn counters(call: &Call) -> Result<Output, ToolError> {
    let named = |pattern: &str| {
        Select::new(
            call,
            "Variable_Name AS name, CAST(Variable_Value AS INT) AS value",
            "stats_{}_global",
        )
        .and(&format!("Variable_Name GLOB '{pattern}'"))
        .read("ORDER BY 1")
    };
    let rules = Select::new(
        call,
        "rule_id, match_digest, match_pattern, cache_ttl",
        "runtime_{}_query_rules",
    )
    .and("cache_ttl > 0");
    let tables = [
        ("query_cache", named("Query_Cache_*").await?),
        ("prepared_statements", named("Stmt_*").await?),
        ("rules", rules.read("ORDER BY rule_id").await?),
    ];
    Ok(output(call, tables))
}

async fn entries(call: &Call) -> Result<Output, ToolError> {
    let columns = format!(
        "digest, digest_text, username, \"{}\" AS schemaname, count_star AS hits, \
         sum_rows_sent AS rows_sent, last_seen",
        schema_column(call)
    );
    // The digests count an answer from the cache under hostgroup -1.
    let select = Select::new(call, &columns, "stats_{}_query_digest").and("hostgroup = -1");
    Ok(select
        .read("ORDER BY count_star DESC, digest")
        .await?
        .output(call, "entries"))
}
