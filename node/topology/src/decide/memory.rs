//! The leader's memory of a domain between two evaluations, mainly how long conditions have held. A
//! new leader starts with an empty memory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quorumsql_types::ServerAddress;

use super::loss::Trail;
use super::machines;
use super::plan::Admission;
use super::server::DraftServer;
use crate::{Domain, DomainState, Observation, Position, Role, ServerFacts, Vote};

/// How long a normally transient state must last before it counts.
pub(super) const TRANSITION: Duration = Duration::from_secs(1);

/// The leader's memory of one domain.
#[derive(Clone, Debug, Default)]
pub struct RoundMemory {
    /// The conditions noted by this evaluation; `previous` has those of the last. A condition ends
    /// when an evaluation does not note it.
    current: BTreeMap<(ServerAddress, Topic), Onset>,
    previous: BTreeMap<(ServerAddress, Topic), Onset>,
    /// The writers, or the last writers while there are none. `writers_since` is when this leader
    /// first saw them.
    pub(super) writers: Vec<ServerAddress>,
    writers_since: Option<Instant>,
    /// The machine that the last writer's name led to.
    pub(super) machine: Option<String>,
    /// The previous evaluation found no writer.
    was_closed: bool,
    /// The observed progress of each MySQL replica.
    pub(super) trails: BTreeMap<ServerAddress, Trail>,
    /// The machine that may get writes under each name; `None` = any.
    pub(super) admitted: BTreeMap<ServerAddress, Option<String>>,
    /// The corrections for voters that wrongly send, or wrongly withhold, writes to a machine.
    pub admissions: Vec<Admission>,
    /// The last writer's furthest observed position, which outlasts that server's role and row.
    pub(super) written: Option<Position>,
    /// The PostgreSQL servers that were seen in recovery since `writers_since`.
    pub(super) standbys: BTreeSet<ServerAddress>,
    /// The readers of a pair that were seen writable and have not been quarantined for that.
    pub(super) were_writable: BTreeSet<ServerAddress>,
}

/// A condition of a server whose duration matters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Topic {
    Unjudged,
    ReadOnly,
    Writable,
    SecondWriter,
    Replicating,
    SoftFault,
    Recovered,
    Returned,
    Joined,
    OtherView,
    PartlyVisible,
    Starting,
    WriterLost,
    Successor,
    Behind,
    OtherMachine,
    Unreached,
    Stopped,
    Rejoining,
}

/// The state at the moment when a condition was first noted.
#[derive(Clone, Debug)]
struct Onset {
    at: Instant,
    /// The round counter of each observer.
    rounds: BTreeMap<u64, u64>,
    position: Option<Position>,
}

/// The time for which a condition has held without a break.
pub(super) struct Streak {
    pub(super) since: Instant,
    pub(super) duration: Duration,
    /// The rounds in which most observers saw the condition, including the first round.
    pub(super) rounds: u64,
    /// The position that the server had applied at the start.
    pub(super) position: Option<Position>,
}

impl Streak {
    /// Whether the condition has lasted too long to be transient.
    pub(super) fn persists(&self) -> bool {
        self.duration >= TRANSITION
    }
}

