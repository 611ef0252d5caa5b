//! Asks the other nodes for their problems, and for the facts by which a node tells its own trouble
//! from the cluster's.

use std::collections::BTreeMap;

use futures::future::join_all;
use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_raft::{ClusterStatus, MemberStatus};
use quorumsql_store::command::now_ms;
use quorumsql_topology::Vote;
use serde::{Deserialize, Serialize};

use super::finding::Kind;
use super::merge::Reported;
use super::observations::PeerViews;
use crate::members::{SilentMember, StatsRequest};
use crate::{PROTOCOLS, Statistics};

/// The most silent servers that a node asks the others about.
pub(super) const MAX_DOUBTED: usize = 100;

/// A server in a request: the protocol's index, the host and the port.
pub(crate) type DoubtedServer = (usize, String, u16);

/// A node's answer to [`StatsRequest::Report`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    problems: Vec<Reported>,
    /// The node's wall clock.
    time_ms: u64,
    has_quorum: bool,
    /// The servers that answer this node, as indexes into the request.
    reached: Vec<usize>,
}

/// The newest answers of the other nodes.
#[derive(Clone, Default)]
pub(super) struct Answers {
    pub(super) problems: Vec<Vec<Reported>>,
    pub(super) views: PeerViews,
    /// Names the nodes whose problems are missing.
    pub(super) warnings: Vec<String>,
}

fn has_quorum(cluster: &ClusterStatus) -> bool {
    let has_majority = cluster.voters_reachable > cluster.voters / 2;
    cluster.leader_id.is_some() && has_majority && cluster.consensus_stopped.is_none()
}

impl Statistics {
    /// Answers another node, which cannot reach the `doubted` servers.
    pub(crate) fn report(&self, doubted: &[DoubtedServer]) -> Report {
        let is_reached = |(protocol, host, port): &DoubtedServer| {
            let host = host.as_str().into();
            let port = *port;
            let server = (*PROTOCOLS.get(*protocol)?, ServerAddress { host, port });
            let seen = self.monitor.observation(&server)?;
            let answers = matches!(seen.vote, Vote::Up | Vote::UpUnknown);
            // Outside failover domains, the newest check may be older than the server's death.
            if answers && seen.facts.is_none() {
                self.monitor.probe_now(&server);
            }
            Some(answers)
        };
        let doubted = doubted.iter().take(MAX_DOUBTED).enumerate();
        let reached = doubted.filter(|(_, server)| is_reached(server) == Some(true));
        Report {
            problems: self.problems.own(),
            has_quorum: has_quorum(&self.consensus.status()),
            reached: reached.map(|(at, _)| at).collect(),
            time_ms: now_ms(),
        }
    }

    /// Asks all other nodes at once.
    pub(super) async fn ask_peers(&self, silent: &[(Protocol, ServerAddress)]) -> Answers {
        let cluster = self.consensus.status();
        let mut answers = Answers::default();
        let others = (cluster.members.iter())
            .filter(|member| member.node_id != cluster.node_id && !member.is_absent());
        let (lost, others): (Vec<_>, Vec<_>) = others.partition(|it| it.role == "unreachable");
        let mut missing = Vec::from_iter(
            (lost.iter()).map(|member| format!("member {} does not answer", member.name)),
        );
        let doubted = Vec::from_iter(
            (silent.iter()).map(|(protocol, it)| (protocol.index(), it.host.to_string(), it.port)),
        );
        let reports = join_all(others.iter().map(|it| self.report_of(it, &doubted))).await;
        for (member, answer) in others.into_iter().zip(reports) {
            let (mut report, offset_ms) = match answer {
                Ok(answer) => answer,
                Err(member) => {
                    missing.push(member.to_string());
                    continue;
                }
            };
            let views = &mut answers.views;
            let name = &member.name;
            if report.has_quorum {
                views.quorum_on = Some(name.clone());
            }
            views
                .clock_offsets_ms
                .extend(offset_ms.map(|ms| (name.clone(), ms)));
            let reached = report.reached.iter().filter_map(|at| silent.get(*at));
            views
                .reached
                .extend(reached.map(|it| (it.clone(), name.clone())));
            if has_quorum(&cluster) {
                report.problems.retain(|it| !is_refuted(it, &cluster));
            }
            answers.problems.push(report.problems);
        }
        let warning = |member| format!("{member}: its alerts are missing");
        answers.warnings = missing.iter().map(warning).collect();
        answers
    }

    /// The member's report, and by how many milliseconds its clock is ahead of this node's.
    async fn report_of(
        &self,
        member: &MemberStatus,
        doubted: &[DoubtedServer],
    ) -> Result<(Report, Option<i64>), SilentMember> {
        let request = StatsRequest::Report(doubted.to_vec());
        let (_, report, took) = self.ask::<Report>(member.clone(), request).await?;
        let halfway_ms = i128::from(now_ms()) - (took / 2).as_millis() as i128;
        let offset_ms = i64::try_from(i128::from(report.time_ms) - halfway_ms).ok();
        Ok((report, offset_ms))
    }

    /// By how many milliseconds the clock of each other node is ahead of this node's.
    pub fn clock_offsets_ms(&self) -> BTreeMap<String, i64> {
        self.problems.peers.lock().views.clock_offsets_ms.clone()
    }
}

/// Whether this node, as part of a quorum, knows another node's problem to be false. Such reports
/// come from a node that cannot call out, or has just come back.
fn is_refuted(reported: &Reported, cluster: &ClusterStatus) -> bool {
    let problem = &reported.problem;
    let is_heard = |it: &MemberStatus| it.name == problem.subject && it.role != "unreachable";
    match problem.kind.parse() {
        Ok(Kind::NoQuorum) => true,
        Ok(Kind::NodeLost) => cluster.members.iter().any(is_heard),
        _ => false,
    }
}
