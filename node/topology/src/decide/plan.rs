//! The results of `decide` and of an operator's request.

use std::collections::BTreeMap;

use quorumsql_types::ServerAddress;

use crate::promotion::{Promotion, SWITCHED_OVER, Step};
use crate::verdict::Verdict;
use crate::{Assignment, DomainState, Phase, Position, Reason, Role, cutover, words};

/// The evaluation of one domain at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The decision to commit, if any.
    pub decision: Option<Decision>,
    /// The position of a lost writer, to be committed if there is no decision.
    pub last_position: Option<Position>,
    /// A sentence that says what is done, or why nothing is.
    pub summary: String,
    /// Every member, best candidate first.
    pub candidates: Vec<WriterCandidate>,
    /// Everything that needs attention now. An alert ends with the first plan that lacks it.
    pub alerts: Vec<Alert>,
    /// The servers that all nodes should probe now, because a change waits for a newer observation.
    pub probe: Vec<ServerAddress>,
}

impl Plan {
    /// This plan with the roles at the end of the managed switchover that it begins, if any. The
    /// first decision of such a switchover only takes the writer role away.
    pub fn with_final_roles(mut self) -> Self {
        let promotion = self
            .decision
            .as_ref()
            .and_then(|decision| decision.promotion.as_ref());
        let Some(promotion) = promotion.filter(|promotion| promotion.step.is_some()) else {
            return self;
        };
        let is_draining = promotion.step == Some(Step::Drain);
        for candidate in &mut self.candidates {
            let server = Some(&candidate.server);
            if server == promotion.target.as_ref() {
                candidate.assignment = Assignment::new(Role::Writer, Reason::Switchover);
                candidate.why = Reason::Switchover.explanation().into();
            } else if is_draining && server == promotion.old_writer.as_ref() {
                candidate.assignment = SWITCHED_OVER;
                candidate.why = "it gets no traffic until it replicates from the new writer".into();
            }
        }
        self
    }

    /// This plan's observations as the evidence for another decision. `next` is the server that a
    /// later decision opens.
    pub(crate) fn with_decision(
        &self,
        state: &DomainState,
        decision: Decision,
        summary: &str,
        next: Option<&ServerAddress>,
    ) -> Self {
        let mut plan = self.clone();
        for candidate in &mut plan.candidates {
            let server = &candidate.server;
            if let Some(Some(assignment)) = decision.changes.get(server) {
                candidate.assignment = *assignment;
                candidate.why = assignment.reason.explanation().into();
            } else if let Some(assignment) = state.roles.get(server) {
                candidate.assignment = *assignment;
            }
            if next == Some(server) {
                candidate.why = "it is opened next".into();
            }
        }
        (plan.decision, plan.summary) = (Some(decision), summary.into());
        plan
    }
}

/// The content of one Raft log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decision {
    /// The effect on the writer role.
    pub action: Action,
    /// The reason for the decision.
    pub reason: Reason,
    /// The rows of `failover_roles` that change; `None` deletes the row of a server that left the domain.
    pub changes: BTreeMap<ServerAddress, Option<Assignment>>,
    /// The rows of `changes` that get another `identity`.
    pub identities: BTreeMap<ServerAddress, String>,
    /// `phase` afterwards.
    pub phase: Phase,
    /// `cluster_identity` afterwards.
    pub identity: Option<String>,
    /// `highest_timeline` afterwards.
    pub highest_timeline: u32,
    /// The decision must not be proposed before every node has applied the last close or lost its
    /// route lease.
    pub after_fence: bool,
    /// The decision counts against `failover-openings_max`.
    pub counts_as_opening: bool,
    /// The executor's state afterwards; `None` leaves the state unchanged.
    pub promotion: Option<Promotion>,
    /// The effect on the record of a cutover.
    pub cutover: cutover::Change,
    /// The decision adds one to [`DomainState::type_changes`].
    pub changes_types: bool,
}

words! {
    /// The effect of a decision on the writer role.
    Action {
        Open = "open",
        Close = "close",
        Move = "move",
        /// The writers stay, and another server is quarantined.
        Quarantine = "quarantine",
        /// The writers stay, and other roles change.
        Place = "place",
        /// The first step of a switchover. `Revoke` and `Promote` follow, and `Open` ends the
        /// promotion.
        Drain = "drain",
        Revoke = "revoke",
        Promote = "promote",
        /// A managed domain becomes protected; `Unprotect` ends the protection.
        Protect = "protect",
        Unprotect = "unprotect",
        /// A synchronous replica is added; `RemoveAcker` removes one.
        AddAcker = "add_acker",
        RemoveAcker = "remove_acker",
        /// The executor ends sessions that block a replica.
        EndSessions = "end_sessions",
        /// The executor logs a position that the next writer must have.
        NotePosition = "note_position",
        /// The first stage of a cutover in a managed domain. `Drain`, `Fence`, `CatchUp` and `Turn`
        /// follow, and `Move` or `Undo` decides.
        Attach = "attach",
        Fence = "fence",
        CatchUp = "catch_up",
        Turn = "turn",
        Undo = "undo",
        /// A cutover stops holding clients, although the writer may not admit them yet.
        EndHold = "end_hold",
        /// The writer admits clients after a cutover, or after its undoing.
        Admit = "admit",
        /// A cutover has no work left.
        Tidy = "tidy",
    }
}

