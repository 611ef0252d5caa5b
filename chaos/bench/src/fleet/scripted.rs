//! The table of the scripted fleet: one row, and one new cluster, for each size.

use std::ops::Range;
use std::time::Duration;

use anyhow::ensure;
use rustix::process::{Resource, getrlimit};

use super::nodes::{NODES, Nodes, hostgroup};
use super::servers::{Servers, host, hosts_like, protocol_of};
use crate::promotion::unix_ms;
use crate::report::{Table, figure, fine, median, thousands};
use crate::rig::Protocol;

/// A scripted server never falls silent, so a long timeout delays no failover.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the outcome of each size. `singles` pairs fail over alone.
pub(super) async fn run(sizes: &[u16], rest: Duration, singles: usize) -> Vec<anyhow::Result<()>> {
    let mut table = Table::new(
        "Scripted pairs of both protocols behind three nodes: the busiest node, and the time from a change of writers until every node follows",
        &[
            "servers",
            "at rest, % of a core",
            "RSS, MiB",
            "/metrics, ms",
            "one pair, s",
            "all pairs, s",
        ],
    );
    let mut outcomes = Vec::new();
    for &size in sizes {
        let pairs = usize::from(size / 2);
        let mut row = vec![thousands((2 * pairs) as f64)];
        outcomes.push(measure(pairs, rest, singles.min(pairs), &mut row).await);
        table.row(row);
    }
    println!("{table}");
    outcomes
}

/// Adds each figure to `row` at once, so that a size that is too much keeps its first figures.
async fn measure(
    pairs: usize,
    rest: Duration,
    singles: usize,
    row: &mut Vec<String>,
) -> anyhow::Result<()> {
    ensure_files(2 * pairs)?;
    let fleet = Fleet {
        servers: Servers::start(pairs)?,
        nodes: Nodes::start(CHECK_TIMEOUT).await?,
        pairs,
    };
    let outcome = async {
        fleet.open().await?;
        let busiest = fleet.nodes.rest(rest).await?;
        row.extend([figure(busiest.share), figure(busiest.mebibytes)]);
        row.push(figure(fleet.nodes.metrics_ms(busiest.node)?));
        let mut times = Vec::new();
        for pair in 0..singles {
            times.push(fleet.fail_over(pair..pair + 1).await?);
            fleet.nodes.await_roles(pairs).await?;
        }
        row.push(fine(median(times)));
        row.push(fine(fleet.fail_over(0..pairs).await?));
        Ok(())
    }
    .await;
    if let Some(trouble) = fleet.servers.trouble() {
        println!("the scripted servers could not serve everything: {trouble}");
    }
    outcome
}

/// This process holds the other end of each node's connection to each server. The surplus is for
/// connections that the monitor is just replacing.
fn ensure_files(servers: usize) -> anyhow::Result<()> {
    let needed = (servers * NODES.len() + servers / 2 + 200) as u64;
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    ensure!(
        needed <= limit,
        "{servers} servers need {needed} open files, and `ulimit -Hn` allows {limit}"
    );
    Ok(())
}

struct Fleet {
    /// Ends first, so that the nodes see no servers vanish.
    nodes: Nodes,
    servers: Servers,
    pairs: usize,
}

impl Fleet {
    /// Configures all pairs, and returns when all have their roles.
    async fn open(&self) -> anyhow::Result<()> {
        let began = unix_ms();
        for protocol in Protocol::BOTH {
            let port = self.servers.port(protocol);
            let addresses = |pair| [0, 1].map(|side| (host(pair, side).to_string(), port));
            let pairs = (0..self.pairs).filter(|pair| protocol_of(*pair) == protocol);
            let pairs = pairs.map(|pair| (pair, addresses(pair)));
            self.nodes.add_pairs(protocol, pairs).await?;
        }
        self.nodes.await_roles(self.pairs).await?;
        self.nodes.await_in_force(began).await.map(drop)
    }

    /// Swaps the roles in `pairs`. Returns the seconds until every node routes to the new writers.
    async fn fail_over(&self, pairs: Range<usize>) -> anyhow::Result<f64> {
        let first = hostgroup(pairs.start);
        let end = hostgroup(pairs.end);
        let count = pairs.len();
        let began = unix_ms();
        // Only pairs that have failed over before return to side 0, so this list is short. No
        // hostgroup is -1, which keeps the list from being empty.
        let mut returning = vec!["-1".to_owned()];
        for pair in pairs {
            if self.servers.flip(pair) == 0 {
                returning.push(hostgroup(pair).to_string());
            }
        }
        // The protocols are named, so that the primary key finds the rows.
        let new_writers = format!(
            "failover_roles WHERE protocol IN ('mysql', 'pgsql') AND writer_hostgroup >= {first} \
             AND writer_hostgroup < {end} AND role = 'writer' \
             AND (hostname LIKE '{}') = (writer_hostgroup IN ({}))",
            hosts_like(0),
            returning.join(",")
        );
        self.nodes.await_count(&new_writers, count).await?;
        self.nodes.await_in_force(began).await
    }
}
