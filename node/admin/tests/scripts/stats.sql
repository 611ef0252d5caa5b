# The schemas stats and monitor of an idle node. node/tests/cluster/statistics has them under traffic.

SHOW TABLES FROM stats
----
[tables]
global_variables
stats_cluster_config
stats_cluster_nodes
stats_mcp_audit
stats_mcp_calls
stats_mcp_global
stats_mcp_query_digest
stats_mcp_query_digest_reset
stats_mcp_query_rules
stats_mcp_query_tools_counters
stats_mcp_query_tools_counters_reset
stats_mcp_users
stats_memory_metrics
stats_mysql_client_host_cache
stats_mysql_client_host_cache_reset
stats_mysql_commands_counters
stats_mysql_connection_closes
stats_mysql_connection_holders
stats_mysql_connection_pool
stats_mysql_connection_pool_reset
stats_mysql_connection_waits
stats_mysql_errors
stats_mysql_errors_reset
stats_mysql_firewall
stats_mysql_firewall_reset
stats_mysql_free_connections
stats_mysql_global
stats_mysql_gtid_executed
stats_mysql_lock_waits
stats_mysql_mirror
stats_mysql_mirror_reset
stats_mysql_pins
stats_mysql_prepared_statements_info
stats_mysql_processlist
stats_mysql_query_digest
stats_mysql_query_digest_reset
stats_mysql_query_events
stats_mysql_query_rules
stats_mysql_sharing
stats_mysql_users
stats_pgsql_client_host_cache
stats_pgsql_client_host_cache_reset
stats_pgsql_commands_counters
stats_pgsql_connection_closes
stats_pgsql_connection_holders
stats_pgsql_connection_pool
stats_pgsql_connection_pool_reset
stats_pgsql_connection_waits
stats_pgsql_errors
stats_pgsql_errors_reset
stats_pgsql_firewall
stats_pgsql_firewall_reset
stats_pgsql_free_connections
stats_pgsql_global
stats_pgsql_lock_waits
stats_pgsql_mirror
stats_pgsql_mirror_reset
stats_pgsql_pins
stats_pgsql_prepared_statements_info
stats_pgsql_processlist
stats_pgsql_query_digest
stats_pgsql_query_digest_reset
stats_pgsql_query_events
stats_pgsql_query_rules
stats_pgsql_sharing
stats_pgsql_stat_activity
stats_pgsql_users
stats_problems
stats_proxysql_message_metrics
stats_proxysql_message_metrics_reset
stats_proxysql_servers_checksums
stats_proxysql_servers_clients_status
stats_proxysql_servers_metrics
stats_proxysql_servers_status
stats_rag_sources
stats_workload_breakers
stats_workload_classes
stats_workload_events
stats_workload_limits
stats_workload_tenants

SELECT * FROM stats_mysql_connection_pool
----
[hostgroup | srv_host | srv_port | status | ConnUsed | ConnFree | ConnOK | ConnERR | MaxConnUsed | Queries | Queries_GTID_sync | Bytes_data_sent | Bytes_data_recv | Latency_us]

SELECT * FROM stats_pgsql_connection_pool
----
[hostgroup | srv_host | srv_port | status | ConnUsed | ConnFree | ConnOK | ConnERR | MaxConnUsed | Queries | Bytes_data_sent | Bytes_data_recv | Latency_us]

SELECT * FROM stats_mysql_connection_pool_reset
----
[hostgroup | srv_host | srv_port | status | ConnUsed | ConnFree | ConnOK | ConnERR | MaxConnUsed | Queries | Queries_GTID_sync | Bytes_data_sent | Bytes_data_recv | Latency_us]

SELECT * FROM stats_pgsql_connection_pool_reset
----
[hostgroup | srv_host | srv_port | status | ConnUsed | ConnFree | ConnOK | ConnERR | MaxConnUsed | Queries | Bytes_data_sent | Bytes_data_recv | Latency_us]

SELECT * FROM stats_mysql_free_connections
----
[fd | hostgroup | srv_host | srv_port | user | schema | init_connect | time_zone | sql_mode | autocommit | idle_ms | statistics | mysql_info]

SELECT * FROM stats_pgsql_free_connections
----
[fd | hostgroup | srv_host | srv_port | user | database | init_connect | time_zone | sql_mode | idle_ms | statistics | pgsql_info]

