# Admin commands, and wrong statements.

SELECT version(), @@version, @@admin-version
----
[version() | @@version | @@admin-version]
3.0.10-quorumsql | 3.0.10-quorumsql | 3.0.10-quorumsql

SET mysql-query_cache_size_MB = 2 * 32
----
ok 1

SELECT @@mysql-query_cache_size_MB
----
[@@mysql-query_cache_size_MB]
64

SELECT @@questions LIMIT 1
----
[@@questions]
0

SHOW LDAP VARIABLES
----
[Variable_name | Value]

INSERT INTO mysql_servers (hostname) VALUES ('db1')
----
ok 1

SHOW MYSQL SERVERS
----
[hostgroup_id | hostname | port | gtid_port | status | weight | compression | max_connections | max_replication_lag | use_ssl | max_latency_ms | comment]
0 | db1 | 3306 | 0 | ONLINE | 1 | 0 | 1000 | 0 | 0 | 0 |

SHOW MYSQL USERS
----
[username | password | active | use_ssl | default_hostgroup | default_schema | schema_locked | transaction_persistent | fast_forward | backend | frontend | max_connections | attributes | comment]

show table status like 'scheduler'
----
[Name | Engine | Version | Row_format | Rows | Avg_row_length | Data_length | Max_data_length | Index_length | Data_free | Auto_increment | Create_time | Update_time | Check_time | Collation | Checksum | Create_options | Comment]
scheduler | SQLite | 10 | Dynamic | NULL | 0 | 0 | 0 | 0 | 0 | NULL | NULL | NULL | NULL | utf8_bin | NULL |  |

show fields from `proxysql_servers`
----
[Field | Type | Null | Key | Default | Extra]
hostname | varchar(255) | NO | PRI | NULL | 
port | varchar(255) | NO | PRI | 6032 | 
weight | varchar(255) | NO |  | 0 | 
comment | varchar(255) | NO |  | '' |

SHOW TABLES IN disk LIKE 'global%'
----
[tables]
global_settings
global_variables

CHECKSUM MYSQL SERVERS
----
[table | checksum]
MYSQL SERVERS | 0xD4645C63BFE5EB0D

checksum   disk
  mysql servers
----
[table | checksum]
MYSQL SERVERS | 0x0000000000000000

SAVE MYSQL SERVERS FROM MEM
----
ok 0: 1 row changed in mysql_servers

CHECKSUM DISK MYSQL SERVERS
----
[table | checksum]
MYSQL SERVERS | 0xD4645C63BFE5EB0D

CHECKSUM RUNTIME MYSQL SERVERS
----
[table | checksum]
MYSQL SERVERS | 0x0000000000000000

CHECKSUM MEM MYSQL USERS
----
[table | checksum]
MYSQL USERS | 0x0000000000000000

CHECKSUM MEMORY PGSQL QUERY RULES
----
[table | checksum]
PGSQL QUERY RULES | 0x0000000000000000

CHECKSUM MYSQL VARIABLES
----
[table | checksum]
MYSQL VARIABLES | 0x…

CHECKSUM MYSQL REPLICATION HOSTGROUPS
----
[table | checksum]
MYSQL REPLICATION HOSTGROUPS | 0x0000000000000000

CHECKSUM MYSQL GROUP REPLICATION HOSTGROUPS
----
[table | checksum]
MYSQL GROUP REPLICATION HOSTGROUPS | 0x0000000000000000

CHECKSUM MYSQL GALERA HOSTGROUPS
----
[table | checksum]
MYSQL GALERA HOSTGROUPS | 0x0000000000000000

CHECKSUM MYSQL AURORA HOSTGROUPS
----
[table | checksum]
MYSQL AURORA HOSTGROUPS | 0x0000000000000000

CHECKSUM MYSQL HOSTGROUP ATTRIBUTES
----
[table | checksum]
MYSQL HOSTGROUP ATTRIBUTES | 0x0000000000000000

CHECKSUM MYSQL SERVERS SSL PARAMS
----
[table | checksum]
MYSQL SERVERS SSL PARAMS | 0x0000000000000000

