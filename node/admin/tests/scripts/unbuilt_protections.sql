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

# mysql_firewall_whitelist_users
INSERT INTO mysql_firewall_whitelist_users (username, client_address, comment) VALUES ('app', '', '')
----
ok 1

UPDATE mysql_firewall_whitelist_users SET mode = 'ON'
----
error 1045 28000: ProxySQL Admin Error: CHECK constraint failed: mode IN ('OFF','DETECTING','PROTECTING')

SAVE MYSQL FIREWALL TO DISK
----
ok 0: 1 row changed in mysql_firewall_whitelist_users

LOAD MYSQL FIREWALL TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD MYSQL FIREWALL TO RUNTIME refused: the rows of mysql_firewall_whitelist_users would protect nothing in this version: there is no firewall; query rules with error_msg can block statements. Delete them to load the rest

SELECT 'disk' AS layer, * FROM disk.mysql_firewall_whitelist_users UNION ALL SELECT 'runtime', * FROM runtime_mysql_firewall_whitelist_users
----
[layer | active | username | client_address | mode | comment]
disk | 1 | app |  | OFF |

DELETE FROM mysql_firewall_whitelist_users
----
ok 1

LOAD MYSQL FIREWALL TO RUNTIME
----
ok 0: revision 1 unchanged, 0 rows changed

# mysql_firewall_whitelist_rules
INSERT INTO mysql_firewall_whitelist_rules (username, client_address, schemaname, digest, comment) VALUES ('app', '', 'shop', '0x0123456789ABCDEF', '')
----
ok 1

UPDATE mysql_firewall_whitelist_rules SET active = 2
----
error 1045 28000: ProxySQL Admin Error: CHECK constraint failed: active IN (0,1)

SAVE MYSQL FIREWALL TO DISK
----
ok 0: 1 row changed in mysql_firewall_whitelist_users, 1 row changed in mysql_firewall_whitelist_rules

LOAD MYSQL FIREWALL TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD MYSQL FIREWALL TO RUNTIME refused: the rows of mysql_firewall_whitelist_rules would protect nothing in this version: there is no firewall; query rules with error_msg can block statements. Delete them to load the rest

SELECT 'disk' AS layer, * FROM disk.mysql_firewall_whitelist_rules UNION ALL SELECT 'runtime', * FROM runtime_mysql_firewall_whitelist_rules
----
[layer | active | username | client_address | schemaname | flagIN | digest | comment]
disk | 1 | app |  | shop | 0 | 0x0123456789ABCDEF |

DELETE FROM mysql_firewall_whitelist_rules
----
ok 1

LOAD MYSQL FIREWALL TO RUNTIME
----
ok 0: revision 1 unchanged, 0 rows changed

# mysql_firewall_whitelist_sqli_fingerprints
INSERT INTO mysql_firewall_whitelist_sqli_fingerprints (fingerprint) VALUES ('Enknk')
----
ok 1

INSERT INTO mysql_firewall_whitelist_sqli_fingerprints (fingerprint) VALUES ('Enknk')
----
error 1045 28000: ProxySQL Admin Error: UNIQUE constraint failed: mysql_firewall_whitelist_sqli_fingerprints.fingerprint

SAVE MYSQL FIREWALL TO DISK
----
ok 0: 1 row changed in mysql_firewall_whitelist_rules, 1 row changed in mysql_firewall_whitelist_sqli_fingerprints

LOAD MYSQL FIREWALL TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD MYSQL FIREWALL TO RUNTIME refused: the rows of mysql_firewall_whitelist_sqli_fingerprints would protect nothing in this version: there is no firewall; query rules with error_msg can block statements. Delete them to load the rest

SELECT 'disk' AS layer, * FROM disk.mysql_firewall_whitelist_sqli_fingerprints UNION ALL SELECT 'runtime', * FROM runtime_mysql_firewall_whitelist_sqli_fingerprints
----
[layer | active | fingerprint]
disk | 1 | Enknk

DELETE FROM mysql_firewall_whitelist_sqli_fingerprints
----
ok 1

LOAD MYSQL FIREWALL TO RUNTIME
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