SELECT * FROM stats_mysql_processlist
----
[ThreadID | SessionID | user | db | cli_host | cli_port | hostgroup | l_srv_host | l_srv_port | srv_host | srv_port | command | time_ms | info | status_flags | extended_info | node]

SELECT * FROM stats_pgsql_processlist
----
[ThreadID | SessionID | user | database | cli_host | cli_port | hostgroup | l_srv_host | l_srv_port | srv_host | srv_port | backend_pid | backend_state | command | time_ms | info | status_flags | extended_info | node]

SELECT * FROM stats_mysql_users
----
[username | frontend_connections | frontend_max_connections]

SELECT * FROM stats_pgsql_users
----
[username | frontend_connections | frontend_max_connections]

SELECT * FROM stats_mysql_errors
----
[hostgroup | hostname | port | username | client_address | schemaname | errno | count_star | first_seen | last_seen | last_error]

SELECT * FROM stats_pgsql_errors
----
[hostgroup | hostname | port | username | client_address | database | sqlstate | count_star | first_seen | last_seen | last_error]

SELECT * FROM stats_mysql_errors_reset
----
[hostgroup | hostname | port | username | client_address | schemaname | errno | count_star | first_seen | last_seen | last_error]

SELECT * FROM stats_pgsql_errors_reset
----
[hostgroup | hostname | port | username | client_address | database | sqlstate | count_star | first_seen | last_seen | last_error]

SELECT * FROM stats_mysql_client_host_cache
----
[client_address | error_count | last_updated]

SELECT * FROM stats_pgsql_client_host_cache
----
[client_address | error_count | last_updated]

SELECT * FROM stats_mysql_client_host_cache_reset
----
[client_address | error_count | last_updated]

SELECT * FROM stats_pgsql_client_host_cache_reset
----
[client_address | error_count | last_updated]

SELECT * FROM stats_mysql_prepared_statements_info
----
[global_stmt_id | schemaname | username | digest | ref_count_client | ref_count_server | num_columns | num_params | query]

SELECT * FROM stats_pgsql_prepared_statements_info
----
[global_stmt_id | database | username | digest | ref_count_client | ref_count_server | num_param_types | query]

SELECT * FROM stats_mysql_query_events
----
[id | thread_id | username | schemaname | start_time | end_time | query_digest | query | server | client | event_type | hid | extra_info | affected_rows | last_insert_id | rows_sent | client_stmt_id | gtid | errno | error]

SELECT * FROM stats_pgsql_query_events
----
[id | thread_id | username | schemaname | start_time | end_time | query_digest | query | server | client | event_type | hid | extra_info | affected_rows | last_insert_id | rows_sent | client_stmt_id | gtid | errno | error]

SELECT * FROM stats_mysql_query_rules
----
[rule_id | hits | guarded]

SELECT * FROM stats_pgsql_query_rules
----
[rule_id | hits | guarded]

SELECT * FROM stats_mysql_query_digest
----
[hostgroup | schemaname | username | client_address | digest | digest_text | count_star | first_seen | last_seen | sum_time | min_time | max_time | sum_rows_affected | sum_rows_sent | p50_time | p95_time | p99_time | workload_class | pipelined]

SELECT * FROM stats_pgsql_query_digest
----
[hostgroup | database | username | client_address | digest | digest_text | count_star | first_seen | last_seen | sum_time | min_time | max_time | sum_rows_affected | sum_rows_sent | p50_time | p95_time | p99_time | workload_class | plan_reuses | pipelined]

SELECT * FROM stats_mysql_query_digest_reset
----
[hostgroup | schemaname | username | client_address | digest | digest_text | count_star | first_seen | last_seen | sum_time | min_time | max_time | sum_rows_affected | sum_rows_sent | p50_time | p95_time | p99_time | workload_class | pipelined]

SELECT * FROM stats_pgsql_query_digest_reset
----
[hostgroup | database | username | client_address | digest | digest_text | count_star | first_seen | last_seen | sum_time | min_time | max_time | sum_rows_affected | sum_rows_sent | p50_time | p95_time | p99_time | workload_class | plan_reuses | pipelined]

SELECT * FROM stats_mysql_gtid_executed
----
[hostname | port | gtid_executed | events]

