//! The rows of `stats_*_global`.

use quorumsql_observe::logs::LogStats;
use quorumsql_observe::stats::inventory::WorkerGauges;
use quorumsql_observe::stats::{CacheStats, CommandRow, PoolRow, SessionStats};

use super::FigureDescription;

/// `stats_*_global`. A name that is empty for a protocol is not measured there.
pub(super) const GLOBAL: &[FigureDescription<ProtocolCounters, Option<u64>>] = &[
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
    (
        "client_host_error_killed_connections",
        "client_host_error_killed_connections",
        |of| Some(of.sessions.denied_host),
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
        "ConnPool_get_conn_pinged",
        "connpool_get_conn_pinged_total",
        |of| Some(of.sessions.pinged),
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
    (
        "Eventslog_written",
        "eventslog_records_total status=written",
        |of| Some(of.logs.events.written),
    ),
    (
        "Eventslog_dropped",
        "eventslog_records_total status=dropped",
        |of| Some(of.logs.events.dropped),
    ),
    (
        "Auditlog_written",
        "auditlog_records_total status=written",
        |of| Some(of.logs.audit.written),
    ),
    (
        "Auditlog_dropped",
        "auditlog_records_total status=dropped",
        |of| Some(of.logs.audit.dropped),
    ),
    (
        "Slowlog_written",
        "slowlog_records_total status=written",
        |of| Some(of.logs.slow.written),
    ),
    (
        "Slowlog_dropped",
        "slowlog_records_total status=dropped",
        |of| Some(of.logs.slow.dropped),
    ),
    ("Eventslog_buffer_events", "eventslog_buffer_events", |of| {
        Some(of.logs.buffered)
    }),
    (
        "Eventslog_buffer_overwritten",
        "eventslog_buffer_overwritten_total",
        |of| Some(of.logs.overwritten),
    ),
    ("Backend_query_forwarded", "", |of| {
        Some(of.sessions.forwarded)
    }),
    ("Routing_guard_redirected", "", |of| {
        Some(of.sessions.guarded)
    }),
    ("Reads_on_writer_session", "", |of| {
        Some(of.sessions.session_reads_on_writer)
    }),
    ("Reads_on_writer_strong", "", |of| {
        Some(of.sessions.strong_reads_on_writer)
    }),
    ("Reads_on_writer_refused", "", |of| {
        Some(of.sessions.refused_reads)
    }),
    (
        "Query_Cache_Memory_bytes",
        "query_cache_memory_bytes",
        |of| Some(of.cache.bytes),
    ),
    ("Query_Cache_Entries", "query_cache_entries_total", |of| {
        Some(of.cache.entries)
    }),
    ("Query_Cache_count_GET", "", |of| {
        Some(of.sessions.cache_gets)
    }),
    (
        "Query_Cache_count_GET_OK",
        "query_cache_count_get_total status=ok",
        |of| Some(of.sessions.cache_hits),
    ),
    (
        "Query_Cache_count_GET_missed",
        "query_cache_count_get_total status=err",
        |of| Some(of.sessions.cache_misses),
    ),
    (
        "Query_Cache_count_SET",
        "query_cache_count_set_total",
        |of| Some(of.sessions.cache_sets),
    ),
    (
        "Query_Cache_bytes_IN",
        "query_cache_bytes_total op=written",
        |of| Some(of.sessions.cache_bytes_in),
    ),
    (
        "Query_Cache_bytes_OUT",
        "query_cache_bytes_total op=read",
        |of| Some(of.sessions.cache_bytes_out),
    ),
    ("Query_Cache_Purged", "query_cache_purged_total", |of| {
        Some(of.cache.purged)
    }),
    ("Query_Cache_Shared", "query_cache_shared_total", |of| {
        Some(of.sessions.cache_shared)
    }),
    (
        "Query_Cache_Too_large",
        "query_cache_too_large_total",
        |of| Some(of.sessions.cache_too_large),
    ),
    (
        "Firewall_detected",
        "firewall_queries_total status=detected",
        |of| Some(of.sessions.firewall_detected),
    ),
    (
        "Firewall_blocked",
        "firewall_queries_total status=blocked",
        |of| Some(of.sessions.firewall_blocked),
    ),
    ("Mirror_concurrency", "mirror_concurrency", |of| {
        Some(of.sessions.mirror_running)
    }),
    ("Mirror_queue_length", "mirror_queue_lengths", |of| {
        Some(of.sessions.mirror_queued)
    }),
    (
        "Mirror_answered",
        "mirror_queries_total status=answered",
        |of| Some(of.sessions.mirror_answered),
    ),
    (
        "Mirror_failed",
        "mirror_queries_total status=failed",
        |of| Some(of.sessions.mirror_failed),
    ),
    (
        "Mirror_dropped",
        "mirror_queries_total status=dropped",
        |of| Some(of.sessions.mirror_dropped),
    ),
    (
        "Mirror_skipped",
        "mirror_queries_total status=skipped",
        |of| Some(of.sessions.mirror_skipped),
    ),
    ("Mirror_mismatches", "mirror_mismatches_total", |of| {
        Some(of.sessions.mirror_mismatches)
    }),
    ("Sessions_pinned", "sessions_pinned_total", |of| {
        Some(of.sessions.pins)
    }),
    (
        "Client_Connections_waiting",
        "client_connections_waiting",
        |of| of.gauge(|worker| worker.waiting),
    ),
    (
        "Backend_query_time_nsec",
        "backend_query_time_seconds_total",
        |of| Some(of.sessions.server_micros.saturating_mul(1000)),
    ),
    (
        "Query_Processor_time_nsec",
        "query_processor_time_seconds_total",
        |of| Some(of.sessions.rule_nanos),
    ),
    // Dashboards plot these two, and neither can happen: a server connection keeps its user, and a
    // server that begins to lag finishes its statements.
    (
        "{Com_backend_change_user|}",
        "com_backend_change_user_total",
        |_| Some(0),
    ),
    (
        "backend_lagging_during_query",
        "backend_lagging_during_query_total",
        |_| Some(0),
    ),
    // ProxySQL's `Client_Connections_hostgroup_locked`, under the name that operators look for.
    (
        "Client_Connections_pinned",
        "client_connections_pinned",
        |of| of.gauge(|worker| worker.pinned),
    ),
];

/// The counters of one protocol at one moment.
pub(super) struct ProtocolCounters {
    pub(super) sessions: SessionStats,
    pub(super) cache: CacheStats,
    pub(super) pools: Vec<PoolRow>,
    pub(super) commands: Vec<CommandRow>,
    pub(super) logs: LogStats,
    pub(super) gauges: Option<Vec<WorkerGauges>>,
    pub(super) workers: u64,
    pub(super) is_paused: bool,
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