/// A member, with the reason why it is or is not the writer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriterCandidate {
    /// The member.
    pub server: ServerAddress,
    /// The nodes' combined verdict on the member.
    pub verdict: Verdict,
    /// Set only for the replicas of a pair whose writer the nodes cannot reach.
    pub witness: Option<Witness>,
    /// The member's role after the decision.
    pub assignment: Assignment,
    /// The explanation for the operator.
    pub why: String,
}

words! {
    /// A replica's view of a writer that the nodes cannot reach. The view is only shown to
    /// operators; no decision depends on it.
    Witness {
        /// The replica is connected to the writer, and has advanced since the nodes lost the
        /// writer.
        Sees = "sees",
        Lost = "lost",
        /// The replica reports a connection, which it may do for a minute after the writer froze.
        NoOpinion = "no_opinion",
    }
}

/// A condition that needs an operator's attention.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Alert {
    /// The alert's name.
    pub kind: AlertKind,
    /// The affected server; `None` for the whole domain.
    pub server: Option<ServerAddress>,
    /// The fault and the remedy. The text does not change while the condition lasts.
    pub text: String,
}

words! {
    /// The name of an alert.
    AlertKind {
        NoWritableServer = "no_writable_server",
        WriterPartiallyVisible = "writer_partially_visible",
        AmbiguousWriter = "ambiguous_writer",
        TwoWritable = "two_writable",
        TwoComponents = "two_components",
        SplitBrainDatabase = "split_brain_database",
        StaleTimeline = "stale_timeline",
        StaleData = "stale_data",
        Diverged = "diverged",
        WrongCluster = "wrong_cluster",
        Inconsistent = "inconsistent",
        LastResort = "last_resort",
        ReadersEmpty = "readers_empty",
        UnknownMember = "unknown_member",
        /// The server answers, but the monitor cannot read its state.
        UpUnknown = "up_unknown",
        Starting = "starting",
        Frozen = "frozen",
        Blocked = "blocked",
        AcksMissing = "acks_missing",
        StorageFull = "storage_full",
        Stalled = "stalled",
        /// The writer of a managed domain shows that it does not flush a log.
        StorageHung = "storage_hung",
        /// Nodes reach different machines under one name.
        SeveralMachines = "several_machines",
        /// No node reaches a server that is not the writer.
        ReplicaDown = "replica_down",
        ReplicaStopped = "replica_stopped",
        /// A server of a managed domain lacks a grant or a setting.
        Unprepared = "unprepared",
        /// The writer of a managed domain could not be replaced now.
        Unprotected = "unprotected",
        /// The rehearsal of a failover has found a problem that no other alert names.
        FailoverAtRisk = "failover_at_risk",
        PromotionRefused = "promotion_refused",
        PromotionWaits = "promotion_waits",
        NeedsRejoin = "needs_rejoin",
        /// The executor has repeated an operation without effect.
        Ineffective = "ineffective",
        /// Despite `confirm_from`, the loss of the writer's zone would stop writes.
        ZoneAtRisk = "zone_at_risk",
        /// The other side of a cutover has stopped following the writer.
        FollowerBroken = "follower_broken",
        /// A restored or forced cluster is still looking for another cluster's executor.
        Watching = "watching",
        /// This cluster leaves the servers of a managed domain alone.
        NotManaging = "not_managing",
        /// This cluster manages the domain, and another cluster is set to manage some of its servers too.
        OtherCluster = "other_cluster",
    }
}

/// The leader's ruling on whether one node may send writes to the machine that it reaches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Admission {
    /// The node's id.
    pub node: u64,
    /// The name under which the node reaches the machine.
    pub server: ServerAddress,
    /// The machine's identity.
    pub machine: String,
    /// Whether the node may send writes to the machine.
    pub admitted: bool,
}

/// Why an operator's request is not carried out.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{reason}: {text}")]
pub struct Refusal {
    /// The obstacle, as a word for programs.
    pub reason: Reason,
    /// The obstacle and the remedy, for the operator.
    pub text: String,
}
