# What statements on *_hostgroup_attributes warn of, and what LOAD refuses.

UPDATE mysql_hostgroup_attributes SET init_connect = 'DO 1' WHERE hostgroup_id = 30
----
ok 0
warning: no row of mysql_hostgroup_attributes was changed: a hostgroup has none until you INSERT one

INSERT OR REPLACE INTO mysql_hostgroup_attributes (hostgroup_id, init_connect, multiplex, comment) VALUES (30, 'DO 1', 0, 'a')
----
ok 1

INSERT OR REPLACE INTO mysql_hostgroup_attributes (hostgroup_id, hostgroup_settings, comment) VALUES (30, '{"default_query_timeout": 5}', 'b')
----
ok 1
warning: mysql_hostgroup_attributes (30): REPLACE has set init_connect, multiplex back to the default; UPDATE changes single columns

LOAD MYSQL SERVERS TO RUNTIME
----
error …mysql_hostgroup_attributes (30): hostgroup_settings key default_query_timeout must be an integer from 1000 to 1728000000

UPDATE mysql_hostgroup_attributes SET hostgroup_settings = '', servers_defaults = '{"wieght": 1}', ignore_session_variables = '["sql_mode"]'
----
ok 1

LOAD MYSQL SERVERS TO RUNTIME
----
ok …
warning: mysql_hostgroup_attributes (30): servers_defaults key wieght is unknown and has no effect
warning: mysql_hostgroup_attributes (30): ignore_session_variables has no effect on `sql_mode`…

SELECT hostgroup_id, comment FROM runtime_mysql_hostgroup_attributes
----
[hostgroup_id | comment]
30 | b

UPDATE mysql_hostgroup_attributes SET init_connect = 'CREATE TEMPORARY TABLE demo.t (a INT)'
----
ok 1

LOAD MYSQL SERVERS TO RUNTIME
----
error …init_connect must not create temporary objects: clients would share them

UPDATE mysql_hostgroup_attributes SET init_connect = 'SET sql_mode = no_backslash_escapes'
----
ok 1

LOAD MYSQL SERVERS TO RUNTIME
----
error …init_connect must not change how quotes are read…

INSERT INTO pgsql_hostgroup_attributes (hostgroup_id, init_connect) VALUES (1, 'SET standard_conforming_strings = off')
----
ok 1

LOAD PGSQL SERVERS TO RUNTIME
----
error …pgsql_hostgroup_attributes (1): init_connect may only set parameters to constants…

SET mysql-server_version_by_interface = '6033=8.4.0'
----
ok 1

LOAD MYSQL VARIABLES TO RUNTIME
----
error …must be JSON such as…
