//! Finds the rows that send statements to a hostgroup without servers, and servers without users.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_store::discovery::MODULE as DISCOVERY;

use super::cause::list;
use super::{Conflict, DOMAIN_TABLES, RULES, SERVERS, Tables, USERS};
use crate::row::Row;
use crate::variable_map::prefix;

/// The most conflicts of one column.
const MAX_HOSTGROUPS: usize = 10;

/// A column that names the hostgroup in which statements run.
struct Route {
    module: &'static str,
    /// The table, without the protocol's prefix.
    table: &'static str,
    /// The column that names a row in messages.
    key: &'static str,
    column: &'static str,
}

const ROUTES: [Route; 5] = [
    route(USERS, "users", "username", "default_hostgroup"),
    route(USERS, "databases", "name", "hostgroup"),
    route(RULES, "query_rules", "rule_id", "destination_hostgroup"),
    route(RULES, "query_rules", "rule_id", "mirror_hostgroup"),
    route(
        RULES,
        "query_rules_fast_routing",
        "username",
        "destination_hostgroup",
    ),
];

const fn route(
    module: &'static str,
    table: &'static str,
    key: &'static str,
    column: &'static str,
) -> Route {
    Route {
        module,
        table,
        key,
        column,
    }
}

pub(super) fn find(tables: Tables<'_>, is_loaded: impl Fn(&str) -> bool) -> Vec<Conflict> {
    if ![SERVERS, USERS, RULES].into_iter().any(&is_loaded) {
        return Vec::new();
    }
    let hostgroup = |row: Row<'_>| row.number("hostgroup_id").ok();
    let mut served = BTreeSet::from_iter(tables.rows(SERVERS, "servers", hostgroup));
    // Tools load the modules in any order, so a protocol without servers is not judged yet.
    if served.is_empty() {
        return Vec::new();
    }
    // Failover and discovery fill these hostgroups.
    served.extend(tables.pairs(&DOMAIN_TABLES).concat());
    served.extend(tables.shared_rows(DISCOVERY, "discovery_sources", hostgroup));

    let mut found = Vec::new();
    for route in &ROUTES {
        if is_loaded(SERVERS) || is_loaded(route.module) {
            found.extend(route.dead_ends(tables, &served));
        }
    }
    if is_loaded(USERS) && tables.rows(USERS, "users", |_| Some(())).is_empty() {
        let name = prefix(tables.protocol);
        let message = format!("{name}_users is empty, so no client can log in");
        found.push(Conflict::new(message, "Add a user with quorumsql ctl setup.").into_error());
    }
    found
}

impl Route {
    /// One conflict for each hostgroup that the column names and that is not among `served`.
    fn dead_ends(&self, tables: Tables<'_>, served: &BTreeSet<u32>) -> Vec<Conflict> {
        let dead_end = |row: Row<'_>| {
            let is_unused = row.flag("active") == Ok(false) || row.flag("frontend") == Ok(false);
            let hostgroup = row.number(self.column).ok()?;
            if is_unused || served.contains(&hostgroup) {
                return None;
            }
            Some((hostgroup, row.text(self.key).ok()?))
        };
        let mut by_hostgroup = BTreeMap::<u32, Vec<String>>::new();
        for (hostgroup, key) in tables.rows(self.module, self.table, dead_end) {
            by_hostgroup.entry(hostgroup).or_default().push(key);
        }
        let name = prefix(tables.protocol);
        let describe = |(hostgroup, keys): (u32, Vec<String>)| {
            let message = format!(
                "{name}_{} ({}) has {} {hostgroup}, which has no servers",
                self.table,
                list(&keys),
                self.column
            );
            let remedy = format!(
                "Statements that go there fail. Correct the row, or add servers to {name}_servers."
            );
            Conflict::new(message, remedy)
        };
        let first = by_hostgroup.into_iter().take(MAX_HOSTGROUPS);
        first.map(describe).collect()
    }
}