SELECT * FROM stats_pgsql_stat_activity
----
[thread_id | datname | pid | usename | client_addr | client_port | hostgroup | l_srv_host | l_srv_port | srv_host | srv_port | backend_pid | state | command | duration_ms | query | status_flags | extended_info | node]

SELECT * FROM stats_proxysql_servers_status
----
[hostname | port | weight | master | global_version | check_age_us | ping_time_us | checks_OK | checks_ERR]
…
warning: stats_proxysql_servers_status is always empty: stats_cluster_nodes shows the members

SELECT * FROM stats_proxysql_servers_clients_status
----
[uuid | hostname | port | admin_mysql_ifaces | last_seen_at]
…
warning: stats_proxysql_servers_clients_status is always empty: stats_cluster_nodes shows the members

SELECT * FROM stats_proxysql_message_metrics
----
[message_id | filename | line | func | count_star | first_seen | last_seen]

SELECT * FROM stats_proxysql_message_metrics_reset
----
[message_id | filename | line | func | count_star | first_seen | last_seen]

SELECT * FROM stats_mysql_global
----
[Variable_Name | Variable_Value]
ProxySQL_Uptime | …
Servers_table_version | …
Active_Transactions | 0
Client_Connections_aborted | 0
Client_Connections_created | 0
Client_Connections_connected | 0
Client_Connections_non_idle | 0
Client_Connections_hostgroup_locked | 0
Server_Connections_aborted | 0
Server_Connections_created | 0
Server_Connections_delayed | 0
Server_Connections_connected | 0
Access_Denied_Wrong_Password | 0
Access_Denied_Max_Connections | 0
Access_Denied_Max_User_Connections | 0
client_host_error_killed_connections | 0
Questions | 0
Slow_queries | 0
Com_commit | 0
Com_rollback | 0
Com_frontend_use_db | 0
Com_frontend_init_db | 0
Com_frontend_stmt_prepare | 0
Com_frontend_stmt_execute | 0
Com_frontend_stmt_close | 0
Com_autocommit | 0
Com_autocommit_filtered | 0
Com_commit_filtered | 0
Com_rollback_filtered | 0
Com_frontend_set_names | 0
Com_backend_init_db | 0
Com_backend_set_names | 0
Com_backend_stmt_prepare | 0
Com_backend_stmt_execute | 0
Com_backend_stmt_close | 0
Selects_for_update__autocommit0 | 0
hostgroup_locked_set_cmds | 0
mysql_unexpected_frontend_packets | 0
Stmt_Client_Active_Total | 0
Queries_frontends_bytes_recv | 0
Queries_frontends_bytes_sent | 0
Queries_backends_bytes_recv | 0
Queries_backends_bytes_sent | 0
ConnPool_get_conn_immediate | 0
ConnPool_get_conn_success | 0
ConnPool_get_conn_failure | 0
ConnPool_get_conn_pinged | 0
MyHGM_myconnpoll_get | 0
MyHGM_myconnpoll_get_ok | 0
MyHGM_myconnpoll_push | 0
MyHGM_myconnpoll_destroy | 0
MyHGM_myconnpoll_reset | 0
max_connect_timeouts | 0
backend_offline_during_query | 0
hostgroup_locked_queries | 0
generated_error_packets | 0
mysql_killed_backend_queries | 0
mysql_killed_backend_connections | 0
MySQL_Thread_Workers | 1
mysql_listener_paused | false
Eventslog_written | 0
Eventslog_dropped | 0
Auditlog_written | 0
Auditlog_dropped | 0
Slowlog_written | 0
Slowlog_dropped | 0
Eventslog_buffer_events | 0
Eventslog_buffer_overwritten | 0
Backend_query_forwarded | 0
Routing_guard_redirected | 0
Reads_on_writer_session | 0
Reads_on_writer_strong | 0
Reads_on_writer_refused | 0
Query_Cache_Memory_bytes | 0
Query_Cache_Entries | 0
Query_Cache_count_GET | 0
Query_Cache_count_GET_OK | 0
Query_Cache_count_GET_missed | 0
Query_Cache_count_SET | 0
Query_Cache_bytes_IN | 0
Query_Cache_bytes_OUT | 0
Query_Cache_Purged | 0
Query_Cache_Shared | 0
Query_Cache_Too_large | 0
Firewall_detected | 0
Firewall_blocked | 0
Mirror_concurrency | 0
Mirror_queue_length | 0
Mirror_answered | 0
Mirror_failed | 0
Mirror_dropped | 0
Mirror_skipped | 0
Mirror_mismatches | 0
Sessions_pinned | 0
Client_Connections_waiting | 0
Backend_query_time_nsec | 0
Query_Processor_time_nsec | 0
Com_backend_change_user | 0
backend_lagging_during_query | 0
Client_Connections_pinned | 0
MySQL_Monitor_connect_check_OK | 0
MySQL_Monitor_connect_check_ERR | 0
MySQL_Monitor_ping_check_OK | 0
MySQL_Monitor_ping_check_ERR | 0
MySQL_Monitor_read_only_check_OK | 0
MySQL_Monitor_read_only_check_ERR | 0
MySQL_Monitor_replication_lag_check_OK | 0
MySQL_Monitor_replication_lag_check_ERR | 0
MySQL_Monitor_galera_check_OK | 0
MySQL_Monitor_galera_check_ERR | 0
MySQL_Monitor_group_replication_check_OK | 0
MySQL_Monitor_group_replication_check_ERR | 0

