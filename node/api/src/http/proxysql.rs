//! The series of `/metrics` that have ProxySQL's names. [`quorumsql_stats::figures`] describes the counters.

use std::collections::BTreeMap;
use std::fmt::Display;

use quorumsql_config::Protocol;
use quorumsql_host::telemetry;
use quorumsql_observe::stats::PoolRow;
use quorumsql_stats::PROTOCOLS;
use quorumsql_stats::figures::{POOL, status_number};
use quorumsql_stats::spelling::spell;

use super::HealthFacts;
use super::exposition::{Exposition, MetricKind};

/// The variables that are exposed as gauges, each with the suffix of the series' name. `_seconds`
/// marks a variable in milliseconds.
const VARIABLES: [(&str, &str); 11] = [
    ("wait_timeout", ""),
    ("monitor_enabled", ""),
    ("monitor_ping_interval", ""),
    ("monitor_ping_timeout", "_seconds"),
    ("monitor_ping_max_failures", ""),
    ("monitor_read_only_interval", "_seconds"),
    ("monitor_read_only_timeout", "_seconds"),
    ("monitor_writer_is_also_reader", ""),
    ("monitor_replication_lag_interval", "_seconds"),
    ("monitor_replication_lag_timeout", "_seconds"),
    ("monitor_history", "_timeout_seconds"),
];

/// The samples by family, because the format requires a family's samples to be adjacent.
#[derive(Default)]
struct Families(BTreeMap<String, Exposition>);

impl Families {
    /// Adds a sample. `series` is written as in [`quorumsql_stats::figures`], and `table` shows the
    /// same value.
    fn add(&mut self, series: &str, table: &str, labels: &[(&str, &str)], value: impl Display) {
        let (name, label) = series.split_once(' ').unwrap_or((series, ""));
        if name.is_empty() {
            return;
        }
        let name = format!("proxysql_{name}");
        let labels = [labels, label.split_once('=').as_slice()].concat();
        // Two gauges have the names of counters.
        let is_gauge =
            name.ends_with("_connected_total") || name.ends_with("_allocated_bytes_total");
        let kind = if name.ends_with("_total") && !is_gauge {
            MetricKind::Counter
        } else {
            MetricKind::Gauge
        };
        match self.0.get_mut(&name) {
            Some(family) => family.resume(&name).sample(&labels, value),
            None => self
                .0
                .entry(name.clone())
                .or_default()
                .family(&name, kind, &format!("See {table}"))
                .sample(&labels, value),
        }
    }
}

pub(super) async fn render(facts: &HealthFacts, pools: &[PoolRow]) -> String {
    let of = &facts.statistics;
    let (mysql, pgsql, memory) = tokio::join!(
        of.global(Protocol::Mysql),
        of.global(Protocol::Pgsql),
        of.memory()
    );
    let mut out = Families::default();
    let mut errors = Exposition::default();
    let uptime = of.uptime();
    out.add(&uptime.series, "stats_*_global", &[], uptime.value);
    memory
        .iter()
        .for_each(|figure| out.add(&figure.series, "stats_memory_metrics", &[], figure.value));
    for (protocol, figures) in PROTOCOLS.into_iter().zip([mysql, pgsql]) {
        let name = spell("{mysql|pgsql}", protocol);
        for figure in figures {
            let series = &figure.series;
            let labels = [("protocol", &*name)];
            if figure.name.ends_with("_nsec") {
                out.add(series, "stats_*_global", &labels, figure.value as f64 / 1e9);
            } else {
                out.add(series, "stats_*_global", &labels, figure.value);
            }
        }
        pools
            .iter()
            .filter(|row| row.protocol == protocol)
            .for_each(|row| pool(&mut out, &name, row));
        variables(&mut out, facts, &name);
        server_errors(&mut errors, facts, protocol);
    }
    member(&mut out, facts).await;
    for ((file, line, module), site) in telemetry::SITES.lock().iter() {
        let labels = [
            ("message_id", site.level.as_str()),
            ("filename", file),
            ("line", &line.to_string()),
            ("func", module),
        ];
        out.add(
            "message_count_total",
            "stats_proxysql_message_metrics",
            &labels,
            site.total,
        );
    }
    out.0
        .into_values()
        .chain([errors])
        .map(Exposition::finish)
        .collect()
}

