# Writes that read this node's statistics.

INSERT INTO mysql_query_rules (rule_id, digest, comment) SELECT 1, 'a', 'first' UNION SELECT 2, 'b', 'second'
----
ok 2

INSERT INTO mysql_query_rules (active, digest) SELECT 1, digest FROM stats.stats_mysql_query_digest
----
ok 0

INSERT INTO mysql_query_rules (rule_id, digest, cache_ttl, comment) SELECT 3 + count(*), '["0x1"]', NULL, 'it''s a \ and "é"' FROM history_mysql_query_digest;
----
ok 1

INSERT INTO mysql_query_rules (rule_id, comment) SELECT 1, Variable_Name FROM stats_mysql_global WHERE Variable_Name REGEXP '^Questions$' ON CONFLICT DO UPDATE SET comment = excluded.comment
----
ok 1

WITH seen AS (SELECT count(*) AS pings FROM monitor.mysql_server_ping_log) INSERT INTO mysql_query_rules (rule_id) SELECT 4 + pings FROM seen
----
ok 1

UPDATE mysql_query_rules SET cache_ttl = 10 + (SELECT count(*) FROM stats_mysql_query_digest) WHERE rule_id IN (SELECT 2 FROM stats_mysql_global)
----
ok 1

DELETE FROM mysql_query_rules WHERE rule_id IN (SELECT 4 FROM stats_mysql_global)
----
ok 1

# The SELECT sees the transaction's own rows.

BEGIN
----
ok 0

INSERT INTO mysql_query_rules (rule_id) VALUES (10)
----
ok 1

INSERT INTO mysql_query_rules (rule_id) SELECT max(rule_id) + 1 FROM mysql_query_rules, stats_mysql_global
----
ok 1

COMMIT
----
ok …

SELECT rule_id, digest, cache_ttl, comment FROM mysql_query_rules ORDER BY rule_id
----
[rule_id | digest | cache_ttl | comment]
1 | a | NULL | Questions
2 | b | 10 | second
3 | ["0x1"] | NULL | it's a \ and "é"
10 | NULL | NULL | NULL
11 | NULL | NULL | NULL

DELETE FROM mysql_query_rules WHERE NOT EXISTS (SELECT 1 FROM stats_mysql_query_digest AS seen WHERE seen.digest = mysql_query_rules.digest)
----
error 1045 28000: ProxySQL Admin Error: no such column: …

UPDATE mysql_query_rules SET comment = hits FROM stats_mysql_query_rules
----
error 1045 28000: …can read it only in a SELECT or subquery…
