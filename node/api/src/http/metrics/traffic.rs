//! The series of sessions, pools and rules.

use quorumsql_config::Protocol;
use quorumsql_dataplane::DataPlane;
use quorumsql_observe::stats::Stats;

use super::PROTOCOLS;
use crate::http::exposition::{Exposition, MetricKind};

pub(super) fn sessions(out: &mut Exposition, stats: &Stats) {
    let protocols = [("mysql", Protocol::Mysql), ("pgsql", Protocol::Pgsql)]
        .map(|(label, protocol)| (label, stats.sessions(protocol)));
    let mut connected = out.family(
        "quorumsql_client_connections",
        MetricKind::Gauge,
        "Client connections now",
    );
    for (protocol, sessions) in protocols {
        connected.sample(&[("protocol", protocol)], sessions.connected);
    }
    let mut total = out.family(
        "quorumsql_client_connections_total",
        MetricKind::Counter,
        "Client connections accepted and aborted",
    );
    for (protocol, sessions) in protocols {
        total.sample(
            &[("protocol", protocol), ("status", "created")],
            sessions.created,
        );
        total.sample(
            &[("protocol", protocol), ("status", "aborted")],
            sessions.aborted,
        );
    }
    let mut handshakes = out.family(
        "quorumsql_tls_handshakes_total",
        MetricKind::Counter,
        "TLS handshakes with clients, by outcome",
    );
    for (protocol, sessions) in protocols {
        handshakes.sample(
            &[("protocol", protocol), ("outcome", "ok")],
            sessions.tls_handshakes,
        );
        handshakes.sample(
            &[("protocol", protocol), ("outcome", "failed")],
            sessions.tls_failed,
        );
    }
    let mut queries = out.family(
        "quorumsql_queries_total",
        MetricKind::Counter,
        "Statements: received, forwarded to a server, changed by the routing guard, left without a server",
    );
    for (protocol, sessions) in protocols {
        for (outcome, count) in [
            ("received", sessions.queries),
            ("forwarded", sessions.forwarded),
            ("guarded", sessions.guarded),
            ("no_server", sessions.acquire_failed),
        ] {
            queries.sample(&[("protocol", protocol), ("outcome", outcome)], count);
        }
    }
    let mut reads = out.family(
        "quorumsql_reads_on_writer_total",
        MetricKind::Counter,
        "Reads that ran on the primary: for session or strong consistency, or because a reader refused them",
    );
    for (protocol, sessions) in protocols {
        for (reason, count) in [
            ("session", sessions.session_reads_on_writer),
            ("strong", sessions.strong_reads_on_writer),
            ("refused", sessions.refused_reads),
        ] {
            reads.sample(&[("protocol", protocol), ("reason", reason)], count);
        }
    }
    let mut pipelined = out.family(
        "quorumsql_pipelined_reads_total",
        MetricKind::Counter,
        "Reads that were sent behind another client's unanswered read, which spares the server a wake-up",
    );
    for (protocol, sessions) in protocols {
        pipelined.sample(&[("protocol", protocol)], sessions.pipelined);
    }
    let mut catalog_reads = out.family(
        "quorumsql_catalog_reads_total",
        MetricKind::Counter,
        "Looks at the servers' triggers, views and routines, by their result: unchanged, read or failed",
    );
    for (protocol, sessions) in protocols {
        for (result, count) in [
            ("unchanged", sessions.catalog_polls),
            ("read", sessions.catalog_reads),
            ("failed", sessions.catalog_failures),
        ] {
            catalog_reads.sample(&[("protocol", protocol), ("result", result)], count);
        }
    }
    let mut catalog_time = out.family(
        "quorumsql_catalog_read_seconds_total",
        MetricKind::Counter,
        "The time that those looks have taken",
    );
    for (protocol, sessions) in protocols {
        let seconds = std::time::Duration::from_micros(sessions.catalog_micros).as_secs_f64();
        catalog_time.sample(&[("protocol", protocol)], seconds);
    }
    let mut plans = out.family(
        "quorumsql_plans_total",
        MetricKind::Counter,
        "PostgreSQL's kept plans: reused, which spares the server parsing and planning; and made, explained or failed, which costs it",
    );
    let (protocol, sessions) = protocols[Protocol::Pgsql.index()];
    for (event, count) in [
        ("reused", sessions.plans_reused),
        ("made", sessions.plans_made),
        ("explained", sessions.plans_explained),
        ("failed", sessions.plans_failed),
    ] {
        plans.sample(&[("protocol", protocol), ("event", event)], count);
    }
    let mut bytes = out.family(
        "quorumsql_client_bytes_total",
        MetricKind::Counter,
        "Bytes from and to clients",
    );
    for (protocol, sessions) in protocols {
        bytes.sample(
            &[("protocol", protocol), ("traffic_flow", "received")],
            sessions.bytes_recv,
        );
        bytes.sample(
            &[("protocol", protocol), ("traffic_flow", "sent")],
            sessions.bytes_sent,
        );
    }
    let mut workers = out.family(
        "quorumsql_worker_sessions",
        MetricKind::Gauge,
        "Sessions of each worker",
    );
    for (worker, count) in stats.workers.iter().enumerate() {
        workers.sample(&[("worker", &worker.to_string())], count);
    }
    out.single(
        "quorumsql_session_panics_total",
        MetricKind::Counter,
        "Sessions that ended by a panic",
        stats.panics,
    );
}

