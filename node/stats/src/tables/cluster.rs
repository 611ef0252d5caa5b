//! The members of the cluster, also under the names that ProxySQL has for its peers.

use std::time::{Duration, SystemTime};

use quorumsql_raft::MemberStatus;
use quorumsql_store::state_machine::{NodeConfig, admin_ports, module_layers};
use rusqlite::OptionalExtension as _;

use super::{RowsResult, TableReading, TableTemplate};
use crate::checksums::ModuleChecksum;
use crate::members::{NodeTotals, StatsRequest};
use crate::unix_seconds;

/// How long the other nodes may take to report their configuration. A late node's rows are absent.
const PEERS_TIMEOUT: Duration = Duration::from_millis(250);

pub(super) static TABLES: &[TableTemplate] = &[
    TableTemplate::new(
        "stats_cluster_config",
        config,
        "node_id INT NOT NULL , module VARCHAR NOT NULL , layer VARCHAR NOT NULL , revision INT , log_index INT , hash VARCHAR NOT NULL , \
            applied_index INT NOT NULL , age_ms INT , PRIMARY KEY (node_id, module, layer)",
    ),
    TableTemplate::new(
        "stats_cluster_nodes",
        nodes,
        "node_id INT NOT NULL PRIMARY KEY , slot INT NOT NULL , name VARCHAR NOT NULL , role VARCHAR NOT NULL , voter INT NOT NULL , \
            raft_addr VARCHAR NOT NULL , term INT NOT NULL , applied_index INT NOT NULL , lag_entries INT NOT NULL , contact_ms INT , build VARCHAR NOT NULL , \
            feature_level INT NOT NULL",
    ),
    // The next two tables have no key, because members on one host that have no admin port share
    // `hostname` and `port`.
    TableTemplate::new(
        "stats_proxysql_servers_checksums",
        checksums,
        "hostname VARCHAR NOT NULL , port INT NOT NULL , name VARCHAR NOT NULL , version INT NOT NULL , epoch INT NOT NULL , checksum \
        VARCHAR NOT NULL , changed_at INT NOT NULL , updated_at INT NOT NULL , diff_check INT NOT NULL",
    ),
    TableTemplate::new(
        "stats_proxysql_servers_metrics",
        metrics,
        "hostname VARCHAR NOT NULL , port INT NOT NULL , weight INT NOT NULL , comment VARCHAR NOT NULL , response_time_ms \
        INT NOT NULL , Uptime_s INT NOT NULL , last_check_ms INT NOT NULL , Queries INT NOT NULL , \
        Client_Connections_connected INT NOT NULL , Client_Connections_created INT NOT NULL",
    ),
    TableTemplate::new(
        "stats_proxysql_servers_clients_status",
        |read| read.always_empty("stats_cluster_nodes shows the members"),
        "uuid VARCHAR NOT NULL , hostname VARCHAR NOT NULL , port INT NOT NULL , admin_mysql_ifaces VARCHAR NOT NULL , \
        last_seen_at INT NOT NULL , PRIMARY KEY (uuid, hostname, port)",
    ),
    TableTemplate::new(
        "stats_proxysql_servers_status",
        |read| read.always_empty("stats_cluster_nodes shows the members"),
        "hostname VARCHAR NOT NULL , port INT NOT NULL , weight INT NOT NULL , master VARCHAR NOT NULL , global_version INT \
        NOT NULL , check_age_us INT NOT NULL , ping_time_us INT NOT NULL , checks_OK INT NOT NULL , checks_ERR INT NOT NULL \
        , PRIMARY KEY (hostname, port)",
    ),
];

fn nodes(read: &mut TableReading<'_>) -> RowsResult {
    let row = |member: MemberStatus| {
        row![
            member.node_id,
            member.slot,
            member.name,
            member.role,
            member.voter,
            member.raft_addr,
            member.term,
            member.applied_index,
            member.lag_entries,
            member.contact_ms,
            member.build,
            member.feature_level
        ]
    };
    Ok(read
        .of
        .consensus
        .status()
        .members
        .into_iter()
        .map(row)
        .collect())
}

