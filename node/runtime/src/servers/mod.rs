//! Converts placed servers for the data plane and for `runtime_*_servers`.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorumsql_config::tls::ServerTls;
use quorumsql_config::{
    Demotion, HostgroupId, Hostgroups, Placement, Protocol, RuntimeConfig, Server, ServerStatus,
};
use quorumsql_store::command::Value;
use quorumsql_topology::{Domain, Observations};

use super::attributes::AttributeRows;
use super::narrowing::Limits;
use super::placed::PlacedHostgroup;
use super::placement::{self, Conditions, Placed, ServerLayout};
use super::scope::Scope;
use super::states::States;
use super::{Effective, drains, sides, variables};
use crate::tls::TlsByServer;
use crate::variable_map::prefix;

/// The inputs of a placement, apart from the rows and roles in [`Effective`].
pub(super) struct Inputs<'a> {
    pub(super) config: &'a RuntimeConfig,
    pub(super) observations: &'a Observations,
    pub(super) live_nodes: u32,
    pub(super) is_cut_off: bool,
    /// The hostgroups to place; `None` stands for all.
    pub(super) scope: Option<&'a Scope>,
    /// The placement of the other hostgroups.
    pub(super) before: &'a Placement,
}

/// Places the servers of `effective`, and records the result in `effective.servers`.
pub(super) fn place(effective: &mut Effective, inputs: &Inputs<'_>) -> Placement {
    let mut demotions = Vec::new();
    let states = drains::routing_states(effective);
    let [mysql, pgsql] = [Protocol::Mysql, Protocol::Pgsql].map(|protocol| {
        let (mut servers, demoted, placed) = place_side(effective, &states, protocol, inputs);
        let rows = &effective.committed.side(protocol).servers.attributes;
        divide_connections(&mut servers, rows, inputs.live_nodes);
        effective.servers[protocol.index()].update(protocol, inputs.scope, placed);
        demotions.extend(demoted);
        servers
    });
    for demotion in &mut demotions {
        drains::shorten(demotion, effective);
    }
    let sides = sides::serving(effective, inputs.is_cut_off, inputs.scope, inputs.before);
    let placement = Placement::new(mysql, pgsql)
        .with_demotions(demotions)
        .with_sides(sides)
        .with_transaction_holds(drains::held_hostgroups(effective));
    match inputs.scope {
        Some(scope) => placement.with_rest_of(inputs.before, &scope.hostgroups),
        None => placement,
    }
}

fn place_side(
    effective: &Effective,
    states: &States,
    protocol: Protocol,
    inputs: &Inputs<'_>,
) -> (Vec<Server>, Vec<Demotion>, Vec<PlacedHostgroup>) {
    let committed = &*effective.committed;
    let servers = &committed.side(protocol).servers;
    let from = committed.variables.of(protocol);
    let prefix = prefix(protocol);
    let conditions = Conditions {
        protocol,
        observations: from
            .flag("monitor_enabled", true)
            .then_some(inputs.observations),
        writer_is_also_reader: from.flag("monitor_writer_is_also_reader", true),
        attributes: &servers.attributes,
        limits: Limits {
            max_latency_ms: from.number("default_max_latency_ms", 1000),
            lag_when_null: from.number("monitor_slave_lag_when_null", 60),
        },
    };
    let domains: Vec<_> = (Scope::domains(inputs.scope, committed, protocol).into_iter())
        .map(|domain| (domain, states.has_failover.then(|| states.of(domain))))
        .collect();
    let rows = Scope::rows(inputs.scope, committed, protocol);
    let mut layout = placement::place(&rows, &domains, &conditions);
    for one in &effective.overrides {
        one.change.apply(committed, protocol, &mut layout);
    }
    let mut hostgroups = BTreeMap::<HostgroupId, PlacedHostgroup>::new();
    for (id, text) in close_overfull(&mut layout, &servers.attributes, prefix) {
        hostgroups.entry(id).or_default().overfull = Some(text);
    }
    for (domain, _) in domains.iter().filter(|(_, state)| state.is_none()) {
        let own = hostgroups.entry(domain.id.writer).or_default();
        own.several_writers = several_writers(domain, &layout);
    }
    for (id, address) in &layout.unprobed {
        let text = format!("{prefix} {address} has not been probed");
        hostgroups.entry(*id).or_default().unprobed = Some(text);
    }
    let tls = &effective.server_tls[protocol.index()];
    let attributes = &inputs.config.side(protocol).hostgroups;
    let level =
        (protocol == Protocol::Mysql).then(|| variables::mysql_protocol(&from).compression_level);
    let mut in_force = Vec::with_capacity(layout.servers.len());
    for placed in layout.servers.values() {
        let server = server(placed, tls, level, &servers.attributes, attributes);
        let own = hostgroups.entry(placed.hostgroup).or_default();
        own.rows
            .push(runtime_row(&servers.columns, placed, &server));
        (own.troubles).push((server.address.clone(), placed.trouble.clone()));
        in_force.push(server);
    }
    let with_id = |(id, hostgroup)| PlacedHostgroup { id, ..hostgroup };
    let hostgroups = hostgroups.into_iter().map(with_id).collect();
    (in_force, layout.demotions, hostgroups)
}

