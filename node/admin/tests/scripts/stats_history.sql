# The schema stats_history before its first sample.

SHOW TABLES FROM stats_history
----
[tables]
history_mysql_peaks
history_mysql_query_digest
history_mysql_query_events
history_mysql_status_variables
history_mysql_status_variables_lookup
history_pgsql_peaks
history_pgsql_query_digest
history_pgsql_query_events
history_pgsql_status_variables
history_pgsql_status_variables_lookup
history_stats_mysql_connection_pool
history_stats_pgsql_connection_pool
history_write_stops
myhgm_connections
myhgm_connections_day
myhgm_connections_hour
mysql_connections
mysql_connections_day
mysql_connections_hour
mysql_query_cache
mysql_query_cache_day
mysql_query_cache_hour
system_cpu
system_cpu_day
system_cpu_hour
system_memory
system_memory_day
system_memory_hour

SELECT * FROM stats_history.mysql_connections UNION SELECT * FROM mysql_connections_hour UNION SELECT * FROM mysql_connections_day
----
[timestamp | Client_Connections_aborted | Client_Connections_connected | Client_Connections_created | Server_Connections_aborted | Server_Connections_connected | Server_Connections_created | ConnPool_get_conn_failure | ConnPool_get_conn_immediate | ConnPool_get_conn_success | Questions | Slow_queries | GTID_consistent_queries]

SELECT * FROM stats_history.myhgm_connections UNION SELECT * FROM myhgm_connections_hour UNION SELECT * FROM myhgm_connections_day
----
[timestamp | MyHGM_myconnpoll_destroy | MyHGM_myconnpoll_get | MyHGM_myconnpoll_get_ok | MyHGM_myconnpoll_push | MyHGM_myconnpoll_reset]

SELECT * FROM stats_history.system_cpu UNION SELECT * FROM system_cpu_hour UNION SELECT * FROM system_cpu_day
----
[timestamp | tms_utime | tms_stime]

SELECT * FROM stats_history.system_memory UNION SELECT * FROM system_memory_hour UNION SELECT * FROM system_memory_day
----
[timestamp | allocated | resident | active | mapped | metadata | retained]

SELECT * FROM stats_history.mysql_query_cache UNION SELECT * FROM mysql_query_cache_hour UNION SELECT * FROM mysql_query_cache_day
----
[timestamp | count_GET | count_GET_OK | count_SET | bytes_IN | bytes_OUT | Entries_Purged | Entries_In_Cache | Memory_Bytes]

SELECT * FROM history_stats_mysql_connection_pool
----
[timestamp | hostgroup | srv_host | srv_port | status | ConnUsed | ConnFree | ConnOK | ConnERR | MaxConnUsed | Queries | Queries_GTID_sync | Bytes_data_sent | Bytes_data_recv | Latency_us]

SELECT * FROM history_stats_pgsql_connection_pool
----
[timestamp | hostgroup | srv_host | srv_port | status | ConnUsed | ConnFree | ConnOK | ConnERR | MaxConnUsed | Queries | Bytes_data_sent | Bytes_data_recv | Latency_us]

SELECT * FROM history_mysql_status_variables UNION SELECT * FROM history_pgsql_status_variables
----
[timestamp | variable_id | variable_value]

SELECT * FROM history_mysql_status_variables_lookup UNION SELECT * FROM history_pgsql_status_variables_lookup
----
[variable_id | variable_name]

SELECT * FROM history_mysql_query_digest UNION SELECT * FROM history_pgsql_query_digest
----
[dump_time | hostgroup | schemaname | username | client_address | digest | digest_text | count_star | first_seen | last_seen | sum_time | min_time | max_time | sum_rows_affected | sum_rows_sent | p50_time | p95_time | p99_time]

SELECT * FROM history_mysql_query_events UNION SELECT * FROM history_pgsql_query_events
----
[id | thread_id | username | schemaname | start_time | end_time | query_digest | query | server | client | event_type | hid | extra_info | affected_rows | last_insert_id | rows_sent | client_stmt_id | gtid | errno | error]

SHOW CREATE TABLE stats_history.system_cpu
----
[table | Create Table]
system_cpu | CREATE TABLE system_cpu (
    timestamp INT NOT NULL,
    tms_utime INT,
    tms_stime INT,
    PRIMARY KEY (timestamp))

DESCRIBE system_cpu_hour
----
[Field | Type | Null | Key | Default | Extra]
timestamp | varchar(255) | NO | PRI | NULL | 
tms_utime | varchar(255) | YES |  | NULL | 
tms_stime | varchar(255) | YES |  | NULL |

SAVE MYSQL DIGEST TO DISK
----
ok 0

save pgsql digest to disk
----
ok 0

DELETE FROM stats_history.system_cpu
----
error 1045 28000: ProxySQL Admin Error: stats_history is written by this node only; old rows expire by themselves
