# Looking before a LOAD.

INSERT INTO mysql_servers (hostgroup_id, hostname, weight) VALUES (1, 'a', 1), (1, 'b', 5)
----
ok 2

INSERT INTO mysql_users (username, password) VALUES ('ann', 'hunter2')
----
ok 1

SHOW CONFIG DIFF
----
[module | table | op | key | column | old | new]
mysql_servers | mysql_servers | + | (1, 'a', 3306) | NULL | NULL | NULL
mysql_servers | mysql_servers | + | (1, 'b', 3306) | weight | NULL | 5
mysql_users | mysql_users | + | ('ann', 1) | password | NULL | ********

LOAD ALL TO RUNTIME IF REVISION 1 WAIT ALL 500 COMMENT 'first'
----
ok 0: revision 2, 2 rows changed in mysql_servers, 1 row changed in mysql_users, live on all nodes
warning: mysql_users (ann) has default_hostgroup 0, which has no servers. …

SHOW CONFIG DIFF AGAINST RUNTIME
----
[module | table | op | key | column | old | new]

show config diff for mysql users against disk
----
[module | table | op | key | column | old | new]
mysql_users | mysql_users | + | ('ann', 1) | password | NULL | ********

UPDATE mysql_users SET password = 'hunter3'
----
ok 1

SET mysql-monitor_password = 'hunter4'
----
ok 1

DELETE FROM mysql_servers WHERE hostname = 'b'
----
ok 1

LOAD ALL TO RUNTIME
----
ok 0: revision 3, …
warning: mysql_users (ann) has default_hostgroup 0, which has no servers. …

# Looking back.

SHOW CONFIG REVISION 3
----
[module | table | op | key | column | old | new]
mysql_servers | mysql_servers | - | (1, 'b', 3306) | weight | 5 | NULL
mysql_users | mysql_users | ~ | ('ann', 1) | password | ******** | ********
mysql_variables | global_variables | ~ | ('mysql-monitor_password') | variable_value | ******** | ********

SHOW CONFIG HISTORY FOR mysql_users
----
[revision | time | user | client_addr | node_id | channel | modules | statement | comment | result | log_index | hash]
3 | 20… | admin | 127.0.0.1 | 1 | mysql | MYSQL SERVERS,MYSQL USERS,MYSQL VARIABLES | LOAD ALL TO RUNTIME |  | revision 3, …
2 | 20… | admin | 127.0.0.1 | 1 | mysql | MYSQL SERVERS,MYSQL USERS | LOAD ALL TO RUNTIME IF REVISION 1 | first | revision 2, …

UPDATE mysql_servers SET weight = 9
----
ok 1

SHOW CONFIG
----
[module | revision | rows_not_loaded | rows_not_saved | edited_by | memory_index | runtime_index | disk_index]
mysql_servers | 3 | 1 | 1 | admin@127.0.0.1 | …
mysql_users | …
mysql_query_rules | …
mysql_variables | …
pgsql_servers | …
pgsql_users | …
pgsql_query_rules | …
pgsql_variables | …
admin_variables | …
failover | …
failover_variables | …
mysql_firewall | …
pgsql_firewall | …
workload | …
proxysql_servers | …
scheduler | …
restapi | …
coredump | …
mcp_profiles | …
mcp_users | …
mcp_query_rules | …
mcp_variables | …
genai_variables | …
rag | …
discovery | …

SHOW CONFIG DIFF FOR MYSQL SERVERS AGAINST REVISION 2
----
[module | table | op | key | column | old | new]
mysql_servers | mysql_servers | ~ | (1, 'a', 3306) | weight | 1 | 9
mysql_servers | mysql_servers | - | (1, 'b', 3306) | weight | 5 | NULL

SHOW CONFIG REVISION 4
----
error 1045 28000: ProxySQL Admin Error: revision 4 is not in the history, which reaches from 1 to 3

SHOW CONFIG DIFF FOR MYSQL SERVER
----
error 1045 28000: ProxySQL Admin Error: expected SHOW CONFIG, SHOW CONFIG DIFF [FOR module] …

SHOW CONFIG PROGRESS
----
[user | client_addr | statement | elapsed_ms | phase | parts_done | parts]

# Going back.

