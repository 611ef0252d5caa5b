//! The conclusions that one node draws from its probes of a server. They are never replicated,
//! saved or hashed, except as the evidence of a decision.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use quorumsql_types::{Protocol, ServerAddress};
use serde::{Deserialize, Serialize};

use super::facts::{ReplicationSource, ServerFacts};

/// A server, whatever hostgroups it is in.
pub type ServerId = (Protocol, ServerAddress);

/// The observations of one node. A server has no observation until its first probe has ended.
pub type Observations = HashMap<ServerId, Observation>;

/// A node's opinion on whether a server is up.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Vote {
    /// The newest probe was answered.
    Up,
    /// The server answers, but gives no facts: the monitor lacks privileges, or the server is full.
    UpUnknown,
    /// The server is starting or shutting down.
    Starting,
    /// Probes failed, but too few to tell.
    Suspect,
    /// Connections are refused: the process is absent.
    DownRefused,
    /// Probes time out: the server may still be alive.
    DownSilent,
    /// This node cannot tell: its probes are old or late, it reaches no server at all, or the
    /// server's name does not resolve.
    #[default]
    Abstain,
}

/// A node's knowledge of one server.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Observation {
    /// Whether this node reaches the server.
    pub vote: Vote,
    /// The last answer to the role check, however old. The answer is fresh only with [`Vote::Up`].
    pub facts: Option<Arc<ServerFacts>>,
    /// Milliseconds since the start of the probe that brought `facts`. A node that stores an
    /// observation adds the time for which it was stored.
    pub age_ms: u64,
    /// Scheduled rounds of the role check so far. Bursts and retries do not count.
    pub round: u64,
    /// Two connections in a row gave the same facts, apart from positions and queues. A cluster of
    /// one node needs this confirmation to close a writer.
    pub confirmed: bool,
    /// Why the newest probe failed. With [`Vote::Up`]: why replication or lag cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The identity of the machine that gave `facts`, which does not depend on the name or address
    /// used. `None` if the server does not tell.
    pub machine: Option<String>,
    /// This node sends no writes to `machine` until the leader admits that machine.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withheld: bool,
    /// The server has announced a shutdown or `offline_mode` since it gave `facts`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shut_down: bool,
    /// A local override makes the server this node's writer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overridden: bool,
    /// State for this node's own routing, which is not sent to the leader.
    #[serde(skip)]
    pub local: LocalStatus,
}

/// The conditions that take a server out of use on this node, whatever the server's role is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LocalStatus {
    /// Why the server is SHUNNED: a check finds it down or starting.
    pub unreachable: Option<String>,
    /// Mean of the last three pings; 0 = unknown.
    pub latency_us: u64,
    /// The last `monitor_replication_lag_count` readings in seconds, newest first, with `None` for
    /// NULL. Empty until that many readings exist.
    pub lag: Vec<Option<u64>>,
    /// Group Replication: the shortest applier queue in the last `…_max_transactions_behind_count`
    /// rounds, and in twice as many rounds. Above `max_transactions_behind`, the first value means
    /// SHUNNED and the second SHUNNED_REPLICATION_LAG. Both are 0 for members that
    /// `…_max_transactions_behind_for_read_only` exempts.
    pub applier_queue: [u64; 2],
    /// The address at which the newest role check was answered, if the server has a host name.
    pub probed_at: Option<IpAddr>,
    /// The newest lag in seconds, from any check; `None` if the server is no replica, does not
    /// answer or cannot tell.
    pub newest_lag: Option<u64>,
    /// The last sources that a replica reported. A PostgreSQL standby reports none while its
    /// primary is away.
    pub last_sources: Vec<ReplicationSource>,
    /// Aurora's list of instances, or the error of reading the list; `None` if the server is not
    /// asked or does not answer.
    pub instances: Option<Result<Arc<[String]>, String>>,
    /// Aurora reports a lag above `max_lag_ms`.
    pub exceeds_max_lag: bool,
}

impl Vote {
    pub(crate) fn is_reachable(self) -> bool {
        matches!(self, Self::Up | Self::UpUnknown | Self::Starting)
    }

    /// Whether the server refuses connections or is silent.
    pub fn is_down(self) -> bool {
        matches!(self, Self::DownRefused | Self::DownSilent)
    }

    /// The vote's name in JSON, tables and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::UpUnknown => "up_unknown",
            Self::Starting => "starting",
            Self::Suspect => "suspect",
            Self::DownRefused => "down_refused",
            Self::DownSilent => "down_silent",
            Self::Abstain => "abstain",
        }
    }
}

impl Observation {
    /// The facts, if they come from the newest probe.
    pub fn fresh_facts(&self) -> Option<&ServerFacts> {
        self.facts.as_deref().filter(|_| self.vote == Vote::Up)
    }

    /// The machine, if the newest probe was answered.
    pub fn fresh_machine(&self) -> Option<&str> {
        self.fresh_facts().and(self.machine.as_deref())
    }
}

impl LocalStatus {
    /// Whether all readings are above `max_replication_lag` (0 = no limit). A NULL reading counts
    /// as `when_null`, which is `monitor_slave_lag_when_null`.
    pub fn lags(&self, max_replication_lag: u64, when_null: u64) -> bool {
        max_replication_lag > 0
            && !self.lag.is_empty()
            && self
                .lag
                .iter()
                .all(|lag| lag.unwrap_or(when_null) > max_replication_lag)
    }
}
