//! The content of `/metrics`. The series describe this node only, except for the problems.

mod consensus;
mod decay;
mod limits;
mod mcp;
mod problems;
mod rag;
mod statements;
mod traffic;
mod workload;

use quorumsql_config::Protocol;
use quorumsql_host::lifecycle::{Lifecycle, Stage};
use quorumsql_host::process::{cpu_time, descriptor_limit};
use quorumsql_host::telemetry;
use quorumsql_stats::resources::open_descriptors;

use self::consensus::{raft, raft_log};
use self::traffic::{closes, pools, rules, sessions};
use super::HealthFacts;
use super::exposition::{Exposition, MetricKind};

/// The protocols, each with its label value.
const PROTOCOLS: [(Protocol, &str); 2] = [(Protocol::Mysql, "mysql"), (Protocol::Pgsql, "pgsql")];

/// Renders all families.
pub async fn render(facts: &HealthFacts) -> String {
    let mut out = Exposition::default();
    process(&mut out, &facts.life, facts.build);
    raft(&mut out, &facts.consensus.status());
    raft_log(&mut out, facts.consensus.log());
    let config = facts.dataplane.config();
    out.single(
        "quorumsql_runtime_index",
        MetricKind::Gauge,
        "Log index of the configuration in force",
        config.index,
    );
    let overrides = facts.runtime.effective().overrides.len();
    out.single(
        "quorumsql_config_local_overrides",
        MetricKind::Gauge,
        "Overrides by which this node differs from the cluster",
        overrides,
    );
    out.single(
        "quorumsql_revision",
        MetricKind::Gauge,
        "Revision of RUNTIME in force",
        config.revision,
    );
    let stats = facts.dataplane.stats();
    sessions(&mut out, &stats);
    pools(&mut out, &stats);
    closes(&mut out, &facts.dataplane);
    problems::render(&mut out, facts);
    limits::render(&mut out, &facts.dataplane);
    statements::render(&mut out, &facts.dataplane, &stats);
    decay::render(&mut out, facts);
    super::monitor::render(
        &mut out,
        &facts.monitor,
        &facts.runtime.effective().committed.domains,
    );
    rules(&mut out, &stats);
    workload::render(&mut out, &facts.dataplane, &stats).await;
    super::failover::render(&mut out, facts);
    let is_enabled = facts.runtime.effective().committed.mcp.settings.is_enabled;
    mcp::render(&mut out, &facts.statistics.mcp.state(), is_enabled);
    if facts.runtime.effective().committed.mcp.has_rag() {
        rag::render(&mut out, &facts.statistics.rag).await;
    }
    out.finish() + &super::proxysql::render(facts, &stats.pool).await
}

fn process(out: &mut Exposition, life: &Lifecycle, build: &str) {
    out.family(
        "quorumsql_build_info",
        MetricKind::Gauge,
        "Version of the binary",
    )
    .sample(&[("version", build)], 1);
    out.single(
        "quorumsql_start_time_seconds",
        MetricKind::Gauge,
        "Wall clock of the start",
        life.started_at_seconds(),
    );
    out.single(
        "quorumsql_draining",
        MetricKind::Gauge,
        "1 while the node drains",
        u8::from(life.stage() >= Stage::Draining),
    );
    let open = open_descriptors().unwrap_or(0);
    out.single(
        "quorumsql_open_fds",
        MetricKind::Gauge,
        "Open file descriptors",
        open,
    );
    out.single(
        "proxysql_fds_in_use",
        MetricKind::Gauge,
        "Open file descriptors",
        open,
    );
    if let Some(limit) = descriptor_limit() {
        let help = "Most open file descriptors";
        out.single("quorumsql_max_fds", MetricKind::Gauge, help, limit);
    }
    out.single(
        "quorumsql_cpu_seconds_total",
        MetricKind::Counter,
        "Processor time of the node, without its child processes",
        cpu_time().as_secs_f64(),
    );
    let mut messages = out.family(
        "quorumsql_log_messages_total",
        MetricKind::Counter,
        "Messages logged, by level",
    );
    for (level, count) in telemetry::message_counts() {
        messages.sample(&[("level", level)], count);
    }
}

fn seconds(millis: u64) -> f64 {
    std::time::Duration::from_millis(millis).as_secs_f64()
}