ROLLBACK CONFIG TO 2 FOR MYSQL SERVERS DRY RUN
----
[module | table | op | key | column | old | new]
mysql_servers | mysql_servers | + | (1, 'b', 3306) | weight | NULL | 5
warning: the rollback discards staged rows of mysql_servers that were not loaded: 1
warning: mysql_users (ann) has default_hostgroup 0, which has no servers. …

ROLLBACK CONFIG TO 2 IF REVISION 2
----
error 1213 40001: revision conflict: configuration is at 3, expected 2, changed by admin@127.0.0.1 on node 1

ROLLBACK CONFIG TO 2 FOR MYSQL SERVERS COMMENT 'b is back'
----
ok 0: revision 4, 1 row changed in mysql_servers
warning: the rollback discards staged rows of mysql_servers that were not loaded: 1
warning: mysql_users (ann) has default_hostgroup 0, which has no servers. …

ROLLBACK CONFIG TO 2
----
ok 0: revision 5, 1 row changed in mysql_users, 1 row changed in global_variables
warning: mysql_users (ann) has default_hostgroup 0, which has no servers. …

SHOW CONFIG DIFF AGAINST REVISION 2
----
[module | table | op | key | column | old | new]

SELECT DISTINCT password FROM runtime_mysql_users
----
[password]
hunter2

ROLLBACK CONFIG TO 2
----
ok 0: revision 5 unchanged, 0 rows changed

SHOW CONFIG HISTORY FOR MYSQL SERVERS LIMIT 1
----
[revision | …]
4 | … | MYSQL SERVERS | ROLLBACK CONFIG TO 2 FOR MYSQL SERVERS | b is back | …

ROLLBACK CONFIG TO 1
----
error 1045 28000: ProxySQL Admin Error: LOAD MYSQL SERVERS TO RUNTIME would remove all 2 rows of mysql_servers; add FORCE to confirm

ROLLBACK CONFIG TO 1 FOR MYSQL SERVERS FORCE
----
ok 0: revision 6, 2 rows changed in mysql_servers

ROLLBACK CONFIG
----
error 1045 28000: ProxySQL Admin Error: expected ROLLBACK CONFIG TO n …

# A tool that cannot say FORCE.

SET admin-admin_credentials = 'admin:hunter5;ansible:hunter6'
----
ok 1

SET admin-force_empty_load = 'puppet, ansible'
----
ok 1

LOAD ADMIN VARIABLES TO RUNTIME
----
ok 0: revision 7, …

DELETE FROM mysql_users
----
ok 1

LOAD MYSQL USERS TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD MYSQL USERS TO RUNTIME would remove all 1 rows of mysql_users; add FORCE to confirm

@ansible LOAD MYSQL USERS TO RUNTIME
----
ok 0: revision 8, 1 row changed in mysql_users

# The audit.

SELECT event, client_addr, node_id, channel, statement, comment, revision FROM admin_audit WHERE username = 'ansible' ORDER BY event
----
[event | client_addr | node_id | channel | statement | comment | revision]
change | 127.0.0.1 | 1 | mysql | LOAD MYSQL USERS TO RUNTIME FORCE | [admin-force_empty_load] | 8
login | 127.0.0.1 | 1 | mysql |  |  | NULL

UPDATE mysql_users SET password = hunter7
----
error 1045 28000: ProxySQL Admin Error: no such column…

PROXYSQL FLUSH LOGS
----
ok 0

SELECT event, statement, result FROM admin_audit WHERE statement LIKE 'UPDATE mysql_users%' OR event = 'command' ORDER BY event
----
[event | statement | result]
change | UPDATE mysql_users SET password = '***' | mysql_users ~('ann', 1)
command | PROXYSQL FLUSH LOGS |
error | UPDATE mysql_users ... | 1045

SELECT count(*) AS leaks FROM admin_audit WHERE statement || result || comment LIKE '%hunter%'
----
[leaks]
0

@stats SELECT * FROM admin_audit
----
error 1045 28000: ProxySQL Admin Error: no such table: admin_audit…

@stats SHOW CONFIG HISTORY
----
error 1045 28000: …

@stats ROLLBACK CONFIG TO 2
----
error 1045 28000: …

# A rollback writes MEMORY.

PROXYSQL READONLY
----
ok …

ROLLBACK CONFIG TO 2
----
error …read…only…
