//! Finds evidence that a server lacks writes which the last writer has acknowledged. A cleared
//! position is no such evidence, but the server's position before the clearing may be.

use std::sync::Arc;
use std::time::Instant;

use super::draft::Draft;
use super::memory::TRANSITION;
use super::plan::AlertKind;
use super::server::DraftServer;
use crate::verdict::Verdict;
use crate::{MysqlFacts, PgsqlFacts, Position, Reason, ServerFacts};

/// The most characters of a position in a message. A GTID set can be of any length.
const MAX_POSITION: usize = 400;

/// The recent progress of a MySQL replica, kept in case the replica's position is cleared.
#[derive(Clone, Debug)]
pub(super) struct Trail {
    machine: Option<String>,
    /// The last answer before any clearing. `seen_at` is the start of that probe.
    facts: Arc<MysqlFacts>,
    seen_at: Instant,
    /// When the replica's position last changed.
    advanced_at: Instant,
    /// The oldest position of the writer that the replica still lacked in that answer, and since
    /// when.
    owed: Option<(Position, Instant)>,
    /// When the replica was first seen with a cleared position.
    cleared_at: Option<Instant>,
}

impl Trail {
    /// Adds the server's newest answer. `is_open` means that the writer takes writes.
    pub(super) fn extend(
        earlier: Option<Self>,
        server: &DraftServer<'_>,
        written: Option<&Position>,
        is_open: bool,
    ) -> Option<Self> {
        let Some(ServerFacts::Mysql(facts)) = server.facts else {
            // A server that was away may come back without its data.
            return earlier.filter(|_| server.verdict != Verdict::Down && !server.is_starting());
        };
        let seen_at = server.ballot.probed_at()?;
        let is_same = |trail: &Self| {
            let machines = trail.machine.as_deref().zip(server.machine);
            machines.is_none_or(|(earlier, present)| earlier == present)
        };
        let (advanced_at, owed) = match earlier.filter(is_same) {
            Some(mut trail) if facts.is_cleared_since(&trail.facts) => {
                // While the writer keeps writing, a replica with a cleared position may fall behind
                // unnoticed.
                let cleared_at = *trail.cleared_at.get_or_insert(seen_at);
                let is_outrun = is_open && seen_at - cleared_at >= TRANSITION;
                return (!is_outrun).then_some(trail);
            }
            Some(trail) if trail.facts.position == facts.position => {
                (trail.advanced_at, trail.owed)
            }
            Some(trail) => (seen_at, trail.owed),
            None => (seen_at, None),
        };
        let lacks = |position: &Position| !facts.has_executed(position);
        let owed = owed.filter(|(position, _)| lacks(position)).or_else(|| {
            let position = written.filter(|position| lacks(position))?;
            Some((position.clone(), server.ballot.at))
        });
        Some(Self {
            machine: server.machine.map(str::to_owned),
            facts: Arc::new(facts.clone()),
            seen_at,
            advanced_at,
            owed,
            cleared_at: None,
        })
    }

    /// Whether the replica cannot have applied `written` between its last answer and its promotion.
    /// In an `orderly` switchover, the failover manager waits for a replica that is catching up.
    fn has_missed(&self, written: &Position, orderly: bool) -> bool {
        let sources = self.facts.sources.as_deref();
        let is_stopped = sources.is_some_and(|all| !all.iter().any(|source| source.applying));
        let is_overdue = self
            .owed
            .as_ref()
            .is_some_and(|(_, since)| self.seen_at - *since >= TRANSITION);
        let is_catching_up = orderly && self.seen_at - self.advanced_at < TRANSITION;
        !self.facts.has_executed(written) && (is_stopped || is_overdue && !is_catching_up)
    }
}

/// Why a writable server may lack writes of the last writer.
pub(super) fn break_in_history(draft: &Draft<'_>, at: usize) -> Option<(AlertKind, &'static str)> {
    let server = &draft.servers[at];
    let is_successor = draft.is_new_writer(at) && !draft.is_last_machine(at);
    if draft.shares_storage(at) || !is_successor && !draft.memory.is_other_machine(server.machine) {
        return None;
    }
    let stale_data = (AlertKind::StaleData, Reason::StaleData.explanation());
    match server.facts? {
        ServerFacts::Pgsql(facts) if facts.timeline != Some(draft.highest_timeline) => None,
        ServerFacts::Pgsql(_) if is_successor => is_clone(draft, server).then_some((
            AlertKind::AmbiguousWriter,
            "it has the last primary's timeline and was not seen as a standby since that one was opened",
        )),
        // The writer's name leads to a copy of its disk, or to the same disk on another host.
        ServerFacts::Pgsql(PgsqlFacts { position, .. }) => {
            let has_all = position.as_ref()?.contains(draft.memory.written.as_ref()?);
            (!has_all).then_some(stale_data)
        }
        ServerFacts::Mysql(facts) => lacks_writes(draft, server, facts).then_some(stale_data),
        ServerFacts::Galera(_) | ServerFacts::Group(_) => None,
    }
}

/// Whether a PostgreSQL primary on the last writer's timeline may be a diverged copy.
fn is_clone(draft: &Draft<'_>, server: &DraftServer<'_>) -> bool {
    let last = draft
        .servers
        .iter()
        .find(|other| other.wrote_last() || draft.memory.writers.contains(other.address()));
    // If the last writer's row is gone, a new row may be the same server under another name.
    let handed_over = last.map_or(
        matches!(server.before.reason, Reason::New | Reason::Configured),
        DraftServer::is_read_only,
    );
    !handed_over && !draft.memory.standbys.contains(server.address())
}

fn lacks_writes(draft: &Draft<'_>, server: &DraftServer<'_>, facts: &MysqlFacts) -> bool {
    let Some(written) = &draft.memory.written else {
        return false;
    };
    match before_clearing(draft, server) {
        _ if facts.has_executed(written) => false,
        Some(trail) => trail.has_missed(written, draft.is_orderly()),
        None => true,
    }
}

/// The trail of a server whose position was cleared.
fn before_clearing<'d>(draft: &'d Draft<'_>, server: &DraftServer<'_>) -> Option<&'d Trail> {
    let ServerFacts::Mysql(facts) = server.facts? else {
        return None;
    };
    let trail = draft.memory.trails.get(server.address())?;
    facts.is_cleared_since(&trail.facts).then_some(trail)
}

/// The last writer's position and this server's, as a clause.
pub(super) fn positions(draft: &Draft<'_>, at: usize) -> String {
    let server = &draft.servers[at];
    let text = |position: Option<&Position>| match position.map(ToString::to_string) {
        Some(text) if text.len() > MAX_POSITION => format!("{text:.MAX_POSITION$}…"),
        Some(text) => text,
        None => "no position".into(),
    };
    let own = match (before_clearing(draft, server), server.facts) {
        (Some(trail), _) => format!(
            "had {} before its position was cleared",
            text(trail.facts.position.as_ref())
        ),
        // The server's local writes would hide the missing transactions.
        (None, Some(ServerFacts::Mysql(facts))) if facts.replicated.is_some() => {
            format!("has replicated {}", text(facts.replicated.as_ref()))
        }
        (None, facts) => format!("has {}", text(facts.and_then(ServerFacts::position))),
    };
    let written = text(draft.memory.written.as_ref());
    format!("the last primary had {written}, {} {own}", server.address())
}
