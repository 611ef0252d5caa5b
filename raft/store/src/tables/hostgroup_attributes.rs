//! `mysql_hostgroup_attributes`, `pgsql_hostgroup_attributes`: settings of one hostgroup that
//! override the global variables.

use super::description::{COMMENT, PLAIN, TableDescription, column, text};

const ATTRIBUTES: TableDescription = TableDescription {
    name: "mysql_hostgroup_attributes",
    since: 3,
    columns: &[
        column("hostgroup_id", "INT", "NOT NULL PRIMARY KEY"),
        column(
            "max_num_online_servers",
            "INT",
            "CHECK (max_num_online_servers>=0 AND max_num_online_servers <= 1000000) NOT NULL DEFAULT 1000000",
        ),
        column(
            "autocommit",
            "INT",
            "CHECK (autocommit IN (-1, 0, 1)) NOT NULL DEFAULT -1",
        ),
        column(
            "free_connections_pct",
            "INT",
            "CHECK (free_connections_pct >= 0 AND free_connections_pct <= 100) NOT NULL DEFAULT 10",
        ),
        text("init_connect"),
        column(
            "multiplex",
            "INT",
            "CHECK (multiplex IN (0, 1)) NOT NULL DEFAULT 1",
        ),
        column(
            "connection_warming",
            "INT",
            "CHECK (connection_warming IN (0, 1)) NOT NULL DEFAULT 0",
        ),
        column(
            "throttle_connections_per_sec",
            "INT",
            "CHECK (throttle_connections_per_sec >= 1 AND throttle_connections_per_sec <= 1000000) NOT NULL DEFAULT 1000000",
        ),
        column(
            "ignore_session_variables",
            "VARCHAR",
            "CHECK (JSON_VALID(ignore_session_variables) OR ignore_session_variables = '') NOT NULL DEFAULT ''",
        ),
        column(
            "hostgroup_settings",
            "VARCHAR",
            "CHECK (JSON_VALID(hostgroup_settings) OR hostgroup_settings = '') NOT NULL DEFAULT ''",
        ),
        column(
            "servers_defaults",
            "VARCHAR",
            "CHECK (JSON_VALID(servers_defaults) OR servers_defaults = '') NOT NULL DEFAULT ''",
        ),
        COMMENT,
    ],
    primary_key: &["hostgroup_id"],
    ..PLAIN
};

pub(super) static MYSQL_HOSTGROUP_ATTRIBUTES: TableDescription = ATTRIBUTES;
pub(super) static PGSQL_HOSTGROUP_ATTRIBUTES: TableDescription = TableDescription {
    name: "pgsql_hostgroup_attributes",
    ..ATTRIBUTES
};
