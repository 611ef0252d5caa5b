//! This node's view of the cluster, and whether writes can be accepted now.

use std::time::Duration;

use openraft::{Instant, ServerState};
use quorumsql_proto::peer as pb;
use quorumsql_store::command::Applied;
use quorumsql_store::tables::newest_level;

use super::{Core, ms};
use crate::{
    membership::upgrade,
    status::{ClusterStatus, MemberStatus},
    type_config::Metrics,
};

/// After this long without a leader, writes are refused at once instead of waiting for an election.
const LEADER_SILENCE: Duration = Duration::from_secs(3);
/// Writes are tried if a leader (on the leader: a quorum) was heard within this time, however slow the other peers are.
const LEADER_FRESH: Duration = Duration::from_secs(1);

impl Core {
    pub(super) fn leads(&self, metrics: &Metrics) -> bool {
        metrics.state == ServerState::Leader
            && metrics.current_leader == Some(self.identity.node_id)
            && self.participation.abstention().is_none()
    }

    /// The last leader, and the age of the last contact with that leader.
    pub(crate) fn leader_contact(&self, metrics: &Metrics) -> Option<(u64, Duration)> {
        let own = self.identity.node_id;
        if !self.leads(metrics) {
            return self.contact.last();
        }
        if metrics
            .membership_config
            .voter_ids()
            .all(|voter| voter == own)
        {
            return Some((own, Duration::ZERO));
        }
        metrics
            .last_quorum_acked
            .as_ref()
            .map(|acked| (own, acked.elapsed()))
    }

    /// The other voters that answer.
    pub(crate) fn answering_voters(&self) -> impl Iterator<Item = u64> {
        let voters: Vec<u64> = self.metrics().membership_config.voter_ids().collect();
        voters
            .into_iter()
            .filter(|id| *id != self.identity.node_id && self.reports.reachable(*id))
    }

    /// The number of voters, the number that answer (including this node), and whether the answering voters are a
    /// majority of every configuration.
    fn quorum(&self, metrics: &Metrics) -> (usize, usize, bool) {
        let answers = |id: &u64| {
            if *id == self.identity.node_id {
                self.participation.abstention().is_none()
            } else {
                self.reports.reachable(*id)
            }
        };
        let voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
        let reachable = voters.iter().filter(|id| answers(id)).count();
        let quorate = metrics
            .membership_config
            .get_joint_config()
            .iter()
            .all(|set| set.iter().filter(|id| answers(id)).count() > set.len() / 2);
        (voters.len(), reachable, quorate)
    }

    /// The reason why a write would be refused now; `None` = a write may be tried.
    pub(crate) fn read_only_reason(&self, metrics: &Metrics) -> Option<String> {
        if let Some(reason) = self.stopped_or_suspended() {
            return Some(format!(
                "configuration is read-only: consensus stopped on node {}: {reason}",
                self.identity.node_id
            ));
        }
        if let Some(doubt) = self.divergence.pending() {
            return Some(format!("configuration is read-only: {doubt}"));
        }
        let quorum @ (voters, _, quorate) = self.quorum(metrics);
        let contact = self.leader_contact(metrics);
        let silent = contact.map_or_else(|| self.contact.silent_for(), |(_, age)| age);
        if may_be_tried(self.leads(metrics), quorate, silent) {
            return None;
        }
        if voters == 0 && contact.is_none() {
            return Some(format!(
                "configuration is read-only: {}",
                self.awaits_leader()
            ));
        }
        Some(refusal(
            quorum,
            self.identity.node_id,
            metrics.current_term,
            contact,
            silent,
        ))
    }

    /// The message of a node that has joined but has received no tables yet.
    pub(super) fn awaits_leader(&self) -> String {
        format!(
            "this node has joined, and waits for the leader's first entries at {}; \
             if this lasts, check that the members reach that address",
            self.options.advertise
        )
    }