@stats CHECKSUM MYSQL USERS
----
error 1045 28000: ProxySQL Admin Error: near "CHECKSUM": syntax error

SELECT GLOBAL_CHECKSUM()
----
[CHECKSUM]
…

PULL VERSION MYSQL SERVERS 2 1
----
[version]
0

LOAD MYSQL SERVERS FROM MEM
----
ok 0: revision 2, 1 row changed in mysql_servers

PULL VERSION MYSQL SERVERS 2 3600000
----
[version]
2

PULL VERSION MYSQL SERVERS two
----
error 1045 28000: ProxySQL Admin Error: Invalid argument

LOGENTRY maintenance begins
----
ok 0

@stats LOGENTRY forged
----
error 1045 28000: ProxySQL Admin Error: near "LOGENTRY": syntax error

SIGNAL MYSQL THREADS
----
ok 0
warning: nothing to do: workers notice changes by themselves

proxysql  flush query cache
----
ok 0

PROXYSQL FLUSH CONFIGDB
----
ok 0
warning: nothing to do: the disk layer is replicated, not a file that can be replaced

PROXYSQL FLUSH LOGS
----
ok 0

PROXYSQL COREDUMP ../state.db
----
error 1045 28000: ProxySQL Admin Error: a core file goes into dumps/ of the data directory: its name may have letters, digits and . _ -

PROXYSQL COMPRESSEDCOREDUMP -r
----
error 1045 28000: ProxySQL Admin Error: a core file goes into dumps/ of the data directory: its name may have letters, digits and . _ -

@stats PROXYSQL COREDUMP
----
error 1045 28000: ProxySQL Admin Error: near "PROXYSQL": syntax error

PROXYSQL MEMPROFILE STOP
----
error 1045 28000: ProxySQL Admin Error: this build has no memory profiler; use `cargo build --release`

PROXYSQL CLUSTER_NODE_UUID 9588556f-fc4e-4ac4-8f0e-6a2f0e0f6d3a 0.0.0.0:6032
----
error 1045 28000: ProxySQL Admin Error: a ProxySQL cannot be a member of this cluster: nodes use `quorumsql join`

LOAD CLICKHOUSE USERS TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: module CLICKHOUSE USERS is not available in this version

LOCK TABLES `mysql_servers` READ
----
ok 0

SET SQL_QUOTE_SHOW_CREATE=1
----
ok 0

SHOW VARIABLES LIKE 'gtid\_mode'
----
[Variable_name | Value]

SELECT COUNT(*) FROM INFORMATION_SCHEMA.TABLES WHERE table_schema = 'performance_schema' AND table_name = 'session_variables'
----
[Level | Code | Message]

select @@max_allowed_packet, @@character_set_client, @@license, @@sql_mode, TIMEDIFF(NOW(), UTC_TIMESTAMP())
----
[@@max_allowed_packet | @@character_set_client | @@license | @@sql_mode | TIMEDIFF(NOW(), UTC_TIMESTAMP())]
67108864 | utf8 |  | NO_BACKSLASH_ESCAPES,STRICT_TRANS_TABLES,NO_ENGINE_SUBSTITUTION | 00:00:00

SHOW TABELS
----
error 1045 28000: ProxySQL Admin Error: near "SHOW": syntax error; the nearest command is SHOW TABLES

PROXYSQL READ ONLY
----
error 1045 28000: ProxySQL Admin Error: near "PROXYSQL": syntax error; the nearest command is PROXYSQL READONLY

CHECKSUM MYSQL SERVER
----
error 1045 28000: ProxySQL Admin Error: near "CHECKSUM": syntax error; the nearest command is CHECKSUM MYSQL SERVERS

SELECT @@version,
  hostname FORM mysql_servers
----
error 1045 28000: ProxySQL Admin Error: near "mysql_servers": syntax error at line 2, column 17

UPDATE disk.mysql_servers SET comment = 'é' WHRE port = 1
----
error 1045 28000: ProxySQL Admin Error: near "WHRE": syntax error at line 1, column 45

MAKE COFFEE
----
error 1045 28000: ProxySQL Admin Error: near "MAKE": syntax error
