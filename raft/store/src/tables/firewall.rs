//! `*_firewall_whitelist_*`: the statements that each user may run.

use super::description::{TableDescription, column};

pub(super) static MYSQL_FIREWALL_WHITELIST_USERS: TableDescription = TableDescription {
    name: "mysql_firewall_whitelist_users",
    since: 4,
    columns: &[
        column(
            "active",
            "INT",
            "CHECK (active IN (0,1)) NOT NULL DEFAULT 1",
        ),
        column("username", "VARCHAR", "NOT NULL"),
        column("client_address", "VARCHAR", "NOT NULL"),
        column(
            "mode",
            "VARCHAR",
            "CHECK (mode IN ('OFF','DETECTING','PROTECTING')) NOT NULL DEFAULT ('OFF')",
        ),
        column("comment", "VARCHAR", "NOT NULL"),
    ],
    primary_key: &["username", "client_address"],
    unique: &[],
    autoincrement: false,
    secrets: &[],
};

pub(super) static PGSQL_FIREWALL_WHITELIST_USERS: TableDescription = TableDescription {
    name: "pgsql_firewall_whitelist_users",
    ..MYSQL_FIREWALL_WHITELIST_USERS
};

pub(super) static MYSQL_FIREWALL_WHITELIST_RULES: TableDescription = TableDescription {
    name: "mysql_firewall_whitelist_rules",
    since: 4,
    columns: &[
        column(
            "active",
            "INT",
            "CHECK (active IN (0,1)) NOT NULL DEFAULT 1",
        ),
        column("username", "VARCHAR", "NOT NULL"),
        column("client_address", "VARCHAR", "NOT NULL"),
        column("schemaname", "VARCHAR", "NOT NULL"),
        column("flagIN", "INT", "NOT NULL DEFAULT 0"),
        column("digest", "VARCHAR", "NOT NULL"),
        column("comment", "VARCHAR", "NOT NULL"),
    ],
    primary_key: &[
        "username",
        "client_address",
        "schemaname",
        "flagIN",
        "digest",
    ],
    unique: &[],
    autoincrement: false,
    secrets: &[],
};

pub(super) static PGSQL_FIREWALL_WHITELIST_RULES: TableDescription = TableDescription {
    name: "pgsql_firewall_whitelist_rules",
    since: 4,
    columns: &[
        column(
            "active",
            "INT",
            "CHECK (active IN (0,1)) NOT NULL DEFAULT 1",
        ),
        column("username", "VARCHAR", "NOT NULL"),
        column("client_address", "VARCHAR", "NOT NULL"),
        column("database", "VARCHAR", "NOT NULL"),
        column("flagIN", "INT", "NOT NULL DEFAULT 0"),
        column("digest", "VARCHAR", "NOT NULL"),
        column("comment", "VARCHAR", "NOT NULL"),
    ],
    primary_key: &["username", "client_address", "database", "flagIN", "digest"],
    unique: &[],
    autoincrement: false,
    secrets: &[],
};

pub(super) static MYSQL_FIREWALL_WHITELIST_SQLI_FINGERPRINTS: TableDescription = TableDescription {
    name: "mysql_firewall_whitelist_sqli_fingerprints",
    since: 4,
    columns: &[
        column(
            "active",
            "INT",
            "CHECK (active IN (0,1)) NOT NULL DEFAULT 1",
        ),
        column("fingerprint", "VARCHAR", "NOT NULL"),
    ],
    primary_key: &["fingerprint"],
    unique: &[],
    autoincrement: false,
    secrets: &[],
};

pub(super) static PGSQL_FIREWALL_WHITELIST_SQLI_FINGERPRINTS: TableDescription = TableDescription {
    name: "pgsql_firewall_whitelist_sqli_fingerprints",
    ..MYSQL_FIREWALL_WHITELIST_SQLI_FINGERPRINTS
};
