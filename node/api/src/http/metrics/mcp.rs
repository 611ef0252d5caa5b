//! The series of the MCP server. A node on which MCP was never enabled omits them.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumsql_stats::mcp::{Counts, McpState};

use crate::http::exposition::Exposition;
use crate::http::exposition::MetricKind::{Counter, Gauge, Summary};

pub(super) fn render(out: &mut Exposition, state: &McpState, is_enabled: bool) {
    if state.worker.is_empty() && state.worker_starts == 0 {
        return;
    }
    let counts = &state.counts;
    let is_up = u64::from(state.worker == "running");
    for (name, kind, help, value) in [
        (
            "quorumsql_mcp_enabled",
            Gauge,
            "1 while mcp-enabled is set",
            is_enabled.into(),
        ),
        (
            "quorumsql_mcp_up",
            Gauge,
            "1 while the MCP server takes calls",
            is_up,
        ),
        (
            "quorumsql_mcp_worker_starts_total",
            Counter,
            "Starts of the process ai-worker",
            state.worker_starts,
        ),
        (
            "quorumsql_mcp_connections",
            Gauge,
            "Open HTTP connections",
            state.connections.into(),
        ),
        (
            "quorumsql_mcp_inflight",
            Gauge,
            "Calls that run",
            state.calls.len() as u64,
        ),
        (
            "quorumsql_mcp_rows_total",
            Counter,
            "Rows sent to agents",
            counts.total.rows,
        ),
        (
            "quorumsql_mcp_bytes_total",
            Counter,
            "Bytes of results",
            counts.total.bytes,
        ),
        (
            "quorumsql_mcp_security_events_total",
            Counter,
            "Calls that left a server's session in an unexpected state",
            counts.security_events,
        ),
        (
            "quorumsql_mcp_audit_dropped_total",
            Counter,
            "Audit records that were lost",
            counts.dropped_records,
        ),
    ] {
        out.single(name, kind, help, value);
    }
    let mut family = out.family(
        "quorumsql_mcp_target_usable",
        Gauge,
        "1 if a target can be used",
    );
    for (id, target) in &state.targets {
        family.sample(&[("target", id)], u8::from(target.skip_reason.is_empty()));
    }
    requests(out, counts);
    calls(out, counts);
}

fn requests(out: &mut Exposition, counts: &Counts) {
    let mut family = out.family("quorumsql_mcp_requests_total", Counter, "HTTP requests");
    for ((era, method, status), count) in &counts.requests {
        let code = status.to_string();
        family.sample(&[("era", era), ("method", method), ("code", &code)], count);
    }
    let help = "Requests without a valid token";
    let mut family = out.family("quorumsql_mcp_auth_failures_total", Counter, help);
    for (reason, count) in &counts.auth_failures {
        family.sample(&[("reason", reason)], count);
    }
}

fn calls(out: &mut Exposition, counts: &Counts) {
    let mut by_tool = BTreeMap::<&str, (u64, u64)>::new();
    let mut family = out.family("quorumsql_mcp_calls_total", Counter, "Calls of tools");
    for ([tool, target, verdict, error], tally) in &counts.outcomes {
        let outcome = if error.is_empty() { "ok" } else { error };
        let labels = [
            ("tool", &**tool),
            ("target", target),
            ("verdict", verdict),
            ("outcome", outcome),
        ];
        family.sample(&labels, tally.calls);
        let (calls, micros) = by_tool.entry(tool).or_default();
        (*calls, *micros) = (*calls + tally.calls, *micros + tally.sum_us);
    }
    let mut family = out.family("quorumsql_mcp_call_seconds", Summary, "Time of calls");
    for (tool, (calls, micros)) in by_tool {
        family.summary(&[("tool", tool)], calls, Duration::from_micros(micros));
    }
}
