//! Workload classes, tenants and breakers, and waits for server connections.

use quorumsql_dataplane::DataPlane;
use quorumsql_observe::stats::Stats;
use quorumsql_observe::stats::classes::ClassRow;
use quorumsql_policy::workload::Position;
use quorumsql_stats::figures::WORKERS_TIMEOUT;
use tokio::time::timeout;

use super::PROTOCOLS;
use crate::http::exposition::Exposition;
use crate::http::exposition::MetricKind::{Counter, Gauge, Histogram};

pub(super) async fn render(out: &mut Exposition, dataplane: &DataPlane, stats: &Stats) {
    let mut rows = Vec::new();
    for (protocol, name) in PROTOCOLS {
        let classes = match timeout(WORKERS_TIMEOUT, dataplane.classes(protocol)).await {
            Ok(all) => Vec::from_iter(all.into_iter().map(|(row, running)| (row, Some(running)))),
            Err(_) => Vec::from_iter(
                dataplane
                    .workload()
                    .classes(protocol)
                    .into_iter()
                    .map(|row| (row, None)),
            ),
        };
        rows.extend(classes.into_iter().map(|(row, running)| Class {
            protocol: name,
            hostgroup: row.hostgroup.0.to_string(),
            row,
            running,
        }));
    }
    classes(out, &rows);
    tenants(out, dataplane);
    breakers(out, dataplane);
    connections(out, dataplane, stats);
}

struct Class {
    protocol: &'static str,
    hostgroup: String,
    row: ClassRow,
    /// `None` if a worker has not answered in time.
    running: Option<u64>,
}

impl Class {
    fn labels(&self) -> [(&str, &str); 3] {
        [
            ("protocol", self.protocol),
            ("class", self.row.class.name()),
            ("hostgroup", &self.hostgroup),
        ]
    }
}

fn classes(out: &mut Exposition, all: &[Class]) {
    let mut family = out.family(
        "quorumsql_workload_running",
        Gauge,
        "Statements that servers run",
    );
    for (class, running) in all.iter().filter_map(|it| Some((it, it.running?))) {
        family.sample(&class.labels(), running);
    }
    let mut family = out.family(
        "quorumsql_workload_queued",
        Gauge,
        "Statements that wait for admission",
    );
    all.iter()
        .for_each(|it| family.sample(&it.labels(), it.row.queued));
    let help = "Statements by what has become of them";
    let mut family = out.family("quorumsql_workload_statements_total", Counter, help);
    for class @ Class { row, .. } in all {
        for (outcome, count) in [
            ("run", row.queries),
            ("rejected", row.rejected),
            ("shed", row.shed),
            ("queue_timeout", row.queue_timeouts),
            ("diverted", row.diverted),
        ] {
            family.sample(
                &[&class.labels()[..], &[("outcome", outcome)]].concat(),
                count,
            );
        }
    }
    let mut family = out.family(
        "quorumsql_workload_seconds",
        Histogram,
        "Time of statements, with their waits",
    );
    all.iter()
        .for_each(|it| family.histogram(&it.labels(), &it.row.latency, it.row.sum_micros));
    let help = "Waits for admission, of statements that have waited";
    let mut family = out.family("quorumsql_workload_queue_seconds", Histogram, help);
    all.iter()
        .for_each(|it| family.histogram(&it.labels(), &it.row.waits, it.row.wait_micros));
}

fn tenants(out: &mut Exposition, dataplane: &DataPlane) {
    let help = "Statements of a tenant by what has become of them";
    let mut family = out.family("quorumsql_tenant_statements_total", Counter, help);
    for (protocol, name) in PROTOCOLS {
        for row in dataplane.workload().tenants(protocol) {
            for (outcome, count) in [
                ("run", row.queries),
                ("rejected", row.rejected),
                ("shed", row.shed),
                ("queue_timeout", row.queue_timeouts),
            ] {
                family.sample(
                    &[
                        ("protocol", name),
                        ("tenant", &row.tenant),
                        ("outcome", outcome),
                    ],
                    count,
                );
            }
        }
    }
}

fn breakers(out: &mut Exposition, dataplane: &DataPlane) {
    let reports = PROTOCOLS.map(|(protocol, _)| dataplane.workload().breakers(protocol));
    let mut family = out.family(
        "quorumsql_breaker_level",
        Gauge,
        "0 while it is closed, else 1 to 3",
    );
    for row in reports.iter().flat_map(|report| &report.breakers) {
        family.sample(&[("breaker", &row.id)], row.position.level());
    }
    let mut family = out.family(
        "quorumsql_breaker_transitions_total",
        Counter,
        "Moves of a breaker",
    );
    for ((id, to, trigger), count) in reports.iter().flat_map(|report| &report.moves) {
        let to = match to {
            Position::Open(level) => format!("level_{level}"),
            other => other.name().into(),
        };
        family.sample(
            &[("breaker", id), ("to", &to), ("reason", trigger.name())],
            count,
        );
    }
}

fn connections(out: &mut Exposition, dataplane: &DataPlane, stats: &Stats) {
    let help = "Waits for a server connection, of statements that found none idle";
    let mut family = out.family("quorumsql_connection_wait_seconds", Histogram, help);
    for (protocol, name) in PROTOCOLS {
        for (hostgroup, waits) in dataplane.connection_waits(protocol) {
            let hostgroup = hostgroup.0.to_string();
            family.histogram(
                &[("protocol", name), ("hostgroup", &hostgroup)],
                &waits.times,
                waits.sum_micros,
            );
        }
    }
    let help = "Those waits that have ended without a connection";
    let mut family = out.family("quorumsql_connection_wait_failures_total", Counter, help);
    for (protocol, name) in PROTOCOLS {
        for (hostgroup, waits) in dataplane.connection_waits(protocol) {
            let labels = [("protocol", name), ("hostgroup", &hostgroup.0.to_string())];
            family.sample(&labels, waits.failed);
        }
    }
    let help = "Sessions that were killed for max_transaction_time";
    let mut family = out.family("quorumsql_long_transactions_total", Counter, help);
    for (protocol, name) in PROTOCOLS {
        family.sample(
            &[("protocol", name)],
            stats.sessions(protocol).long_transactions,
        );
    }
}