    /// Builds the cluster's status. Reads `cluster_nodes`.
    pub(crate) fn status(&self) -> ClusterStatus {
        let metrics = self.metrics();
        let (voters, voters_reachable, _) = self.quorum(&metrics);
        let contact = self.leader_contact(&metrics);
        let identity = self.identity.clone();
        let members = self.members(&metrics);
        let Applied {
            index,
            feature_level,
            ..
        } = *self.state.watch().borrow();
        ClusterStatus {
            cluster_id: identity.cluster_id,
            node_id: identity.node_id,
            slot: identity.slot,
            name: identity.name,
            term: metrics.current_term,
            leader_id: self.heard_leader(&metrics),
            applied_index: index,
            feature_level,
            upgrade_obstacle: upgrade::obstacle(&members, newest_level()),
            members,
            leader_contact_ms: contact.map(|(_, age)| ms(age)),
            read_only_reason: self.read_only_reason(&metrics),
            consensus_stopped: self.stopped_or_suspended(),
            abstention: self
                .participation
                .abstention()
                .filter(|_| self.stopped.borrow().is_none()),
            unfit_for_clients: self.unfit_for_clients(),
            config_diverged: self.divergence.confirmed(),
            voters,
            voters_reachable,
            leader_messages: self.contact.messages(),
        }
    }

    /// The leader, unless the leader has been silent for too long.
    fn heard_leader(&self, metrics: &Metrics) -> Option<u64> {
        let fresh = self
            .leader_contact(metrics)
            .is_some_and(|(_, age)| age < LEADER_SILENCE)
            || self.leads(metrics) && self.quorum(metrics).2;
        metrics
            .current_leader
            .filter(|_| fresh && self.participation.suspension().is_none())
    }

    fn members(&self, metrics: &Metrics) -> Vec<MemberStatus> {
        let rows = self.refresh_roster().unwrap_or_else(|e| {
            tracing::warn!(error = %e, "cluster_nodes cannot be read");
            self.roster.rows()
        });
        let own = self.identity.node_id;
        let leader = self.heard_leader(metrics);
        let voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
        let own_report = self.report();
        let mut members: Vec<MemberStatus> = metrics
            .membership_config
            .nodes()
            .map(|(id, node)| {
                let seen = if *id == own {
                    None
                } else {
                    self.reports.seen(*id)
                };
                let report = if *id == own {
                    Some(&own_report)
                } else {
                    seen.as_ref().map(|seen| &seen.report)
                };
                let voter = voters.contains(id);
                let age = seen
                    .as_ref()
                    .map_or_else(|| self.contact.age(), |seen| seen.age);
                let contact = (*id != own).then_some(age);
                let is_satellite = rows.get(id).is_some_and(|row| row.satellite);
                let role = match role_name(leader == Some(*id), voter, contact, report) {
                    "learner" if is_satellite => "satellite",
                    "unreachable" if is_satellite => "absent",
                    role => role,
                };
                MemberStatus {
                    node_id: *id,
                    slot: rows
                        .get(id)
                        .filter(|row| row.is_member())
                        .map_or(0, |row| row.slot),
                    name: node.name.clone(),
                    role,
                    voter,
                    raft_addr: node.raft_addr.clone(),
                    term: report.map_or(0, |report| report.term),
                    applied_index: report.map_or(0, |report| report.applied_index),
                    lag_entries: report.map_or(0, |report| report.last_log_index),
                    contact_ms: contact.map(ms),
                    build: report.map_or_else(String::new, |report| report.build.clone()),
                    feature_level: report.map_or(0, |report| report.feature_level),
                    last_error: self.reports.last_error(*id),
                    unchanged_ms: seen.as_ref().map_or(0, |seen| ms(seen.unchanged)),
                    second_process: self.peers.processes().second(*id),
                    ignored_name: report
                        .and_then(|report| ignored(&report.configured_name, &node.name)),
                    ignored_addr: report
                        .and_then(|report| ignored(&report.configured_addr, &node.raft_addr)),
                }
            })
            .collect();
        let furthest = members
            .iter()
            .map(|member| member.lag_entries.max(member.applied_index))
            .max()
            .unwrap_or(0);
        for member in &mut members {
            member.lag_entries = furthest - member.applied_index;
        }
        members
    }
}

/// The value of a member's bootstrap file, if the cluster has recorded another. A member that
/// has not reported yet has no values.
fn ignored(configured: &str, recorded: &str) -> Option<String> {
    (!configured.is_empty() && configured != recorded).then(|| configured.to_owned())
}

