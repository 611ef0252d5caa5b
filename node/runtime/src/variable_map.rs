//! The rows of `global_variables` with this node's overrides, and their values by type.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_store::command::TableRows;
use quorumsql_store::tables::Schema;
use quorumsql_topology::{FailoverVariables, Policy};

use crate::row::{each, find_table};

/// The variables in force on one node: the cluster's values, overridden by the node's own values.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VariableMap {
    pub(crate) values: BTreeMap<String, String>,
    /// Parsed once, because every evaluation of a domain needs these variables.
    failover: FailoverVariables,
}

impl VariableMap {
    /// Merges the `cluster`'s rows with `overrides`, which win.
    pub fn new(
        cluster: impl IntoIterator<Item = (String, String)>,
        overrides: impl IntoIterator<Item = (String, String)>,
    ) -> Self {
        let mut values = BTreeMap::new();
        for (name, value) in cluster.into_iter().chain(overrides) {
            let value = Schema::newest().plain_value(&name, value);
            values.insert(name, value);
        }
        let read = Self {
            values,
            ..Self::default()
        };
        Self {
            failover: read.parse_failover(),
            ..read
        }
    }

    /// Reads the cluster's variables from the tables of a LOAD, followed by the variables of each
    /// node that has overrides. Each map comes with a suffix for error messages that names the
    /// node. Unreadable rows are skipped.
    pub(crate) fn of_all_nodes(
        loaded: &[TableRows],
        referred: &[TableRows],
    ) -> Vec<(String, Self)> {
        let read = |table: &str, name: &str, value: &str| -> Vec<_> {
            let table = find_table(loaded, table).or(find_table(referred, table));
            let rows = table.map(|table| {
                each(table, |row| {
                    let node = row.number::<u64>("node_id").ok();
                    Ok(row
                        .text(name)
                        .ok()
                        .zip(row.text(value).ok())
                        .map(|pair| (node, pair)))
                })
            });
            rows.into_iter().flatten().flatten().flatten().collect()
        };
        let cluster = read("global_variables", "variable_name", "variable_value");
        let mut nodes = BTreeMap::from([(None, Vec::new())]);
        for (node, pair) in read("node_overrides", "name", "value") {
            nodes.entry(node).or_default().push(pair);
        }
        let of_node = |(node, overrides): (Option<u64>, Vec<_>)| {
            let place = node.map(|id| format!(" (on node {id}, by SET NODE)"));
            let cluster = cluster.iter().map(|(_, pair)| pair.clone());
            (place.unwrap_or_default(), Self::new(cluster, overrides))
        };
        nodes.into_iter().map(of_node).collect()
    }

    /// The value of a variable by its full name, such as `mysql-max_connections`.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// The variables of one protocol.
    pub fn of(&self, protocol: Protocol) -> Prefixed<'_> {
        Prefixed {
            map: self,
            prefix: prefix(protocol),
        }
    }

    /// The `failover-*` variables.
    pub(crate) fn of_failover(&self) -> Prefixed<'_> {
        Prefixed {
            map: self,
            prefix: "failover",
        }
    }

    /// The variables for the node that makes failover decisions.
    pub fn failover(&self) -> FailoverVariables {
        self.failover
    }

    fn parse_failover(&self) -> FailoverVariables {
        let from = self.of_failover();
        let d = FailoverVariables::default();
        FailoverVariables {
            observation_interval: from.millis("observation_interval_ms", d.observation_interval),
            burst_min: from.millis("burst_min_ms", d.burst_min),
            openings_window: from.millis("openings_window_ms", d.openings_window),
            write_stall: from.millis("write_stall_ms", d.write_stall),
            executor_timeout: from.millis("executor_timeout_ms", d.executor_timeout),
        }
    }

    /// The policy of a domain without a row in `failover_domains`.
    pub(super) fn default_policy(&self) -> Policy {
        let from = self.of_failover();
        let d = Policy::default();
        Policy {
            active: from.flag("enabled", d.active),
            writers: from
                .text("default_writers")
                .and_then(|text| text.parse().ok())
                .unwrap_or(d.writers),
            minority: from
                .text("default_minority_policy")
                .and_then(|text| text.parse().ok())
                .unwrap_or(d.minority),
            route_lease: from.millis("route_lease_ms", d.route_lease),
            ..d
        }
    }
}

/// `mysql` or `pgsql`, as in names of variables and tables.
pub(crate) const fn prefix(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Mysql => "mysql",
        Protocol::Pgsql => "pgsql",
    }
}

/// The variables with one prefix. A missing or unreadable value gives the default. LOAD refuses bad
/// values, so an unreadable value can only come from another version.
pub struct Prefixed<'a> {
    pub(crate) map: &'a VariableMap,
    prefix: &'static str,
}

impl<'a> Prefixed<'a> {
    /// The text of a variable.
    pub fn text(&self, name: &str) -> Option<&'a str> {
        self.map.get(&format!("{}-{name}", self.prefix))
    }

    /// The value of a boolean variable.
    pub fn flag(&self, name: &str, default: bool) -> bool {
        match self.text(name) {
            Some("true" | "1") => true,
            Some("false" | "0") => false,
            _ => default,
        }
    }

    /// The value of a numeric variable.
    pub fn number<N: std::str::FromStr>(&self, name: &str, default: N) -> N {
        self.text(name)
            .and_then(|text| text.parse().ok())
            .unwrap_or(default)
    }

    /// The value of a variable that counts milliseconds.
    pub fn millis(&self, name: &str, default: Duration) -> Duration {
        self.text(name)
            .and_then(|text| text.parse().ok())
            .map_or(default, Duration::from_millis)
    }
}
