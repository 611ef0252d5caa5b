//! The MCP server of this node.

use super::{RowsResult, TableReading, TableTemplate};
use crate::mcp::{phase_name, time};

pub(super) static TABLES: &[TableTemplate] = &[
    TableTemplate::new(
        "stats_mcp_audit",
        audit,
        "ts VARCHAR NOT NULL , phase VARCHAR NOT NULL , call_id VARCHAR NOT NULL , username VARCHAR NOT NULL , \
        token_id VARCHAR NOT NULL , address VARCHAR NOT NULL , client_name VARCHAR NOT NULL , era VARCHAR NOT NULL , \
        endpoint VARCHAR NOT NULL , tool VARCHAR NOT NULL , target_id VARCHAR NOT NULL , schema VARCHAR NOT NULL , \
        digest VARCHAR NOT NULL , digest_text VARCHAR NOT NULL , args VARCHAR NOT NULL , rules VARCHAR NOT NULL , \
        verdict VARCHAR NOT NULL , rows_sent INT NOT NULL , bytes_sent INT NOT NULL , truncated INT NOT NULL , \
        duration_us INT NOT NULL , error_code VARCHAR NOT NULL , subject VARCHAR NOT NULL",
    ),
    TableTemplate::new(
        "stats_mcp_calls",
        calls,
        "call_id VARCHAR NOT NULL , username VARCHAR NOT NULL , tool VARCHAR NOT NULL , target_id VARCHAR NOT NULL , \
        digest VARCHAR NOT NULL , digest_text VARCHAR NOT NULL , started_at VARCHAR NOT NULL , subject VARCHAR NOT NULL",
    ),
    TableTemplate::new(
        "stats_mcp_global",
        global,
        "Variable_Name VARCHAR NOT NULL PRIMARY KEY , Variable_Value VARCHAR NOT NULL",
    ),
    TableTemplate::new(
        "stats_mcp_query_digest",
        digests,
        "tool_name VARCHAR NOT NULL , run_id INT NOT NULL , digest VARCHAR NOT NULL , digest_text VARCHAR NOT NULL , \
        count_star INT NOT NULL , first_seen INT NOT NULL , last_seen INT NOT NULL , sum_time INT NOT NULL , \
        min_time INT NOT NULL , max_time INT NOT NULL , username VARCHAR NOT NULL , target_id VARCHAR NOT NULL , \
        rows_sent INT NOT NULL , bytes_sent INT NOT NULL , errors INT NOT NULL",
    )
    .with_twin(),
    TableTemplate::new(
        "stats_mcp_query_rules",
        rules,
        "rule_id INT NOT NULL PRIMARY KEY , username VARCHAR , target_id VARCHAR , hits INT NOT NULL",
    ),
    TableTemplate::new(
        "stats_mcp_query_tools_counters",
        tools,
        "endpoint VARCHAR NOT NULL , tool VARCHAR NOT NULL , schema VARCHAR NOT NULL , count INT NOT NULL , \
        first_seen INT NOT NULL , last_seen INT NOT NULL , sum_time INT NOT NULL , min_time INT NOT NULL , \
        max_time INT NOT NULL",
    )
    .with_twin(),
    TableTemplate::new(
        "stats_mcp_users",
        users,
        "name VARCHAR NOT NULL PRIMARY KEY , calls INT NOT NULL , errors INT NOT NULL , blocked INT NOT NULL , \
        limited INT NOT NULL , rows_sent INT NOT NULL , bytes_sent INT NOT NULL , last_used_at INT NOT NULL , \
        last_address VARCHAR NOT NULL , concurrency INT NOT NULL",
    ),
];

fn hex(digest: u64) -> String {
    format!("0x{digest:016X}")
}

fn audit(read: &mut TableReading<'_>) -> RowsResult {
    let records = read.of.mcp.state().audit.clone();
    let rows = records.into_iter().map(|one| {
        let rules: Vec<_> = one.rules.iter().map(i64::to_string).collect();
        row![
            time(one.time_us),
            phase_name(one.phase()),
            one.call_id,
            one.user,
            one.token_id,
            one.address,
            one.client_name,
            one.era,
            one.endpoint,
            one.tool,
            one.target_id,
            one.schema,
            hex(one.digest),
            one.digest_text,
            one.arguments,
            rules.join(","),
            one.verdict,
            one.rows,
            one.bytes,
            one.truncated,
            one.duration_us,
            one.error_code,
            one.subject
        ]
    });
    Ok(rows.collect())
}

