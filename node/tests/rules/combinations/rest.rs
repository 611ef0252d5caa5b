//! Nodes without clients hold no place, no server connection and no descriptor for them.

use std::collections::HashSet;
use std::fs;

use anyhow::{Result, ensure};
use quorumsql_harness::own_file;
use quorumsql_harness::wait::try_eventually;

use super::lab::{Lab, NODES, POLLING};
use super::servers::ROLES;

/// Files and connections that a node opens at their first use: for SQLite, peers and health checks.
const LATE_DESCRIPTORS: usize = 40;

const HELD: &str = "SELECT * FROM (\
    SELECT 'class ' || class, running + queued AS held FROM stats_workload_classes \
    UNION ALL SELECT 'limit ' || class, running + queued FROM stats_workload_limits \
    UNION ALL SELECT 'tenant ' || tenant, running + queued FROM stats_workload_tenants \
    UNION ALL SELECT 'pool ' || hostgroup, ConnUsed FROM stats_{p}_connection_pool \
    UNION ALL SELECT 'pin ' || reason, sessions FROM stats_{p}_pins \
    UNION ALL SELECT 'user ' || username, frontend_connections FROM stats_{p}_users \
    UNION ALL SELECT Variable_Name, Variable_Value + 0 FROM stats_{p}_global WHERE Variable_Name IN \
    ('Mirror_concurrency', 'Mirror_queue_length', 'Client_Connections_connected', 'Active_Transactions')\
    ) WHERE held <> 0";

/// The descriptors of one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Descriptors {
    all: usize,
    /// Sockets without an established TCP connection: listeners, and those that a peer has closed.
    unconnected: usize,
}

pub(super) fn descriptors(lab: &Lab) -> Result<Vec<Descriptors>> {
    const ESTABLISHED: &str = "01";
    let table = own_file::read_to_string("/proc/net/tcp")?;
    let rows = table.lines().map(|line| line.split_ascii_whitespace());
    let socket = |mut row: std::str::SplitAsciiWhitespace<'_>| {
        row.nth(3).filter(|&state| state == ESTABLISHED)?;
        Some(format!("socket:[{}]", row.nth(5)?))
    };
    let connected: HashSet<_> = rows.filter_map(socket).collect();
    let count = |node| {
        let entries = fs::read_dir(format!("/proc/{}/fd", lab.demo.pid(node)))?;
        let targets = entries.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
        let targets: Vec<_> = targets.map(|path| path.display().to_string()).collect();
        let sockets = targets.iter().filter(|name| name.starts_with("socket:"));
        let unconnected = sockets.filter(|&name| !connected.contains(name)).count();
        Ok(Descriptors {
            all: targets.len(),
            unconnected,
        })
    };
    NODES.into_iter().map(count).collect()
}

/// Waits until the nodes are at rest, and empties the pools and caches.
pub(super) async fn check(lab: &Lab, at_start: &[Descriptors]) -> Result<()> {
    for node in NODES {
        try_eventually("a node at rest", POLLING, async || {
            let held = lab.try_admin(node, HELD).await?;
            ensure!(held.is_empty(), "node {node} still holds {held:?}");
            Ok(())
        })
        .await?;
        ensure!(
            !lab.demo.logs(node).contains("panicked"),
            "node {node} has logged a panic"
        );
    }
    let connections = lab.protocol.pick(
        "SELECT user, db, command, info FROM information_schema.processlist WHERE user IN ('ann', 'bob')",
        "SELECT usename, datname, state, query FROM pg_stat_activity WHERE usename IN ('ann', 'bob')",
    );
    let cached =
        "SELECT Variable_Value FROM stats_{p}_global WHERE Variable_Name = 'Query_Cache_Entries'";
    try_eventually("empty pools and caches", POLLING, async || {
        lab.try_admin(1, "PROXYSQL FLUSH POOL").await?;
        lab.try_admin(1, "PROXYSQL FLUSH QUERY CACHE").await?;
        for role in ROLES {
            let left = lab.servers.query(role, "demo", connections).await?;
            ensure!(
                left.is_empty(),
                "{role:?} still has the connections {left:?}"
            );
        }
        for node in NODES {
            ensure!(
                lab.try_admin(node, cached).await? == [["0"]],
                "node {node} still has cached results"
            );
        }
        Ok(())
    })
    .await?;
    try_eventually("closed descriptors", POLLING, async || {
        for ((now, before), node) in descriptors(lab)?.iter().zip(at_start).zip(NODES) {
            let is_level =
                now.unconnected <= before.unconnected && now.all <= before.all + LATE_DESCRIPTORS;
            ensure!(
                is_level,
                "node {node} has {now:?}, and began with {before:?}"
            );
        }
        Ok(())
    })
    .await
}

/// Each node's allocated and resident memory, and open descriptors.
pub(super) async fn usage(lab: &Lab) -> Result<String> {
    let sql = "SELECT printf('%.1f', Variable_Value / 1e6) FROM stats_memory_metrics \
        WHERE Variable_Name IN ('jemalloc_allocated', 'process_anonymous', 'process_resident') ORDER BY Variable_Name";
    let mut text = "MB allocated/anonymous/resident (descriptors):".to_owned();
    for (node, descriptors) in NODES.into_iter().zip(descriptors(lab)?) {
        text += &format!(
            " {} ({})",
            lab.try_admin(node, sql).await?.concat().join("/"),
            descriptors.all
        );
    }
    Ok(text)
}
