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
                candidate.why =
                    "it gets no traffic until it replicates from the new primary".into();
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

/// A condition that needs an operator's attention. `K` is [`StatusAlert`] for one that only the
/// status shows.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Alert<K = AlertKind> {
    /// The alert's name.
    pub kind: K,
    /// The affected server; `None` for the whole domain.
    pub server: Option<ServerAddress>,
    /// The fault and the remedy. The text does not change while the condition lasts.
    pub text: String,
}

impl<K> Alert<K> {
    /// An alert about the whole domain.
    pub fn of_domain(kind: K, text: impl Into<String>) -> Self {
        Self {
            kind,
            server: None,
            text: text.into(),
        }
    }
}

words! {
    /// The name of an alert that the leader raises. The comments are the text of
    /// `docs/reference/alerts.md`.
    AlertKind {
        /// **Writes wait**: no server is up and writable. Without automatic failover, promote a
        /// replica.
        NoWritableServer = "no_writable_server",
        /// Only some nodes reach the primary. Repair the network, or see
        /// `failover_domains.partial_visibility`.
        WriterPartiallyVisible = "writer_partially_visible",
        /// **Writes wait**: several servers are writable, and none is clearly the primary. Make all
        /// but one read-only, or use `FAILOVER PROMOTE … FORCE`.
        AmbiguousWriter = "ambiguous_writer",
        /// A second server is writable, and gets no traffic. Make it a replica.
        TwoWritable = "two_writable",
        /// Two parts of a Galera cluster or replication group claim to be primary. Stop the wrong
        /// part.
        TwoComponents = "two_components",
        /// Two PostgreSQL primaries run on different timelines. Stop the quarantined server, and
        /// look there for lost rows.
        SplitBrainDatabase = "split_brain_database",
        /// A former PostgreSQL primary runs on its old timeline, and gets no traffic. Make it a
        /// replica.
        StaleTimeline = "stale_timeline",
        /// **Writes wait**: the promoted server lacks transactions. Apply them, or accept the loss
        /// with `FAILOVER PROMOTE … FORCE`.
        StaleData = "stale_data",
        /// A server has not been seen to follow the primary, and is quarantined. If the alert
        /// stays, repair replication.
        Diverged = "diverged",
        /// A server has another system identifier, state UUID or group name. Correct its row. If
        /// you have rebuilt the database, run `FAILOVER ACCEPT IDENTITY HOSTGROUP n`.
        WrongCluster = "wrong_cluster",
        /// A secondary of a replication group is writable. Set `super_read_only`.
        Inconsistent = "inconsistent",
        /// The only member that can take writes is desynced or behind. Bring another member back.
        LastResort = "last_resort",
        /// The primary serves the reads. Bring a replica back.
        ReadersEmpty = "readers_empty",
        /// A member of the group has no row. Add the row.
        UnknownMember = "unknown_member",
        /// A server refuses the monitor's login or a part of a check. Check the monitor's password
        /// and grants.
        UpUnknown = "up_unknown",
        /// A server has been starting for a minute. Read its log.
        Starting = "starting",
        /// An operator has stopped automatic role changes. `FAILOVER UNFREEZE` resumes them.
        Frozen = "frozen",
        /// Primaries have failed too often, so **the next one is not replaced**. Find the cause.
        /// The block ends with `failover-openings_window_ms`, or with `FAILOVER ACK HOSTGROUP n`.
        Blocked = "blocked",
        /// **Writes wait** for a replica's confirmation. Check the synchronous replicas.
        AcksMissing = "acks_missing",
        /// **Writes wait or fail**, because the primary's disk is full. Make room.
        StorageFull = "storage_full",
        /// **Writes wait**: the primary answers health checks, but no write of any node for
        /// `failover-write_stall_ms`. If only one write waits on a node, the alert takes 12 times
        /// as long. Unless [lock_waits](#lock_waits) names a blocker, check the synchronous replicas
        /// and the disk. With automatic failover, the alert names the switchover that moves the
        /// primary.
        Stalled = "stalled",
        /// **Writes wait**: the primary has not flushed a log for 5 s. Automatic failover replaces
        /// it after 30 s. Check its storage, or run the switchover that the alert names.
        StorageHung = "storage_hung",
        /// **Writes wait** on the nodes where the primary's name leads to another machine. Make the
        /// name resolve alike everywhere.
        SeveralMachines = "several_machines",
        /// No node has reached a replica for 3 s. Bring it back read-only, or fix or delete its
        /// row. `OFFLINE_HARD` and maintenance mode silence the alert.
        ReplicaDown = "replica_down",
        /// A replica has not replicated for 3 s. Repair replication, or leave its channel out of
        /// `mysql-monitor_replication_channels`.
        ReplicaStopped = "replica_stopped",
        /// Automatic failover lacks a grant, a setting or enough servers. Run `FAILOVER PREPARE`.
        Unprepared = "unprepared",
        /// A promotion would be refused, or no replica confirms and **commits may wait**. Bring
        /// back the named replica, or quarantine it if it is gone for good. The alert also names a
        /// running copy of a replica, which you must stop, and a restored primary, which you must
        /// adopt with `FAILOVER PROMOTE … FORCE`.
        Unprotected = "unprotected",
        /// The readiness check has found an obstacle to the next failover. Apply the alert's
        /// remedy.
        FailoverAtRisk = "failover_at_risk",
        /// **Writes wait**: no replica provably has every acknowledged write. Bring back the named
        /// server.
        PromotionRefused = "promotion_refused",
        /// **Writes wait**: a step of a promotion is slow. Apply the alert's remedy.
        PromotionWaits = "promotion_waits",
        /// A former primary does not replicate. Rejoin or rebuild it.
        NeedsRejoin = "needs_rejoin",
        /// The cluster has repeated an operation without effect, or has given a replica its former
        /// settings back. It now pauses for 30 s to 5 minutes, or for 5 s while commits wait. Fix
        /// the named cause. `FAILOVER ACK HOSTGROUP n` tries again at once.
        Ineffective = "ineffective",
        /// A server shows the failover user's password in a setting, or has logged it. Give
        /// PostgreSQL a [password file](../start/automatic-failover.md#the-failover-users-password),
        /// or turn MariaDB's `general_log` off. Then change the password.
        PasswordExposed = "password_exposed",
        /// The loss of the primary's zone would stop writes. Bring back or add replicas in other
        /// zones.
        ZoneAtRisk = "zone_at_risk",
        /// The other side of a cutover has stopped replicating from the primary, so a cutover would
        /// be refused. Its slots may keep WAL on the primary. Repair the subscription, or clean
        /// that side up.
        FollowerBroken = "follower_broken",
        /// The cluster waits 20 s to see whether another cluster manages the servers.
        Watching = "watching",
        /// Another cluster manages the servers, or too few answer to rule that out, so **this
        /// cluster replaces no primary**. Stop one cluster, bring the servers back, or run
        /// `FAILOVER TAKE OVER HOSTGROUP n`.
        NotManaging = "not_managing",
        /// Another cluster watches this domain's servers, or manages some of them. Stop that
        /// cluster, or delete the wrong rows.
        OtherCluster = "other_cluster",
    }
}

