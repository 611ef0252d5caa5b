//! Combines the votes of all nodes into the cluster's verdict on a server.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorumsql_types::ServerAddress;

use crate::{Observation, PartialVisibility, Policy, ServerFacts, Vote, words};

/// The observations of all nodes about the servers of one domain, at one moment.
#[derive(Clone, Debug)]
pub struct Survey {
    /// The number of voters, including voters that have not reported.
    pub observers: usize,
    /// The moment to which the ages of the observations refer.
    pub at: Instant,
    /// Each server's observations, with the id of the observing node.
    pub servers: BTreeMap<ServerAddress, Vec<(u64, Observation)>>,
}

words! {
    /// Whether the cluster reaches a server.
    Verdict {
        /// A majority reaches the server.
        Healthy = "healthy",
        /// A majority finds the server down, and no node reaches it.
        Down = "down",
        /// A majority finds the server down, but some node reaches it.
        Contested = "contested",
        /// A minority reaches the server, and no majority finds it down.
        Partial = "partial",
        Unknown = "unknown",
    }
}

impl Survey {
    /// The verdict on one server.
    pub fn verdict(&self, server: &ServerAddress) -> Verdict {
        self.ballot(server).verdict()
    }

    /// All observations of one server.
    pub fn ballot(&self, server: &ServerAddress) -> Ballot<'_> {
        Ballot {
            observers: self.observers,
            at: self.at,
            observations: self.servers.get(server).map_or(&[], Vec::as_slice),
        }
    }
}

/// The observations of all nodes about one server.
#[derive(Clone, Copy, Debug)]
pub struct Ballot<'a> {
    observers: usize,
    /// The moment of the count.
    pub at: Instant,
    /// The observations, each with the id of its node.
    pub observations: &'a [(u64, Observation)],
}

impl<'a> Ballot<'a> {
    fn verdict(self) -> Verdict {
        match (self.majority(Vote::is_down), self.count(Vote::is_reachable)) {
            _ if self.majority(Vote::is_reachable) => Verdict::Healthy,
            (true, 0) => Verdict::Down,
            (true, _) => Verdict::Contested,
            (false, 0) => Verdict::Unknown,
            (false, _) => Verdict::Partial,
        }
    }

    /// Whether the server counts as down. Nodes without an opinion never outvote a node that
    /// reaches the server.
    pub(crate) fn is_down(self, policy: &Policy) -> bool {
        match (self.verdict(), policy.partial_visibility) {
            (Verdict::Down, _) => true,
            (Verdict::Contested | Verdict::Partial, PartialVisibility::Majority) => {
                self.count(Vote::is_down) >= self.count(Vote::is_reachable)
            }
            _ => false,
        }
    }

    /// The number of nodes whose vote passes `like`.
    pub fn count(self, like: impl Fn(Vote) -> bool) -> usize {
        self.all().filter(|one| like(one.vote)).count()
    }

    /// Whether the votes of more than half of all nodes pass `like`.
    pub(crate) fn majority(self, like: impl Fn(Vote) -> bool) -> bool {
        self.count(like) > self.observers / 2
    }

    /// The server's current facts: the newest of the fresh answers.
    pub fn facts(self) -> Option<&'a ServerFacts> {
        self.newest()?.facts.as_deref()
    }

    /// The server's last facts, however old.
    pub fn last_facts(self) -> Option<&'a ServerFacts> {
        self.all()
            .filter(|one| one.facts.is_some())
            .min_by_key(|one| one.age_ms)?
            .facts
            .as_deref()
    }

    /// The start of the probe that brought [`Self::facts`].
    pub(crate) fn probed_at(self) -> Option<Instant> {
        self.began(self.newest()?)
    }

    /// The start of the probe that brought the facts of `observation`.
    pub(crate) fn began(self, observation: &Observation) -> Option<Instant> {
        self.at
            .checked_sub(Duration::from_millis(observation.age_ms))
    }

    /// The machine that most nodes reach under this name. In a tie, a machine that gets writes
    /// wins.
    pub(crate) fn machine(self) -> Option<&'a str> {
        let merit = |one: &&'a Observation| {
            let machine = one.fresh_machine();
            let alike = self.all().filter(|other| other.fresh_machine() == machine);
            (alike.count(), !one.withheld, Reverse(machine))
        };
        self.all()
            .filter(|one| one.fresh_machine().is_some())
            .max_by_key(merit)?
            .fresh_machine()
    }

    /// Whether more than half of all nodes reach [`Self::machine`]. A node whose build reports no
    /// machine counts as agreeing.
    pub(crate) fn has_majority_machine(self) -> bool {
        self.fresh().count() > self.observers / 2
    }

    /// Whether two nodes have fresh facts that pass `test`. A cluster of one node needs two
    /// connections instead.
    pub(crate) fn confirms(self, test: impl Fn(&ServerFacts) -> bool) -> bool {
        let mut agreeing = self
            .fresh()
            .filter(|one| one.fresh_facts().is_some_and(&test));
        if self.observers == 1 {
            agreeing.any(|one| one.confirmed)
        } else {
            agreeing.count() >= 2
        }
    }

    /// Whether enough nodes get facts for a probe burst to bring a confirmation.
    pub(crate) fn can_confirm(self) -> bool {
        self.count(|vote| vote == Vote::Up) >= self.observers.min(2)
    }

    fn newest(self) -> Option<&'a Observation> {
        self.fresh().min_by_key(|one| one.age_ms)
    }

    /// The fresh answers, except answers from other machines than [`Self::machine`].
    fn fresh(self) -> impl Iterator<Item = &'a Observation> {
        let machine = self.machine();
        self.all().filter(move |one| {
            one.fresh_facts().is_some()
                && (one.machine.is_none() || one.machine.as_deref() == machine)
        })
    }

    /// The observations without their node ids.
    pub(crate) fn all(self) -> impl Iterator<Item = &'a Observation> {
        self.observations.iter().map(|(_, observation)| observation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_combination_of_votes_gives_the_verdict_of_the_table() {
        // Three votes that reach the server, two that find it down, and two that abstain. The
        // eighth choice is a missing node.
        const VOTES: [Vote; 7] = [
            Vote::Up,
            Vote::UpUnknown,
            Vote::Starting,
            Vote::DownRefused,
            Vote::DownSilent,
            Vote::Suspect,
            Vote::Abstain,
        ];
        // A row for each number of nodes that reach the server, a letter for each number that finds it down.
        let tables: [&[&str]; 3] = [
            &["ud", "h"],
            &["uudd", "ppc", "hh", "h"],
            &["uuuddd", "pppcc", "pppc", "hhh", "hh", "h"],
        ];
        for table in tables {
            let observers = table.len() - 1;
            for combination in 0..1_usize << (3 * observers) {
                let choices: Vec<usize> = (0..observers)
                    .map(|node| (combination >> (3 * node)) & 7)
                    .collect();
                let votes = choices.iter().filter_map(|choice| VOTES.get(*choice));
                let observations: Vec<_> = (1..)
                    .zip(votes.map(|vote| Observation {
                        vote: *vote,
                        ..Observation::default()
                    }))
                    .collect();
                let [reachable, down] = [0..3, 3..5].map(|range| {
                    choices
                        .iter()
                        .filter(|choice| range.contains(*choice))
                        .count()
                });
                let verdict = Ballot {
                    observers,
                    at: Instant::now(),
                    observations: &observations,
                }
                .verdict();
                assert_eq!(
                    verdict.as_str()[..1],
                    table[reachable][down..=down],
                    "{observations:?}"
                );
            }
        }
    }
}