SELECT * FROM stats_pgsql_global
----
[Variable_Name | Variable_Value]
ProxySQL_Uptime | …
Servers_table_version | …
Active_Transactions | 0
Client_Connections_aborted | 0
Client_Connections_created | 0
Client_Connections_connected | 0
Client_Connections_non_idle | 0
Client_Connections_hostgroup_locked | 0
Server_Connections_aborted | 0
Server_Connections_created | 0
Server_Connections_delayed | 0
Server_Connections_connected | 0
Access_Denied_Wrong_Password | 0
Access_Denied_Max_Connections | 0
Access_Denied_Max_User_Connections | 0
client_host_error_killed_connections | 0
Questions | 0
Slow_queries | 0
Commit | 0
Rollback | 0
Stmt_Client_Active_Total | 0
Queries_frontends_bytes_recv | 0
Queries_frontends_bytes_sent | 0
Queries_backends_bytes_recv | 0
Queries_backends_bytes_sent | 0
ConnPool_get_conn_immediate | 0
ConnPool_get_conn_success | 0
ConnPool_get_conn_failure | 0
ConnPool_get_conn_pinged | 0
PgHGM_pgconnpoll_get | 0
PgHGM_pgconnpoll_get_ok | 0
PgHGM_pgconnpoll_push | 0
PgHGM_pgconnpoll_destroy | 0
max_connect_timeouts | 0
backend_offline_during_query | 0
hostgroup_locked_queries | 0
PgSQL_Thread_Workers | 1
pgsql_listener_paused | false
Eventslog_written | 0
Eventslog_dropped | 0
Auditlog_written | 0
Auditlog_dropped | 0
Slowlog_written | 0
Slowlog_dropped | 0
Eventslog_buffer_events | 0
Eventslog_buffer_overwritten | 0
Backend_query_forwarded | 0
Routing_guard_redirected | 0
Reads_on_writer_session | 0
Reads_on_writer_strong | 0
Reads_on_writer_refused | 0
Query_Cache_Memory_bytes | 0
Query_Cache_Entries | 0
Query_Cache_count_GET | 0
Query_Cache_count_GET_OK | 0
Query_Cache_count_GET_missed | 0
Query_Cache_count_SET | 0
Query_Cache_bytes_IN | 0
Query_Cache_bytes_OUT | 0
Query_Cache_Purged | 0
Query_Cache_Shared | 0
Query_Cache_Too_large | 0
Firewall_detected | 0
Firewall_blocked | 0
Mirror_concurrency | 0
Mirror_queue_length | 0
Mirror_answered | 0
Mirror_failed | 0
Mirror_dropped | 0
Mirror_skipped | 0
Mirror_mismatches | 0
Sessions_pinned | 0
Client_Connections_waiting | 0
Backend_query_time_nsec | 0
Query_Processor_time_nsec | 0
backend_lagging_during_query | 0
Client_Connections_pinned | 0
PgSQL_Monitor_connect_check_OK | 0
PgSQL_Monitor_connect_check_ERR | 0
PgSQL_Monitor_ping_check_OK | 0
PgSQL_Monitor_ping_check_ERR | 0
PgSQL_Monitor_read_only_check_OK | 0
PgSQL_Monitor_read_only_check_ERR | 0
PgSQL_Monitor_replication_lag_check_OK | 0
PgSQL_Monitor_replication_lag_check_ERR | 0

