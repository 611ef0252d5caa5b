//! The failover messages between members, sent as JSON on the peer port. No message is stored in
//! the Raft log.
//!
//! Builds of adjacent levels talk to each other, so a new field needs `#[serde(default)]`.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_topology::{Observation, ServerId};
use serde::{Deserialize, Serialize};

use super::command;

/// A request of one member to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum PeerCall {
    /// A node's report to the leader.
    Report(Report),
    /// The leader's request for a probe burst.
    Probe(Vec<ReportedServer>),
    /// An operator's command, forwarded to the leader.
    Command(Box<command::HolderRequest>),
    /// The leader's question about the sessions of the PostgreSQL domain with this writer hostgroup.
    Sessions(u32),
}

/// The answer to a [`PeerCall`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum PeerAnswer {
    /// The call was accepted. For a report, this answer grants no lease.
    Noted,
    /// The report was accepted, and the route lease is renewed. A quorum confirmed the leader
    /// `confirmed_ago`.
    Lease {
        confirmed_ago: Duration,
        #[serde(default)]
        guidance: Guidance,
    },
    /// The report was accepted, and all consequences of its local overrides are decided. Only a
    /// build that reports overrides gets this answer.
    Weighed,
    /// A command was answered; its effect is in the state of `index`.
    Reply {
        reply: Box<command::Reply>,
        index: u64,
    },
    /// The called node cannot act as the leader now.
    NotHolder,
    /// The answer to [`PeerCall::Sessions`].
    Sessions(NodeSessions),
}

/// One node's use of a domain, for the checks before a cutover.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct NodeSessions {
    /// A clause about each session that a cutover would end.
    pub(super) ending: Vec<String>,
    /// The process ids of the node's pooled connections.
    pub(super) backends: Vec<(ReportedServer, u32)>,
    /// A clause about each statement that has run for longer than `drain_ms`.
    #[serde(default)]
    pub(super) long_statements: Vec<String>,
}

/// A node's observations, its acknowledgement of decisions, and its request for a route lease.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    /// Index of the failover state by which the node routes.
    pub(super) in_force: u64,
    /// `observations` and `stalls` are the node's whole state. Otherwise `observations` updates the
    /// earlier reports.
    pub(super) complete: bool,
    pub(super) observations: Vec<(ReportedServer, News, Observation)>,
    pub(super) stalls: Vec<Stall>,
    /// The time since each writer last answered a write of the node. Only in a complete report.
    #[serde(default)]
    pub(super) last_writes: Vec<(ReportedServer, Duration)>,
    /// A route lease of the node has ended.
    #[serde(default)]
    pub(super) fenced: bool,
    /// The display names of the domains in step `drain`, each with the number of this node's
    /// transactions and statements on the old writer.
    #[serde(default)]
    pub(super) draining: Vec<(String, usize)>,
    /// The display names of the domains whose cutover drains, each with the reason why the drain
    /// must wait for this node, if there is one.
    #[serde(default)]
    pub(super) blockers: Vec<(String, Option<String>)>,
    /// The display names of the domains whose drain is in its first phase on this node. `draining`
    /// or `blockers` has these domains too, and never as drained.
    #[serde(default)]
    pub(super) transactions: Vec<(String, Transactions)>,
    /// The other voters that answer the node. Only in a complete report.
    #[serde(default)]
    pub(super) reached_voters: Vec<u64>,
}

/// A node's [`TransactionCounts`](quorumsql_dataplane::TransactionCounts) in one domain.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Transactions {
    pub(super) open: usize,
    pub(super) idle: usize,
    pub(super) marked: usize,
    pub(super) held: usize,
    pub(super) oldest: Duration,
    /// The time until the node ends the first phase by itself.
    pub(super) time_left: Duration,
}

/// The leader's order to a node in the first phase of a [drain](crate::drain).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum DrainOrder {
    /// Delay the answers to the commits of the transactions that are open now.
    Mark,
    /// Let the held transactions begin.
    Pass,
    /// Pass the delayed answers on, and delay no more.
    Unmark,
    /// Begin the second phase.
    End,
}

/// The results of the leader's last evaluations that concern one node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Guidance {
    /// Corrections for the node: whether the machine that it reaches under a name may get writes.
    pub(super) admissions: Vec<(ReportedServer, String, bool)>,
    /// The display names of domains, each with the alert that blocks the domain's writes.
    pub(super) holds: Vec<(String, String)>,
    /// The display names of domains, each with an order.
    #[serde(default)]
    pub(super) drain_orders: Vec<(String, DrainOrder)>,
}

/// Why an observation is sent, least urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(super) enum News {
    /// The regular report is due.
    #[default]
    Periodic,
    /// The observation comes from a burst or a confirmation, so the leader decides at once.
    Probed,
    /// The vote or the role has changed, so the leader also starts a burst.
    Changed,
}

/// A writer that does not answer this node's writes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Stall {
    pub(super) server: ReportedServer,
    /// The name of the alert.
    pub(super) cause: String,
    pub(super) text: String,
    /// Zero from a node of level 11.
    #[serde(default)]
    pub(super) lasted: Duration,
}

/// A [`ServerId`] in a message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum ReportedServer {
    Mysql(Arc<str>, u16),
    Pgsql(Arc<str>, u16),
}

impl From<&ServerId> for ReportedServer {
    fn from((protocol, address): &ServerId) -> Self {
        match protocol {
            Protocol::Mysql => Self::Mysql(Arc::clone(&address.host), address.port),
            Protocol::Pgsql => Self::Pgsql(Arc::clone(&address.host), address.port),
        }
    }
}

impl ReportedServer {
    pub(super) fn id(&self) -> ServerId {
        let (protocol, host, port) = match self {
            Self::Mysql(host, port) => (Protocol::Mysql, host, port),
            Self::Pgsql(host, port) => (Protocol::Pgsql, host, port),
        };
        (
            protocol,
            ServerAddress {
                host: Arc::clone(host),
                port: *port,
            },
        )
    }
}
