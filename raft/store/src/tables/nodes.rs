//! `proxysql_servers`, `scheduler`, `restapi_routes`, `coredump_filters`: the tables about the
//! nodes themselves.

use super::description::{ACTIVE, COMMENT, PLAIN, TableDescription, column, required_text};

pub(super) static PROXYSQL_SERVERS: TableDescription = TableDescription {
    name: "proxysql_servers",
    since: 4,
    columns: &[
        required_text("hostname"),
        column("port", "INT", "NOT NULL DEFAULT 6032"),
        column("weight", "INT", "CHECK (weight >= 0) NOT NULL DEFAULT 0"),
        COMMENT,
    ],
    primary_key: &["hostname", "port"],
    ..PLAIN
};

pub(super) static SCHEDULER: TableDescription = TableDescription {
    name: "scheduler",
    since: 4,
    columns: &[
        column("id", "INTEGER", "NOT NULL"),
        ACTIVE,
        column(
            "interval_ms",
            "INTEGER",
            "CHECK (interval_ms>=100 AND interval_ms<=100000000) NOT NULL",
        ),
        required_text("filename"),
        column("arg1", "VARCHAR", ""),
        column("arg2", "VARCHAR", ""),
        column("arg3", "VARCHAR", ""),
        column("arg4", "VARCHAR", ""),
        column("arg5", "VARCHAR", ""),
        COMMENT,
    ],
    primary_key: &["id"],
    autoincrement: true,
    // Monitoring scripts often take a password as an argument.
    secrets: &["arg1", "arg2", "arg3", "arg4", "arg5"],
    ..PLAIN
};

pub(super) static RESTAPI_ROUTES: TableDescription = TableDescription {
    name: "restapi_routes",
    since: 4,
    columns: &[
        column("id", "INTEGER", "NOT NULL"),
        ACTIVE,
        column(
            "timeout_ms",
            "INTEGER",
            "CHECK (timeout_ms>=100 AND timeout_ms<=100000000) NOT NULL",
        ),
        column(
            "method",
            "VARCHAR",
            "CHECK (UPPER(method) IN ('GET','POST')) NOT NULL",
        ),
        required_text("uri"),
        required_text("script"),
        COMMENT,
    ],
    primary_key: &["id"],
    autoincrement: true,
    ..PLAIN
};

pub(super) static COREDUMP_FILTERS: TableDescription = TableDescription {
    name: "coredump_filters",
    since: 4,
    columns: &[required_text("filename"), column("line", "INT", "NOT NULL")],
    primary_key: &["filename", "line"],
    ..PLAIN
};