SELECT * FROM stats_memory_metrics
----
[Variable_Name | Variable_Value]
process_resident | …
process_resident_peak | …
process_anonymous | …
process_mapped | …
mysql_query_digest_memory | 0
pgsql_query_digest_memory | 0
query_digest_memory | 0

SELECT * FROM stats_proxysql_servers_metrics
----
[hostname | port | weight | comment | response_time_ms | Uptime_s | last_check_ms | Queries | Client_Connections_connected | Client_Connections_created]

SELECT * FROM stats_proxysql_servers_checksums WHERE name = 'mysql_users'
----
[hostname | port | name | version | epoch | checksum | changed_at | updated_at | diff_check]

SELECT * FROM stats_mysql_commands_counters WHERE Command LIKE 'SE%'
----
[Command | Total_Time_us | Total_cnt | cnt_100us | cnt_500us | cnt_1ms | cnt_5ms | cnt_10ms | cnt_50ms | cnt_100ms | cnt_500ms | cnt_1s | cnt_5s | cnt_10s | cnt_INFs]
SELECT | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0
SELECT_FOR_UPDATE | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0
SET | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0

SELECT * FROM stats_pgsql_commands_counters WHERE Command LIKE 'SE%'
----
[Command | Total_Time_us | Total_cnt | cnt_100us | cnt_500us | cnt_1ms | cnt_5ms | cnt_10ms | cnt_50ms | cnt_100ms | cnt_500ms | cnt_1s | cnt_5s | cnt_10s | cnt_INFs]
SELECT | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0
SET | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0

# A table of which only the columns of USING are read is filled, too.
SELECT count(*) FROM (SELECT 'Questions' Variable_Name) JOIN stats_mysql_global USING (Variable_Name)
----
[count(*)]
1

SHOW CREATE TABLE stats_pgsql_errors
----
[table | Create Table]
stats_pgsql_errors | CREATE TABLE stats_pgsql_errors (
    hostgroup INT NOT NULL,
    hostname VARCHAR NOT NULL,
    port INT NOT NULL,
    username VARCHAR NOT NULL,
    client_address VARCHAR NOT NULL,
    database VARCHAR NOT NULL,
    sqlstate VARCHAR NOT NULL,
    count_star INTEGER NOT NULL,
    first_seen INTEGER NOT NULL,
    last_seen INTEGER NOT NULL,
    last_error VARCHAR NOT NULL,
    PRIMARY KEY (hostgroup, hostname, port, username, database, sqlstate))

SHOW TABLES FROM monitor
----
[tables]
mysql_server_aws_aurora_check_status
mysql_server_aws_aurora_failovers
mysql_server_aws_aurora_log
mysql_server_connect_log
mysql_server_galera_log
mysql_server_group_replication_log
mysql_server_ping_log
mysql_server_read_only_log
mysql_server_replication_lag_log
pgsql_server_connect_log
pgsql_server_ping_log
pgsql_server_read_only_log
pgsql_server_replication_lag_log

SELECT * FROM monitor.mysql_server_connect_log
----
[hostname | port | time_start_us | connect_success_time_us | connect_error]

SELECT * FROM monitor.pgsql_server_connect_log
----
[hostname | port | time_start_us | connect_success_time_us | connect_error]

SELECT * FROM monitor.mysql_server_ping_log
----
[hostname | port | time_start_us | ping_success_time_us | ping_error]

SELECT * FROM monitor.pgsql_server_ping_log
----
[hostname | port | time_start_us | ping_success_time_us | ping_error]

SELECT * FROM monitor.mysql_server_read_only_log
----
[hostname | port | time_start_us | success_time_us | read_only | error]

SELECT * FROM monitor.pgsql_server_read_only_log
----
[hostname | port | time_start_us | success_time_us | read_only | error]

SELECT * FROM monitor.mysql_server_replication_lag_log
----
[hostname | port | time_start_us | success_time_us | repl_lag | error]

