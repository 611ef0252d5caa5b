# The tables of fast routing; node/tests/cluster/config_tools shows them in force.

# mysql_query_rules_fast_routing
INSERT INTO mysql_query_rules_fast_routing (username, schemaname, destination_hostgroup, comment) VALUES ('app', 'shop', 5, '')
----
ok 1

UPDATE mysql_query_rules_fast_routing SET destination_hostgroup = -1
----
error 1045 28000: ProxySQL Admin Error: CHECK constraint failed: destination_hostgroup >= 0

SAVE MYSQL QUERY RULES TO DISK
----
ok 0: 1 row changed in mysql_query_rules_fast_routing

LOAD MYSQL QUERY RULES TO RUNTIME
----
ok 0: revision 2, 1 row changed in mysql_query_rules_fast_routing

SELECT 'disk' AS layer, * FROM disk.mysql_query_rules_fast_routing UNION ALL SELECT 'runtime', * FROM runtime_mysql_query_rules_fast_routing
----
[layer | username | schemaname | flagIN | destination_hostgroup | comment]
disk | app | shop | 0 | 5 | 
runtime | app | shop | 0 | 5 |

UPDATE mysql_query_rules_fast_routing SET flagIN = -1
----
ok 1

LOAD MYSQL QUERY RULES TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD MYSQL QUERY RULES TO RUNTIME refused: mysql_query_rules_fast_routing (app, shop, -1): flagIN is no number in range

# pgsql_query_rules_fast_routing
INSERT INTO pgsql_query_rules_fast_routing (username, database, destination_hostgroup, comment) VALUES ('app', 'shop', 5, '')
----
ok 1

UPDATE pgsql_query_rules_fast_routing SET destination_hostgroup = -1
----
error 1045 28000: ProxySQL Admin Error: CHECK constraint failed: destination_hostgroup >= 0

SAVE PGSQL QUERY RULES TO DISK
----
ok 0: 1 row changed in pgsql_query_rules_fast_routing

LOAD PGSQL QUERY RULES TO RUNTIME
----
ok 0: revision 3, 1 row changed in pgsql_query_rules_fast_routing

SELECT 'disk' AS layer, * FROM disk.pgsql_query_rules_fast_routing UNION ALL SELECT 'runtime', * FROM runtime_pgsql_query_rules_fast_routing
----
[layer | username | database | flagIN | destination_hostgroup | comment]
disk | app | shop | 0 | 5 | 
runtime | app | shop | 0 | 5 |

UPDATE pgsql_query_rules_fast_routing SET flagIN = -1
----
ok 1

LOAD PGSQL QUERY RULES TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD PGSQL QUERY RULES TO RUNTIME refused: pgsql_query_rules_fast_routing (app, shop, -1): flagIN is no number in range
