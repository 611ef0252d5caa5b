//! Converts placed servers for the data plane and for `runtime_*_servers`.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorumsql_config::tls::ServerTls;
use quorumsql_config::{
    Demotion, HostgroupId, Hostgroups, Protocol, Server, ServerAddress, ServerStatus,
};
use quorumsql_store::command::{TableRows, Value};
use quorumsql_topology::{Domain, Observations};

use super::attributes::{self, AttributeRows};
use super::narrowing::Limits;
use super::overrides::LocalOverride;
use super::placement::{self, Conditions, Placed, ServerLayout};
use super::source::Committed;
use super::states::States;
use super::variables;
use crate::tls::TlsByServer;
use crate::variable_map::prefix;

/// The current placement of one protocol's servers, for the rest of the node.
#[derive(Clone, Debug, Default)]
pub struct PlacedServers {
    /// The rows of `runtime_*_servers`: placed by roles, and SHUNNED by this node's observations.
    /// `None` until there is a configuration.
    pub rows: Option<TableRows>,
    /// Pairs with more than one writer in a cluster that cannot decide yet, e.g. `mysql hostgroup 10: a:3306, b:3306`.
    pub(crate) several_writers: Vec<String>,
    /// Log messages about hostgroups that exceed their `max_num_online_servers`.
    pub(super) overfull: Vec<String>,
    /// A member of a domain that has neither answered nor timed out yet.
    pub(crate) unprobed: Option<String>,
    /// Why each server is out of use in a hostgroup; `None` for a server in use.
    troubles: BTreeMap<(HostgroupId, ServerAddress), Option<Arc<str>>>,
}

impl PlacedServers {
    /// Why this node keeps a server out of use in a hostgroup.
    pub fn trouble(&self, hostgroup: HostgroupId, server: &ServerAddress) -> Option<&str> {
        self.troubles.get(&(hostgroup, server.clone()))?.as_deref()
    }

    /// Logs each server that has gone out of use, or come back, within the same hostgroup. The
    /// wording is ProxySQL's.
    pub(super) fn log_changes(&self, before: &Self) {
        for (place @ (HostgroupId(hostgroup), server), trouble) in &self.troubles {
            match (before.troubles.get(place), trouble) {
                (Some(None), Some(why)) => {
                    tracing::warn!(%server, "Shunning server {server} from HG {hostgroup} on this node: {why}")
                }
                (Some(Some(_)), None) => {
                    tracing::info!(%server, "Re-enabling server {server} from HG {hostgroup} on this node")
                }
                _ => {}
            }
        }
    }
}

/// Places the servers of `protocol`. `tls` applies to servers with `use_ssl`.
pub(super) fn place(
    committed: &Committed,
    states: &States,
    overrides: &[LocalOverride],
    protocol: Protocol,
    observations: &Observations,
    tls: &TlsByServer,
) -> (Vec<Server>, Vec<Demotion>, PlacedServers) {
    let (servers, from, prefix) = (
        &committed.side(protocol).servers,
        committed.variables.of(protocol),
        prefix(protocol),
    );
    let conditions = Conditions {
        protocol,
        observations: from.flag("monitor_enabled", true).then_some(observations),
        writer_is_also_reader: from.flag("monitor_writer_is_also_reader", true),
        attributes: &servers.attributes,
        limits: Limits {
            max_latency_ms: from.number("default_max_latency_ms", 1000),
            lag_when_null: from.number("monitor_slave_lag_when_null", 60),
        },
    };
    let domains = committed
        .domains
        .iter()
        .filter(|domain| domain.id.protocol == protocol);
    let domains: Vec<_> = domains
        .map(|domain| (domain, states.has_failover.then(|| states.of(domain))))
        .collect();
    let mut layout = placement::place(&servers.rows, &domains, &conditions);
    overrides
        .iter()
        .for_each(|one| one.change.apply(committed, protocol, &mut layout));
    let overfull = close_overfull(&mut layout, &servers.attributes, prefix);
    let hostgroups = attributes::resolve(&servers.attributes, &from, protocol);
    let compression_level =
        (protocol == Protocol::Mysql).then(|| variables::mysql_protocol(&from).compression_level);
    let in_force: Vec<_> = layout
        .servers
        .values()
        .map(|placed| {
            server(
                placed,
                tls,
                compression_level,
                &servers.attributes,
                &hostgroups,
            )
        })
        .collect();
    let rows = layout
        .servers
        .values()
        .zip(&in_force)
        .map(|(placed, server)| runtime_row(&servers.columns, placed, server))
        .collect();
    let shown = PlacedServers {
        rows: Some(TableRows {
            table: format!("{prefix}_servers"),
            columns: servers.columns.clone(),
            rows,
        }),
        several_writers: domains
            .iter()
            .filter(|(_, state)| state.is_none())
            .filter_map(|(domain, _)| several_writers(domain, &layout))
            .collect(),
        overfull,
        troubles: layout
            .servers
            .values()
            .map(|placed| {
                (
                    (placed.hostgroup, placed.row.address.clone()),
                    placed.trouble.clone(),
                )
            })
            .collect(),
        unprobed: layout
            .unprobed
            .map(|address| format!("{prefix} {address} has not been probed")),
    };
    (in_force, layout.demotions, shown)
}

/// Gives this node its share of each cluster-wide `max_connections`. The share is rounded down so
/// that the sum fits the server, but every node gets at least one connection.
pub(super) fn divide_connections(servers: &mut [Server], rows: &AttributeRows, nodes: u32) {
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
) -> Vec<String> {
    let (mut overfull, mut online) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for one in layout.servers.values_mut() {
        if one.status == ServerStatus::Online && attributes.contains_key(&one.hostgroup) {
            online.entry(one.hostgroup).or_default().push(one);
        }
    }
    for (hostgroup, row) in attributes {
        let online = online.remove(hostgroup).unwrap_or_default();
        if online.len() > row.max_online_servers {
            let why = format!(
                "{} servers would be ONLINE, and max_num_online_servers is {}",
                online.len(),
                row.max_online_servers
            );
            overfull.push(format!(
                "{prefix} hostgroup {} takes no statements: {why}",
                hostgroup.0
            ));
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