# pgsql_firewall_whitelist_users
INSERT INTO pgsql_firewall_whitelist_users (username, client_address, comment) VALUES ('app', '', '')
----
ok 1

UPDATE pgsql_firewall_whitelist_users SET mode = 'ON'
----
error 1045 28000: ProxySQL Admin Error: CHECK constraint failed: mode IN ('OFF','DETECTING','PROTECTING')

SAVE PGSQL FIREWALL TO DISK
----
ok 0: 1 row changed in pgsql_firewall_whitelist_users

LOAD PGSQL FIREWALL TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD PGSQL FIREWALL TO RUNTIME refused: the rows of pgsql_firewall_whitelist_users would protect nothing in this version: there is no firewall; query rules with error_msg can block statements. Delete them to load the rest

SELECT 'disk' AS layer, * FROM disk.pgsql_firewall_whitelist_users UNION ALL SELECT 'runtime', * FROM runtime_pgsql_firewall_whitelist_users
----
[layer | active | username | client_address | mode | comment]
disk | 1 | app |  | OFF |

DELETE FROM pgsql_firewall_whitelist_users
----
ok 1

LOAD PGSQL FIREWALL TO RUNTIME
----
ok 0: revision 1 unchanged, 0 rows changed

# pgsql_firewall_whitelist_rules
INSERT INTO pgsql_firewall_whitelist_rules (username, client_address, database, digest, comment) VALUES ('app', '', 'shop', '0x0123456789ABCDEF', '')
----
ok 1

UPDATE pgsql_firewall_whitelist_rules SET active = 2
----
error 1045 28000: ProxySQL Admin Error: CHECK constraint failed: active IN (0,1)

SAVE PGSQL FIREWALL TO DISK
----
ok 0: 1 row changed in pgsql_firewall_whitelist_users, 1 row changed in pgsql_firewall_whitelist_rules

LOAD PGSQL FIREWALL TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD PGSQL FIREWALL TO RUNTIME refused: the rows of pgsql_firewall_whitelist_rules would protect nothing in this version: there is no firewall; query rules with error_msg can block statements. Delete them to load the rest

SELECT 'disk' AS layer, * FROM disk.pgsql_firewall_whitelist_rules UNION ALL SELECT 'runtime', * FROM runtime_pgsql_firewall_whitelist_rules
----
[layer | active | username | client_address | database | flagIN | digest | comment]
disk | 1 | app |  | shop | 0 | 0x0123456789ABCDEF |

DELETE FROM pgsql_firewall_whitelist_rules
----
ok 1

LOAD PGSQL FIREWALL TO RUNTIME
----
ok 0: revision 1 unchanged, 0 rows changed

# pgsql_firewall_whitelist_sqli_fingerprints
INSERT INTO pgsql_firewall_whitelist_sqli_fingerprints (fingerprint) VALUES ('Enknk')
----
ok 1

INSERT INTO pgsql_firewall_whitelist_sqli_fingerprints (fingerprint) VALUES ('Enknk')
----
error 1045 28000: ProxySQL Admin Error: UNIQUE constraint failed: pgsql_firewall_whitelist_sqli_fingerprints.fingerprint

SAVE PGSQL FIREWALL TO DISK
----
ok 0: 1 row changed in pgsql_firewall_whitelist_rules, 1 row changed in pgsql_firewall_whitelist_sqli_fingerprints

LOAD PGSQL FIREWALL TO RUNTIME
----
error 1045 28000: ProxySQL Admin Error: LOAD PGSQL FIREWALL TO RUNTIME refused: the rows of pgsql_firewall_whitelist_sqli_fingerprints would protect nothing in this version: there is no firewall; query rules with error_msg can block statements. Delete them to load the rest

SELECT 'disk' AS layer, * FROM disk.pgsql_firewall_whitelist_sqli_fingerprints UNION ALL SELECT 'runtime', * FROM runtime_pgsql_firewall_whitelist_sqli_fingerprints
----
[layer | active | fingerprint]
disk | 1 | Enknk

DELETE FROM pgsql_firewall_whitelist_sqli_fingerprints
----
ok 1

LOAD PGSQL FIREWALL TO RUNTIME
----
ok 0: revision 1 unchanged, 0 rows changed
