# scheduler, proxysql_servers and the computed tables.

# scheduler
INSERT INTO scheduler (active, interval_ms, filename, arg1) VALUES (0, 1000, '/opt/job', '-v')
----
ok 1

UPDATE scheduler SET interval_ms = 99
----
error 1045 28000: ProxySQL Admin Error: CHECK constraint failed: interval_ms>=100 AND interval_ms<=100000000

SAVE  SCHEDULER TO DISK
----
ok 0: 1 row changed in scheduler

LOAD  SCHEDULER TO RUNTIME
----
ok 0: revision 2, 1 row changed in scheduler

SELECT 'disk' AS layer, * FROM disk.scheduler UNION ALL SELECT 'runtime', * FROM runtime_scheduler
----
[layer | id | active | interval_ms | filename | arg1 | arg2 | arg3 | arg4 | arg5 | comment]
disk | 1 | 0 | 1000 | /opt/job | -v | NULL | NULL | NULL | NULL | 
runtime | 1 | 0 | 1000 | /opt/job | -v | NULL | NULL | NULL | NULL |

# admin port: 127.0.0.1:6032
SELECT * FROM proxysql_servers
----
[hostname | port | weight | comment]
127.0.0.1 | 6032 | 0 |

INSERT INTO proxysql_servers (hostname) VALUES ('other')
----
error 1045 28000: ProxySQL Admin Error: proxysql_servers has one row for each member, and only weight and comment can be updated: use `quorumsql join` and `quorumsql ctl remove` to change the members

DELETE FROM disk.proxysql_servers
----
error 1045 28000: ProxySQL Admin Error: proxysql_servers has one row for each member, and only weight and comment can be updated: use `quorumsql join` and `quorumsql ctl remove` to change the members

UPDATE proxysql_servers SET weight = 1, PORT = 1
----
error 1045 28000: ProxySQL Admin Error: proxysql_servers has one row for each member, and only weight and comment can be updated: use `quorumsql join` and `quorumsql ctl remove` to change the members

UPDATE proxysql_servers SET WEIGHT = 5, comment = 'first'
----
ok 1

LOAD proxysql servers to RUN
----
ok 0: revision 3, 1 row changed in proxysql_servers
warning: proxysql_servers (127.0.0.1, 6032): the admin port of node1 is loopback-only, so tools on other hosts cannot reach it ([listen] admin_mysql)

# admin port: 0.0.0.0:7032
SELECT * FROM runtime_proxysql_servers UNION ALL SELECT * FROM disk.proxysql_servers
----
[hostname | port | weight | comment]
127.0.0.1 | 7032 | 5 | first
127.0.0.1 | 7032 | 0 |

LOAD PROXYSQL SERVERS TO RUNTIME
----
ok 0: revision 3 unchanged, 0 rows changed

SELECT * FROM main.mysql_collations JOIN disk.mysql_collations USING (Id) WHERE Id IN (8, 46)
----
[Id | Collation | Charset | Default | Collation | Charset | Default]
8 | latin1_swedish_ci | latin1 | Yes | latin1_swedish_ci | latin1 | Yes
46 | utf8mb4_bin | utf8mb4 |  | utf8mb4_bin | utf8mb4 |

SELECT variable_name, length(variable_value) FROM disk.global_settings
----
[variable_name | length(variable_value)]
uuid | 36

SELECT name, version, epoch > 0, length(checksum) FROM runtime_checksums_values WHERE name LIKE '%servers%' ORDER BY name
----
[name | version | epoch > 0 | length(checksum)]
mysql_servers | 0 | 0 | 18
mysql_servers_v2 | 0 | 0 | 18
pgsql_servers | 0 | 0 | 18
proxysql_servers | 3 | 1 | 18

@stats SELECT * FROM runtime_checksums_values
----
error 1045 28000: ProxySQL Admin Error: no such table: runtime_checksums_values
