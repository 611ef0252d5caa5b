//! The tables of the MCP server. Profiles and rules begin with the columns of ProxySQL 4.0.

use super::description::{
    ACTIVE, ColumnDescription, PLAIN, PROTOCOL, TableDescription, column, required_text, text,
};

const COMMENT: ColumnDescription = column("comment", "VARCHAR", "DEFAULT ''");

pub(super) static MCP_AUTH_PROFILES: TableDescription = TableDescription {
    name: "mcp_auth_profiles",
    since: 5,
    columns: &[
        column("auth_profile_id", "VARCHAR", "NOT NULL PRIMARY KEY"),
        required_text("db_username"),
        required_text("db_password"),
        text("default_schema"),
        column(
            "use_ssl",
            "INT",
            "CHECK (use_ssl IN (0,1)) NOT NULL DEFAULT 0",
        ),
        column("ssl_mode", "VARCHAR", "DEFAULT ''"),
        COMMENT,
    ],
    primary_key: &["auth_profile_id"],
    secrets: &["db_password"],
    ..PLAIN
};

pub(super) static MCP_TARGET_PROFILES: TableDescription = TableDescription {
    name: "mcp_target_profiles",
    since: 5,
    columns: &[
        column("target_id", "VARCHAR", "NOT NULL PRIMARY KEY"),
        PROTOCOL,
        column("hostgroup_id", "INT", "CHECK (hostgroup_id >= 0) NOT NULL"),
        required_text("auth_profile_id"),
        column("description", "VARCHAR", "DEFAULT ''"),
        column(
            "max_rows",
            "INT",
            "CHECK (max_rows BETWEEN 1 AND 100000) NOT NULL DEFAULT 200",
        ),
        column(
            "timeout_ms",
            "INT",
            "CHECK (timeout_ms BETWEEN 10 AND 300000) NOT NULL DEFAULT 5000",
        ),
        column(
            "allow_explain",
            "INT",
            "CHECK (allow_explain IN (0,1)) NOT NULL DEFAULT 1",
        ),
        column(
            "allow_discovery",
            "INT",
            "CHECK (allow_discovery IN (0,1)) NOT NULL DEFAULT 1",
        ),
        ACTIVE,
        COMMENT,
        column(
            "max_bytes",
            "INT",
            "CHECK (max_bytes BETWEEN 1024 AND 67108864) NOT NULL DEFAULT 100000",
        ),
        column(
            "max_cell_bytes",
            "INT",
            "CHECK (max_cell_bytes BETWEEN 1 AND 67108864) NOT NULL DEFAULT 8192",
        ),
        column(
            "max_concurrency",
            "INT",
            "CHECK (max_concurrency BETWEEN 1 AND 4096) NOT NULL DEFAULT 4",
        ),
        column(
            "max_cost",
            "INT",
            "CHECK (max_cost >= 0) NOT NULL DEFAULT 0",
        ),
        text("schemas_allow"),
        text("schemas_deny"),
        text("attributes"),
        text("time_zone").since(6),
        // Common clients take 25,000 tokens, and rows of numbers or UUIDs have under two bytes a
        // token.
        column(
            "max_bytes",
            "INT",
            "CHECK (max_bytes BETWEEN 1024 AND 67108864) NOT NULL DEFAULT 40000",
        )
        .since(6),
    ],
    primary_key: &["target_id"],
    ..PLAIN
};

pub(super) static MCP_USERS: TableDescription = TableDescription {
    name: "mcp_users",
    since: 5,
    columns: &[
        column("name", "VARCHAR", "NOT NULL PRIMARY KEY"),
        ACTIVE,
        column(
            "scopes",
            "VARCHAR",
            "NOT NULL DEFAULT 'query:meta query:sql'",
        ),
        text("targets"),
        text("tool_allow"),
        text("tool_deny"),
        text("client_cidrs"),
        column(
            "max_concurrency",
            "INT",
            "CHECK (max_concurrency BETWEEN 1 AND 4096) NOT NULL DEFAULT 4",
        ),
        column(
            "max_rps",
            "INT",
            "CHECK (max_rps BETWEEN 1 AND 1000000) NOT NULL DEFAULT 20",
        ),
        column("max_rows", "INT", "CHECK (max_rows >= 1)"),
        column("max_bytes", "INT", "CHECK (max_bytes >= 1024)"),
        column("timeout_ms", "INT", "CHECK (timeout_ms >= 10)"),
        COMMENT,
        text("claims").since(7),
    ],
    primary_key: &["name"],
    ..PLAIN
};

pub(super) static MCP_TOOLS: TableDescription = TableDescription {
    name: "mcp_tools",
    since: 7,
    columns: &[
        column("name", "VARCHAR", "NOT NULL PRIMARY KEY"),
        ACTIVE,
        required_text("target_id"),
        text("description"),
        required_text("statement"),
        text("parameters"),
        COMMENT,
    ],
    primary_key: &["name"],
    ..PLAIN
};

pub(super) static MCP_QUERY_RULES: TableDescription = TableDescription {
    name: "mcp_query_rules",
    since: 5,
    columns: &[
        column("rule_id", "INTEGER", "NOT NULL"),
        column(
            "active",
            "INT",
            "CHECK (active IN (0,1)) NOT NULL DEFAULT 0",
        ),
        column("username", "VARCHAR", ""),
        column("target_id", "VARCHAR", ""),
        column("schemaname", "VARCHAR", ""),
        column("tool_name", "VARCHAR", ""),
        column("match_pattern", "VARCHAR", ""),
        column(
            "negate_match_pattern",
            "INT",
            "CHECK (negate_match_pattern IN (0,1)) NOT NULL DEFAULT 0",
        ),
        column("re_modifiers", "VARCHAR", "DEFAULT 'CASELESS'"),
        column("flagIN", "INT", "CHECK (flagIN >= 0) NOT NULL DEFAULT 0"),
        column("flagOUT", "INT", "CHECK (flagOUT >= 0)"),
        column("replace_pattern", "VARCHAR", ""),
        column("timeout_ms", "INT", "CHECK (timeout_ms >= 0)"),
        column("error_msg", "VARCHAR", ""),
        column("OK_msg", "VARCHAR", ""),
        column("log", "INT", "CHECK (log IN (0,1))"),
        column("apply", "INT", "CHECK (apply IN (0,1)) NOT NULL DEFAULT 1"),
        column("comment", "VARCHAR", ""),
        column("db_username", "VARCHAR", ""),
        text("attributes"),
    ],
    primary_key: &["rule_id"],
    autoincrement: true,
    ..PLAIN
};
