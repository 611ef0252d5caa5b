# The sources of discovery: what LOAD refuses.

# mysql_aws_aurora_hostgroups
INSERT INTO mysql_aws_aurora_hostgroups (writer_hostgroup, reader_hostgroup, domain_name) VALUES (1, 2, '.rds.example')
----
ok 1

UPDATE mysql_aws_aurora_hostgroups SET domain_name = 'rds.example'
----
error 1045 28000: ProxySQL Admin Error: CHECK constraint failed: SUBSTR(domain_name,1,1) = '.'

SAVE MYSQL SERVERS TO DISK
----
ok 0: 1 row changed in mysql_aws_aurora_hostgroups

LOAD MYSQL SERVERS TO RUNTIME
----
ok 0: revision 2, 1 row changed in mysql_aws_aurora_hostgroups
warning: mysql_aws_aurora_hostgroups (1): its hostgroups have no servers yet; add them to mysql_servers

SELECT 'disk' AS layer, * FROM disk.mysql_aws_aurora_hostgroups UNION ALL SELECT 'runtime', * FROM runtime_mysql_aws_aurora_hostgroups
----
[layer | writer_hostgroup | reader_hostgroup | active | aurora_port | domain_name | max_lag_ms | check_interval_ms | check_timeout_ms | writer_is_also_reader | new_reader_weight | add_lag_ms | min_lag_ms | lag_num_checks | comment]
disk | 1 | 2 | 1 | 3306 | .rds.example | 600000 | 1000 | 800 | 0 | 1 | 30 | 30 | 1 | NULL
runtime | 1 | 2 | 1 | 3306 | .rds.example | 600000 | 1000 | 800 | 0 | 1 | 30 | 30 | 1 | NULL

SELECT writer_hostgroup, kind FROM failover_state
----
[writer_hostgroup | kind]
1 | replication

# The same pair may also be a row of mysql_replication_hostgroups, but no other pair may overlap.
INSERT INTO mysql_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (1, 3)
----
ok 1

LOAD MYSQL SERVERS TO RUNTIME
----
error …mysql_aws_aurora_hostgroups (1): hostgroup 1 also belongs to mysql_replication_hostgroups (1); change or delete one of the two rows

REPLACE INTO mysql_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (1, 2), (10, 20)
----
ok 2

LOAD MYSQL SERVERS TO RUNTIME
----
ok 0: revision 3, 2 rows changed in mysql_replication_hostgroups
warning: mysql_aws_aurora_hostgroups (1): its hostgroups have no servers yet…
warning: mysql_replication_hostgroups (10): its hostgroups have no servers yet…

# discovery_sources
INSERT INTO discovery_sources (protocol, hostgroup_id, name, port) VALUES ('mysql', 20, 'db:3306', 3306)
----
ok 1

LOAD DISCOVERY TO RUNTIME
----
error …discovery_sources (mysql, 20, db:3306, 3306): name is no DNS name…

UPDATE discovery_sources SET name = 'db.test', kind = 'aurora'
----
ok 1

LOAD DISCOVERY TO RUNTIME
----
error …name must be what follows an instance's name in its endpoint…

UPDATE discovery_sources SET kind = 'dns'
----
ok 1

LOAD DISCOVERY TO RUNTIME
----
ok 0: revision 4, 1 row changed in discovery_sources

# A managed domain has no discovery, whichever module is loaded last.
INSERT INTO failover_domains (protocol, writer_hostgroup, executor) VALUES ('mysql', 1, 'managed')
----
ok 1

LOAD FAILOVER TO RUNTIME
----
error …failover_domains (mysql, 1): executor = 'managed' allows no discovery, but servers of hostgroup 2 are discovered from .rds.example…

UPDATE failover_domains SET writer_hostgroup = 10
----
ok 1

LOAD FAILOVER TO RUNTIME
----
error …failover_domains (mysql, 10): executor = 'managed' allows no discovery, but servers of hostgroup 20 are discovered from db.test…

UPDATE discovery_sources SET hostgroup_id = 30
----
ok 1

LOAD ALL TO RUNTIME
----
ok 0: revision 5…
warning: …
warning: …
warning: mysql hostgroup 10: nothing is protected or promoted until mysql-executor_username is set. …
warning: hostgroup 10 has fewer than three servers in service, …

UPDATE mysql_replication_hostgroups SET reader_hostgroup = 30 WHERE writer_hostgroup = 10
----
ok 1

LOAD MYSQL SERVERS TO RUNTIME
----
error …executor = 'managed' allows no discovery, but servers of hostgroup 30…

UPDATE discovery_sources SET hostgroup_id = 10
----
ok 1

LOAD DISCOVERY TO RUNTIME
----
error …executor = 'managed' allows no discovery, but servers of hostgroup 10…