impl RoundMemory {
    /// Starts an evaluation.
    pub(super) fn begin(
        &mut self,
        domain: &Domain,
        state: &DomainState,
        servers: &[DraftServer<'_>],
        now: Instant,
    ) {
        self.previous = std::mem::take(&mut self.current);
        if state.writers().next().is_some() && !state.writers().eq(&self.writers) {
            (self.writers, self.writers_since) = (state.writers().cloned().collect(), Some(now));
            (self.standbys, self.written, self.machine, self.trails) = Default::default();
        }
        self.update_machine(
            domain,
            state,
            servers.iter().find(|server| server.was_writer()),
        );
        self.update_written(state, servers.iter().find(|server| server.wrote_last()));
        self.update_trails(servers);
        for server in servers {
            if matches!(server.facts, Some(ServerFacts::Pgsql(facts)) if facts.in_recovery)
                && server.ballot.probed_at() >= self.writers_since
            {
                self.standbys.insert(server.address().clone());
            }
        }
        self.standbys
            .retain(|address| state.roles.contains_key(address));
        self.were_writable.retain(|address| {
            state
                .roles
                .get(address)
                .is_some_and(|assignment| assignment.role == Role::Reader)
        });
    }

    /// Tracks the writer's machine. Another machine behind the writer's name needs a decision only
    /// if nodes withhold writes from that machine. Nodes do not withhold after a restart, which
    /// also changes PostgreSQL's machine identity.
    fn update_machine(
        &mut self,
        domain: &Domain,
        state: &DomainState,
        writer: Option<&DraftServer<'_>>,
    ) {
        let is_reopened = std::mem::replace(&mut self.was_closed, writer.is_none());
        let Some(writer) = writer else { return };
        let is_withheld = |one: &Observation| one.withheld && one.fresh_machine() == writer.machine;
        let has_moved = !is_reopened
            && machines::is_pinned(domain, state, writer)
            && writer.ballot.all().any(is_withheld);
        let machine = match &self.machine {
            Some(_) if has_moved => None,
            None if has_moved => {
                let mut in_use = writer.ballot.all().filter(|one| !one.withheld);
                in_use
                    .find_map(Observation::fresh_machine)
                    .or(writer.machine)
            }
            _ => writer.machine,
        };
        if let Some(machine) = machine {
            self.machine = Some(machine.to_owned());
        }
    }

    /// Whether the last evaluation lets `machine` get writes under the name `server`.
    pub fn admits(&self, server: &ServerAddress, machine: &str) -> bool {
        let admitted = self.admitted.get(server);
        admitted.is_some_and(|only| only.as_deref().is_none_or(|only| only == machine))
    }

    /// Whether `machine` is known to differ from the last writer's machine.
    pub(super) fn is_other_machine(&self, machine: Option<&str>) -> bool {
        machine
            .zip(self.machine.as_deref())
            .is_some_and(|(one, other)| one != other)
    }

    /// Tracks the writer's acknowledged position. A writer that answers is believed. For a lost
    /// writer the furthest known position counts, because a node that restarts forgets its answers.
    fn update_written(&mut self, state: &DomainState, writer: Option<&DraftServer<'_>>) {
        let answer = writer
            .filter(|writer| !self.is_other_machine(writer.machine))
            .and_then(|writer| writer.facts)
            .filter(|facts| facts.acknowledged().is_some() || facts.position().is_none());
        if let Some(facts) = answer {
            self.written = facts.acknowledged().cloned();
            return;
        }
        let known = self.written.as_ref().or(state.last_position.as_ref());
        let seen = writer
            .into_iter()
            .flat_map(|writer| writer.ballot.all())
            .filter(|one| one.facts.is_some() && !self.is_other_machine(one.machine.as_deref()))
            .min_by_key(|one| one.age_ms)
            .and_then(|one| one.facts.as_deref()?.acknowledged());
        self.written = seen
            .filter(|seen| known.is_none_or(|known| !known.contains(seen)))
            .or(known)
            .cloned();
    }

    fn update_trails(&mut self, servers: &[DraftServer<'_>]) {
        let is_open = servers
            .iter()
            .any(|server| server.was_writer() && server.is_writable());
        let mut earlier = std::mem::take(&mut self.trails);
        for server in servers.iter().filter(|server| !server.was_writer()) {
            let trail = earlier.remove(server.address());
            if let Some(trail) = Trail::extend(trail, server, self.written.as_ref(), is_open) {
                self.trails.insert(server.address().clone(), trail);
            }
        }
    }

    /// Notes that the condition holds now.
    pub(super) fn note(&mut self, server: &DraftServer<'_>, topic: Topic) -> Streak {
        let now = server.ballot.at;
        let onset = self
            .current
            .entry((server.address().clone(), topic))
            .or_insert_with_key(|key| {
                self.previous.remove(key).unwrap_or_else(|| Onset {
                    at: now,
                    rounds: BTreeMap::new(),
                    position: server.applied().cloned(),
                })
            });
        let mut elapsed = Vec::new();
        for (node, observation) in server
            .ballot
            .observations
            .iter()
            .filter(|(_, observation)| observation.vote == Vote::Up)
        {
            let first = onset.rounds.entry(*node).or_insert(observation.round);
            // A node that was restarted counts from 0 again.
            *first = observation.round.min(*first);
            elapsed.push(observation.round - *first);
        }
        elapsed.sort_unstable();
        let median = elapsed
            .get(elapsed.len().saturating_sub(1) / 2)
            .copied()
            .unwrap_or(0);
        Streak {
            since: onset.at,
            duration: now.duration_since(onset.at),
            rounds: median.saturating_add(1),
            position: onset.position.clone(),
        }
    }
}
