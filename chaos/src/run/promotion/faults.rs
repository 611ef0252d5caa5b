//! The faults of a round, drawn from the seed.

use std::time::Duration;

use quorumsql_harness::random::SeededRandom;

use super::site::{NODES, SERVERS, Site};

/// A server by role at the start of the round: 0 is the writer, 1 and 2 are the following servers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ServerRole(usize);

/// A node by role when the fault strikes: 0 is the leader, 1 and 2 are the following nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct NodeRole(usize);

const WRITER: ServerRole = ServerRole(0);

/// A promotion asks the archive a dozen times, so the fixed rounds take the shortest.
const ARCHIVE_DELAYS_MS: [u64; 4] = [100, 100, 1000, 3000];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    KillServer(ServerRole),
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
    pub(super) faults: Vec<(Duration, Fault)>,
    /// Whether the cluster can still replace the writer under these faults.
    pub(super) awaits_replacement: bool,
    /// How long the faults last, after any such replacement.
    pub(super) length: Duration,
    /// The time that PostgreSQL's archive takes for each file.
    pub(super) archive_delay: Duration,
}

impl Round {
    /// Every run begins with the same two rounds: the writer's death after clients have given up on
    /// commits that wait, and a partition with the writer and the leader on one side.
    pub(super) fn draw(dice: &mut SeededRandom, number: usize) -> Self {
        let fixed = |faults| Self {
            faults,
            awaits_replacement: true,
            length: Duration::ZERO,
            archive_delay: Duration::from_millis(ARCHIVE_DELAYS_MS[0]),
        };
        match number {
            1 => fixed(vec![
                (Duration::ZERO, Fault::StallReplication),
                (Duration::from_secs(2), Fault::KillServer(WRITER)),
            ]),
            2 => fixed(vec![(Duration::ZERO, Fault::Partition(NodeRole(0), None))]),
            _ => Self::random(dice),
        }
    }

    fn random(dice: &mut SeededRandom) -> Self {
        let mut round = Self {
            faults: (0..=dice.below(3))
                .map(|_| (millis(dice, 3000), Fault::draw(dice)))
                .collect(),
            awaits_replacement: false,
            length: millis(dice, 2000),
            archive_delay: Duration::from_millis(dice.of(&ARCHIVE_DELAYS_MS)),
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
        let (mut writers, mut nodes) = (0, 0);
        for (_, fault) in &self.faults {
            match *fault {
                Fault::KillServer(WRITER)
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
        let replica = ServerRole(1 + dice.below(SERVERS - 1));
        let server = dice.of(&[WRITER, WRITER, replica]);
        let node = NodeRole(dice.of(&[0, 0, 1, 2]));
        dice.of(&[
            Self::KillServer(server),
            Self::KillServer(server),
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

    /// Returns what has happened, for the timeline.
    pub(super) async fn strike(self, site: &mut Site, writer: usize) -> anyhow::Result<String> {
        // Without a leader, any node will do.
        let leader = site.leader().await.unwrap_or(1);
        let node_of = |NodeRole(after)| (leader - 1 + after) % NODES + 1;
        let server_of = |ServerRole(after)| (writer + after) % SERVERS;
        match self {
            Self::KillServer(role) => site.kill_server(server_of(role)),
            Self::FreezeServer(role) => site.freeze_server(server_of(role)),
            Self::IsolateServer(role) => site.partition(None, &[server_of(role)])?,
            Self::CutReplication(role) => site.cut_replication(server_of(role))?,
            Self::StallReplication => site.stall_replication(writer)?,
            Self::Partition(node, replica) => {
                let side: Vec<usize> = [WRITER].into_iter().chain(replica).map(server_of).collect();
                site.partition(Some(node_of(node)), &side)?;
            }
            Self::KillNode(role) => site.kill_node(node_of(role))?,
            Self::PauseNode(role) => site.pause_node(node_of(role)),
            Self::Switchover(role) => site.ask_for_switchover(leader, server_of(role)),
        }
        let server = |role| match role {
            WRITER => format!("the writer {}", site.address(writer)),
            _ => format!("the replica {}", site.address(server_of(role))),
        };
        let node = |role| match role {
            NodeRole(0) => format!("the leader node{leader}"),
            _ => format!("node{}", node_of(role)),
        };
        Ok(match self {
            Self::KillServer(role) => format!("kill -9 of {}", server(role)),
            Self::FreezeServer(role) => format!("{} is frozen", server(role)),
            Self::IsolateServer(role) => format!("{} is cut off", server(role)),
            Self::CutReplication(role) => format!("{} reaches no source", server(role)),
            Self::StallReplication => format!("no replica reaches {}", server(WRITER)),
            Self::Partition(role, replica) => {
                let replica = replica.map(|role| format!(" and {}", server(role)));
                let (writer, replica) = (server(WRITER), replica.unwrap_or_default());
                format!("{} is cut off with {writer}{replica}", node(role))
            }
            Self::KillNode(role) => format!("kill -9 of {}", node(role)),
            Self::PauseNode(role) => format!("{} is paused", node(role)),
            Self::Switchover(role) => format!("switchover to {}", server(role)),
        })
    }
}
