//! `mysql_servers_ssl_params`, `pgsql_servers_ssl_params`: TLS settings for individual servers.

use super::description::{TableDescription, column};

pub(super) static MYSQL_SERVERS_SSL_PARAMS: TableDescription = TableDescription {
    name: "mysql_servers_ssl_params",
    since: 4,
    columns: &[
        column("hostname", "VARCHAR", "NOT NULL"),
        column(
            "port",
            "INT",
            "CHECK (port >= 0 AND port <= 65535) NOT NULL DEFAULT 3306",
        ),
        column("username", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("ssl_ca", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("ssl_cert", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("ssl_key", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("ssl_capath", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("ssl_crl", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("ssl_crlpath", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("ssl_cipher", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("tls_version", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("comment", "VARCHAR", "NOT NULL DEFAULT ''"),
    ],
    primary_key: &["hostname", "port", "username"],
    unique: &[],
    autoincrement: false,
    secrets: &[],
};

pub(super) static PGSQL_SERVERS_SSL_PARAMS: TableDescription = TableDescription {
    name: "pgsql_servers_ssl_params",
    since: 4,
    columns: &[
        column("hostname", "VARCHAR", "NOT NULL"),
        column(
            "port",
            "INT",
            "CHECK (port >= 0 AND port <= 65535) NOT NULL DEFAULT 5432",
        ),
        column("username", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("ssl_ca", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("ssl_cert", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("ssl_key", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("ssl_capath", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("ssl_crl", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("ssl_crlpath", "VARCHAR", "NOT NULL DEFAULT ''"),
        column("ssl_cipher", "VARCHAR", "NOT NULL DEFAULT ''"),
        column(
            "ssl_protocol_version_range",
            "VARCHAR",
            "NOT NULL DEFAULT ''",
        ),
        column("comment", "VARCHAR", "NOT NULL DEFAULT ''"),
    ],
    primary_key: &["hostname", "port", "username"],
    unique: &[],
    autoincrement: false,
    secrets: &[],
};
