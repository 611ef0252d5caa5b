# Tables of protections that are not built: LOAD is refused while they have rows.

# mysql_servers_ssl_params
INSERT INTO mysql_servers_ssl_params (hostname, ssl_ca) VALUES ('db1', '/ca.pem')
----
ok 1

UPDATE mysql_servers_ssl_params SET port = 65536
----
error 1045 28000: ProxySQL Admin Error: CHECK constraint failed: port >= 0 AND port <= 65535

SAVE MYSQL SERVERS TO DISK
----
ok 0: 1 row changed in mysql_servers_ssl_params

LOAD MYSQL SERVERS TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD MYSQL SERVERS TO RUNTIME refused: the rows of mysql_servers_ssl_params would protect nothing in this version: TLS is set for all servers together, by mysql-ssl_p2s_* and pgsql-ssl_p2s_*. Delete them to load the rest

SELECT 'disk' AS layer, * FROM disk.mysql_servers_ssl_params UNION ALL SELECT 'runtime', * FROM runtime_mysql_servers_ssl_params
----
[layer | hostname | port | username | ssl_ca | ssl_cert | ssl_key | ssl_capath | ssl_crl | ssl_crlpath | ssl_cipher | tls_version | comment]
disk | db1 | 3306 |  | /ca.pem |  |  |  |  |  |  |  |

DELETE FROM mysql_servers_ssl_params
----
ok 1

LOAD MYSQL SERVERS TO RUNTIME
----
ok 0: revision 1 unchanged, 0 rows changed

# pgsql_servers_ssl_params
INSERT INTO pgsql_servers_ssl_params (hostname, ssl_ca) VALUES ('db1', '/ca.pem')
----
ok 1

UPDATE pgsql_servers_ssl_params SET port = 65536
----
error 1045 28000: ProxySQL Admin Error: CHECK constraint failed: port >= 0 AND port <= 65535

SAVE PGSQL SERVERS TO DISK
----
ok 0: 1 row changed in pgsql_servers_ssl_params

LOAD PGSQL SERVERS TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD PGSQL SERVERS TO RUNTIME refused: the rows of pgsql_servers_ssl_params would protect nothing in this version: TLS is set for all servers together, by mysql-ssl_p2s_* and pgsql-ssl_p2s_*. Delete them to load the rest

SELECT 'disk' AS layer, * FROM disk.pgsql_servers_ssl_params UNION ALL SELECT 'runtime', * FROM runtime_pgsql_servers_ssl_params
----
[layer | hostname | port | username | ssl_ca | ssl_cert | ssl_key | ssl_capath | ssl_crl | ssl_crlpath | ssl_cipher | ssl_protocol_version_range | comment]
disk | db1 | 5432 |  | /ca.pem |  |  |  |  |  |  |  |

DELETE FROM pgsql_servers_ssl_params
----
ok 1

LOAD PGSQL SERVERS TO RUNTIME
----
ok 0: revision 1 unchanged, 0 rows changed