fn calls(read: &mut TableReading<'_>) -> RowsResult {
    let calls = read.of.mcp.state().calls.clone();
    let rows = calls.into_values().map(|call| {
        row![
            call.call_id,
            call.user,
            call.tool,
            call.target_id,
            hex(call.digest),
            call.digest_text,
            time(call.time_us),
            call.subject
        ]
    });
    Ok(rows.collect())
}

fn global(read: &mut TableReading<'_>) -> RowsResult {
    let state = read.of.mcp.state();
    let counts = &state.counts;
    let total = &state.counts.total;
    let requests = |least: u32| {
        let counted = counts.requests.iter().filter(|(key, _)| key.2 >= least);
        counted.map(|(_, count)| count).sum::<u64>()
    };
    let numbers = [
        ("mcp_worker_starts", state.worker_starts),
        ("mcp_total_requests", requests(0)),
        ("mcp_failed_requests", requests(400)),
        ("mcp_active_connections", state.connections.into()),
        ("mcp_auth_failures", counts.auth_failures.values().sum()),
        ("mcp_calls", total.calls),
        ("mcp_calls_failed", total.errors),
        ("mcp_calls_blocked", total.blocked),
        ("mcp_calls_limited", total.limited),
        ("mcp_calls_running", state.calls.len() as u64),
        ("mcp_rows_sent", total.rows),
        ("mcp_bytes_sent", total.bytes),
        ("mcp_security_events", counts.security_events),
        ("mcp_audit_dropped", counts.dropped_records),
    ];
    let worker = Some(&*state.worker).filter(|text| !text.is_empty());
    let mut rows = vec![row!["mcp_state", worker.unwrap_or("off")]];
    rows.extend(numbers.map(|(name, number)| row![name, number.to_string()]));
    rows.push(row!["mcp_oauth_error", state.issuer_error.as_str()]);
    Ok(rows)
}

/// Returns the list, and empties it if a `_reset` table is read.
fn take_if<T: Clone + Default>(resets: bool, list: &mut T) -> T {
    if resets {
        std::mem::take(list)
    } else {
        list.clone()
    }
}

fn digests(read: &mut TableReading<'_>) -> RowsResult {
    let digests = take_if(read.resets, &mut read.of.mcp.state().counts.digests);
    let rows = digests.into_iter().map(|(key, (text, sum))| {
        row![
            key.tool,
            key.run_id,
            hex(key.digest),
            text,
            sum.calls,
            sum.first_seen,
            sum.last_seen,
            sum.sum_us,
            sum.min_us,
            sum.max_us,
            key.user,
            key.target,
            sum.rows,
            sum.bytes,
            sum.errors
        ]
    });
    Ok(rows.collect())
}

fn tools(read: &mut TableReading<'_>) -> RowsResult {
    let tools = take_if(read.resets, &mut read.of.mcp.state().counts.tools);
    let rows = tools.into_iter().map(|([endpoint, tool, schema], sum)| {
        row![
            endpoint,
            tool,
            schema,
            sum.calls,
            sum.first_seen,
            sum.last_seen,
            sum.sum_us,
            sum.min_us,
            sum.max_us
        ]
    });
    Ok(rows.collect())
}

fn rules(read: &mut TableReading<'_>) -> RowsResult {
    let hits = read.of.mcp.state().counts.rule_hits.clone();
    let sql = "SELECT rule_id, username, target_id FROM main.base_runtime_mcp_query_rules \
               WHERE active ORDER BY rule_id";
    let mut statement = read.state.prepare(sql)?;
    let rows = statement.query_map([], |rule| {
        let (id, user, target): (i64, Option<String>, Option<String>) = rule.try_into()?;
        Ok(row![id, user, target, hits.get(&id).copied().unwrap_or(0)])
    })?;
    rows.collect()
}

fn users(read: &mut TableReading<'_>) -> RowsResult {
    let state = read.of.mcp.state();
    let rows = state.counts.users.iter().map(|(name, (address, sum))| {
        let running = state.calls.values().filter(|call| call.user == *name);
        row![
            name.as_str(),
            sum.calls,
            sum.errors,
            sum.blocked,
            sum.limited,
            sum.rows,
            sum.bytes,
            sum.last_seen,
            address.as_str(),
            running.count()
        ]
    });
    Ok(rows.collect())
}