/// Whether a write is worth trying. A leader that reaches a quorum ignores `silent`: on a busy machine, or before a new
/// voter's first answer, openraft reports an old acknowledgement although a write would succeed.
fn may_be_tried(leads: bool, quorate: bool, silent: Duration) -> bool {
    silent < LEADER_FRESH || quorate && (leads || silent < LEADER_SILENCE)
}

/// The role to show for a member. `contact` is the age of the last contact, or `None` for this node. A silent member is
/// `unreachable`, whatever its last report said.
fn role_name(
    leads: bool,
    voter: bool,
    contact: Option<Duration>,
    report: Option<&pb::NodeReport>,
) -> &'static str {
    match report.map(pb::NodeReport::role) {
        _ if !leads && contact.is_some_and(|age| age >= LEADER_SILENCE) => "unreachable",
        _ if report.is_some_and(|report| !report.stopped.is_empty()) => "stopped",
        _ if leads => "leader",
        _ if !voter => "learner",
        Some(pb::Role::Candidate) => "candidate",
        _ => "follower",
    }
}

/// The message for a refused write. Voters that answer may still be too slow to elect a leader, which needs other
/// advice.
fn refusal(
    (voters, reachable, quorate): (usize, usize, bool),
    node: u64,
    term: u64,
    contact: Option<(u64, Duration)>,
    silent: Duration,
) -> String {
    let leader = match contact {
        Some((leader, age)) => format!("last leader node {leader}, {} s ago", age.as_secs()),
        None => format!("no leader heard for {} s", silent.as_secs()),
    };
    let (cause, advice) = if quorate {
        (
            "no leader",
            "; if this lasts, check the voters' CPU, disks and links",
        )
    } else {
        ("no quorum", "; SET LOCAL OVERRIDE changes this node alone")
    };
    format!(
        "configuration is read-only: {cause}, {reachable} of {voters} voters reachable from node {node} (term {term}), {leader}{advice}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refusal_reads_as_specified() {
        let text = refusal(
            (3, 1, false),
            1,
            7,
            Some((2, Duration::from_millis(14_900))),
            Duration::ZERO,
        );
        assert_eq!(
            text,
            "configuration is read-only: no quorum, 1 of 3 voters reachable from node 1 (term 7), last leader node 2, 14 s ago; \
             SET LOCAL OVERRIDE changes this node alone"
        );
        let starved = refusal((3, 3, true), 1, 7, None, LEADER_SILENCE);
        assert!(
            starved.starts_with("configuration is read-only: no leader, 3 of 3 voters")
                && starved.contains("CPU"),
            "{starved}"
        );
    }

    #[test]
    fn a_leader_with_a_quorum_tries_however_long_ago_it_was_answered() {
        let fresh = Duration::ZERO;
        let while_ago = LEADER_FRESH;
        let silent = LEADER_SILENCE;
        for (leads, quorate, age, expected) in [
            (true, true, silent, true),
            (true, false, silent, false),
            (true, false, while_ago, false),
            (true, false, fresh, true),
            (false, true, silent, false),
            (false, true, while_ago, true),
            (false, false, while_ago, false),
            (false, false, fresh, true),
        ] {
            assert_eq!(
                may_be_tried(leads, quorate, age),
                expected,
                "{leads} {quorate} {age:?}"
            );
        }
    }

    #[test]
    fn roles_are_those_of_nodes_that_were_heard() {
        let candidate = pb::NodeReport {
            role: pb::Role::Candidate.into(),
            ..Default::default()
        };
        let now = Some(Duration::ZERO);
        let long_ago = Some(LEADER_SILENCE);
        for (leads, voter, contact, report, expected) in [
            (true, true, now, Some(&candidate), "leader"),
            (false, true, now, Some(&candidate), "candidate"),
            (false, true, None, None, "follower"),
            (false, false, now, None, "learner"),
            (false, true, long_ago, Some(&candidate), "unreachable"),
            (false, false, long_ago, None, "unreachable"),
        ] {
            assert_eq!(role_name(leads, voter, contact, report), expected);
        }
    }
}
