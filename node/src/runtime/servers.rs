//! Placed servers as the data plane takes them, and as `runtime_*_servers` shows them. Pure.

use quorumsql_dataplane::config::{Demotion, Protocol, Server, ServerStatus};
use quorumsql_dataplane::tls::ServerTls;
use quorumsql_raft::command::{TableRows, Value};

use super::narrowing::Limits;
use super::placement::{self, Conditions, Layout, Placed};
use super::source::Committed;
use super::states::States;
use super::variables;
use crate::topology::{Domain, Observations};

/// One protocol's servers where they stand now, as the rest of the node asks for them.
#[derive(Clone, Debug, Default)]
pub(crate) struct PlacedServers {
    /// `runtime_*_servers`: placed by roles, SHUNNED by this node's observations. `None` = there is no configuration yet.
    pub(crate) rows: Option<TableRows>,
    /// Pairs with more than one writer in a cluster that cannot decide yet, e.g. `mysql hostgroup 10: a:3306, b:3306`.
    pub(crate) several_writers: Vec<String>,
    /// A member of a domain that has neither answered nor timed out yet.
    pub(crate) unprobed: Option<String>,
}

/// Places the servers of `protocol`; `tls` is for those with `use_ssl`.
pub(super) fn place(
    committed: &Committed,
    states: &States,
    protocol: Protocol,
    observations: &Observations,
    tls: &ServerTls,
) -> (Vec<Server>, Vec<Demotion>, PlacedServers) {
    let (servers, from, prefix) = (&committed.side(protocol).servers, committed.variables.of(protocol), variables::prefix(protocol));
    let conditions = Conditions {
        protocol,
        observations: from.flag("monitor_enabled", true).then_some(observations),
        writer_is_also_reader: from.flag("monitor_writer_is_also_reader", true),
        limits: Limits {
            max_latency_ms: from.number("default_max_latency_ms", 1000),
            lag_when_null: from.number("monitor_slave_lag_when_null", 60),
        },
    };
    let domains = committed.domains.iter().filter(|domain| domain.id.protocol == protocol);
    let domains: Vec<_> = domains.map(|domain| (domain, states.records.is_some().then(|| states.of(domain)))).collect();
    let layout = placement::place(&servers.rows, &domains, &conditions);
    let rows = layout.servers.values().map(|placed| runtime_row(&servers.columns, placed)).collect();
    let shown = PlacedServers {
        rows: Some(TableRows { table: format!("{prefix}_servers"), columns: servers.columns.clone(), rows }),
        several_writers: domains
            .iter()
            .filter(|(_, state)| state.is_none())
            .filter_map(|(domain, _)| several_writers(domain, &layout))
            .collect(),
        unprobed: layout.unprobed.map(|address| format!("{prefix} {address} has not been probed")),
    };
    (layout.servers.into_values().map(|placed| server(placed, tls)).collect(), layout.demotions, shown)
}

fn several_writers(domain: &Domain, layout: &Layout<'_>) -> Option<String> {
    let writers = layout.servers.values().filter(|placed| placed.hostgroup == domain.id.writer && placed.status == ServerStatus::Online);
    let writers: Vec<String> = writers.map(|placed| placed.row.address.to_string()).collect();
    (writers.len() > 1).then(|| format!("{}: {}", domain.id, writers.join(", ")))
}

fn server(placed: Placed<'_>, tls: &ServerTls) -> Server {
    Server {
        hostgroup: placed.hostgroup,
        address: placed.row.address.clone(),
        status: placed.status,
        weight: placed.attributes.weight,
        max_connections: placed.attributes.max_connections,
        tls: if placed.row.use_ssl { tls.clone() } else { ServerTls::DISABLE },
        latency_us: placed.latency_us,
        trouble: placed.trouble,
    }
}

/// The operator's row with hostgroup, status and attributes as they are now.
fn runtime_row(columns: &[String], placed: &Placed<'_>) -> Vec<Value> {
    let cells = columns.iter().zip(&placed.row.values).zip(&placed.attributes.values);
    let values = cells.map(|((column, own), inherited)| match column.as_str() {
        "hostgroup_id" => Value::Integer(placed.hostgroup.0.into()),
        "status" => Value::Text(placed.status.as_str().into()),
        "weight" | "max_connections" | "compression" | "max_replication_lag" | "max_latency_ms" => inherited.clone(),
        _ => own.clone(),
    });
    values.collect()
}
