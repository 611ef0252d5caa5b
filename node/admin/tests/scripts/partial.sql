# admin-load_partial: invalid rows are left out of a LOAD and stay staged.

INSERT INTO mysql_query_rules (rule_id, active, match_digest) VALUES (1, 1, '^a'), (2, 1, '^b'), (3, 1, '^c')
----
ok 3

LOAD MYSQL QUERY RULES TO RUNTIME
----
ok 0: revision 2, 3 rows changed in mysql_query_rules

REPLACE INTO mysql_query_rules (rule_id, active, match_digest) VALUES (1, 1, '('), (4, 1, '^d'), (5, 1, '['), (6, 1, '^f')
----
ok 4

DELETE FROM mysql_query_rules WHERE rule_id = 3
----
ok 1

LOAD MYSQL QUERY RULES TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD MYSQL QUERY RULES TO RUNTIME refused: …

SET admin-load_partial = true
----
ok 1

LOAD ADMIN VARIABLES TO RUNTIME
----
ok 0: revision 3, 1 row changed in global_variables

LOAD MYSQL QUERY RULES TO RUNTIME IF REVISION 1
----
error 1213 40001: revision conflict…

LOAD MYSQL QUERY RULES TO RUNTIME COMMENT 'lenient'
----
ok 0: revision 4, 3 rows changed in mysql_query_rules
warning: skipped because of admin-load_partial: mysql_query_rules rule_id 1, column match_digest…
warning: skipped because of admin-load_partial: mysql_query_rules rule_id 5, column match_digest…

SELECT rule_id, staged.match_digest, live.match_digest FROM mysql_query_rules staged FULL JOIN runtime_mysql_query_rules live USING (rule_id)
----
[rule_id | match_digest | match_digest]
1 | ( | ^a
2 | ^b | ^b
4 | ^d | ^d
5 | [ | NULL
6 | ^f | ^f

# Variables, and all modules at once.

UPDATE global_variables SET variable_value = iif(variable_name LIKE 'mysql%', 'many', 77) WHERE variable_name LIKE '%sql-max_connections'
----
ok 2

LOAD ALL TO RUNTIME
----
ok 0: revision 5, 1 row changed in global_variables
warning: skipped because of admin-load_partial: mysql_query_rules rule_id 1, column match_digest…
warning: skipped because of admin-load_partial: mysql_query_rules rule_id 5, column match_digest…
warning: skipped because of admin-load_partial: global_variables ('mysql-max_connections')…

SELECT variable_value FROM runtime_global_variables WHERE variable_name LIKE '%sql-max_connections'
----
[variable_value]
10000
77

# What would protect is never skipped.

INSERT INTO mysql_servers_ssl_params (hostname, tls_version) VALUES ('db1', 'TLSv1.1')
----
ok 1

LOAD MYSQL SERVERS TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD MYSQL SERVERS TO RUNTIME refused: mysql_servers_ssl_params (db1, 3306, …

INSERT INTO pgsql_query_rules (rule_id, active, digest) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 33) SELECT i, 1, 'x' FROM n
----
ok 33

LOAD PGSQL QUERY RULES TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD PGSQL QUERY RULES TO RUNTIME refused: more than 32 rows are invalid, among them …
