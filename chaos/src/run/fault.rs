//! The faults: how each is injected and healed, and whose clients it may disturb.

use std::time::UNIX_EPOCH;
use std::{fmt, fs};

use anyhow::ensure;
use quorumsql_harness::own_file;
use quorumsql_harness::process::Signal;
use quorumsql_harness::wait::try_eventually;

use super::cluster::Cluster;
use super::control::{POLLING, query, status};
use super::links::{Link, PROTOCOLS, Toxic};
use super::workloads::Workloads;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    Network(LinkSet, Toxic),
    Kill(usize),
    Terminate(usize),
    Pause(usize),
    ClockJump { node: usize, seconds: i64 },
    FullDisk(usize),
    SlowFsync { node: usize, ms: usize },
    FullCpu,
}

/// The links that a toxic is put on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum LinkSet {
    /// All connections between two groups of nodes.
    Between(Vec<usize>, Vec<usize>),
    /// The connections that the first group opens to the second.
    OneWay(Vec<usize>, Vec<usize>),
    Databases(usize),
    Clients(usize),
}

impl Fault {
    /// Returns when the fault has taken effect.
    pub(super) async fn inject(
        &self,
        cluster: &mut Cluster,
        workloads: &Workloads,
    ) -> anyhow::Result<()> {
        match *self {
            Self::Network(ref set, toxic) => set
                .links()
                .into_iter()
                .try_for_each(|link| cluster.links.add_toxic(link, toxic))?,
            Self::Kill(node) => cluster.node(node).end(Signal::KILL)?,
            Self::Terminate(node) => cluster.node(node).end(Signal::TERM)?,
            Self::Pause(node) => cluster.node(node).signal(Signal::STOP),
            Self::ClockJump { node, seconds } => set_clock(cluster, node, seconds).await?,
            Self::FullDisk(node) => {
                let node = cluster.node(node);
                node.fill_disk()?;
                try_eventually(
                    "the node with the full disk to stop its consensus",
                    POLLING,
                    async || {
                        ensure!(!status(&node.host).await?.consensus_stopped.is_empty());
                        Ok(())
                    },
                )
                .await?;
            }
            Self::SlowFsync { node, ms } => {
                let file = cluster.node(node).slow_fsync_file();
                fs::write(&file, ms.to_string())?;
                try_eventually("an fsync to be delayed", POLLING, async || {
                    ensure!(own_file::read_to_string(&file)?.ends_with('.'));
                    Ok(())
                })
                .await?;
            }
            Self::FullCpu => workloads.saturate(),
        }
        Ok(())
    }

    pub(super) async fn heal(
        &self,
        cluster: &mut Cluster,
        workloads: &Workloads,
    ) -> anyhow::Result<()> {
        match *self {
            Self::Network(ref set, _) => set
                .links()
                .into_iter()
                .try_for_each(|link| cluster.links.heal(link))?,
            Self::Kill(node) | Self::Terminate(node) => cluster.node(node).start(),
            Self::Pause(node) => cluster.node(node).signal(Signal::CONT),
            Self::ClockJump { node, .. } => set_clock(cluster, node, 0).await?,
            Self::FullDisk(node) => {
                let node = cluster.node(node);
                node.free_disk()?;
                node.end(Signal::TERM)?;
                node.start();
            }
            Self::SlowFsync { node, .. } => fs::remove_file(cluster.node(node).slow_fsync_file())?,
            Self::FullCpu => workloads.relax(),
        }
        Ok(())
    }

    /// The node that cannot serve clients while the fault lasts.
    pub(super) fn outage(&self) -> Option<usize> {
        match *self {
            Self::Kill(node) | Self::Terminate(node) | Self::Pause(node) => Some(node),
            Self::Network(
                LinkSet::Databases(node) | LinkSet::Clients(node),
                Toxic::Reset | Toxic::Silence | Toxic::LostAnswers,
            ) => Some(node),
            _ => None,
        }
    }

    /// The node whose client or server connections are closed by the healing.
    pub(super) fn outage_at_healing(&self) -> Option<usize> {
        match *self {
            Self::FullDisk(node)
            | Self::Network(LinkSet::Databases(node) | LinkSet::Clients(node), _) => Some(node),
            _ => None,
        }
    }
}

async fn set_clock(cluster: &mut Cluster, node: usize, seconds: i64) -> anyhow::Result<()> {
    let node = cluster.node(node);
    node.set_clock(seconds)?;
    try_eventually("the clock to jump", POLLING, async || {
        let expected = UNIX_EPOCH
            .elapsed()?
            .as_secs()
            .saturating_add_signed(seconds);
        let told = query::<u64>(&node.host, "SELECT strftime('%s', 'now')").await?;
        ensure!(
            told.iter().any(|now| now.abs_diff(expected) < 60),
            "it says {told:?}, not {expected}"
        );
        Ok(())
    })
    .await
}

impl LinkSet {
    fn links(&self) -> Vec<Link> {
        let pairs = |from: &[usize], to: &[usize]| -> Vec<Link> {
            from.iter()
                .flat_map(|from| {
                    to.iter()
                        .filter(move |to| from != *to)
                        .map(|to| Link::Peer(*from, *to))
                })
                .collect()
        };
        match self {
            Self::Between(left, right) => [pairs(left, right), pairs(right, left)].concat(),
            Self::OneWay(from, to) => pairs(from, to),
            Self::Databases(node) => PROTOCOLS
                .map(|protocol| Link::Database(*node, protocol))
                .into(),
            Self::Clients(node) => PROTOCOLS
                .map(|protocol| Link::Client(*node, protocol))
                .into(),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Network(LinkSet::Between(left, right), toxic) => {
                write!(f, "{toxic} between nodes {left:?} and {right:?}")
            }
            Self::Network(LinkSet::OneWay(from, to), toxic) if from == to => {
                write!(f, "{toxic} among nodes {from:?}")
            }
            Self::Network(LinkSet::OneWay(from, to), toxic) => {
                write!(f, "{toxic} on connections from nodes {from:?} to {to:?}")
            }
            Self::Network(LinkSet::Databases(node), toxic) => {
                write!(f, "{toxic} between node {node} and the databases")
            }
            Self::Network(LinkSet::Clients(node), toxic) => {
                write!(f, "{toxic} between node {node} and its clients")
            }
            Self::Kill(node) => write!(f, "kill -9 of node {node}"),
            Self::Terminate(node) => write!(f, "SIGTERM of node {node}"),
            Self::Pause(node) => write!(f, "SIGSTOP of node {node}"),
            Self::ClockJump { node, seconds } => {
                write!(f, "the clock of node {node} jumps by {seconds:+} s")
            }
            Self::FullDisk(node) => write!(f, "the disk of node {node} is full"),
            Self::SlowFsync { node, ms } => write!(f, "fsync takes {ms} ms on node {node}"),
            Self::FullCpu => f.write_str("100 % CPU"),
        }
    }
}
