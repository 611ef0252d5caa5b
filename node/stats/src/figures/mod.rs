//! Describes every figure once: the name in a table, the Prometheus series, and the value.
//!
//! A series is written as its name without `proxysql_`, followed by a blank and `label=value` if
//! there is a label. An empty text means that the figure has no series.

mod global;

use std::time::Duration;

use quorumsql_config::{Protocol, ServerStatus};
use quorumsql_host::allocator;
use quorumsql_host::lifecycle::Stage;
use quorumsql_host::process::memory_bytes;
use quorumsql_observe::stats::PoolRow;
use quorumsql_store::state_machine::{AdminPort, admin_ports};

use self::global::{GLOBAL, ProtocolCounters};
use super::checksums::ModuleChecksum;
use super::spelling::spell;
use super::{PROTOCOLS, Statistics};

/// How long the workers may take to answer. After that, the gauges are left out and the other
/// figures are shown.
pub const WORKERS_TIMEOUT: Duration = Duration::from_secs(4);

/// Name, series and value.
type FigureDescription<Of, Value> = (&'static str, &'static str, fn(&Of) -> Value);

/// A member's admin port, its totals, and the checksums of its modules.
type MemberFigures = (AdminPort, [Figure; 4], Vec<ModuleChecksum>);

/// The numeric columns of `stats_*_connection_pool`, in order. A reset zeroes the columns whose
/// series is a `_total`.
pub const POOL: &[FigureDescription<PoolRow, u64>] = &[
    ("ConnUsed", "connpool_conns status=used", |row| row.used),
    ("ConnFree", "connpool_conns status=free", |row| row.free),
    ("ConnOK", "connpool_conns_total status=ok", |row| row.ok),
    ("ConnERR", "connpool_conns_total status=err", |row| row.err),
    ("MaxConnUsed", "", |row| row.max_used),
    ("Queries", "connpool_conns_queries_total", |row| row.queries),
    // No statement is routed by GTID. Percona's exporter fails on NULL.
    ("{Queries_GTID_sync|}", "", |_| 0),
    (
        "Bytes_data_sent",
        "connpool_data_bytes_total traffic_flow=sent",
        |row| row.bytes_sent,
    ),
    (
        "Bytes_data_recv",
        "connpool_data_bytes_total traffic_flow=recv",
        |row| row.bytes_recv,
    ),
    ("Latency_us", "connpool_conns_latency_us", |row| {
        row.latency_us
    }),
];

/// The value of `proxysql_connpool_conns_status`.
pub const fn status_number(status: ServerStatus) -> u64 {
    match status {
        ServerStatus::Online => 1,
        ServerStatus::Shunned | ServerStatus::Unreachable => 2,
        ServerStatus::OfflineSoft => 3,
        ServerStatus::OfflineHard => 4,
        ServerStatus::Lagging => 5,
    }
}

/// A measured value.
#[derive(Debug)]
pub struct Figure {
    /// The name in tables.
    pub name: String,
    /// The Prometheus series; empty if there is none.
    pub series: String,
    /// The value now.
    pub value: u64,
}

impl Figure {
    fn new(name: &str, series: &str, value: u64) -> Self {
        Self {
            name: name.into(),
            series: series.into(),
            value,
        }
    }
}

impl Statistics {
    /// The row that both `stats_*_global` have in common.
    pub fn uptime(&self) -> Figure {
        Figure::new(
            "ProxySQL_Uptime",
            "uptime_seconds_total",
            self.life.uptime_seconds(),
        )
    }

