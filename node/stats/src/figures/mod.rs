//! Every figure, described once: its name in a table, its Prometheus series, and its value.
//!
//! A series is written as its name behind `proxysql_`, then a blank and `label=value` if it has one; empty = it has no such series.

use std::time::Duration;

use quorumsql_dataplane::config::{Protocol, ServerStatus};
use quorumsql_dataplane::stats::inventory::WorkerGauges;
use quorumsql_dataplane::stats::{CommandRow, PoolRow, SessionStats};
use quorumsql_host::allocator;
use quorumsql_host::lifecycle::Stage;
use quorumsql_host::process::memory_bytes;
use quorumsql_raft::{AdminPort, admin_ports};

use super::checksums::ModuleChecksum;
use super::spelling::spell;
use super::{PROTOCOLS, Statistics};

/// If a worker takes longer to answer, the gauges are absent and the rest is shown.
const WORKERS_TIMEOUT: Duration = Duration::from_secs(4);

/// Name, series and value.
type FigureDescription<Of, Value> = (&'static str, &'static str, fn(&Of) -> Value);

/// A member's admin port, its totals, and the checksums of its modules.
type MemberFigures = (AdminPort, [Figure; 4], Vec<ModuleChecksum>);

/// `stats_*_global`. A name that is empty for a protocol is not measured there.
const GLOBAL: &[FigureDescription<ProtocolCounters, Option<u64>>] = &[
    ("Active_Transactions", "active_transactions", |of| {
        of.gauge(|worker| worker.transactions)
    }),
    (
        "Client_Connections_aborted",
        "client_connections_total status=aborted",
        |of| Some(of.sessions.aborted),
    ),
    (
        "Client_Connections_created",
        "client_connections_total status=created",
        |of| Some(of.sessions.created),
    ),
    (
        "Client_Connections_connected",
        "client_connections_connected",
        |of| Some(of.sessions.connected),
    ),
    (
        "Client_Connections_non_idle",
        "client_connections_non_idle",
        |of| of.gauge(|worker| worker.busy),
    ),
    (
        "Client_Connections_hostgroup_locked",
        "client_connections_hostgroup_locked",
        |of| of.gauge(|worker| worker.pinned),
    ),
    (
        "Server_Connections_aborted",
        "server_connections_total status=aborted",
        |of| of.pools(|row| row.err),
    ),
    (
        "Server_Connections_created",
        "server_connections_total status=created",
        |of| of.pools(|row| row.ok),
    ),
    (
        "Server_Connections_delayed",
        "server_connections_total status=delayed",
        |of| Some(of.sessions.throttled),
    ),
    (
        "Server_Connections_connected",
        "server_connections_connected",
        |of| of.pools(|row| row.used + row.free),
    ),
    (
        "Access_Denied_Wrong_Password",
        "access_denied_wrong_password_total",
        |of| Some(of.sessions.denied_password),
    ),
    (
        "Access_Denied_Max_Connections",
        "access_denied_max_connections_total",
        |of| Some(of.sessions.denied_limit),
    ),
    (
        "Access_Denied_Max_User_Connections",
        "access_denied_max_user_connections_total",
        |of| Some(of.sessions.denied_user_limit),
    ),
    ("Questions", "questions_total", |of| {
        Some(of.sessions.queries)
    }),
    ("Slow_queries", "slow_queries_total", |of| {
        Some(of.sessions.slow)
    }),
    ("{Com_commit|Commit}", "com_commit_cnt_total", |of| {
        of.command("COMMIT")
    }),
    ("{Com_rollback|Rollback}", "com_rollback_total", |of| {
        of.command("ROLLBACK")
    }),
    (
        "{Com_frontend_use_db|}",
        "com_frontend_use_db_total",
        |of| of.command("USE"),
    ),
    (
        "{Com_frontend_init_db|}",
        "com_frontend_init_db_total",
        |of| Some(of.sessions.init_dbs),
    ),
    (
        "{Com_frontend_stmt_prepare|}",
        "com_frontend_stmt_total op=prepare",
        |of| Some(of.sessions.prepares),
    ),
    (
        "{Com_frontend_stmt_execute|}",
        "com_frontend_stmt_total op=execute",
        |of| Some(of.sessions.executes),
    ),
    (
        "{Com_frontend_stmt_close|}",
        "com_frontend_stmt_total op=close",
        |of| Some(of.sessions.closes),
    ),
    ("{Com_autocommit|}", "com_autocommit_total", |of| {
        Some(of.sessions.autocommits)
    }),
    (
        "{Com_autocommit_filtered|}",
        "com_autocommit_filtered_total",
        |of| Some(of.sessions.autocommits_answered),
    ),
    (
        "{Com_commit_filtered|}",
        "com_commit_cnt_filtered_total",
        |of| Some(of.sessions.commits_answered),
    ),
    (
        "{Com_rollback_filtered|}",
        "com_rollback_filtered_total",
        |of| Some(of.sessions.rollbacks_answered),
    ),
    (
        "{Com_frontend_set_names|}",
        "com_frontend_set_names_total",
        |of| Some(of.sessions.set_names),
    ),
    (
        "{Com_backend_init_db|}",
        "com_backend_init_db_total",
        |of| Some(of.sessions.server_init_dbs),
    ),
    (
        "{Com_backend_set_names|}",
        "com_backend_set_names_total",
        |of| Some(of.sessions.server_set_names),
    ),
    (
        "{Com_backend_stmt_prepare|}",
        "com_backend_stmt_total op=prepare",
        |of| Some(of.sessions.server_prepares),
    ),
    (
        "{Com_backend_stmt_execute|}",
        "com_backend_stmt_total op=execute",
        |of| Some(of.sessions.server_executes),
    ),
    (
        "{Com_backend_stmt_close|}",
        "com_backend_stmt_total op=close",
        |of| Some(of.sessions.server_closes),
    ),
    (
        "{Selects_for_update__autocommit0|}",
        "selects_for_update__autocommit0_total",
        |of| Some(of.sessions.locking_reads),
    ),
    (
        "{hostgroup_locked_set_cmds|}",
        "hostgroup_locked_set_cmds_total",
        |of| Some(of.sessions.untracked_sets),
    ),
    (
        "{mysql_unexpected_frontend_packets|}",
        "mysql_unexpected_frontend_packets_total",
        |of| Some(of.sessions.unexpected_packets),
    ),
    ("Stmt_Client_Active_Total", "stmt_client_active", |of| {
        of.gauge(|worker| worker.statements)
    }),
    (
        "Queries_frontends_bytes_recv",
        "queries_frontends_bytes_total traffic_flow=received",
        |of| Some(of.sessions.bytes_recv),
    ),
    (
        "Queries_frontends_bytes_sent",
        "queries_frontends_bytes_total traffic_flow=sent",
        |of| Some(of.sessions.bytes_sent),
    ),
    (
        "Queries_backends_bytes_recv",
        "queries_backends_bytes_total traffic_flow=received",
        |of| of.pools(|row| row.bytes_recv),
    ),
    (
        "Queries_backends_bytes_sent",
        "queries_backends_bytes_total traffic_flow=sent",
        |of| of.pools(|row| row.bytes_sent),
    ),
    (
        "ConnPool_get_conn_immediate",
        "connpool_get_conn_success_immediate_total",
        |of| Some(of.sessions.acquired_at_once),
    ),
    (
        "ConnPool_get_conn_success",
        "connpool_get_conn_success_total",
        |of| Some(of.acquired()),
    ),
    (
        "ConnPool_get_conn_failure",
        "connpool_get_conn_failure_total",
        |of| Some(of.sessions.acquire_failed),
    ),
    (
        "{MyHGM_my|PgHGM_pg}connpoll_get",
        "myhgm_myconnpool_get_total",
        |of| Some(of.acquired() + of.sessions.acquire_failed),
    ),
    (
        "{MyHGM_my|PgHGM_pg}connpoll_get_ok",
        "myhgm_myconnpool_get_ok_total",
        |of| Some(of.acquired()),
    ),
    (
        "{MyHGM_my|PgHGM_pg}connpoll_push",
        "myhgm_myconnpool_push_total",
        |of| Some(of.sessions.released),
    ),
    (
        "{MyHGM_my|PgHGM_pg}connpoll_destroy",
        "myhgm_myconnpool_destroy_total",
        |of| Some(of.sessions.discarded),
    ),
    (
        "{MyHGM_myconnpoll_reset|}",
        "myhgm_myconnpool_reset_total",
        |of| Some(of.sessions.resets),
    ),
    ("max_connect_timeouts", "max_connect_timeouts_total", |of| {
        Some(of.sessions.acquire_timeouts)
    }),
    (
        "backend_offline_during_query",
        "backend_offline_during_query_total",
        |of| Some(of.sessions.cut_off),
    ),
    (
        "hostgroup_locked_queries",
        "hostgroup_locked_queries_total",
        |of| Some(of.sessions.locked),
    ),
    (
        "{generated_error_packets|}",
        "generated_error_packets_total",
        |of| Some(of.sessions.own_errors),
    ),
    (
        "{mysql_killed_backend_queries|}",
        "mysql_killed_backend_queries_total",
        |of| Some(of.sessions.killed_queries),
    ),
    (
        "{mysql_killed_backend_connections|}",
        "mysql_killed_backend_connections_total",
        |of| Some(of.sessions.killed_connections),
    ),
    (
        "{MySQL|PgSQL}_Thread_Workers",
        "{mysql|pgsql}_thread_workers",
        |of| Some(of.workers),
    ),
    (
        "{mysql|pgsql}_listener_paused",
        "{mysql|pgsql}_listener_paused",
        |of| Some(of.is_paused.into()),
    ),
    ("Backend_query_forwarded", "", |of| {
        Some(of.sessions.forwarded)
    }),
    ("Routing_guard_redirected", "", |of| {
        Some(of.sessions.guarded)
    }),
];

