//! `*_firewall_whitelist_*`: the statements that each user may run.

use super::description::{ACTIVE, PLAIN, TableDescription, column, required_text};

pub(super) static MYSQL_FIREWALL_WHITELIST_USERS: TableDescription = TableDescription {
    name: "mysql_firewall_whitelist_users",
    since: 4,
    columns: &[
        ACTIVE,
        required_text("username"),
        required_text("client_address"),
        column(
            "mode",
            "VARCHAR",
            "CHECK (mode IN ('OFF','DETECTING','PROTECTING')) NOT NULL DEFAULT ('OFF')",
        ),
        required_text("comment"),
    ],
    primary_key: &["username", "client_address"],
    ..PLAIN
};

pub(super) static PGSQL_FIREWALL_WHITELIST_USERS: TableDescription = TableDescription {
    name: "pgsql_firewall_whitelist_users",
    ..MYSQL_FIREWALL_WHITELIST_USERS
};

pub(super) static MYSQL_FIREWALL_WHITELIST_RULES: TableDescription = TableDescription {
    name: "mysql_firewall_whitelist_rules",
    since: 4,
    columns: &[
        ACTIVE,
        required_text("username"),
        required_text("client_address"),
        required_text("schemaname"),
        column("flagIN", "INT", "NOT NULL DEFAULT 0"),
        required_text("digest"),
        required_text("comment"),
    ],
    primary_key: &[
        "username",
        "client_address",
        "schemaname",
        "flagIN",
        "digest",
    ],
    ..PLAIN
};

pub(super) static PGSQL_FIREWALL_WHITELIST_RULES: TableDescription = TableDescription {
    name: "pgsql_firewall_whitelist_rules",
    since: 4,
    columns: &[
        ACTIVE,
        required_text("username"),
        required_text("client_address"),
        required_text("database"),
        column("flagIN", "INT", "NOT NULL DEFAULT 0"),
        required_text("digest"),
        required_text("comment"),
    ],
    primary_key: &["username", "client_address", "database", "flagIN", "digest"],
    ..PLAIN
};

pub(super) static MYSQL_FIREWALL_WHITELIST_SQLI_FINGERPRINTS: TableDescription = TableDescription {
    name: "mysql_firewall_whitelist_sqli_fingerprints",
    since: 4,
    columns: &[ACTIVE, required_text("fingerprint")],
    primary_key: &["fingerprint"],
    ..PLAIN
};

pub(super) static PGSQL_FIREWALL_WHITELIST_SQLI_FINGERPRINTS: TableDescription = TableDescription {
    name: "pgsql_firewall_whitelist_sqli_fingerprints",
    ..MYSQL_FIREWALL_WHITELIST_SQLI_FINGERPRINTS
};
