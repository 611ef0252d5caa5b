//! `mysql_users`, `pgsql_users`, their LDAP mappings, `pgsql_databases` and `pgsql_pools`: who may
//! log in, with which account on the servers, and with how many connections.

use super::description::{
    ACTIVE, COMMENT, ColumnDescription, PLAIN, TableDescription, column, required_text, text,
};
use super::schema::FIRST;

const USERNAME: ColumnDescription = required_text("username");
const PASSWORD: ColumnDescription = column("password", "VARCHAR", "");
const USE_SSL: ColumnDescription = column(
    "use_ssl",
    "INT",
    "CHECK (use_ssl IN (0,1)) NOT NULL DEFAULT 0",
);
const DEFAULT_HOSTGROUP: ColumnDescription =
    column("default_hostgroup", "INT", "NOT NULL DEFAULT 0");
const TRANSACTION_PERSISTENT: ColumnDescription = column(
    "transaction_persistent",
    "INT",
    "CHECK (transaction_persistent IN (0,1)) NOT NULL DEFAULT 1",
);
const FAST_FORWARD: ColumnDescription = column(
    "fast_forward",
    "INT",
    "CHECK (fast_forward IN (0,1)) NOT NULL DEFAULT 0",
);
const BACKEND: ColumnDescription = column(
    "backend",
    "INT",
    "CHECK (backend IN (0,1)) NOT NULL DEFAULT 1",
);
const FRONTEND: ColumnDescription = column(
    "frontend",
    "INT",
    "CHECK (frontend IN (0,1)) NOT NULL DEFAULT 1",
);
const MAX_CONNECTIONS: ColumnDescription = column(
    "max_connections",
    "INT",
    "CHECK (max_connections >=0) NOT NULL DEFAULT 10000",
);
const ATTRIBUTES: ColumnDescription = column(
    "attributes",
    "VARCHAR",
    "CHECK (JSON_VALID(attributes) OR attributes = '') NOT NULL DEFAULT ''",
);
// `attributes` may hold an additional password.
const SECRETS: &[&str] = &["password", "attributes"];

pub(super) static MYSQL_USERS: TableDescription = TableDescription {
    name: "mysql_users",
    since: FIRST,
    columns: &[
        USERNAME,
        PASSWORD,
        ACTIVE,
        USE_SSL,
        DEFAULT_HOSTGROUP,
        column("default_schema", "VARCHAR", ""),
        column(
            "schema_locked",
            "INT",
            "CHECK (schema_locked IN (0,1)) NOT NULL DEFAULT 0",
        ),
        TRANSACTION_PERSISTENT,
        FAST_FORWARD,
        BACKEND,
        FRONTEND,
        MAX_CONNECTIONS,
        ATTRIBUTES,
        COMMENT,
    ],
    primary_key: &["username", "backend"],
    unique: &[&["username", "frontend"]],
    secrets: SECRETS,
    ..PLAIN
};

pub(super) static PGSQL_USERS: TableDescription = TableDescription {
    name: "pgsql_users",
    since: FIRST,
    columns: &[
        USERNAME,
        PASSWORD,
        ACTIVE,
        USE_SSL,
        DEFAULT_HOSTGROUP,
        TRANSACTION_PERSISTENT,
        FAST_FORWARD,
        BACKEND,
        FRONTEND,
        MAX_CONNECTIONS,
        ATTRIBUTES,
        COMMENT,
    ],
    primary_key: &["username", "backend"],
    unique: &[&["username", "frontend"]],
    secrets: SECRETS,
    ..PLAIN
};

pub(super) static PGSQL_DATABASES: TableDescription = TableDescription {
    name: "pgsql_databases",
    since: 5,
    columns: &[
        column("name", "VARCHAR", "CHECK (name <> '') NOT NULL"),
        ACTIVE,
        text("dbname"),
        column("hostgroup", "INT", "CHECK (hostgroup >= 0)"),
        text("backend_user"),
        text("auth_user"),
        text("auth_query"),
        text("auth_dbname"),
        COMMENT,
        column("auth_hostgroup", "INT", "CHECK (auth_hostgroup >= 0)").since(6),
    ],
    primary_key: &["name"],
    ..PLAIN
};

pub(super) static PGSQL_POOLS: TableDescription = TableDescription {
    name: "pgsql_pools",
    since: 6,
    columns: &[
        column(
            "username",
            "VARCHAR",
            "CHECK (username <> '') NOT NULL DEFAULT '*'",
        ),
        column(
            "database",
            "VARCHAR",
            "CHECK (database <> '') NOT NULL DEFAULT '*'",
        ),
        column(
            "pool_mode",
            "VARCHAR",
            "CHECK (pool_mode IN ('session','transaction'))",
        ),
        column("pool_size", "INT", "CHECK (pool_size >= 0)"),
        column("reserve_pool_size", "INT", "CHECK (reserve_pool_size >= 0)"),
        column(
            "max_db_connections",
            "INT",
            "CHECK (max_db_connections >= 0)",
        ),
        column(
            "max_user_connections",
            "INT",
            "CHECK (max_user_connections >= 0)",
        ),
        COMMENT,
    ],
    primary_key: &["username", "database"],
    ..PLAIN
};

pub(super) static MYSQL_LDAP_MAPPING: TableDescription = TableDescription {
    name: "mysql_ldap_mapping",
    since: 4,
    columns: &[
        column(
            "priority",
            "INTEGER",
            "CHECK (priority >= 1 AND priority <= 1000000) NOT NULL",
        ),
        required_text("frontend_entity"),
        required_text("backend_entity"),
        COMMENT,
    ],
    primary_key: &["priority"],
    unique: &[&["frontend_entity"]],
    ..PLAIN
};

pub(super) static PGSQL_LDAP_MAPPING: TableDescription = TableDescription {
    name: "pgsql_ldap_mapping",
    ..MYSQL_LDAP_MAPPING
};
