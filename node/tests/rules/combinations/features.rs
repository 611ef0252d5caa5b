//! The features of a round, and random configurations as admin statements.

use quorumsql_basics::random::SeededRandom;

use super::lab::{PRIMARY_AGAIN, READER, REPLICA_AGAIN, SEPARATE, WRITER};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Feature {
    Split,
    Cache,
    Mirror,
    Limits,
    Tenants,
    Firewall,
    Timeouts,
    Routes,
    Pauses,
    Loads,
    Lag,
    Switchover,
}

pub(super) const FEATURES: [Feature; 12] = [
    Feature::Split,
    Feature::Cache,
    Feature::Mirror,
    Feature::Limits,
    Feature::Tenants,
    Feature::Firewall,
    Feature::Timeouts,
    Feature::Routes,
    Feature::Pauses,
    Feature::Loads,
    Feature::Lag,
    Feature::Switchover,
];

/// The first value of each row in the module WORKLOAD is the protocol.
fn workload_row(table: &str, columns: &str, values: &str) -> String {
    format!("INSERT INTO workload_{table} (protocol, {columns}) VALUES ('{{p}}', {values})")
}

pub(super) fn rule(id: u32, pattern: &str, column: &str, value: impl std::fmt::Display) -> String {
    format!(
        "REPLACE INTO {{p}}_query_rules (rule_id, active, match_digest, {column}) VALUES ({id}, 1, '{pattern}', {value})"
    )
}

impl Feature {
    /// The module that configures the feature, and the feature's rows there.
    pub(super) fn rows(self) -> Option<(&'static str, &'static str)> {
        Some(match self {
            Self::Split => ("{p} QUERY RULES", "{p}_query_rules WHERE rule_id = 1"),
            Self::Cache => ("{p} QUERY RULES", "{p}_query_rules WHERE rule_id = 2"),
            Self::Mirror => ("{p} QUERY RULES", "{p}_query_rules WHERE rule_id = 3"),
            Self::Limits => ("WORKLOAD", "workload_limits"),
            Self::Tenants => ("WORKLOAD", "workload_tenants"),
            Self::Routes => ("WORKLOAD", "workload_routes"),
            _ => return None,
        })
    }

    /// Statements that add the feature's [rows](Self::rows). No queue has a timeout that would end a stall.
    pub(super) fn configure(self, random: &mut SeededRandom) -> Vec<String> {
        match self {
            Self::Split => vec![rule(
                1,
                random.of(&["^SELECT", "."]),
                "destination_hostgroup",
                READER,
            )],
            Self::Cache => vec![rule(2, ".", "cache_ttl", random.of(&[20, 60_000, 60_000]))],
            Self::Mirror => {
                let hostgroup = random.of(&[SEPARATE, SEPARATE, PRIMARY_AGAIN, REPLICA_AGAIN]);
                // Nobody would cancel the copy of an endless statement.
                vec![rule(
                    3,
                    "entries|counters|REPEAT",
                    "mirror_hostgroup",
                    hostgroup,
                )]
            }
            Self::Limits => {
                let columns = "class, hostgroup, max_concurrency, over_action, divert_hostgroup, queue_timeout_ms";
                let source = random.of(&[WRITER, READER]);
                let all = format!(
                    "'', {}, {}, 'queue', NULL",
                    random.of(&[-1, WRITER]),
                    1 + random.below(3)
                );
                let reports = match random.below(3) {
                    0 => "'analytic', -1, 1, 'queue', NULL".into(),
                    1 => "'analytic', -1, 1, 'reject', NULL".into(),
                    _ => format!("'analytic', {source}, 1, 'divert', {REPLICA_AGAIN}"),
                };
                [all, reports]
                    .map(|row| workload_row("limits", columns, &format!("{row}, 3600000")))
                    .into()
            }
            Self::Tenants => {
                let columns = "username, tenant, weight, max_concurrency, queue_timeout_ms";
                let tenant = |user| {
                    let weight = random.of(&[20, 100]);
                    let limit = random.below(4);
                    workload_row(
                        "tenants",
                        columns,
                        &format!("'{user}', '{user}', {weight}, {limit}, 3600000"),
                    )
                };
                ["ann", "bob"].map(tenant).into()
            }
            Self::Routes => {
                let columns = "class, source_hostgroup, destination_hostgroup, fallback";
                let route = |source| {
                    let fallback = random.of(&["source", "wait"]);
                    workload_row(
                        "routes",
                        columns,
                        &format!("'analytic', {source}, {REPLICA_AGAIN}, '{fallback}'"),
                    )
                };
                [WRITER, READER].map(route).into()
            }
            _ => Vec::new(),
        }
    }
}

pub(super) fn pool_size(random: &mut SeededRandom) -> String {
    format!(
        "UPDATE {{p}}_servers SET max_connections = {}",
        1 + random.below(4)
    )
}

pub(super) fn variables(random: &mut SeededRandom) -> String {
    set(&[
        (
            "read_consistency",
            random.of(&["session", "session", "session", "strong"]),
        ),
        ("mirror_compare", random.of(&["true", "false"])),
        ("query_cache_soft_ttl_pct", random.of(&["0", "50"])),
        (
            "threshold_resultset_size",
            random.of(&["100000", "4194304"]),
        ),
    ])
}

/// A single statement that sets variables, named without the protocol prefix.
pub(super) fn set(variables: &[(&str, &str)]) -> String {
    let row = |(name, value): &(&str, &str)| format!("('{{p}}-{name}', '{value}')");
    let rows: Vec<_> = variables.iter().map(row).collect();
    format!("REPLACE INTO global_variables VALUES {}", rows.join(", "))
}
