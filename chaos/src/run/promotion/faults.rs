//! Crashes, and rounds of faults that strike one after the other.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use quorumsql_basics::random::SeededRandom;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Scenario;
use super::reports::Reports;
use crate::site::{
    Host, NODES, PATIENCE, SERVERS, Site, admin, servers_besides, set_archive_delays,
};

/// The longest that a round waits for the replacement of a lost writer before it heals.
const REPLACEMENT_LIMIT: Duration = Duration::from_secs(60);

/// The files that the cluster cannot read. The site keeps them right.
const NEVER_VERIFIED: [&str; 2] = ["the servers' certificates", "the passfile"];

/// A server by role at the start of the round: 0 is the writer, 1 and 2 are the following servers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ServerRole(usize);

/// A node by role when the fault strikes: 0 is the leader, 1 and 2 are the following nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct NodeRole(usize);

const WRITER: ServerRole = ServerRole(0);

/// A promotion asks the archive a dozen times.
const ARCHIVE_DELAYS_MS: [u64; 4] = [100, 100, 1000, 3000];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    KillServer(ServerRole),
    /// Kills the rejoin service too.
    KillHost(ServerRole),
    FreezeServer(ServerRole),
    /// Cuts the server off from all nodes and servers. Direct clients still reach it.
    IsolateServer(ServerRole),
    /// Cuts only the replica's connections to other servers.
    CutReplication(ServerRole),
    /// Cuts both replicas off from the writer, which the nodes still reach.
    StallReplication,
    /// Puts a node and the writer on one side. With a replica there, that side still takes writes.
    Partition(NodeRole, Option<ServerRole>),
    KillNode(NodeRole),
    PauseNode(NodeRole),
    Switchover(ServerRole),
}

/// Faults that strike one after the other, and are healed together.
#[derive(Debug)]
pub(super) struct Round {
    /// Each with the time since the one before.
    faults: Vec<(Duration, Fault)>,
    /// Whether the cluster can still replace the writer under these faults.
    awaits_replacement: bool,
    /// How long the faults last, after any such replacement.
    length: Duration,
    /// The time that PostgreSQL's archive takes for each file; `None` changes nothing.
    archive_delay: Option<Duration>,
}

impl Round {
    /// The writer's death after clients have given up on commits that wait.
    pub(super) fn stalled_crash() -> Self {
        Self::fixed(vec![
            (Duration::ZERO, Fault::StallReplication),
            (Duration::from_secs(2), Fault::KillHost(WRITER)),
        ])
    }

    pub(super) fn split() -> Self {
        Self::fixed(vec![(Duration::ZERO, Fault::Partition(NodeRole(0), None))])
    }

    fn fixed(faults: Vec<(Duration, Fault)>) -> Self {
        Self {
            faults,
            awaits_replacement: true,
            length: Duration::ZERO,
            archive_delay: None,
        }
    }

    pub(super) fn random(dice: &mut SeededRandom) -> Self {
        let mut round = Self {
            faults: (0..=dice.below(3))
                .map(|_| (millis(dice, 3000), Fault::draw(dice)))
                .collect(),
            awaits_replacement: false,
            length: millis(dice, 2000),
            archive_delay: Some(Duration::from_millis(dice.of(&ARCHIVE_DELAYS_MS))),
        };
        round.awaits_replacement = round.loses_only_the_writer();
        if !round.awaits_replacement {
            // Often longer than the monitor's and the executor's timeouts.
            round.length += millis(dice, 12_000);
        }
        round
    }

    /// Whether the writer is lost while both replicas and a majority of the nodes are left.
    fn loses_only_the_writer(&self) -> bool {
        let mut writers = 0;
        let mut nodes = 0;
        for (_, fault) in &self.faults {
            match *fault {
                Fault::KillServer(WRITER)
                | Fault::KillHost(WRITER)
                | Fault::FreezeServer(WRITER)
                | Fault::IsolateServer(WRITER) => writers += 1,
                Fault::Partition(_, None) => (writers, nodes) = (writers + 1, nodes + 1),
                Fault::KillNode(_) | Fault::PauseNode(_) => nodes += 1,
                _ => return false,
            }
        }
        writers > 0 && nodes <= 1
    }
}

fn millis(dice: &mut SeededRandom, limit: usize) -> Duration {
    Duration::from_millis(dice.below(limit) as u64)
}

impl Fault {
    fn draw(dice: &mut SeededRandom) -> Self {
        let replica = ServerRole(1 + dice.below(SERVERS.len() - 1));
        let server = dice.of(&[WRITER, WRITER, replica]);
        let node = NodeRole(dice.of(&[0, 0, 1, 2]));
        dice.of(&[
            Self::KillServer(server),
            Self::KillHost(server),
            Self::FreezeServer(server),
            Self::IsolateServer(server),
            Self::CutReplication(replica),
            Self::StallReplication,
            Self::Partition(node, None),
            Self::Partition(node, Some(replica)),
            Self::KillNode(node),
            Self::PauseNode(node),
            Self::Switchover(replica),
        ])
    }

