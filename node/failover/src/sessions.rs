//! The sessions of the nodes that a cutover waits for, or would end.

use std::time::Duration;

use futures::future::join_all;
use quorumsql_config::{HostgroupId, Protocol, ReplicationPair, ServingSide};
use quorumsql_cutover::checks::Census;
use quorumsql_runtime::Effective;
use quorumsql_topology::DomainId;
use quorumsql_topology::cutover::{Cause, Cutover};

use super::local::LocalNode;
use super::message::{NodeSessions, PeerAnswer, PeerCall, ReportedServer};

/// The most sessions that one node names.
const MAX_NAMED: usize = 20;
/// A cutover waits this long even if `drain_ms` is shorter.
const SHORTEST_LONG_STATEMENT: Duration = Duration::from_secs(1);
/// The time that a node has to list its sessions.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// Asks all members about their sessions in the domain `id`.
pub(crate) async fn census(node: &LocalNode, id: DomainId) -> Census {
    let members = node.consensus.leadership().borrow().members.clone();
    let answers = join_all(members.iter().map(|member| ask(node, *member, id.writer))).await;
    let mut census = Census::default();
    for (member, answer) in members.into_iter().zip(answers) {
        let Some(NodeSessions {
            ending,
            backends,
            long_statements,
        }) = answer
        else {
            census.silent.push(member);
            continue;
        };
        census.ending.extend(ending);
        census.long_statements.extend(long_statements);
        census
            .backends
            .extend(backends.iter().map(|(server, pid)| (server.id().1, *pid)));
    }
    census
}

async fn ask(node: &LocalNode, member: u64, writer: HostgroupId) -> Option<NodeSessions> {
    if member == node.id {
        return Some(node.sessions(writer).await);
    }
    match node
        .call(member, &PeerCall::Sessions(writer.0), ANSWER_LIMIT)
        .await?
    {
        PeerAnswer::Sessions(sessions) => Some(sessions),
        _ => None,
    }
}

/// The cutovers that wait for the nodes' sessions.
pub(super) fn draining(effective: &Effective) -> Vec<(DomainId, &Cutover)> {
    let cutovers = effective.draining().filter_map(|domain| {
        let cutover = effective.states.of(domain).cutover.as_ref()?;
        cutover.is_draining().then_some((domain.id, cutover))
    });
    cutovers.collect()
}

impl LocalNode {
    /// This node's part of a [`Census`].
    pub(super) async fn sessions(&self, writer: HostgroupId) -> NodeSessions {
        let Some(ServingSide { protocol, pair, .. }) = self.side(writer) else {
            return NodeSessions::default();
        };
        let (named, count) = self.dataplane.ended_by_cutover(pair, MAX_NAMED).await;
        let mut ending: Vec<_> = named
            .into_iter()
            .map(|session| self.clause(session))
            .collect();
        if count > MAX_NAMED {
            let more = count - MAX_NAMED;
            ending.push(format!("node {} has {more} more pinned sessions", self.id));
        }
        let long_statements = self.long_statements(protocol, pair).await;
        let connections = self.dataplane.open_connections().into_iter();
        let backends = connections
            .filter(|open| pair.includes(open.hostgroup))
            .filter_map(|open| {
                let server = ReportedServer::from(&(protocol, open.address));
                Some((server, open.ends?.0.id?))
            });
        NodeSessions {
            ending,
            backends: backends.collect(),
            long_statements,
        }
    }

    async fn long_statements(&self, protocol: Protocol, pair: ReplicationPair) -> Vec<String> {
        let id = DomainId {
            protocol,
            writer: pair.writer,
        };
        let effective = self.runtime.effective();
        let Some(domain) = effective.committed.domain(id) else {
            return Vec::new();
        };
        let limit = domain.policy.drain.max(SHORTEST_LONG_STATEMENT);
        let named = self.dataplane.long_statements(pair, limit, MAX_NAMED).await;
        named
            .into_iter()
            .map(|session| self.clause(session))
            .collect()
    }

    /// Why the drain of `cutover` must wait for this node; `None` if the node is drained.
    pub(super) async fn blocker(&self, id: DomainId, cutover: &Cutover) -> Option<String> {
        let Some(side) = self.side(id.writer).filter(|side| side.hold.is_some()) else {
            return Some(unconfirmed(self.id));
        };
        if self.runtime.has_predecessor() {
            return Some(format!(
                "node {} restarts, and its old process still has sessions",
                self.id
            ));
        }
        let accepted = &cutover.accepted;
        let may_end = accepted.contains(&Cause::Sessions) || accepted.contains(&Cause::Types);
        Some(self.clause(self.dataplane.cutover_blocker(side.pair, may_end).await?))
    }

    fn side(&self, writer: HostgroupId) -> Option<ServingSide> {
        let placement = self.dataplane.placement();
        let mut sides = placement.sides().iter();
        sides.find(|side| side.pair.writer == writer).cloned()
    }

    fn clause(&self, (session, why): (String, String)) -> String {
        format!("{session} on node {} {why}", self.id)
    }
}

/// The blocker for a node that may still start statements.
pub(super) fn unconfirmed(node: u64) -> String {
    format!("node {node} has not confirmed the hold")
}
