# Commands that load one row and leave the others staged: LOAD MYSQL USER, PROXYSQL READONLY.

INSERT INTO mysql_users (username) VALUES ('App-1'), ('other')
----
ok 2

load mysql  user App-1 to runtime
----
ok 0: revision 2, 1 row changed in mysql_users

SELECT DISTINCT username FROM runtime_mysql_users
----
[username]
App-1

LOAD MYSQL USER a.b TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: Invalid name a.b

LOAD MYSQL USER TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: near "LOAD": syntax error; the nearest command is LOAD MYSQL USERS TO RUNTIME

SET admin-edit_conflicts = 'off'
----
ok 1

PROXYSQL READONLY
----
ok 0: revision 3, 1 row changed in global_variables

SELECT @@global.read_only, variable_value FROM runtime_global_variables WHERE variable_name = 'admin-edit_conflicts'
----
[@@global.read_only | variable_value]
1 | warn

SHOW GLOBAL VARIABLES LIKE 'read_only'
----
[Variable_name | Value]
read_only | ON

@admin2 DELETE FROM mysql_users
----
error 1045 28000: ProxySQL Admin Error: attempt to write a readonly database: admin-read_only is set; PROXYSQL READWRITE clears it

SET admin-read_only = false
----
error 1045 28000: ProxySQL Admin Error: attempt to write a readonly database: admin-read_only is set; PROXYSQL READWRITE clears it

LOAD MYSQL USERS TO RUNTIME
----
ok 0: revision 4, 1 row changed in mysql_users

@stats PROXYSQL READWRITE
----
error 1045 28000: ProxySQL Admin Error: near "PROXYSQL": syntax error

proxysql readwrite
----
ok 0: revision 5, 1 row changed in global_variables

@admin2 DELETE FROM mysql_users
----
ok 2

LOAD MYSQL USER other TO RUNTIME
----
ok 0: revision 6, 1 row changed in mysql_users
warning: row ('other', 1) of mysql_users was changed by admin@127.0.0.1 on node 1 at index …, after index … which this connection has seen

SELECT DISTINCT username FROM runtime_mysql_users
----
[username]
App-1

# READWRITE holds for a node with an override, too.

SET NODE 1 admin-read_only = true
----
ok 1

PROXYSQL READWRITE
----
ok …

SELECT @@global.read_only, count(*) FROM node_overrides
----
[@@global.read_only | count(*)]
0 | 0

# READONLY stops the changes of a transaction that is open already, but no LOAD.

@admin2 BEGIN
----
ok 0

@admin2 INSERT INTO mysql_servers (hostname) VALUES ('late')
----
ok 1

PROXYSQL READONLY
----
ok …

@admin2 COMMIT
----
error 1045 28000: ProxySQL Admin Error: attempt to write a readonly database: admin-read_only is set; PROXYSQL READWRITE clears it

@admin2 SELECT count(*) FROM mysql_servers
----
[count(*)]
0

@admin2 BEGIN
----
ok 0

@admin2 LOAD MYSQL SERVERS TO RUNTIME
----
ok …

@admin2 COMMIT
----
ok …
