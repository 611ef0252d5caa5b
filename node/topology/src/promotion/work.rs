//! The work that the rules give the executor: operations on servers, and entries for the Raft log.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Instant;

use quorumsql_types::ServerAddress;

use super::{Promotion, Rehearsal};
use crate::decide::{Action, Alert, Decision, Plan};
use crate::{Assignment, DomainState, Phase, Position, Reason, cutover};

/// The result of one round of the rules.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Next {
    /// The work to do; `None` means wait.
    pub work: Option<Work>,
    /// Everything that needs attention now.
    pub alerts: Vec<Alert>,
    /// The predicted result of the writer's failure; `None` without a working writer.
    pub rehearsal: Option<Rehearsal>,
    /// The replicas whose faults have lasted.
    pub diagnoses: super::Diagnoses,
}

/// The work of one round. Stages run in order, and the operations of a stage run concurrently. A
/// failure ends the work after its stage. The entry is committed only if all operations have
/// succeeded.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Work {
    /// The operations, each with its server.
    pub stages: Vec<Vec<(ServerAddress, Operation)>>,
    /// The entry to commit after the stages.
    pub entry: Option<Entry>,
    /// Operations that follow the entry at once, without a new inspection. Unlike the stages,
    /// they outlast an ordinary change of the Raft log.
    pub afterwards: Vec<(ServerAddress, Operation)>,
}

/// A change of one server. Every operation can be repeated, also after an interruption.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Makes the server read-only, and fails if a commit still waits. Does nothing on PostgreSQL.
    StopWrites,
    /// Cuts the replica off from its source, and lets it apply its backlog. The operation does not
    /// wait for the result; a later inspection brings the proof.
    Revoke,
    /// MariaDB: starts a stopped SQL thread, unless that would discard the relay log.
    StartApplier,
    /// Waits until the replica has applied this position.
    Await(Position),
    /// Makes commits wait for one of these replicas, even if the set is empty; `None` ends the
    /// waiting. On PostgreSQL, no other standby can confirm afterwards.
    Require(Option<BTreeSet<ServerAddress>>),
    /// Makes the server a primary without a source. The operation applies [`Self::Require`] before
    /// the server takes writes.
    Promote(Option<BTreeSet<ServerAddress>>),
    /// Makes the server a read-only replica.
    Attach {
        /// The new source.
        source: ServerAddress,
        /// Whether MySQL and MariaDB get the semi-sync flag. A standby always gets its name.
        confirms: bool,
        /// The source's history. The operation fails if the server, once stopped, has applied
        /// anything outside this history.
        within: Option<Position>,
    },
    /// Makes a working replica follow this source with the executor's settings, and waits until it
    /// streams. Otherwise the operation fails, and the replica gets its own settings back.
    TakeOver(ServerAddress),
    /// MySQL and MariaDB: clears the semi-sync flag and restarts a running IO thread.
    Dismiss,
    /// MySQL and MariaDB: ends the connections of the server's replicas. Live replicas reconnect.
    Disconnect,
    /// PostgreSQL: ends the connections of all standbys but these, as far as the server allows.
    DisconnectOthers(BTreeSet<ServerAddress>),
    /// Ends these clients' sessions, as far as the server allows.
    EndSessions(Vec<u64>),
    /// Waits until one of these replicas has confirmed all of the server's commits so far.
    Barrier(BTreeSet<ServerAddress>),
    /// PostgreSQL: changes the server's replication slots.
    Slots(super::SlotChange),
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StopWrites => f.write_str("stop writes"),
            Self::Revoke => f.write_str("revoke"),
            Self::StartApplier => f.write_str("start the SQL thread"),
            Self::Await(position) => write!(f, "await {position}"),
            Self::Require(Some(_)) => f.write_str("require a replica's confirmation"),
            Self::Require(None) => f.write_str("stop requiring confirmations"),
            Self::Promote(_) => f.write_str("promote"),
            Self::Attach { source, .. } => write!(f, "attach to {source}"),
            Self::TakeOver(source) => write!(f, "replicate from {source} as the failover user"),
            Self::Dismiss => f.write_str("stop confirming"),
            Self::Disconnect | Self::DisconnectOthers(_) => f.write_str("disconnect replicas"),
            Self::EndSessions(ids) => write!(f, "end the sessions {ids:?}"),
            Self::Barrier(_) => f.write_str("await a confirmation"),
            Self::Slots(change) => change.fmt(f),
        }
    }
}

/// A log entry of the executor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The entry's name in the failover history.
    pub action: Action,
    /// The reason for the entry.
    pub reason: Reason,
    /// A sentence for the operator.
    pub summary: String,
    /// The roles that change.
    pub roles: Vec<(ServerAddress, Assignment)>,
    /// The executor's state afterwards.
    pub promotion: Promotion,
    /// The domain's timeline afterwards, if the entry changes it; 0 = unknown.
    pub timeline: Option<u32>,
    /// The entry begins a failover, and so counts against `failover-openings_max`.
    pub counts_as_opening: bool,
    /// Set if the entry ends a promotion. Unless every node has applied the close, the entry waits
    /// for the route leases, and until this end of the servers' testimony for the old writer.
    pub testimony_ends: Option<Instant>,
}

impl Entry {
    /// The entry as a decision on `state`.
    pub fn decision(&self, state: &DomainState) -> Decision {
        let roles = self.roles.iter().cloned();
        Decision {
            action: self.action,
            reason: self.reason,
            changes: roles.map(|(server, role)| (server, Some(role))).collect(),
            phase: (self.promotion.step).map_or(Phase::Open, |_| Phase::Moving),
            identity: state.identity.clone(),
            identities: Default::default(),
            highest_timeline: self.timeline.unwrap_or(state.highest_timeline),
            after_fence: self.testimony_ends.is_some(),
            counts_as_opening: self.counts_as_opening,
            promotion: Some(self.promotion.clone()),
            cutover: cutover::Change::Keep,
            changes_types: false,
        }
    }

    /// The entry as a plan, with the observations of the `automatic` plan as evidence.
    pub fn plan(&self, state: &DomainState, automatic: &Plan) -> Plan {
        let next = self.promotion.target.as_ref();
        automatic.with_decision(state, self.decision(state), &self.summary, next)
    }
}

impl From<Entry> for Work {
    fn from(entry: Entry) -> Self {
        Self {
            entry: Some(entry),
            ..Self::default()
        }
    }
}
