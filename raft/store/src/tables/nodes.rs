//! `proxysql_servers`, `scheduler`, `restapi_routes`, `coredump_filters`: the tables about the
//! nodes themselves.

use super::description::{TableDescription, column};

pub(super) static PROXYSQL_SERVERS: TableDescription = TableDescription {
    name: "proxysql_servers",
    since: 4,
    columns: &[
        column("hostname", "VARCHAR", "NOT NULL"),
        column("port", "INT", "NOT NULL DEFAULT 6032"),
        column("weight", "INT", "CHECK (weight >= 0) NOT NULL DEFAULT 0"),
        column("comment", "VARCHAR", "NOT NULL DEFAULT ''"),
    ],
    primary_key: &["hostname", "port"],
    unique: &[],
    autoincrement: false,
    secrets: &[],
};

pub(super) static SCHEDULER: TableDescription = TableDescription {
    name: "scheduler",
    since: 4,
    columns: &[
        column("id", "INTEGER", "NOT NULL"),
        column(
            "active",
            "INT",
            "CHECK (active IN (0,1)) NOT NULL DEFAULT 1",
        ),
        column(
            "interval_ms",
            "INTEGER",
            "CHECK (interval_ms>=100 AND interval_ms<=100000000) NOT NULL",
        ),
        column("filename", "VARCHAR", "NOT NULL"),
        column("arg1", "VARCHAR", ""),
        column("arg2", "VARCHAR", ""),
        column("arg3", "VARCHAR", ""),
        column("arg4", "VARCHAR", ""),
        column("arg5", "VARCHAR", ""),
        column("comment", "VARCHAR", "NOT NULL DEFAULT ''"),
    ],
    primary_key: &["id"],
    unique: &[],
    autoincrement: true,
    // Monitoring scripts often take a password as an argument.
    secrets: &["arg1", "arg2", "arg3", "arg4", "arg5"],
};

pub(super) static RESTAPI_ROUTES: TableDescription = TableDescription {
    name: "restapi_routes",
    since: 4,
    columns: &[
        column("id", "INTEGER", "NOT NULL"),
        column(
            "active",
            "INT",
            "CHECK (active IN (0,1)) NOT NULL DEFAULT 1",
        ),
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
        column("uri", "VARCHAR", "NOT NULL"),
        column("script", "VARCHAR", "NOT NULL"),
        column("comment", "VARCHAR", "NOT NULL DEFAULT ''"),
    ],
    primary_key: &["id"],
    unique: &[],
    autoincrement: true,
    secrets: &[],
};

pub(super) static COREDUMP_FILTERS: TableDescription = TableDescription {
    name: "coredump_filters",
    since: 4,
    columns: &[
        column("filename", "VARCHAR", "NOT NULL"),
        column("line", "INT", "NOT NULL"),
    ],
    primary_key: &["filename", "line"],
    unique: &[],
    autoincrement: false,
    secrets: &[],
};
