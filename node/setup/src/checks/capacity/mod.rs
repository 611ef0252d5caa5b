//! Compares the connections that all nodes may open to a server with the server's
//! `max_connections`, and finds the pool size that fits.

use std::collections::BTreeMap;

use quorumsql_documents::Row;
use quorumsql_wire::sql::quote;
use serde_json::Value;

use crate::checks::findings::{Build as _, Check, Finding, Findings};
use crate::facts::answer::{Capacity, State};
use crate::facts::group::{Group, Server};
use crate::facts::tables::{Tables, number, prefix, text};

/// The default of a row's `max_connections`, and the most that setup chooses.
pub(crate) const DEFAULT_POOL: u32 = 1000;
/// With a single connection, one open transaction would stop all other clients of a node.
pub(crate) const MIN_POOL: u32 = 2;
/// A node's connections for health checks, catalogs and positions (docs/configure/servers.md).
const OWN_CONNECTIONS: u64 = 7;
/// The nodes' share of a server's unreserved connections. Backups, administrators and other
/// programs get the rest.
const PERCENT_FOR_NODES: u64 = 80;

/// The pool of one server in one hostgroup.
struct Pool<'a> {
    /// The row that sets the size; `None` if the hostgroup's `servers_defaults` sets it.
    row: Option<&'a Row>,
    size: u32,
    reserve: u32,
    /// The nodes divide `size` among themselves.
    is_for_cluster: bool,
}

/// The connections that the nodes may open to one server.
pub(crate) struct Demand<'a> {
    pools: Vec<Pool<'a>>,
    nodes: u64,
    /// The most connections that `pgsql_pools` allows one node.
    pgsql_pools: Option<u64>,
    capacity: Capacity,
}

impl<'a> Demand<'a> {
    pub(crate) fn new(
        tables: Tables<'a>,
        server: &Server,
        capacity: Capacity,
        nodes: usize,
    ) -> Self {
        let rows = tables.rows("servers").iter();
        let rows = rows.filter(|row| server.is_row(row));
        let rows: Vec<_> = rows
            .filter(|row| !text(row, "status").starts_with("OFFLINE"))
            .collect();
        let mut pools = BTreeMap::new();
        for &row in &rows {
            for hostgroup in hostgroups_in_use(tables, number(row, "hostgroup_id").unwrap_or(0)) {
                let own = rows
                    .iter()
                    .find(|row| number(row, "hostgroup_id") == Some(hostgroup));
                let pool = Pool::new(tables, hostgroup, own.copied(), row);
                pools.entry(hostgroup).or_insert(pool);
            }
        }
        Self {
            pgsql_pools: pgsql_pools_limit(tables, capacity.databases)
                .map(|limit| limit.saturating_mul(pools.len() as u64)),
            pools: pools.into_values().collect(),
            nodes: nodes as u64,
            capacity,
        }
    }

    /// The most connections of all nodes together. `resized` can give a row a different size.
    fn total(&self, resized: impl Fn(&Row) -> Option<u32>) -> u64 {
        let of_pool = |pool: &Pool<'_>| {
            let size = u64::from(pool.row.and_then(&resized).unwrap_or(pool.size));
            let share = if pool.is_for_cluster {
                (size / self.nodes).max(1)
            } else {
                size
            };
            share + u64::from(pool.reserve)
        };
        let pools: u64 = self.pools.iter().map(of_pool).sum();
        (pools.min(self.pgsql_pools.unwrap_or(u64::MAX)) + OWN_CONNECTIONS) * self.nodes
    }

    fn budget(&self) -> u64 {
        let unreserved = (self.capacity.max_connections).saturating_sub(self.capacity.reserved);
        u64::from(unreserved) * PERCENT_FOR_NODES / 100
    }

    /// The largest pool size for the chosen rows that stays within the budget.
    pub(crate) fn fitting_size(&self, is_chosen: impl Fn(&Row) -> bool) -> Option<u32> {
        let fits = |size: &u32| self.total(|row| is_chosen(row).then_some(*size)) <= self.budget();
        (MIN_POOL..=DEFAULT_POOL).rev().find(fits)
    }
}