words! {
    /// The name of an alert that the status of a domain adds to the leader's. The comments are the
    /// text of `docs/reference/alerts.md`.
    StatusAlert {
        /// No leader answers this node. [Restore the quorum](docs/operate/backup.md#lost-majority).
        NoHolder = "no_holder",
        /// This node refuses writes until a leader answers it again.
        Fenced = "fenced",
        /// This node holds back writes and `strong` reads, because neither a leader nor the servers
        /// confirm its primary. The alert names the servers whose word is missing. Repair those,
        /// send the clients to another node, or [name the
        /// primary](docs/operate/backup.md#local-overrides).
        WriterUnproven = "writer_unproven",
        /// This node writes to a server that an operator has named. Wait for the quorum.
        LocalOverride = "local_override",
        /// After a restore or `force-new-cluster`, the old cluster's primary is unconfirmed. If the
        /// alert stays, `FAILOVER EVALUATE` says what is missing. Look for a freeze, or [replace a dead
        /// primary](docs/operate/backup.md#if-the-primary-is-lost-too).
        Undecided = "undecided",
        /// A restore or `force-new-cluster` has found a cutover under way, and does not continue
        /// it. **Both sides may be closed.** Find the side with the newest writes, and run the
        /// alert's SQL only there. If that side is quarantined, delete the other side's rows and
        /// run `FAILOVER ACCEPT IDENTITY HOSTGROUP n`. Then run `FAILOVER ACK HOSTGROUP n`.
        CutoverAbandoned = "cutover_abandoned",
        /// A server is being rebuilt.
        Rebuild = "rebuild",
        /// A rebuilt server's old data may have writes that exist nowhere else. Save what you need
        /// from the named place, and delete it.
        RebuildKeptData = "rebuild_kept_data",
        /// A rebuild has failed. Fix the named cause; the agent then tries again.
        RebuildStopped = "rebuild_stopped",
        /// A server is in maintenance mode. `FAILOVER END DOWNTIME` ends it.
        Downtime = "downtime",
        /// An operator has quarantined a server. `FAILOVER RELEASE` ends that.
        Quarantined = "quarantined",
        /// Automatic decisions are off. Check `failover_domains.active`, `failover-enabled` and
        /// `*-monitor_enabled`.
        Inactive = "inactive",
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
