//! Decides when the leader hands its role to a voter that reaches more servers or nodes.
//!
//! Only the leader runs the executor. Behind a cut link it can neither release the commits that wait
//! for a replica, nor promote. A node that it does not reach gets no lease and no new roles. The other
//! nodes cannot help, because Raft sees a healthy leader.
//!
//! A successor must miss strictly less, so that a cut link does not send the role back and forth.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::verdict::{Survey, Verdict};
use crate::{DomainState, Role};

/// The voters that report to the leader, each with the other voters that it reaches.
pub type Links = BTreeMap<u64, Vec<u64>>;

/// What a voter does not reach although other voters do. Less is better, and an earlier field
/// outweighs the later ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct Missed {
    writers: usize,
    voters: usize,
    other_servers: usize,
}

/// The voter that misses the least, if it misses less than the `leader`, and the leader reaches it.
pub fn better_leader(
    leader: u64,
    links: &Links,
    domains: &[(&DomainState, Survey)],
) -> Option<u64> {
    let candidates = links.get(&leader)?.iter().copied();
    let scored = candidates.map(|voter| (missed(voter, links, domains), voter));
    let (least, best) = scored.min()?;
    (least < missed(leader, links, domains)).then_some(best)
}

fn missed(voter: u64, links: &Links, domains: &[(&DomainState, Survey)]) -> Missed {
    let alive: BTreeSet<u64> = links.values().flatten().copied().collect();
    let reached = links.get(&voter).map_or(&[][..], Vec::as_slice);
    let is_missed = |other: &u64| *other != voter && !reached.contains(other);
    let mut missed = Missed {
        voters: alive.into_iter().filter(is_missed).count(),
        ..Missed::default()
    };
    for (state, survey) in domains {
        for (server, observations) in &survey.servers {
            // A cut between two hosts also hides the report of the node beside the server, so the
            // leader sees a partial verdict where a majority reaches the server.
            let is_up = matches!(survey.verdict(server), Verdict::Healthy | Verdict::Partial);
            let is_reached = observations
                .iter()
                .any(|(node, observation)| *node == voter && observation.vote.is_reachable());
            if !is_up || is_reached {
                continue;
            }
            match state.roles.get(server).map(|assignment| assignment.role) {
                Some(Role::Writer) => missed.writers += 1,
                _ => missed.other_servers += 1,
            }
        }
    }
    missed
}

/// The voter that has been the better leader without a break, and since when.
#[derive(Debug, Default)]
pub struct Successor(Option<(u64, Instant)>);

impl Successor {
    /// Notes the present result of [`better_leader`], and returns that voter once it has been the
    /// result for `patience`. The nodes notice a server's failure or return at different moments,
    /// which must not move the leader.
    pub fn due(&mut self, better: Option<u64>, patience: Duration, now: Instant) -> Option<u64> {
        self.0 = match (self.0, better) {
            (Some((known, since)), Some(voter)) if known == voter => Some((voter, since)),
            (_, better) => better.map(|voter| (voter, now)),
        };
        let (voter, since) = self.0?;
        (now.duration_since(since) >= patience).then_some(voter)
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_types::ServerAddress;

    use super::*;
    use crate::{Assignment, Observation, Reason, Vote};

    /// The first server is the writer. Each has a letter for the vote of each voter; `-` is a
    /// missing report. The voters that are `cut` do not reach each other.
    fn better(leader: u64, cut: &[[u64; 2]], servers: &[&str]) -> Option<u64> {
        let address = |port| ServerAddress {
            host: "db".into(),
            port,
        };
        let observation = |(node, letter)| {
            let vote = match letter {
                'u' => Vote::Up,
                's' => Vote::Suspect,
                'd' => Vote::DownSilent,
                'a' => Vote::Abstain,
                _ => return None,
            };
            let observation = Observation {
                vote,
                ..Observation::default()
            };
            Some((node, observation))
        };
        let ballot = |votes: &str| (1..).zip(votes.chars()).filter_map(observation).collect();
        let survey = Survey {
            observers: 3,
            at: Instant::now(),
            servers: (1..)
                .zip(servers)
                .map(|(port, votes)| (address(port), ballot(votes)))
                .collect(),
        };
        let mut state = DomainState::default();
        let writer = Assignment::new(Role::Writer, Reason::Operator);
        state.roles.insert(address(1), writer);
        let is_linked = |a, b| !cut.contains(&[a, b]) && !cut.contains(&[b, a]);
        let reached = |voter| {
            (1..=3)
                .filter(|&other| other != voter && is_linked(voter, other))
                .collect()
        };
        let reporting = (1..=3).filter(|&voter| is_linked(leader, voter));
        let links = reporting.map(|voter| (voter, reached(voter))).collect();
        better_leader(leader, &links, &[(&state, survey)])
    }

    #[test]
    fn a_leader_that_misses_a_server_names_a_voter_that_misses_fewer() {
        // The hosts of the two servers are cut off from each other.
        assert_eq!(better(2, &[[1, 2]], &["-du", "-uu"]), Some(3));
        assert_eq!(better(1, &[[1, 2]], &["u-u", "s-u"]), Some(3));
        // The leader reaches no server at all.
        assert_eq!(better(1, &[], &["auu", "auu"]), Some(2));
        // Each voter misses one server.
        assert_eq!(better(1, &[], &["duu", "udu", "uud"]), Some(2));
        assert_eq!(better(3, &[], &["duu", "udu", "uud"]), None);
    }

    #[test]
    fn a_leader_that_misses_a_living_voter_names_one_that_reaches_it_and_the_writer() {
        assert_eq!(better(2, &[[2, 3]], &["uu-", "uu-"]), Some(1));
        assert_eq!(better(1, &[[2, 3]], &["uuu", "uud"]), None);
        assert_eq!(better(2, &[[2, 3]], &["du-", "uu-"]), None);
        // Nobody reaches the third voter.
        assert_eq!(better(2, &[[2, 3], [1, 3]], &["uu-", "uu-"]), None);
    }

    #[test]
    fn a_server_that_the_majority_has_lost_moves_no_leader() {
        for writer in ["uuu", "udu", "ddd", "ddu", "ss-", "aaa"] {
            assert_eq!(better(1, &[], &[writer, "uuu"]), None, "{writer}");
        }
    }

    #[test]
    fn only_a_lasting_advantage_moves_the_leader() {
        let began = Instant::now();
        let mut successor = Successor::default();
        for (second, better, expected) in [
            (0, Some(2), None),
            (2, None, None),
            (3, Some(2), None),
            (5, Some(3), None),
            (7, Some(3), None),
            (8, Some(3), Some(3)),
        ] {
            let now = began + Duration::from_secs(second);
            assert_eq!(successor.due(better, Duration::from_secs(3), now), expected);
        }
    }
}
