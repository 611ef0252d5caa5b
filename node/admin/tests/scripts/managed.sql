# What LOAD refuses of a managed domain, whichever module it loads. The domains are inactive, so that no server is asked.

UPDATE global_variables SET variable_value = 'false' WHERE variable_name IN ('mysql-monitor_enabled', 'failover-enabled')
----
ok 2

INSERT INTO mysql_galera_hostgroups (writer_hostgroup, backup_writer_hostgroup, reader_hostgroup, offline_hostgroup) VALUES (1, 2, 3, 4)
----
ok 1

INSERT INTO mysql_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (10, 20), (30, 40)
----
ok 2

LOAD ALL TO RUNTIME
----
ok 0: revision 2, …
warning: mysql_galera_hostgroups (1): …
warning: mysql_replication_hostgroups (10): …
warning: mysql_replication_hostgroups (30): …
warning: the monitor is off: …

INSERT INTO failover_domains (protocol, writer_hostgroup, executor) VALUES ('mysql', 1, 'managed')
----
ok 1

LOAD FAILOVER TO RUNTIME
----
error 1045 28000: …failover_domains (mysql, 1): executor = 'managed' is for a primary and its replicas, but the members of mysql_galera_hostgroups (1) need no promotion…

UPDATE failover_domains SET writer_hostgroup = 10, writers = 'many'
----
ok 1

LOAD FAILOVER TO RUNTIME
----
error 1045 28000: …failover_domains (mysql, 10): executor = 'managed' needs a single primary…

UPDATE failover_domains SET writers = NULL, replication_options = 'SOURCE_DELAY = 5'
----
ok 1

LOAD FAILOVER TO RUNTIME
----
error 1045 28000: …failover_domains (mysql, 10): replication_options: …

UPDATE failover_domains SET replication_options = 'SOURCE_SSL = 1'
----
ok 1

LOAD FAILOVER TO RUNTIME
----
ok 0: revision 3, …
warning: mysql hostgroup 10: nothing is protected or promoted until mysql-executor_username is set. …
warning: hostgroup 10 has fewer than three servers in service, …

UPDATE global_variables SET variable_value = 'monitor' WHERE variable_name IN ('mysql-executor_username', 'mysql-executor_password')
----
ok 2

LOAD MYSQL VARIABLES TO RUNTIME
----
ok 0: revision 4, …
warning: the monitor is off: …
warning: mysql-executor_username is also the monitor's or a client's account, …

SHOW CONFIG REVISION 4
----
[module | table | op | key | column | old | new]
mysql_variables | global_variables | ~ | ('mysql-executor_password') | variable_value | … | ********
mysql_variables | global_variables | ~ | ('mysql-executor_username') | variable_value | … | monitor

SET NODE 1 failover-default_writers = 'many'
----
error 1045 28000: …SET NODE refused: failover_domains (mysql, 10): executor = 'managed' needs a single primary…

SET failover-default_writers = 'many'
----
ok 1

LOAD FAILOVER VARIABLES TO RUNTIME
----
error 1045 28000: …LOAD FAILOVER VARIABLES TO RUNTIME refused: failover_domains (mysql, 10): executor = 'managed' needs a single primary…

INSERT INTO mysql_servers (hostgroup_id, hostname) VALUES (20, 'a'), (40, 'a')
----
ok 2

LOAD MYSQL SERVERS TO RUNTIME
----
error 1045 28000: …failover_domains (mysql, 10): a:3306 is also in mysql_replication_hostgroups (30)…

UPDATE mysql_replication_hostgroups SET writer_hostgroup = 11 WHERE writer_hostgroup = 10
----
ok 1

UPDATE mysql_galera_hostgroups SET writer_hostgroup = 10
----
ok 1

LOAD MYSQL SERVERS TO RUNTIME
----
error 1045 28000: …failover_domains (mysql, 10): executor = 'managed' is for a primary and its replicas…

@stats FAILOVER PREPARE HOSTGROUP 10
----
error 1227 42000: Access denied: FAILOVER needs an admin account; this one may use SHOW FAILOVER
