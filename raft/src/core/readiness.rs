//! Decides whether this node is ready as a member: whether an orchestrator may stop the next node.
//!
//! The same answer keeps the node in its load balancer. So a node must not become unready merely because the cluster
//! has lost its quorum: all nodes would leave the balancer, although they can serve clients.

use std::{sync::atomic::Ordering, time::Duration};

use quorumsql_proto::peer as pb;

use super::{
    Core,
    reports::{FRESH, LivePeer},
};
use crate::{status::Abstention, type_config::Metrics};

/// A node that finds no leader for this long becomes ready. The time outlasts the 30 s for which Kubernetes' DNS may
/// keep the peers' former addresses.
pub const LEADER_WAIT: Duration = Duration::from_secs(45);
/// How long a ready node may fall short while the other voters have a leader. Elections and bursts of entries take less.
const GRACE: Duration = Duration::from_secs(10);

/// Whether this node is ready as a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Readiness {
    /// The node counts for the quorum. A node that is meant to have no vote follows the leader.
    Counts,
    /// The node does not count, but should serve clients.
    Degraded(Shortfall),
    /// No other node should be stopped.
    Unready(Shortfall),
}

/// Why a node does not count for the quorum.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Shortfall {
    /// The node is no longer a member.
    #[error("this node was removed from the cluster")]
    Removed,
    /// The node has left consensus, as after a storage error.
    #[error("consensus has stopped on this node")]
    Stopped,
    /// The node neither votes nor leads for a while.
    #[error("{0}")]
    Abstains(Abstention),
    /// No leader is heard, and none is known to have a quorum.
    #[error("this node finds no leader")]
    NoLeader,
    /// The other voters have a leader, whose heartbeats do not arrive.
    #[error("the leader does not reach this node")]
    Unreached,
    /// The node has not applied what the leader has.
    #[error("this node is catching up with the leader")]
    Behind,
    /// The node has joined as a voter, and the change of the membership is not committed.
    #[error("this node has no vote yet")]
    NoVote,
    /// Calls to or from this running voter fail. The voter may be the next leader.
    #[error("this node and node {0} do not reach each other yet")]
    Unlinked(u64),
}

/// What a node knows at one moment.
#[derive(Clone, Copy)]
struct Facts {
    shortfall: Option<Shortfall>,
    /// The other voters have a leader and a majority without this node.
    others_have_quorum: bool,
}

/// What the verdict depends on besides the present facts. Times count from the node's start.
#[derive(Default)]
pub(crate) struct ReadinessState {
    is_ready: bool,
    /// When this node last knew of a leader with a quorum.
    last_leader: Duration,
    /// Since when this node has fallen short while the others had a quorum.
    short_since: Option<Duration>,
}

impl ReadinessState {
    fn judge(&mut self, facts: Facts, now: Duration) -> Readiness {
        let shortfall = match facts.shortfall {
            // Links are awaited only while DNS may be outdated. A lasting fault between two followers must not keep
            // both from serving.
            Some(Shortfall::Unlinked(_)) if self.is_ready || now >= LEADER_WAIT => None,
            other => other,
        };
        let Some(shortfall) = shortfall else {
            *self = Self {
                is_ready: true,
                last_leader: now,
                short_since: None,
            };
            return Readiness::Counts;
        };
        let is_copy = matches!(shortfall, Shortfall::Abstains(why) if why.is_outdated_copy());
        if shortfall == Shortfall::Removed || is_copy {
            self.is_ready = false;
        } else if facts.others_have_quorum {
            self.last_leader = now;
            let since = *self.short_since.get_or_insert(now);
            self.is_ready &= now.saturating_sub(since) < GRACE;
        } else {
            self.short_since = None;
            self.is_ready |= now.saturating_sub(self.last_leader) >= LEADER_WAIT;
        }
        if self.is_ready {
            Readiness::Degraded(shortfall)
        } else {
            Readiness::Unready(shortfall)
        }
    }
}

impl Core {
    /// Judges the present facts. The status reports call this regularly, so the verdict does not depend on how often a
    /// probe asks.
    pub(crate) fn readiness(&self, metrics: &Metrics) -> Readiness {
        let peers = self.reports.live();
        let is_live = |id: &&u64| peers.iter().any(|peer| peer.id == **id);
        let mut configurations = metrics.membership_config.get_joint_config().iter();
        let others_have_quorum = peers.iter().any(|peer| peer.role == pb::Role::Leader)
            && configurations
                .all(|voters| voters.iter().filter(is_live).count() > voters.len() / 2);
        let shortfall = match self.shortfall(metrics, &peers) {
            Some(Shortfall::NoLeader) if others_have_quorum => Some(Shortfall::Unreached),
            other => other,
        };
        let facts = Facts {
            shortfall,
            others_have_quorum,
        };
        self.readiness.lock().judge(facts, self.contact.age())
    }

    /// See [`crate::status::ClusterStatus::unfit_for_clients`].
    pub(super) fn unfit_for_clients(&self) -> Option<String> {
        let stopped = self.stopped.borrow().clone();
        if self.is_removed() {
            return Some(stopped.unwrap_or_else(|| Shortfall::Removed.to_string()));
        }
        // A node with a failed disk misses every failover. It stays only while the others have no quorum, because they
        // are no better then.
        let is_left_behind = self.stopped_for_good.load(Ordering::Relaxed)
            && matches!(self.readiness(&self.metrics()), Readiness::Unready(_));
        if is_left_behind || self.divergence.is_outvoted() {
            return stopped;
        }
        let abstention = self.participation.abstention();
        abstention
            .filter(|why| why.is_outdated_copy())
            .map(|why| why.to_string())
    }

