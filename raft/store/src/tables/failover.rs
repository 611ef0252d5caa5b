//! `failover_domains`, `failover_servers`: how the writer of a domain is chosen.

use super::description::{
    ACTIVE, COMMENT, PLAIN, PROTOCOL, TableDescription, column, required_text,
};

/// NULL in `writers`, `minority_policy` or `route_lease_ms` means the value of the `failover-*`
/// variable.
pub(super) static FAILOVER_DOMAINS: TableDescription = TableDescription {
    name: "failover_domains",
    since: 3,
    columns: &[
        PROTOCOL,
        column(
            "writer_hostgroup",
            "INT",
            "CHECK (writer_hostgroup>=0) NOT NULL",
        ),
        ACTIVE,
        column("writers", "VARCHAR", "CHECK (writers IN ('single','many'))"),
        column(
            "minority_policy",
            "VARCHAR",
            "CHECK (minority_policy IN ('serve_last_known','fence_writes','fence_all'))",
        ),
        column(
            "route_lease_ms",
            "INT",
            "CHECK (route_lease_ms BETWEEN 500 AND 60000)",
        ),
        column(
            "retry_down",
            "INT",
            "CHECK (retry_down BETWEEN 1 AND 1000) NOT NULL DEFAULT 1",
        ),
        column(
            "retry_up",
            "INT",
            "CHECK (retry_up BETWEEN 1 AND 1000) NOT NULL DEFAULT 1",
        ),
        column(
            "fail_back",
            "INT",
            "CHECK (fail_back IN (0,1)) NOT NULL DEFAULT 0",
        ),
        column(
            "partial_visibility",
            "VARCHAR",
            "CHECK (partial_visibility IN ('hold','majority')) NOT NULL DEFAULT 'hold'",
        ),
        column(
            "drain_ms",
            "INT",
            "CHECK (drain_ms BETWEEN 0 AND 600000) NOT NULL DEFAULT 5000",
        ),
        column(
            "role_attributes",
            "VARCHAR",
            "CHECK (role_attributes IN ('own','writer','both')) NOT NULL DEFAULT 'own'",
        ),
        column(
            "segment",
            "INT",
            "CHECK (segment BETWEEN 0 AND 255) NOT NULL DEFAULT 0",
        ),
        column(
            "segment_policy",
            "VARCHAR",
            "CHECK (segment_policy IN ('prefer','require','ignore')) NOT NULL DEFAULT 'prefer'",
        ),
        COMMENT,
        column(
            "executor",
            "VARCHAR",
            "CHECK (executor IN ('none','managed')) NOT NULL DEFAULT 'none'",
        )
        .since(6),
        column(
            "min_copies",
            "INT",
            "CHECK (min_copies IN (1,2)) NOT NULL DEFAULT 2",
        )
        .since(6),
        column(
            "replication_options",
            "VARCHAR",
            "CHECK (length(replication_options)<=1024) NOT NULL DEFAULT ''",
        )
        .since(6),
        column(
            "confirm_from",
            "VARCHAR",
            "CHECK (confirm_from IN ('any','other_segment')) NOT NULL DEFAULT 'any'",
        )
        .since(8),
        column(
            "minority_policy",
            "VARCHAR",
            "CHECK (minority_policy IN ('serve_last_known','serve_unproven','fence_writes','fence_all'))",
        )
        .since(11),
    ],
    primary_key: &["protocol", "writer_hostgroup"],
    ..PLAIN
};

/// NULL in `promotion_weight` means the weight of the server's row. NULL in `segment` means the
/// segment that the server reports.
pub(super) static FAILOVER_SERVERS: TableDescription = TableDescription {
    name: "failover_servers",
    since: 3,
    columns: &[
        PROTOCOL,
        required_text("hostname"),
        column("port", "INT", "CHECK (port BETWEEN 0 AND 65535) NOT NULL"),
        column(
            "promotion_rule",
            "VARCHAR",
            "CHECK (promotion_rule IN ('prefer','neutral','prefer_not','must_not')) NOT NULL DEFAULT 'neutral'",
        ),
        column(
            "promotion_weight",
            "INT",
            "CHECK (promotion_weight BETWEEN 0 AND 10000000)",
        ),
        column("segment", "INT", "CHECK (segment BETWEEN 0 AND 255)"),
        COMMENT,
    ],
    primary_key: &["protocol", "hostname", "port"],
    ..PLAIN
};
