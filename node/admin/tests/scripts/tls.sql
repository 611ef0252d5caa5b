# What TLS settings cannot do here is said.

UPDATE global_variables SET variable_value = 'ECDHE-RSA-AES128-SHA' WHERE variable_name = 'mysql-ssl_p2s_cipher'
----
ok 1

LOAD MYSQL VARIABLES TO RUNTIME
----
ok 0…
warning: mysql-ssl_p2s_cipher is not used: its OpenSSL names mean nothing to rustls, which offers the strong suites of TLS 1.2 and 1.3 only

SET mysql-ssl_p2s_cipher = ''
----
ok 1

LOAD MYSQL VARIABLES TO RUNTIME
----
ok 0…

PROXYSQL RELOAD TLS
----
ok 0

PROXYSQL FLUSH LOGS
----
ok 0