/// Gives this node its share of each cluster-wide `max_connections`. The share is rounded down so
/// that the sum fits the server, but every node gets at least one connection.
fn divide_connections(servers: &mut [Server], rows: &AttributeRows, nodes: u32) {
    for server in servers {
        if rows
            .get(&server.hostgroup)
            .is_some_and(|row| row.shares_connections)
        {
            let all = server.max_connections;
            server.max_connections = (all / nodes).max(all.min(1));
        }
    }
}

/// Closes each hostgroup that has more ONLINE servers than `max_num_online_servers`, because nobody
/// knows which server is the right one. Returns the log messages.
fn close_overfull(
    layout: &mut ServerLayout<'_>,
    attributes: &AttributeRows,
    prefix: &str,
) -> Vec<(HostgroupId, String)> {
    let mut overfull = Vec::new();
    let mut online = BTreeMap::<_, Vec<_>>::new();
    for one in layout.servers.values_mut() {
        if one.status == ServerStatus::Online && attributes.contains_key(&one.hostgroup) {
            online.entry(one.hostgroup).or_default().push(one);
        }
    }
    for (hostgroup, online) in online {
        let row = &attributes[&hostgroup];
        if online.len() > row.max_online_servers {
            let why = format!(
                "{} servers would be ONLINE, and max_num_online_servers is {}",
                online.len(),
                row.max_online_servers
            );
            let text = format!(
                "{prefix} hostgroup {} takes no statements: {why}",
                hostgroup.0
            );
            overfull.push((hostgroup, text));
            for placed in online {
                (placed.status, placed.trouble) =
                    (ServerStatus::Unreachable, Some(why.as_str().into()));
            }
        }
    }
    overfull
}

fn several_writers(domain: &Domain, layout: &ServerLayout<'_>) -> Option<String> {
    let writers = layout.servers.values().filter(|placed| {
        placed.hostgroup == domain.id.writer && placed.status == ServerStatus::Online
    });
    let writers: Vec<String> = writers
        .map(|placed| placed.row.address.to_string())
        .collect();
    (writers.len() > 1).then(|| format!("{}: {}", domain.id, writers.join(", ")))
}

fn server(
    placed: &Placed<'_>,
    tls: &TlsByServer,
    compression_level: Option<u32>,
    rows: &AttributeRows,
    hostgroups: &Hostgroups,
) -> Server {
    let has_no_row = placed.attributes.hostgroup != placed.hostgroup;
    let defaults = rows
        .get(&placed.hostgroup)
        .filter(|_| has_no_row)
        .map(|row| row.servers_defaults)
        .unwrap_or_default();
    Server {
        hostgroup: placed.hostgroup,
        address: placed.row.address.clone(),
        status: placed.status,
        weight: defaults.weight.unwrap_or(placed.attributes.weight),
        max_connections: defaults
            .max_connections
            .unwrap_or(placed.attributes.max_connections),
        tls: if placed.row.use_ssl || defaults.use_ssl {
            tls.of(&placed.row.address)
        } else {
            ServerTls::DISABLE
        },
        // Compression gains nothing on a Unix socket.
        compression: compression_level
            .filter(|_| placed.attributes.compression && placed.row.address.port != 0),
        latency_us: placed.latency_us,
        trouble: placed.trouble.clone(),
        probed_at: placed.probed_at,
        attributes: Arc::clone(hostgroups.of(placed.hostgroup)),
    }
}

/// The operator's row with the current hostgroup, status and attributes.
fn runtime_row(columns: &[String], placed: &Placed<'_>, server: &Server) -> Vec<Value> {
    let cells = columns
        .iter()
        .zip(&placed.row.values)
        .zip(&placed.attributes.values);
    let values = cells.map(|((column, own), inherited)| match column.as_str() {
        "hostgroup_id" => Value::Integer(placed.hostgroup.0.into()),
        "status" => Value::Text(placed.status.as_str().into()),
        "weight" => Value::Integer(server.weight.into()),
        "max_connections" => Value::Integer(server.max_connections.into()),
        "use_ssl" if server.tls != ServerTls::DISABLE => Value::Integer(1),
        "compression" | "max_replication_lag" | "max_latency_ms" => inherited.clone(),
        _ => own.clone(),
    });
    values.collect()
}

#[cfg(test)]
mod tests;