    /// The rows of a protocol's `stats_*_global`, except the uptime.
    pub async fn global(&self, protocol: Protocol) -> Vec<Figure> {
        let gauges = tokio::time::timeout(WORKERS_TIMEOUT, self.dataplane.gauges(protocol))
            .await
            .ok();
        let stats = self.dataplane.stats();
        let sample = ProtocolCounters {
            sessions: *stats.sessions(protocol),
            cache: stats.caches[protocol.index()],
            pools: stats
                .pool
                .into_iter()
                .chain(stats.former_pool)
                .filter(|row| row.protocol == protocol)
                .collect(),
            commands: self.dataplane.commands(protocol),
            logs: self.dataplane.log_stats(protocol),
            gauges,
            is_paused: self.life.stage() == Stage::Paused,
            workers: stats.workers.len() as u64,
        };
        let figure = |name: &str, series: &str, value| Figure {
            name: spell(name, protocol),
            series: spell(series, protocol),
            value,
        };
        let counted = GLOBAL
            .iter()
            .filter_map(|(name, series, value)| Some(figure(name, series, value(&sample)?)));
        let monitor = self.monitor.stats();
        let checks = monitor.totals(protocol).map(|(check, outcome, total)| {
            let name = format!(
                "{{MySQL|PgSQL}}_Monitor_{check}_check_{}",
                outcome.to_ascii_uppercase()
            );
            figure(
                &name,
                &format!("{{mysql|pgsql}}_monitor_{check}_check_total status={outcome}"),
                total.count,
            )
        });
        counted
            .filter(|figure| !figure.name.is_empty())
            .chain(checks)
            .collect()
    }

    /// This node's own rows of `stats_proxysql_servers_metrics` and `…_checksums`, with the admin
    /// port. Prometheus scrapes every node, so the other members are not asked. Blocks.
    pub fn as_member(&self) -> rusqlite::Result<Option<MemberFigures>> {
        let state = self.consensus.reader()?;
        let Some(admin) = admin_ports(&state)?
            .into_iter()
            .find(|admin| admin.node_id == self.consensus.identity().node_id)
        else {
            return Ok(None);
        };
        let totals = self.totals();
        let figures = [
            Figure::new("Uptime_s", "servers_metrics_uptime_s_total", totals.uptime),
            Figure::new("Queries", "servers_metrics_queries_total", totals.queries),
            Figure::new(
                "Client_Connections_created",
                "servers_metrics_client_conns_created_total",
                totals.created,
            ),
            Figure::new(
                "Client_Connections_connected",
                "servers_metrics_client_conns_connected_total",
                totals.connected,
            ),
        ];
        Ok(Some((admin, figures, ModuleChecksum::all(&state)?)))
    }

    /// `stats_memory_metrics`, in bytes. The `process_*` figures come from the kernel, and include
    /// SQLite, which jemalloc does not see.
    pub async fn memory(&self) -> Vec<Figure> {
        let of_process = [
            ("resident", "VmRSS"),
            ("resident_peak", "VmHWM"),
            ("anonymous", "RssAnon"),
            ("mapped", "VmSize"),
        ];
        let figure = |(kind, key): (&str, &str)| {
            Some(Figure::new(
                &format!("process_{kind}"),
                &format!("process_memory_bytes type={kind}"),
                memory_bytes(key)?,
            ))
        };
        let mut figures: Vec<Figure> = of_process.into_iter().filter_map(figure).collect();
        figures.extend(allocator::figures().into_iter().map(|(kind, bytes)| {
            let series = if kind == "allocated" {
                "jemalloc_allocated_bytes_total".into()
            } else {
                format!("jemalloc_bytes type={kind}")
            };
            Figure {
                name: format!("jemalloc_{kind}"),
                series,
                value: bytes,
            }
        }));
        let digests = futures::future::join_all(
            PROTOCOLS.map(|protocol| self.dataplane.digest_bytes(protocol)),
        );
        if let Ok(&[mysql, pgsql]) = tokio::time::timeout(WORKERS_TIMEOUT, digests)
            .await
            .as_deref()
        {
            figures.extend([
                Figure::new(
                    "mysql_query_digest_memory",
                    "query_digest_memory_bytes protocol=mysql",
                    mysql,
                ),
                Figure::new(
                    "pgsql_query_digest_memory",
                    "query_digest_memory_bytes protocol=pgsql",
                    pgsql,
                ),
                // The name of ProxySQL 2, which Datadog reads.
                Figure::new("query_digest_memory", "", mysql),
            ]);
        }
        figures
    }
}
