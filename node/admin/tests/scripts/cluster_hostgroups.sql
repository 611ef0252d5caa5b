# Hostgroups of Galera, Group Replication and PostgreSQL pairs.

# mysql_galera_hostgroups
INSERT INTO mysql_galera_hostgroups (writer_hostgroup, backup_writer_hostgroup, reader_hostgroup, offline_hostgroup) VALUES (1, 2, 3, 4)
----
ok 1

UPDATE mysql_galera_hostgroups SET writer_is_also_reader = 3
----
error 1045 28000: ProxySQL Admin Error: CHECK constraint failed: writer_is_also_reader IN (0,1,2)

SAVE MYSQL SERVERS TO DISK
----
ok 0: 1 row changed in mysql_galera_hostgroups

LOAD MYSQL SERVERS TO RUNTIME
----
ok 0: revision 2, 1 row changed in mysql_galera_hostgroups
warning: mysql_galera_hostgroups (1): its hostgroups have no servers yet; add them to mysql_servers

SELECT 'disk' AS layer, * FROM disk.mysql_galera_hostgroups UNION ALL SELECT 'runtime', * FROM runtime_mysql_galera_hostgroups
----
[layer | writer_hostgroup | backup_writer_hostgroup | reader_hostgroup | offline_hostgroup | active | max_writers | writer_is_also_reader | max_transactions_behind | comment]
disk | 1 | 2 | 3 | 4 | 1 | 1 | 0 | 0 | NULL
runtime | 1 | 2 | 3 | 4 | 1 | 1 | 0 | 0 | NULL

# mysql_group_replication_hostgroups
INSERT INTO mysql_group_replication_hostgroups (writer_hostgroup, backup_writer_hostgroup, reader_hostgroup, offline_hostgroup) VALUES (5, 6, 7, 8)
----
ok 1

UPDATE mysql_group_replication_hostgroups SET max_writers = -1
----
error 1045 28000: ProxySQL Admin Error: CHECK constraint failed: max_writers >= 0

SAVE MYSQL SERVERS TO DISK
----
ok 0: 1 row changed in mysql_group_replication_hostgroups

LOAD MYSQL SERVERS TO RUNTIME
----
ok 0: revision 3, 1 row changed in mysql_group_replication_hostgroups
warning: mysql_galera_hostgroups (1): its hostgroups have no servers yet; add them to mysql_servers
warning: mysql_group_replication_hostgroups (5): its hostgroups have no servers yet; add them to mysql_servers

SELECT 'disk' AS layer, * FROM disk.mysql_group_replication_hostgroups UNION ALL SELECT 'runtime', * FROM runtime_mysql_group_replication_hostgroups
----
[layer | writer_hostgroup | backup_writer_hostgroup | reader_hostgroup | offline_hostgroup | active | max_writers | writer_is_also_reader | max_transactions_behind | comment]
disk | 5 | 6 | 7 | 8 | 1 | 1 | 0 | 0 | NULL
runtime | 5 | 6 | 7 | 8 | 1 | 1 | 0 | 0 | NULL

# pgsql_servers
INSERT INTO pgsql_servers (hostname) VALUES ('pg1')
----
ok 1

UPDATE pgsql_servers SET weight = -1
----
error 1045 28000: ProxySQL Admin Error: CHECK constraint failed: weight >= 0 AND weight <=10000000

SAVE PGSQL SERVERS TO DISK
----
ok 0: 1 row changed in pgsql_servers

LOAD PGSQL SERVERS TO RUNTIME
----
ok 0: revision 4, 1 row changed in pgsql_servers

SELECT 'disk' AS layer, * FROM disk.pgsql_servers UNION ALL SELECT 'runtime', * FROM runtime_pgsql_servers
----
[layer | hostgroup_id | hostname | port | status | weight | compression | max_connections | max_replication_lag | use_ssl | max_latency_ms | comment]
disk | 0 | pg1 | 5432 | ONLINE | 1 | 0 | 1000 | 0 | 0 | 0 | 
runtime | 0 | pg1 | 5432 | ONLINE | 1 | 0 | 1000 | 0 | 0 | 0 |

# pgsql_replication_hostgroups
INSERT INTO pgsql_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (0, 1)
----
ok 1

UPDATE pgsql_replication_hostgroups SET check_type = 'super_read_only'
----
error 1045 28000: ProxySQL Admin Error: CHECK constraint failed: LOWER(check_type) IN ('read_only')

SAVE PGSQL SERVERS TO DISK
----
ok 0: 1 row changed in pgsql_replication_hostgroups

LOAD PGSQL SERVERS TO RUNTIME
----
ok 0: revision 5, 1 row changed in pgsql_replication_hostgroups

SELECT 'disk' AS layer, * FROM disk.pgsql_replication_hostgroups UNION ALL SELECT 'runtime', * FROM runtime_pgsql_replication_hostgroups
----
[layer | writer_hostgroup | reader_hostgroup | check_type | comment]
disk | 0 | 1 | read_only | 
runtime | 0 | 1 | read_only |