impl<'a> Pool<'a> {
    /// `own` is the server's row in `hostgroup`. Without such a row, the server's role moves the
    /// row `moved` there.
    fn new(tables: Tables<'_>, hostgroup: u32, own: Option<&'a Row>, moved: &'a Row) -> Self {
        let mut attributes = tables.rows("hostgroup_attributes").iter();
        let attributes = attributes.find(|row| number(row, "hostgroup_id") == Some(hostgroup));
        let json = |column| -> Value {
            serde_json::from_str(attributes.map_or("", |row| text(row, column))).unwrap_or_default()
        };
        let count = |value: &Value| u32::try_from(value.as_u64()?).ok();
        let settings = json("hostgroup_settings");
        let default = count(&json("servers_defaults")["max_connections"]).filter(|_| own.is_none());
        let row = own.unwrap_or(moved);
        Self {
            row: default.is_none().then_some(row),
            size: default.unwrap_or_else(|| size_of_row(row)),
            reserve: count(&settings["reserve_pool_size"]).unwrap_or(0),
            is_for_cluster: settings["max_connections_scope"] == "cluster",
        }
    }
}

pub(crate) fn size_of_row(row: &Row) -> u32 {
    number(row, "max_connections").unwrap_or(DEFAULT_POOL)
}

/// The hostgroups in which a server with a row in `hostgroup` can have a pool at the same time. Any
/// member of a domain can become the writer, which also serves the readers' hostgroup while no
/// replica does.
fn hostgroups_in_use(tables: Tables<'_>, hostgroup: u32) -> Vec<u32> {
    let has_it = |domain: &&Row| {
        let mut columns = domain.keys().filter(|name| name.ends_with("_hostgroup"));
        columns.any(|column| number(domain, column) == Some(hostgroup))
    };
    let Some(domain) = tables.domains().find(has_it) else {
        return vec![hostgroup];
    };
    let reader = number(domain, "reader_hostgroup").filter(|id| tables.routes_to(*id));
    let writer = number(domain, "writer_hostgroup");
    writer.into_iter().chain(reader).collect()
}

/// An upper bound of one node's connections in one hostgroup, if `pgsql_pools` limits every user.
fn pgsql_pools_limit(tables: Tables<'_>, databases: u32) -> Option<u64> {
    let rows = tables.rows("pools");
    let is_for_all = |row: &&Row| text(row, "username") == "*" && text(row, "database") == "*";
    let for_all = rows.iter().find(is_for_all)?;
    let largest = |column| {
        let values = rows.iter().filter_map(|row| number(row, column));
        values.max().map(u64::from)
    };
    let limit = |column| {
        let has_exception = rows.iter().any(|row| number(row, column) == Some(0));
        number(for_all, column).and(largest(column).filter(|_| !has_exception))
    };
    let databases = u64::from(databases) + tables.rows("databases").len() as u64;
    let admits_others = tables.user("*").is_some()
        || tables.is_on("passthrough_auth_enabled")
        || !tables.variable("auth_user").is_empty()
        || (tables.rows("databases").iter()).any(|row| !text(row, "auth_user").is_empty());
    let users = (!admits_others).then(|| tables.rows("users").len() as u64);
    let pool = limit("pool_size").map(|size| size + largest("reserve_pool_size").unwrap_or(0));
    let products = [
        pool.zip(users.map(|users| users * databases)),
        limit("max_user_connections").zip(users),
        limit("max_db_connections").zip(Some(databases)),
    ];
    let products = products.into_iter().flatten();
    products
        .map(|(each, count)| each.saturating_mul(count))
        .min()
}

/// Reports each server of `group` whose connections the nodes may use up. `states` has one entry
/// for each server.
pub(crate) fn check(
    tables: Tables<'_>,
    group: &Group,
    states: &[Option<&State>],
    nodes: usize,
    findings: &mut Findings,
) {
    for (server, state) in group.servers.iter().zip(states) {
        let Some(capacity) = state.and_then(|state| state.traits.capacity) else {
            continue;
        };
        let demand = Demand::new(tables, server, capacity, nodes);
        let total = demand.total(|_| None);
        let budget = demand.budget();
        if total <= budget {
            continue;
        }
        let message = format!(
            "{nodes} node{} may open {total} connections, but the server has max_connections = {}, \
             of which more than {budget} leave too little room for others",
            if nodes == 1 { "" } else { "s" },
            capacity.max_connections
        );
        let finding = Finding::warning(Check::Capacity, message);
        let finding = if let Some(size) = demand.fitting_size(|_| true) {
            let name = prefix(group.protocol);
            let statement = format!(
                "UPDATE {name}_servers SET max_connections = {size} WHERE hostname = {} AND port = {}",
                quote::string(&server.host),
                server.port
            );
            finding.admin_action(name, "servers", &statement)
        } else {
            let needed = (total * 100).div_ceil(PERCENT_FOR_NODES) + u64::from(capacity.reserved);
            finding.action(format!(
                "Raise the server's max_connections to at least {needed}."
            ))
        };
        findings.add(finding.of(group.protocol).at(server));
    }
}

#[cfg(test)]
mod tests;