pub(super) fn closes(out: &mut Exposition, dataplane: &DataPlane) {
    let help = "Server connections that were closed, by reason";
    let mut family = out.family("quorumsql_pool_closed_total", MetricKind::Counter, help);
    for (protocol, name) in PROTOCOLS {
        for (key, count) in dataplane.connection_closes(protocol) {
            let labels = [
                ("protocol", name),
                ("hostgroup", &key.hostgroup.0.to_string()),
                ("endpoint", &key.address.to_string()),
                ("reason", key.reason.name()),
            ];
            family.sample(&labels, count);
        }
    }
}

pub(super) fn pools(out: &mut Exposition, stats: &Stats) {
    let rows: Vec<_> = stats
        .pool
        .iter()
        .map(|row| {
            let protocol = if row.protocol == Protocol::Mysql {
                "mysql"
            } else {
                "pgsql"
            };
            (
                protocol,
                row.address.to_string(),
                row.hostgroup.0.to_string(),
                row,
            )
        })
        .collect();
    let mut connections = out.family(
        "quorumsql_pool_connections",
        MetricKind::Gauge,
        "Server connections, used and free",
    );
    for (protocol, endpoint, hostgroup, row) in &rows {
        for (status, count) in [("used", row.used), ("free", row.free)] {
            connections.sample(
                &[
                    ("protocol", protocol),
                    ("hostgroup", hostgroup),
                    ("endpoint", endpoint),
                    ("status", status),
                ],
                count,
            );
        }
    }
    let mut opened = out.family(
        "quorumsql_pool_connections_total",
        MetricKind::Counter,
        "Server connections opened and failed",
    );
    for (protocol, endpoint, hostgroup, row) in &rows {
        for (status, count) in [("ok", row.ok), ("err", row.err)] {
            opened.sample(
                &[
                    ("protocol", protocol),
                    ("hostgroup", hostgroup),
                    ("endpoint", endpoint),
                    ("status", status),
                ],
                count,
            );
        }
    }
    let mut queries = out.family(
        "quorumsql_pool_queries_total",
        MetricKind::Counter,
        "Statements sent to a server",
    );
    for (protocol, endpoint, hostgroup, row) in &rows {
        queries.sample(
            &[
                ("protocol", protocol),
                ("hostgroup", hostgroup),
                ("endpoint", endpoint),
            ],
            row.queries,
        );
    }
    let mut bytes = out.family(
        "quorumsql_pool_bytes_total",
        MetricKind::Counter,
        "Bytes from and to a server",
    );
    for (protocol, endpoint, hostgroup, row) in &rows {
        for (flow, count) in [("recv", row.bytes_recv), ("sent", row.bytes_sent)] {
            bytes.sample(
                &[
                    ("protocol", protocol),
                    ("hostgroup", hostgroup),
                    ("endpoint", endpoint),
                    ("traffic_flow", flow),
                ],
                count,
            );
        }
    }
    let mut status = out.family(
        "quorumsql_server_status",
        MetricKind::Gauge,
        "1 for the status that a server has on this node",
    );
    for (protocol, endpoint, hostgroup, row) in &rows {
        status.sample(
            &[
                ("protocol", protocol),
                ("hostgroup", hostgroup),
                ("endpoint", endpoint),
                ("status", row.status.as_pool_str()),
            ],
            1,
        );
    }
    let mut latency = out.family(
        "quorumsql_server_ping_seconds",
        MetricKind::Gauge,
        "Mean of the last three pings of the monitor; 0 = none yet",
    );
    for (protocol, endpoint, hostgroup, row) in &rows {
        let value = std::time::Duration::from_micros(row.latency_us).as_secs_f64();
        latency.sample(
            &[
                ("protocol", protocol),
                ("hostgroup", hostgroup),
                ("endpoint", endpoint),
            ],
            value,
        );
    }
}

pub(super) fn rules(out: &mut Exposition, stats: &Stats) {
    let protocols = [("mysql", Protocol::Mysql), ("pgsql", Protocol::Pgsql)]
        .map(|(label, protocol)| (label, stats.rules(protocol)));
    let mut hits = out.family(
        "quorumsql_rule_hits_total",
        MetricKind::Counter,
        "Statements that a rule matched",
    );
    for (protocol, rules) in protocols {
        for rule in rules.iter().take(MAX_RULES) {
            hits.sample(
                &[
                    ("protocol", protocol),
                    ("rule_id", &rule.rule_id.0.to_string()),
                ],
                rule.hits,
            );
        }
    }
    let mut guarded = out.family(
        "quorumsql_rule_guarded_total",
        MetricKind::Counter,
        "Statements of a rule that the routing guard sent elsewhere or refused",
    );
    for (protocol, rules) in protocols {
        for rule in rules.iter().take(MAX_RULES) {
            guarded.sample(
                &[
                    ("protocol", protocol),
                    ("rule_id", &rule.rule_id.0.to_string()),
                ],
                rule.guarded,
            );
        }
    }
}

/// The most rules of a protocol that get series. `stats_*_query_rules` shows all rules.
const MAX_RULES: usize = 5_000;
