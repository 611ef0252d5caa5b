# A transaction sees its own writes, nobody else does, and all its LOADs are one revision.

BEGIN
----
ok 0

INSERT INTO mysql_servers (hostgroup_id, hostname) VALUES (1, 'a'), (1, 'b')
----
ok 2

INSERT INTO mysql_servers (hostgroup_id, hostname) VALUES (1, 'c'), (1, 'a')
----
error 1045 28000: ProxySQL Admin Error: UNIQUE constraint failed: …

LOAD MYSQL SERVERS TO RUNTIME
----
ok 0: at COMMIT: 2 rows changed in mysql_servers

SET mysql-max_connections = -5
----
ok 1

LOAD MYSQL VARIABLES TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD MYSQL VARIABLES TO RUNTIME refused: …mysql-max_connections…

SET mysql-max_connections = 77
----
ok 1

LOAD MYSQL VARIABLES TO RUNTIME IF REVISION 1
----
ok 0: at COMMIT: 1 row changed in global_variables

SAVE MYSQL SERVERS TO DISK
----
ok 0: at COMMIT: 2 rows changed in mysql_servers

SELECT count(*) AS staged, (SELECT count(*) FROM disk.mysql_servers) AS saved FROM mysql_servers
----
[staged | saved]
2 | 2

@admin2 SELECT count(*) AS staged, (SELECT count(*) FROM runtime_mysql_servers) AS live FROM mysql_servers
----
[staged | live]
0 | 0

SET NODE 1 mysql-max_connections = 5
----
error 1045 28000: ProxySQL Admin Error: this command cannot be part of a transaction: COMMIT or ROLLBACK first

ROLLBACK TO SAVEPOINT x
----
error 1045 28000: ProxySQL Admin Error: savepoints are not available…

ROLLBACK CONFIG TO 1
----
error 1045 28000: ProxySQL Admin Error: this command is a transaction by itself…

COMMIT
----
ok 0: revision 2, 2 rows changed in mysql_servers, 1 row changed in global_variables

@admin2 SELECT count(*) AS live, (SELECT count(*) FROM disk.mysql_servers) AS saved FROM runtime_mysql_servers
----
[live | saved]
2 | 2

# ROLLBACK undoes it. SET autocommit=0 opens none.

START TRANSACTION
----
ok 0

DELETE FROM mysql_servers
----
ok 2

LOAD MYSQL SERVERS TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD MYSQL SERVERS TO RUNTIME would remove all 2 rows of mysql_servers; add FORCE to confirm

ROLLBACK
----
ok 0

SET autocommit=0
----
ok 0

UPDATE mysql_servers SET weight = 2 WHERE hostname = 'a'
----
ok 1

ROLLBACK
----
ok 0

@admin3 SELECT hostname, weight FROM mysql_servers
----
[hostname | weight]
a | 2
b | 1

# admin2 read the table before that UPDATE, and before its own BEGIN.

@admin2 BEGIN
----
ok 0

@admin2 UPDATE mysql_servers SET comment = 'mine' WHERE hostname = 'a'
----
ok 1

@admin2 COMMIT
----
error 1213 40001: row (1, 'a', 3306) of mysql_servers was changed by admin@127.0.0.1 on node 1 at index …, which this connection has not seen; read mysql_servers again and retry

# The runtime table does not show the change before its LOAD, so reading that does not help.

@admin2 SELECT weight FROM runtime_mysql_servers WHERE hostname = 'a'
----
[weight]
1

@admin2 BEGIN
----
ok 0

@admin2 UPDATE mysql_servers SET comment = 'mine' WHERE hostname = 'a'
----
ok 1

@admin2 COMMIT
----
error 1213 40001: row (1, 'a', 3306) of mysql_servers was changed by …

LOAD MYSQL SERVERS TO RUNTIME
----
ok 0: revision 3, 1 row changed in mysql_servers

@admin2 SELECT weight FROM runtime_mysql_servers WHERE hostname = 'a'
----
[weight]
2

# Now it does. A change of another row is no conflict.

@admin2 BEGIN
----
ok 0

@admin2 UPDATE mysql_servers SET comment = 'mine' WHERE hostname = 'a'
----
ok 1

UPDATE mysql_servers SET weight = 3 WHERE hostname = 'b'
----
ok 1

@admin2 COMMIT
----
ok 0

# The PXC handler writes its lock into its own row, and writes the other rows back as it read them.

@admin4 BEGIN
----
ok 0

@admin4 UPDATE mysql_servers SET comment = iif(hostname = 'a', 'lock', comment)
----
ok 2

@admin5 BEGIN
----
ok 0

@admin5 UPDATE mysql_servers SET comment = iif(hostname = 'b', 'lock', comment)
----
ok 2

@admin4 COMMIT
----
ok 0

@admin5 COMMIT
----
error 1213 40001: row (1, 'a', 3306) of mysql_servers was changed by …

SELECT hostname, weight FROM mysql_servers WHERE comment = 'lock'
----
[hostname | weight]
a | 2

# Different rows may still clash in a unique key.

BEGIN
----
ok 0

INSERT INTO mysql_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (1, 9)
----
ok 1

@admin2 INSERT INTO mysql_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (2, 9)
----
ok 1

COMMIT
----
error 1213 40001: the transaction clashes with a change of another connection: UNIQUE constraint failed: …

# The leader checks the LOAD again, with what others have staged meanwhile.

BEGIN
----
ok 0

INSERT INTO mysql_query_rules (active) VALUES (1)
----
ok 1

LOAD MYSQL QUERY RULES TO RUNTIME
----
ok 0: at COMMIT: 1 row changed in mysql_query_rules

@admin2 INSERT INTO mysql_query_rules (rule_id, active, match_digest) VALUES (50, 1, '(')
----
ok 1

COMMIT
----
error 1045 28000: ProxySQL Admin Error: LOAD MYSQL QUERY RULES TO RUNTIME refused: …50…

SELECT rule_id FROM mysql_query_rules
----
[rule_id]
50
