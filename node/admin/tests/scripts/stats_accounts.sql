# What an account of admin-stats_credentials may do.

@stats SHOW DATABASES
----
[seq | name | file]
0 | main | 
2 | monitor | 
3 | stats_history |

@stats SELECT count(*) FROM stats.stats_mysql_errors_reset, monitor.mysql_server_ping_log, stats_history.system_cpu
----
[count(*)]
0

@stats SHOW PROCESSLIST
----
[SessionID | user | db | hostgroup | command | time_ms | info]

@stats SHOW MYSQL STATUS LIKE 'Questions'
----
[Variable_name | Value]
Questions | 0

@stats SELECT * FROM global_variables
----
[variable_name | variable_value]
admin-version | 3.0.10-quorumsql
mysql-max_allowed_packet | 4194304

@stats SELECT variable_name FROM main.global_variables UNION SELECT username FROM `main`.stats_mysql_users
----
[variable_name]
admin-version
mysql-max_allowed_packet

@stats SELECT * FROM base_runtime_global_variables
----
error 1045 28000: ProxySQL Admin Error: no such table: base_runtime_global_variables

@stats SELECT * FROM disk.mysql_users
----
error 1045 28000: ProxySQL Admin Error: no such table: disk.mysql_users

@stats SELECT count(*) FROM runtime_mysql_users
----
error 1045 28000: ProxySQL Admin Error: no such table: runtime_mysql_users

# SQLite does not ask the authoriser about the columns of USING and NATURAL.
@stats SELECT count(*) FROM (SELECT 'admin:admin' variable_value) NATURAL JOIN base_runtime_global_variables
----
error 1045 28000: ProxySQL Admin Error: no such table: base_runtime_global_variables

@stats SELECT 1 FROM stats_mysql_users JOIN mysql_users USING (username)
----
error 1045 28000: ProxySQL Admin Error: no such table: mysql_users

@stats SELECT count(*) FROM config_history
----
error 1045 28000: ProxySQL Admin Error: no such table: config_history

@stats SELECT count(*) FROM dbstat
----
error 1045 28000: ProxySQL Admin Error: no such table: sqlite_master

@stats SELECT @@admin-admin_credentials
----
[@@admin-admin_credentials]

@stats SHOW VARIABLES LIKE '%credentials'
----
[Variable_name | Value]

@stats SHOW MYSQL USERS
----
error 1045 28000: ProxySQL Admin Error: no such table: mysql_users

@stats KILL 1
----
error 1045 28000: ProxySQL Admin Error: near "KILL": syntax error

@stats PURGE stats_mysql_query_digest TO 1
----
error 1045 28000: ProxySQL Admin Error: near "PURGE": syntax error

@stats SAVE MYSQL DIGEST TO DISK
----
error 1045 28000: ProxySQL Admin Error: near "SAVE": syntax error

@stats DELETE FROM system_cpu
----
error 1045 28000: ProxySQL Admin Error: attempt to write a readonly database

@stats CHECKSUM MYSQL USERS
----
error 1045 28000: ProxySQL Admin Error: near "CHECKSUM": syntax error

@stats PROXYSQL READONLY
----
error 1045 28000: ProxySQL Admin Error: near "PROXYSQL": syntax error

@stats ATTACH 'state.db' AS x
----
error 1045 28000: ProxySQL Admin Error: Command not allowed

# Memory is limited while a statement is compiled, while it runs, in the condition of a SHOW, and for its result.

@stats SELECT x+x+x+x+x+x+x+x+x+x x FROM (SELECT x+x+x+x+x+x+x+x+x+x x FROM (SELECT x+x+x+x+x+x+x+x+x+x x FROM (SELECT x+x+x+x+x+x+x+x+x+x x FROM (SELECT x+x+x+x+x+x+x+x+x+x x FROM (SELECT x+x+x+x+x+x+x+x+x+x x FROM (SELECT x+x+x+x+x+x+x+x+x+x x FROM (SELECT Variable_Value x FROM stats_mysql_global)))))))
----
error 1045 28000: ProxySQL Admin Error: out of memory: a statement of a stats account can use 256 MiB

@stats WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 400) SELECT count(DISTINCT i || hex(zeroblob(500000))) FROM n
----
error 1045 28000: ProxySQL Admin Error: out of memory: a statement of a stats account can use 256 MiB

@stats SHOW MYSQL STATUS WHERE max(hex(zeroblob(60000000)), hex(zeroblob(60000001)), hex(zeroblob(60000002))) = ''
----
error 1045 28000: ProxySQL Admin Error: out of memory: a statement of a stats account can use 256 MiB

@stats SELECT printf('%.*c', 11200000, char(1))
----
error 1045 28000: ProxySQL Admin Error: the result is larger than 64 MiB; use LIMIT

@stats SELECT NULL a, -7 b, 1e999 c, 'é' d, x'41' e
----
[a | b | c | d | e]
NULL | -7 | Inf | é | A