/// Adds the series about ProxySQL's peers, for this node alone. The series are absent if the tables
/// cannot be read.
async fn member(out: &mut Families, facts: &HealthFacts) {
    let statistics = facts.statistics.clone();
    let Ok(Ok(Some((admin, figures, modules)))) =
        quorumsql_tasks::spawn_blocking(move || statistics.as_member()).await
    else {
        return;
    };
    let [host, port] = [
        ("hostname", &*admin.host),
        ("port", &admin.port.to_string()),
    ];
    figures.iter().for_each(|figure| {
        out.add(
            &figure.series,
            "stats_proxysql_servers_metrics",
            &[host, port],
            figure.value,
        )
    });
    for module in modules {
        for (series, value) in [
            ("version_total", module.version),
            ("epoch", module.epoch),
            ("changed_at", module.epoch),
        ] {
            out.add(
                &format!("servers_checksums_{series}"),
                "stats_proxysql_servers_checksums",
                &[host, port, ("name", &module.name)],
                value,
            );
        }
        if module.name == "mysql_servers" {
            out.add(
                "servers_table_version_total",
                "runtime_checksums_values",
                &[],
                module.version,
            );
        }
    }
}

fn pool(out: &mut Families, protocol: &str, row: &PoolRow) {
    let labels = [
        ("protocol", protocol),
        ("endpoint", &row.address.to_string()),
        ("hostgroup", &row.hostgroup.0.to_string()),
    ];
    POOL.iter().for_each(|(_, series, value)| {
        out.add(series, "stats_*_connection_pool", &labels, value(row))
    });
    out.add(
        "connpool_conns_status",
        "stats_*_connection_pool",
        &labels,
        status_number(row.status),
    );
}

fn variables(out: &mut Families, facts: &HealthFacts, protocol: &str) {
    let effective = facts.runtime.effective();
    let mut add = |series: &str, name: &str| {
        let value = match effective
            .committed
            .variables
            .get(&format!("{protocol}-{name}"))
            .unwrap_or_default()
            .to_ascii_lowercase()
            .as_str()
        {
            "true" => Ok(1.0),
            "false" => Ok(0.0),
            number => number.parse().map(|number: f64| {
                if series.ends_with("_seconds") {
                    number / 1000.0
                } else {
                    number
                }
            }),
        };
        value.into_iter().for_each(|value| {
            out.add(
                series,
                "runtime_global_variables",
                &[("protocol", protocol)],
                value,
            )
        });
    };
    VARIABLES
        .iter()
        .for_each(|(name, unit)| add(&format!("{protocol}_{name}{unit}"), name));
    // Dashboards divide the number of clients by this series, so it has the clients' labels and one
    // name for both protocols.
    add("mysql_max_connections", "max_connections");
}

/// Adds the series of server errors. In ProxySQL, the series of the servers' own errors has no
/// `proxysql_` prefix.
fn server_errors(out: &mut Exposition, facts: &HealthFacts, protocol: Protocol) {
    for (name, help, totals) in [
        (
            "{mysql|pgsql}_error_total",
            "Errors with which servers have answered",
            facts.dataplane.error_totals(protocol),
        ),
        (
            "proxysql_{mysql|pgsql}_error_total",
            "Server connections that failed without an answer",
            facts.dataplane.failure_totals(protocol),
        ),
    ] {
        let name = spell(name, protocol);
        let mut family = out.family(&name, MetricKind::Counter, help);
        for (source, count) in totals {
            let hostgroup = source.hostgroup.0.to_string();
            let port = source.server.port.to_string();
            family.sample(
                &[
                    ("hostgroup", &hostgroup),
                    ("address", &source.server.host),
                    ("port", &port),
                    ("code", &source.code),
                ],
                count,
            );
        }
    }
}
