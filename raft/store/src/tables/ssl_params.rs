//! `mysql_servers_ssl_params`, `pgsql_servers_ssl_params`: TLS settings for individual servers.

use super::description::{COMMENT, PLAIN, TableDescription, column, required_text, text};

pub(super) static MYSQL_SERVERS_SSL_PARAMS: TableDescription = TableDescription {
    name: "mysql_servers_ssl_params",
    since: 4,
    columns: &[
        required_text("hostname"),
        column(
            "port",
            "INT",
            "CHECK (port >= 0 AND port <= 65535) NOT NULL DEFAULT 3306",
        ),
        text("username"),
        text("ssl_ca"),
        text("ssl_cert"),
        text("ssl_key"),
        text("ssl_capath"),
        text("ssl_crl"),
        text("ssl_crlpath"),
        text("ssl_cipher"),
        text("tls_version"),
        COMMENT,
    ],
    primary_key: &["hostname", "port", "username"],
    ..PLAIN
};

pub(super) static PGSQL_SERVERS_SSL_PARAMS: TableDescription = TableDescription {
    name: "pgsql_servers_ssl_params",
    since: 4,
    columns: &[
        required_text("hostname"),
        column(
            "port",
            "INT",
            "CHECK (port >= 0 AND port <= 65535) NOT NULL DEFAULT 5432",
        ),
        text("username"),
        text("ssl_ca"),
        text("ssl_cert"),
        text("ssl_key"),
        text("ssl_capath"),
        text("ssl_crl"),
        text("ssl_crlpath"),
        text("ssl_cipher"),
        text("ssl_protocol_version_range"),
        COMMENT,
    ],
    primary_key: &["hostname", "port", "username"],
    ..PLAIN
};