    /// Returns what has happened, for the timeline. A switchover goes on in `commands`, so that the
    /// next fault can strike meanwhile.
    async fn strike(
        self,
        site: &mut Site,
        writer: Host,
        commands: &mut JoinSet<()>,
    ) -> anyhow::Result<String> {
        // Without a leader, any node will do.
        let leader = site.cluster.leader().await.unwrap_or(NODES[0]);
        let node_of = |NodeRole(steps)| after(NODES, leader, steps);
        let server_of = |ServerRole(steps)| after(SERVERS, writer, steps);
        match self {
            Self::KillServer(role) => site.kill_server(server_of(role)).await?,
            Self::KillHost(role) => site.kill_host(server_of(role)).await?,
            Self::FreezeServer(role) => site.freeze_server(server_of(role)).await?,
            Self::IsolateServer(role) => site.isolate(&[server_of(role)]).await?,
            Self::CutReplication(role) => cut_from_servers(site, server_of(role)).await?,
            Self::StallReplication => cut_from_servers(site, writer).await?,
            Self::Partition(node, replica) => {
                let mut side = vec![node_of(node), writer];
                side.extend(replica.map(server_of));
                site.isolate(&side).await?;
            }
            Self::KillNode(role) => site.cluster.kill(node_of(role))?,
            Self::PauseNode(role) => site.cluster.pause(node_of(role)),
            Self::Switchover(role) => {
                commands.spawn(ask_for_switchover(leader, site.address(server_of(role))));
            }
        }
        let server = |role| match role {
            WRITER => format!("the primary {writer}"),
            _ => format!("the replica {}", server_of(role)),
        };
        let node = |role| match role {
            NodeRole(0) => format!("the leader {leader}"),
            _ => node_of(role).to_string(),
        };
        Ok(match self {
            Self::KillServer(role) => format!("kill -9 of {}", server(role)),
            Self::KillHost(role) => format!("the host of {} dies", server(role)),
            Self::FreezeServer(role) => format!("{} is frozen", server(role)),
            Self::IsolateServer(role) => format!("{} is cut off", server(role)),
            Self::CutReplication(role) => format!("{} reaches no source", server(role)),
            Self::StallReplication => format!("no replica reaches {}", server(WRITER)),
            Self::Partition(role, replica) => {
                let replica = replica.map(|role| format!(" and {}", server(role)));
                let writer = server(WRITER);
                let replica = replica.unwrap_or_default();
                format!("{} is cut off with {writer}{replica}", node(role))
            }
            Self::KillNode(role) => format!("kill -9 of {}", node(role)),
            Self::PauseNode(role) => format!("{} is paused", node(role)),
            Self::Switchover(role) => format!("switchover to {}", server(role)),
        })
    }
}

/// The host that comes `steps` after `first` in a ring.
fn after(hosts: [Host; 3], first: Host, steps: usize) -> Host {
    let at = hosts.iter().position(|host| *host == first).unwrap_or(0);
    hosts[(at + steps) % hosts.len()]
}

pub(super) async fn cut_from_servers(site: &Site, server: Host) -> anyhow::Result<()> {
    site.network.cut(&[server], &servers_besides(server)).await
}

async fn ask_for_switchover(node: Host, target: String) {
    let sql = format!("FAILOVER SWITCHOVER HOSTGROUP 10 TO '{target}'");
    if let Err(error) = admin(node, &sql).await {
        println!("the switchover has failed: {error}");
    }
}

impl Scenario {
    /// Plays the faults beside reports and a backup, and heals them.
    pub(super) async fn play_round(&mut self, round: Round, writer: Host) -> anyhow::Result<()> {
        if let Some(delay) = round.archive_delay {
            set_archive_delays(delay, delay)?;
        }
        let reports = Reports::start(self.site.product(), writer, self.dice.of(&SERVERS));
        let _reports = timeout(PATIENCE, reports)
            .await
            .context("the reports do not start")??;
        let mut commands = JoinSet::new();
        for (delay, fault) in round.faults {
            sleep(delay).await;
            println!(
                "{}",
                fault.strike(&mut self.site, writer, &mut commands).await?
            );
        }
        let struck = Instant::now();
        while round.awaits_replacement && struck.elapsed() < REPLACEMENT_LIMIT {
            if self.site.writer().await.is_ok_and(|next| next != writer) {
                println!("replaced after {:.1?}", struck.elapsed());
                break;
            }
            sleep(Duration::from_millis(250)).await;
        }
        sleep(round.length).await;
        self.site.heal().await?;
        timeout(PATIENCE, commands.join_all())
            .await
            .context("a switchover gets no answer")?;
        self.wait_for_writes().await
    }

    /// After `ready` with nothing unverified, writes must resume without the writer's host.
    pub(super) async fn crash_when_ready(&mut self, writer: Host) -> anyhow::Result<()> {
        self.wait_status("`ready` with nothing unverified", |status| {
            let is_known = |item: &str| NEVER_VERIFIED.iter().any(|known| item.starts_with(known));
            status.text("rehearsal") == "ready"
                && status
                    .text("unverified")
                    .split_terminator("; ")
                    .all(is_known)
        })
        .await?;
        self.site.kill_host(writer).await?;
        self.wait_for_writes()
            .await
            .context("the rehearsal was ready")?;
        println!("writes go on without {writer}");
        self.site.heal().await
    }

    pub(super) async fn crash_both(&self, writer: Host, replica: Host) -> anyhow::Result<()> {
        tokio::try_join!(writer.call(&["crash"]), replica.call(&["crash"])).map(drop)
    }

    /// The old writer must return although it cannot archive its last WAL.
    pub(super) async fn crash_without_archive(&mut self, writer: Host) -> anyhow::Result<()> {
        writer.call(&["break_archive"]).await?;
        writer.call(&["bulk_load"]).await?;
        self.crash_when_ready(writer).await?;
        self.wait_status("the old writer's return", |status| {
            status.text("ackers").contains(writer.0) || self.asks_for_rebuild(status, writer)
        })
        .await?;
        writer.call(&["mend_archive"]).await
    }
}
