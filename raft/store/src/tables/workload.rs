//! The tables of module WORKLOAD. Each serves both protocols.

use super::description::{
    ACTIVE, COMMENT, ColumnDescription, PLAIN, PROTOCOL, TableDescription, column, required_text,
    text,
};

const MAX_CONCURRENCY: ColumnDescription = column(
    "max_concurrency",
    "INT",
    "CHECK (max_concurrency BETWEEN 0 AND 1000000) NOT NULL DEFAULT 0",
);
const MAX_RPS: ColumnDescription = column(
    "max_rps",
    "INT",
    "CHECK (max_rps BETWEEN 0 AND 10000000) NOT NULL DEFAULT 0",
);
const MAX_QUEUE: ColumnDescription = column(
    "max_queue",
    "INT",
    "CHECK (max_queue BETWEEN 0 AND 100000) NOT NULL DEFAULT 100",
);
const QUEUE_TIMEOUT: ColumnDescription = column(
    "queue_timeout_ms",
    "INT",
    "CHECK (queue_timeout_ms BETWEEN 1 AND 3600000) NOT NULL DEFAULT 1000",
);
const SCOPE: ColumnDescription = column(
    "scope",
    "VARCHAR",
    "CHECK (scope IN ('node','cluster')) NOT NULL DEFAULT 'node'",
);

pub(super) static WORKLOAD_ROUTES: TableDescription = TableDescription {
    name: "workload_routes",
    since: 5,
    columns: &[
        PROTOCOL,
        required_text("class"),
        column(
            "source_hostgroup",
            "INT",
            "CHECK (source_hostgroup >= 0) NOT NULL",
        ),
        column(
            "destination_hostgroup",
            "INT",
            "CHECK (destination_hostgroup >= 0) NOT NULL",
        ),
        column(
            "fallback",
            "VARCHAR",
            "CHECK (fallback IN ('source','error','wait')) NOT NULL DEFAULT 'source'",
        ),
        ACTIVE,
        COMMENT,
    ],
    primary_key: &["protocol", "class", "source_hostgroup"],
    ..PLAIN
};

pub(super) static WORKLOAD_LIMITS: TableDescription = TableDescription {
    name: "workload_limits",
    since: 5,
    columns: &[
        PROTOCOL,
        text("class"),
        column(
            "hostgroup",
            "INT",
            "CHECK (hostgroup >= -1) NOT NULL DEFAULT -1",
        ),
        text("tenant"),
        text("username"),
        text("digest"),
        MAX_CONCURRENCY,
        MAX_RPS,
        column(
            "max_connections_pct",
            "INT",
            "CHECK (max_connections_pct BETWEEN 1 AND 100) NOT NULL DEFAULT 100",
        ),
        MAX_QUEUE,
        QUEUE_TIMEOUT,
        column(
            "over_action",
            "VARCHAR",
            "CHECK (over_action IN ('queue','reject','divert')) NOT NULL DEFAULT 'queue'",
        ),
        column("divert_hostgroup", "INT", "CHECK (divert_hostgroup >= 0)"),
        SCOPE,
        column(
            "adaptive",
            "INT",
            "CHECK (adaptive IN (0,1)) NOT NULL DEFAULT 0",
        ),
        ACTIVE,
        COMMENT,
    ],
    primary_key: &[
        "protocol",
        "class",
        "hostgroup",
        "tenant",
        "username",
        "digest",
    ],
    ..PLAIN
};

pub(super) static WORKLOAD_TENANTS: TableDescription = TableDescription {
    name: "workload_tenants",
    since: 5,
    columns: &[
        PROTOCOL,
        column("username", "VARCHAR", "NOT NULL DEFAULT '*'"),
        column("schemaname", "VARCHAR", "NOT NULL DEFAULT '*'"),
        required_text("tenant"),
        column(
            "weight",
            "INT",
            "CHECK (weight BETWEEN 1 AND 10000) NOT NULL DEFAULT 100",
        ),
        column(
            "priority",
            "INT",
            "CHECK (priority BETWEEN 0 AND 100) NOT NULL DEFAULT 0",
        ),
        MAX_CONCURRENCY,
        MAX_RPS,
        MAX_QUEUE,
        QUEUE_TIMEOUT,
        column(
            "vector_enabled",
            "INT",
            "CHECK (vector_enabled IN (0,1)) NOT NULL DEFAULT 1",
        ),
        SCOPE,
        ACTIVE,
        COMMENT,
    ],
    primary_key: &["protocol", "username", "schemaname"],
    ..PLAIN
};

pub(super) static WORKLOAD_BREAKERS: TableDescription = TableDescription {
    name: "workload_breakers",
    since: 5,
    columns: &[
        column("breaker_id", "VARCHAR", "NOT NULL PRIMARY KEY"),
        ACTIVE,
        PROTOCOL,
        required_text("protected_hostgroups"),
        column(
            "classes",
            "VARCHAR",
            "NOT NULL DEFAULT 'rag_ingest,vector_admin,mirror,mcp,vector'",
        ),
        column(
            "p99_limit_ms",
            "INT",
            "CHECK (p99_limit_ms BETWEEN 0 AND 3600000) NOT NULL DEFAULT 0",
        ),
        column(
            "p99_factor",
            "REAL",
            "CHECK (p99_factor = 0 OR p99_factor BETWEEN 1.5 AND 1000) NOT NULL DEFAULT 3",
        ),
        column(
            "lag_limit_ms",
            "INT",
            "CHECK (lag_limit_ms BETWEEN 0 AND 86400000) NOT NULL DEFAULT 5000",
        ),
        column(
            "queue_limit_ms",
            "INT",
            "CHECK (queue_limit_ms BETWEEN 0 AND 3600000) NOT NULL DEFAULT 100",
        ),
        column(
            "error_rate_limit",
            "REAL",
            "CHECK (error_rate_limit BETWEEN 0 AND 1) NOT NULL DEFAULT 0",
        ),
        column(
            "window_ms",
            "INT",
            "CHECK (window_ms BETWEEN 100 AND 60000) NOT NULL DEFAULT 1000",
        ),
        column(
            "min_samples",
            "INT",
            "CHECK (min_samples BETWEEN 1 AND 1000000) NOT NULL DEFAULT 50",
        ),
        column(
            "open_windows",
            "INT",
            "CHECK (open_windows BETWEEN 1 AND 1000) NOT NULL DEFAULT 2",
        ),
        column(
            "close_windows",
            "INT",
            "CHECK (close_windows BETWEEN 1 AND 1000) NOT NULL DEFAULT 10",
        ),
        column(
            "close_ratio",
            "REAL",
            "CHECK (close_ratio BETWEEN 0.1 AND 1) NOT NULL DEFAULT 0.8",
        ),
        column(
            "step_ms",
            "INT",
            "CHECK (step_ms BETWEEN 0 AND 3600000) NOT NULL DEFAULT 2000",
        ),
        column(
            "max_level",
            "INT",
            "CHECK (max_level BETWEEN 1 AND 3) NOT NULL DEFAULT 3",
        ),
        column(
            "half_open_pct",
            "INT",
            "CHECK (half_open_pct BETWEEN 1 AND 100) NOT NULL DEFAULT 10",
        ),
        COMMENT,
    ],
    primary_key: &["breaker_id"],
    ..PLAIN
};