/// The numeric columns of `stats_*_connection_pool`, in their order. A reset zeroes those whose series is a `_total`.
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
    /// Its name in tables.
    pub name: String,
    /// Its Prometheus series; empty = it has none.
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

/// The counters of one protocol at one moment.
struct ProtocolCounters {
    sessions: SessionStats,
    pools: Vec<PoolRow>,
    commands: Vec<CommandRow>,
    gauges: Option<Vec<WorkerGauges>>,
    workers: u64,
    is_paused: bool,
}

impl ProtocolCounters {
    fn gauge(&self, value: fn(&WorkerGauges) -> u64) -> Option<u64> {
        Some(self.gauges.as_ref()?.iter().map(value).sum())
    }

    fn pools(&self, value: fn(&PoolRow) -> u64) -> Option<u64> {
        Some(self.pools.iter().map(value).sum())
    }

    fn command(&self, name: &str) -> Option<u64> {
        Some(
            self.commands
                .iter()
                .find(|row| row.name == name)?
                .buckets
                .iter()
                .sum(),
        )
    }

    fn acquired(&self) -> u64 {
        self.sessions.acquired_at_once + self.sessions.acquired_later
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

    /// The other rows.
    pub async fn global(&self, protocol: Protocol) -> Vec<Figure> {
        let gauges = tokio::time::timeout(WORKERS_TIMEOUT, self.dataplane.gauges(protocol))
            .await
            .ok();
        let stats = self.dataplane.stats();
        let sample = ProtocolCounters {
            sessions: *stats.sessions(protocol),
            pools: stats
                .pool
                .into_iter()
                .chain(stats.former_pool)
                .filter(|row| row.protocol == protocol)
                .collect(),
            commands: self.dataplane.commands(protocol),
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

    /// This node's own rows of `stats_proxysql_servers_metrics` and `…_checksums`, with its admin port. Prometheus asks every node, so a
    /// node does not ask the others for it. Blocks.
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

    /// `stats_memory_metrics`, in bytes. `process_*` is what the kernel says; it includes SQLite, which jemalloc does not see.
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