SELECT * FROM monitor.pgsql_server_replication_lag_log
----
[hostname | port | time_start_us | success_time_us | repl_lag | error]

SELECT * FROM mysql_server_galera_log
----
[hostname | port | time_start_us | success_time_us | primary_partition | read_only | wsrep_local_recv_queue | wsrep_local_state | wsrep_desync | wsrep_reject_queries | wsrep_sst_donor_rejects_queries | pxc_maint_mode | error | wsrep_local_recv_queue_max]

SELECT * FROM mysql_server_group_replication_log
----
[hostname | port | time_start_us | success_time_us | viable_candidate | read_only | transactions_behind | error]

SELECT * FROM mysql_server_aws_aurora_log
----
[hostname | port | time_start_us | success_time_us | error | SERVER_ID | SESSION_ID | LAST_UPDATE_TIMESTAMP | replica_lag_in_milliseconds | estimated_lag_ms | CPU]
…
warning: mysql_server_aws_aurora_log is always empty: the checks of Aurora are in mysql_server_replication_lag_log

SELECT * FROM mysql_server_aws_aurora_check_status
----
[writer_hostgroup | hostname | port | last_checked_at | checks_tot | checks_ok | last_error]
…
warning: mysql_server_aws_aurora_check_status is always empty: the checks of Aurora are in mysql_server_replication_lag_log

SELECT * FROM mysql_server_aws_aurora_failovers
----
[writer_hostgroup | hostname | inserted_at]
…
warning: mysql_server_aws_aurora_failovers is always empty: the checks of Aurora are in mysql_server_replication_lag_log

SHOW PROCESSLIST
----
[SessionID | user | db | hostgroup | command | time_ms | info]

show  full processlist
----
[ThreadID | SessionID | user | db | cli_host | cli_port | hostgroup | l_srv_host | l_srv_port | srv_host | srv_port | command | time_ms | info | status_flags | extended_info | node]

SHOW PGSQL PROCESSLIST
----
[SessionID | user | database | hostgroup | command | time_ms | info]

SHOW FULL PGSQL PROCESSLIST
----
[ThreadID | SessionID | user | database | cli_host | cli_port | hostgroup | l_srv_host | l_srv_port | srv_host | srv_port | backend_pid | backend_state | command | time_ms | info | status_flags | extended_info | node]

KILL CONNECTION 16777217
----
error 1094 HY000: Unknown thread id: 16777217

KILL PGSQL QUERY 33554433
----
error 1094 HY000: Unknown thread id: 33554433

KILL all
----
error 1045 28000: ProxySQL Admin Error: expected KILL [CONNECTION | QUERY] SessionID

PURGE TABLE stats.stats_mysql_query_digest TO 1
----
ok 0

PURGE stats_pgsql_query_digest TO 0
----
error 1045 28000: ProxySQL Admin Error: Invalid timestamp: expected PURGE table TO unix_seconds

PURGE stats_pgsql_query_digest TO -5
----
error 1045 28000: ProxySQL Admin Error: Invalid timestamp: expected PURGE table TO unix_seconds

PURGE stats_pgsql_query_digest TO 5 x
----
error 1045 28000: ProxySQL Admin Error: Invalid timestamp: expected PURGE table TO unix_seconds

PURGE mysql_users TO 5
----
error 1045 28000: ProxySQL Admin Error: PURGE is available for stats_mysql_query_digest and stats_pgsql_query_digest

PROXYSQL FLUSH MYSQL CLIENT HOSTS
----
ok 0

DUMP EVENTSLOG FROM BUFFER TO MEMORY
----
ok 0
warning: no events are collected: mysql-eventslog_buffer_history_size is 0

dump pgsql  eventslog from buffer to both
----
ok 0
warning: no events are collected: pgsql-eventslog_buffer_history_size is 0

DUMP EVENTSLOG
----
error 1045 28000: ProxySQL Admin Error: expected DUMP [PGSQL] EVENTSLOG FROM BUFFER TO MEMORY | DISK | BOTH

DELETE FROM monitor.mysql_server_ping_log
----
error 1045 28000: ProxySQL Admin Error: mysql_server_ping_log is written by the monitor only; old rows expire after *-monitor_history

DELETE FROM stats_mysql_query_digest
----
ok 0
warning: nothing to do: statistics are collected when they are read; TRUNCATE or a _reset table empties them
