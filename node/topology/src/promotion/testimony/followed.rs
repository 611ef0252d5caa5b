//! The servers' proof of a writer where another tool promotes. Either of two things counts:
//!
//! 1. A replica still receives from the writer, and no reader has been seen writable.
//! 2. Every other machine has said that it is no primary, and shows no other source or newer
//!    timeline. The node then knows all that the leader would. That needs no grant and no stream.
//!
//! The tool waits for no node, so the proof only limits a loss. By rule 2, the last proof is older
//! than the promotion, because the promoted server never gives its word again. Rule 1 does not limit
//! the loss if a replica is cut off together with the writer.
//!
//! A second name of a machine adds no machine and removes none. A reader endpoint falls back to the
//! primary just when its replica is lost or promoted, so it does not speak for that replica.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_types::ServerAddress;

use super::{ProofGap, Testimony, Witnesses, Writer};
use crate::{DomainMember, ReplicationSource, Role, ServerFacts, is_source};

/// For each name, the last machine besides the writer to which the name has led while this node
/// heard the leader; `None` if the name has only led to the writer. A name without an entry may
/// stand for a machine of its own.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KnownMachines(BTreeMap<ServerAddress, Option<String>>);

impl KnownMachines {
    /// The number of machines that the `names` stand for, besides the writer.
    fn count<'a>(&self, names: impl Iterator<Item = &'a ServerAddress>) -> usize {
        let mut machines = BTreeSet::new();
        let mut unknown = 0;
        for name in names {
            match self.0.get(name) {
                Some(machine) => machines.extend(machine),
                None => unknown += 1,
            }
        }
        machines.len() + unknown
    }
}

impl<Time: Ord + Copy> Witnesses<'_, Time> {
    /// The known machines after the last testimonies. Only for a node that hears the leader.
    pub fn note_machines(&self) -> KnownMachines {
        let Some(writer) = self.writer() else {
            return self.known.clone();
        };
        let mut known = BTreeMap::new();
        let mut successors = BTreeMap::new();
        let mut aliases = Vec::new();
        for name in self.other_names(&writer) {
            let before = self.known.0.get(name);
            match (self.testimony)(name).and_then(|(said, _)| said.machine) {
                None => known.extend(before.map(|machine| (name.clone(), machine.clone()))),
                machine if machine == writer.said.machine => aliases.push(name),
                Some(machine) => {
                    if let Some(Some(before)) = before {
                        successors.insert(before, machine.clone());
                    }
                    known.insert(name.clone(), Some(machine));
                }
            }
        }
        for name in aliases {
            // A restart gives a PostgreSQL server a new identity, and a replica may be the writer now.
            let machine = (self.known.0.get(name).and_then(Option::as_ref))
                .map(|before| successors.get(before).unwrap_or(before))
                .filter(|machine| Some(*machine) != writer.said.machine.as_ref());
            known.insert(name.clone(), machine.cloned());
        }
        KnownMachines(known)
    }

    /// When any replica last received from the writer. `None` once a reader has been promoted,
    /// because the other replicas may follow the old writer for a while.
    pub fn followed_at(&self) -> Option<Time> {
        let writer = self.writer()?;
        let mut latest = None;
        for member in self.others(&writer) {
            let Some((other, asked)) = (self.testimony)(&member.address) else {
                continue;
            };
            if self.follows(&other.facts, &writer) {
                latest = latest.max(Some(asked));
            } else if other.is_writable() && self.may_succeed(member) {
                return None;
            }
        }
        latest
    }

    /// Whether the leader could make `member` the writer. It has already judged a quarantined one.
    fn may_succeed(&self, member: &DomainMember) -> bool {
        !self.state.is_decided(self.domain)
            || self.state.assignment(self.domain, member).role == Role::Reader
    }

    /// The time since which the writer has answered, and every other machine has said that it is
    /// not promoted.
    pub(super) fn unpromoted_at(&self) -> Option<Time> {
        let writer = self.writer()?;
        let mut oldest = writer.asked;
        for member in self.others(&writer) {
            let (other, asked) = (self.testimony)(&member.address)?;
            if self.sign_of_promotion(&other, &writer).is_some() {
                return None;
            }
            oldest = oldest.min(asked);
        }
        (!self.misses_machine(&writer)).then_some(oldest)
    }

    fn other_names(&self, writer: &Writer<'_, Time>) -> impl Iterator<Item = &ServerAddress> {
        let names = self.members().map(|member| &member.address);
        names.filter(move |name| *name != writer.address)
    }

    /// Whether the names lead to fewer machines than they are known to stand for.
    pub(super) fn misses_machine(&self, writer: &Writer<'_, Time>) -> bool {
        let reached: BTreeSet<_> = (self.others(writer))
            .map(|member| {
                let machine = (self.testimony)(&member.address).and_then(|(said, _)| said.machine);
                machine.unwrap_or_else(|| member.address.to_string())
            })
            .collect();
        reached.len() < self.known.count(self.other_names(writer))
    }

    /// Why the testimony of a server besides the writer leaves open that the writer was replaced.
    pub(super) fn sign_of_promotion(
        &self,
        other: &Testimony,
        writer: &Writer<'_, Time>,
    ) -> Option<ProofGap> {
        let is_replica = match &other.facts {
            // `default_transaction_read_only` makes no standby.
            ServerFacts::Pgsql(facts) => facts.in_recovery,
            facts => facts.read_only() == Some(true),
        };
        if !is_replica {
            return Some(ProofGap::Primary);
        }
        let sources = other.facts.sources().unwrap_or_default();
        let has_known_source =
            sources.is_empty() || sources.iter().any(|source| self.is_member(source));
        let shares_history = match (&other.facts, &writer.said.facts) {
            (ServerFacts::Pgsql(standby), ServerFacts::Pgsql(primary)) => {
                let systems = other.facts.cluster_identity();
                let systems = systems.zip(writer.said.facts.cluster_identity());
                let has_old_timeline = match standby.timeline.zip(primary.timeline) {
                    // Each promotion begins a new timeline, whatever name the source has.
                    Some((theirs, own)) => theirs <= own,
                    None => has_known_source,
                };
                has_old_timeline && systems.is_none_or(|(theirs, own)| theirs == own)
            }
            _ => has_known_source,
        };
        (!shares_history).then_some(ProofGap::OtherSource)
    }

    /// Whether `source` is a server of the domain, which speaks for itself. A WAL receiver names no
    /// source until it has connected.
    fn is_member(&self, source: &ReplicationSource) -> bool {
        source.host.is_empty()
            || self.domain.members.iter().any(|member| {
                let testimony = (self.testimony)(&member.address);
                let facts = testimony.as_ref().map(|(said, _)| &said.facts);
                is_source(source, &member.address, facts)
            })
    }
}