/// This node's configuration as of the statement's state, and the other nodes' current
/// configurations.
fn configurations(read: &TableReading<'_>) -> rusqlite::Result<Vec<NodeConfig>> {
    let status = read.of.consensus.status();
    let applied_index: i64 =
        read.state
            .query_row("SELECT last_index FROM main.raft_meta", [], |row| {
                row.get(0)
            })?;
    let mut nodes = read.of.consensus.config_of_peers(PEERS_TIMEOUT);
    nodes.push(NodeConfig {
        node_id: status.node_id,
        applied_index: applied_index.unsigned_abs(),
        contact_ms: status.leader_contact_ms,
        layers: module_layers(read.state)?,
    });
    nodes.sort_by_key(|node| node.node_id);
    Ok(nodes)
}

/// Returns a row for each module, layer and node. The hash covers the module's tables in the layer,
/// so the rows of two nodes are comparable if `applied_index` is equal.
fn config(read: &mut TableReading<'_>) -> RowsResult {
    let rows = |NodeConfig {
                    node_id,
                    applied_index,
                    contact_ms,
                    layers,
                }| {
        layers.into_iter().map(move |of| {
            row![
                node_id,
                of.module,
                of.layer,
                of.revision,
                of.log_index,
                of.hash,
                applied_index,
                contact_ms
            ]
        })
    };
    Ok(configurations(read)?.into_iter().flat_map(rows).collect())
}

/// `diff_check` is 1 where a member differs from this node.
fn checksums(read: &mut TableReading<'_>) -> RowsResult {
    let ports = admin_ports(read.state)?;
    let own = ModuleChecksum::all(read.state)?;
    let now = unix_seconds(SystemTime::now());
    let mut rows = Vec::new();
    for (member, modules, _) in read.ask_members::<Vec<_>>(StatsRequest::Checksums) {
        let Some(admin) = ports.iter().find(|admin| admin.node_id == member.node_id) else {
            continue;
        };
        for ModuleChecksum {
            name,
            version,
            epoch,
            checksum,
        } in modules
        {
            let differs = !own
                .iter()
                .any(|own| own.name == name && own.checksum == checksum);
            rows.push(row![
                &*admin.host,
                admin.port,
                name,
                version,
                epoch,
                checksum,
                epoch,
                now,
                differs
            ]);
        }
    }
    Ok(rows)
}

/// The members are asked now, so `last_check_ms` is 0.
fn metrics(read: &mut TableReading<'_>) -> RowsResult {
    let ports = admin_ports(read.state)?;
    let mut rows = Vec::new();
    for (
        member,
        NodeTotals {
            uptime,
            queries,
            connected,
            created,
        },
        took,
    ) in read.ask_members(StatsRequest::Totals)
    {
        let Some(admin) = ports.iter().find(|admin| admin.node_id == member.node_id) else {
            continue;
        };
        let (weight, comment) =
            weight_and_comment(read, &admin.host, admin.port)?.unwrap_or_default();
        rows.push(row![
            &*admin.host,
            admin.port,
            weight,
            comment,
            took.as_millis(),
            uptime,
            0,
            queries,
            connected,
            created
        ]);
    }
    Ok(rows)
}

fn weight_and_comment(
    read: &TableReading<'_>,
    host: &str,
    port: u16,
) -> rusqlite::Result<Option<(i64, String)>> {
    if read
        .of
        .consensus
        .schema()
        .table("proxysql_servers")
        .is_none()
    {
        return Ok(None);
    }
    let sql = "SELECT weight, comment FROM main.base_runtime_proxysql_servers WHERE hostname = ?1 AND port = ?2";
    read.state
        .query_row(sql, (host, port), |row| Ok((row.get(0)?, row.get(1)?)))
        .optional()
}