    fn is_removed(&self) -> bool {
        let rows = self.roster.rows();
        let row = rows.get(&self.identity.node_id);
        self.expelled.load(Ordering::Relaxed) || row.is_some_and(|row| !row.is_member())
    }

    fn shortfall(&self, metrics: &Metrics, peers: &[LivePeer]) -> Option<Shortfall> {
        let own = self.identity.node_id;
        let rows = self.roster.rows();
        let row = rows.get(&own);
        if self.is_removed() {
            return Some(Shortfall::Removed);
        }
        if self.stopped.borrow().is_some() {
            return Some(Shortfall::Stopped);
        }
        if let Some(abstention) = self.participation.abstention() {
            return Some(Shortfall::Abstains(abstention));
        }
        let patience = FRESH.max(self.options.timings.election_max);
        let leader = match self.leader_contact(metrics) {
            Some((leader, age)) if age < patience => leader,
            _ => return Some(Shortfall::NoLeader),
        };
        let applied = metrics.last_applied.map_or(0, |id| id.index);
        let has_caught_up = leader == own
            || peers.iter().any(|peer| {
                peer.id == leader && peer.role == pb::Role::Leader && peer.applied_index <= applied
            });
        let Some(row) = row.filter(|_| has_caught_up) else {
            return Some(Shortfall::Behind);
        };
        let membership = &metrics.membership_config;
        let is_voter = |id: u64| membership.voter_ids().any(|voter| voter == id);
        let is_committed = membership.log_id().is_some_and(|id| id.index <= applied);
        let is_settled = is_committed && membership.get_joint_config().len() == 1;
        if row.voter && !(is_settled && is_voter(own)) {
            return Some(Shortfall::NoVote);
        }
        // Voters send reports only to voters.
        let is_linked = |peer: &LivePeer| peer.answers && (peer.calls || !row.voter);
        peers
            .iter()
            .find(|peer| is_voter(peer.id) && !is_linked(peer))
            .map(|peer| Shortfall::Unlinked(peer.id))
    }
}

#[cfg(test)]
mod tests {
    use super::{Readiness::*, Shortfall::*, *};

    /// Plays steps of the second, the shortfall, whether the others have a quorum, and the expected verdict.
    fn play(steps: &[(u64, Option<Shortfall>, bool, Readiness)]) {
        let mut state = ReadinessState::default();
        for &(second, shortfall, others_have_quorum, expected) in steps {
            let facts = Facts {
                shortfall,
                others_have_quorum,
            };
            let verdict = state.judge(facts, Duration::from_secs(second));
            assert_eq!(verdict, expected, "after {second} s");
        }
    }

    #[test]
    fn a_node_that_the_leader_does_not_reach_never_becomes_ready() {
        play(&[
            (1, Some(Unreached), true, Unready(Unreached)),
            (100, Some(Unreached), true, Unready(Unreached)),
            (101, Some(NoLeader), false, Unready(NoLeader)),
            (102, Some(NoVote), true, Unready(NoVote)),
            (103, None, true, Counts),
        ]);
    }

    #[test]
    fn a_node_that_finds_no_leader_becomes_ready_after_the_wait() {
        play(&[
            (44, Some(NoLeader), false, Unready(NoLeader)),
            (45, Some(NoLeader), false, Degraded(NoLeader)),
            (50, Some(Behind), true, Degraded(Behind)),
        ]);
    }

    #[test]
    fn a_serving_node_outlasts_the_quorum_but_not_its_own_failure_or_removal() {
        play(&[
            (1, None, true, Counts),
            (2, Some(NoLeader), false, Degraded(NoLeader)),
            (500, Some(Stopped), false, Degraded(Stopped)),
            (501, Some(Stopped), true, Degraded(Stopped)),
            (511, Some(Stopped), true, Unready(Stopped)),
        ]);
        play(&[
            (1, None, true, Counts),
            (2, Some(Removed), false, Unready(Removed)),
            (500, Some(Removed), false, Unready(Removed)),
        ]);
    }

    #[test]
    fn without_a_quorum_a_slow_node_stays_ready_and_a_reverted_one_does_not() {
        let slow = Abstains(Abstention::SlowDisk(Duration::from_secs(5)));
        let reverted = Abstains(Abstention::Reverted(9));
        play(&[
            (1, None, true, Counts),
            (100, Some(slow), false, Degraded(slow)),
            (101, Some(reverted), false, Unready(reverted)),
            (500, Some(reverted), false, Unready(reverted)),
            (501, None, true, Counts),
        ]);
    }

    #[test]
    fn links_to_all_voters_are_awaited_only_at_the_start() {
        let unlinked = Some(Unlinked(2));
        play(&[
            (1, unlinked, true, Unready(Unlinked(2))),
            (2, None, true, Counts),
            (3, unlinked, true, Counts),
        ]);
        play(&[(45, unlinked, true, Counts)]);
    }
}
