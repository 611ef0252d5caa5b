//! What the holder remembers of a domain between two judgements: for how long conditions have held. A new holder starts with nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quorumsql_types::ServerAddress;

use super::server::DraftServer;
use crate::{DomainState, Position, Role, ServerFacts, Vote};

/// How long a state that servers normally just pass through must last before it counts.
const TRANSITION: Duration = Duration::from_secs(1);

/// The holder's counters of one domain.
#[derive(Clone, Debug, Default)]
pub struct RoundMemory {
    /// Conditions noted by this judgement, and by the previous one. A condition that one judgement does not note has ended.
    current: BTreeMap<(ServerAddress, Topic), Onset>,
    previous: BTreeMap<(ServerAddress, Topic), Onset>,
    /// The writers, or the last ones while there are none, and since when this holder knows them.
    pub(super) writers: Vec<ServerAddress>,
    writers_since: Option<Instant>,
    /// How far the last writer was seen to come. It outlasts that server's role and row.
    pub(super) written: Option<Position>,
    /// PostgreSQL servers seen in recovery since the writer is known.
    pub(super) standbys: BTreeSet<ServerAddress>,
    /// Readers of a pair that were seen writable and have not been quarantined for it.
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
}

/// How things stood when a condition was first noted.
#[derive(Clone, Debug)]
struct Onset {
    at: Instant,
    /// The round counter of each observer.
    rounds: BTreeMap<u64, u64>,
    position: Option<Position>,
}

/// For how long a condition has held without a break.
pub(super) struct Streak {
    pub(super) since: Instant,
    pub(super) duration: Duration,
    /// Rounds in which most observers saw it, the first one included.
    pub(super) rounds: u64,
    /// What the server had applied at the start.
    pub(super) position: Option<Position>,
}

impl Streak {
    /// Whether it has lasted too long to be a transition.
    pub(super) fn persists(&self) -> bool {
        self.duration >= TRANSITION
    }
}

impl RoundMemory {
    /// Starts a judgement.
    pub(super) fn begin(&mut self, state: &DomainState, servers: &[DraftServer<'_>], now: Instant) {
        self.previous = std::mem::take(&mut self.current);
        if state.writers().next().is_some() && !state.writers().eq(&self.writers) {
            (self.writers, self.writers_since) = (state.writers().cloned().collect(), Some(now));
            (self.standbys, self.written) = Default::default();
        }
        self.update_written(state, servers.iter().find(|server| server.wrote_last()));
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

    /// A writer that answers is believed. Of a lost one the furthest position counts: nodes that restart take their answers with them.
    fn update_written(&mut self, state: &DomainState, writer: Option<&DraftServer<'_>>) {
        if let Some(facts) = writer.and_then(|writer| writer.facts) {
            self.written = facts.position().cloned();
            return;
        }
        let known = self.written.as_ref().or(state.last_position.as_ref());
        let seen = writer.and_then(|writer| writer.ballot.last_facts()?.position());
        self.written = seen
            .filter(|seen| known.is_none_or(|known| !known.contains(seen)))
            .or(known)
            .cloned();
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
