//! Assigns the roles of a pair's other servers than the writer: reader or quarantined.

use std::time::Duration;

use super::draft::Draft;
use super::memory::Topic;
use super::plan::Witness;
use super::server::{DraftServer, writable};
use super::{machines, overrides};
use crate::promotion::{MISORDERED, SWITCHED_OVER};
use crate::proof::{self, Doubt};
use crate::verdict::Verdict;
use crate::{Position, Reason, Role, ServerFacts};

/// The full rounds for which two servers may be writable before the second is latched. A switchover
/// in the wrong order causes such an overlap.
const ROUNDS_TO_LATCH: u64 = 3;
/// How long the other standbys have to follow a promoted standby before that server is latched.
const TIME_TO_FOLLOW: Duration = Duration::from_secs(30);

/// Quarantines servers of another cluster and primaries of an old timeline.
pub(super) fn quarantine_faulty(draft: &mut Draft<'_>) {
    let keeps_role = |server: &DraftServer<'_>| {
        draft.is_managed() && (server.was_writer() || server.before == SWITCHED_OVER)
    };
    for at in draft.select(|server| !server.is_exempt() && !keeps_role(server)) {
        if let Some(reason) = draft.confirmed_fault(at) {
            draft.quarantine(at, reason, reason == Reason::StaleTimeline);
        }
    }
}

/// Assigns roles to all servers but the writer.
pub(super) fn assign(draft: &mut Draft<'_>) {
    // A new writer may have raised the highest timeline.
    quarantine_faulty(draft);
    for at in draft.select(|server| !server.is_writer()) {
        let server = draft.servers[at];
        if draft.state.is_copying(server.address()) {
            withdraw(draft, at);
            continue;
        }
        if server.is_exempt() {
            continue;
        }
        if server.is_writable()
            || matches!(server.facts, Some(ServerFacts::Pgsql(facts)) if !facts.in_recovery)
        {
            draft.memory.were_writable.insert(server.address().clone());
        }
        let is_sound = server.verdict == Verdict::Healthy && draft.fault(at).is_none();
        if !is_sound || machines::assign_alias(draft, at) {
            continue;
        }
        if server.is_writable() {
            assign_writable(draft, at);
        } else if server.is_read_only() {
            assign_read_only(draft, at);
        }
    }
}

/// Takes a reader out of use for its rebuild. A promotion may still need the server.
fn withdraw(draft: &mut Draft<'_>, at: usize) {
    let is_acker = draft
        .state
        .promotion
        .ackers
        .contains(draft.servers[at].address());
    if draft.servers[at].after.role.serves() && !is_acker && draft.state.promotion.step.is_none() {
        draft.quarantine(at, Reason::Maintenance, false);
    }
}

fn assign_writable(draft: &mut Draft<'_>, at: usize) {
    let since = draft.note(at, Topic::Writable).since;
    let after = draft.servers[at].after;
    if after.latched {
        let has_rival = |draft: &mut Draft<'_>| {
            let writer = draft.writer().filter(|it| draft.servers[*it].is_writable());
            writer.is_some_and(|writer| draft.probed_since(writer, since))
        };
        if after.role == Role::Offline && (!draft.may_write_again(at) || has_rival(draft)) {
            draft.quarantine(at, Reason::TwoWritable, true);
        }
        return;
    }
    let Some(writer) = draft
        .writer()
        .filter(|writer| draft.servers[*writer].verdict == Verdict::Healthy)
    else {
        return;
    };
    // An older answer of the writer proves nothing: this may be the second half of a switchover.
    let just_opened = !draft.servers[writer].was_writer();
    if draft.servers[writer].is_writable()
        && (just_opened || draft.probed_since(writer, since))
        && draft.confirmed(at, writable)
    {
        let streak = draft.note(at, Topic::SecondWriter);
        let promoted = draft.servers[at].timeline() > draft.servers[writer].timeline();
        let latch =
            streak.rounds > ROUNDS_TO_LATCH && (!promoted || streak.duration >= TIME_TO_FOLLOW);
        draft.quarantine(at, Reason::TwoWritable, latch);
    }
}

fn assign_read_only(draft: &mut Draft<'_>, at: usize) {
    let server = draft.servers[at];
    if draft.shares_storage(at) {
        return let_read(draft, at);
    }
    // Only the executor can tell when the collations are equal again.
    if server.after == MISORDERED && draft.domain.is_managed() {
        return;
    }
    if server.member.is_discovered
        && server.after.role == Role::Excluded
        && !is_replicating(draft, &server)
    {
        draft.servers[at].why = Some("it was discovered, and does not replicate yet");
        return;
    }
    // Right after a promotion, the monitors' last answers may still show the old order.
    let is_acker = draft.state.promotion.ackers.contains(server.address());
    if !is_acker && follows_second_primary(draft, &server) {
        return draft.quarantine(at, Reason::Diverged, false);
    }
    let may_differ = matches!(server.after.role, Role::Offline | Role::Quarantined)
        || draft.memory.were_writable.contains(server.address());
    if may_differ {
        let Some(writer) = draft.writer() else { return };
        if !has_rejoined(draft, at, writer) {
            // A change of the reason would end the reads that still run on the old writer.
            if server.after != SWITCHED_OVER {
                draft.quarantine(at, Reason::Diverged, false);
            }
            return;
        }
    }
    let_read(draft, at);
}

fn let_read(draft: &mut Draft<'_>, at: usize) {
    let server = draft.servers[at];
    draft.memory.were_writable.remove(server.address());
    if server.after.role != Role::Reader || server.after == overrides::NAMED {
        draft.set(at, Role::Reader, Reason::FollowDatabase);
    }
}

/// Whether the server receives and applies changes, as far as the monitor can tell.
fn is_replicating(draft: &Draft<'_>, server: &DraftServer<'_>) -> bool {
    let mut answers = draft.servers.iter().filter_map(|it| it.ballot.last_facts());
    let has_positions = answers.any(|facts| facts.position().is_some());
    let needs_source = draft.domain.kind.needs_source(has_positions);
    (server.facts).is_some_and(|facts| facts.replication_fault(needs_source).is_none())
}

/// Whether the server replicates from a latched primary instead of the writer. Such a replica shows
/// no lag, yet never gets the writer's rows.
fn follows_second_primary(draft: &Draft<'_>, server: &DraftServer<'_>) -> bool {
    draft
        .writer()
        .is_some_and(|writer| !follows(draft, server, &draft.servers[writer]))
        && draft.servers.iter().any(|source| {
            source.after.latched && source.is_writable() && follows(draft, server, source)
        })
}

/// Whether a server that was writable has shown that it shares the writer's history.
fn has_rejoined(draft: &mut Draft<'_>, at: usize, writer: usize) -> bool {
    let server = draft.servers[at];
    let writer = draft.servers[writer];
    let replicating = replicates(draft, &server, &writer);
    let Some(position) = server.applied() else {
        // Without GTIDs, running replication is the only evidence. If the monitor lacks the
        // privilege to see replication, only a latch keeps the server out.
        let visible = draft.servers.iter().any(|other| {
            other
                .facts
                .and_then(ServerFacts::sources)
                .is_some_and(|sources| !sources.is_empty())
        });
        let accepted = replicating == Some(true) || !visible && !server.after.latched;
        return accepted
            && draft.note(at, Topic::Replicating).rounds >= draft.domain.policy.retry_up;
    };
    if replicating == Some(false) {
        return false;
    }
    let streak = draft.note(at, Topic::Replicating);
    let Some(target) = writer.applied() else {
        return false;
    };
    let advanced = streak
        .position
        .as_ref()
        .is_some_and(|start| position.progress() > start.progress() && target.contains(start));
    // Equal GTIDs prove the same history. Equal LSNs prove it only if the standby streams the
    // writer's timeline, which PostgreSQL refuses to a standby that has gone beyond the fork.
    let shares_timeline = !matches!(position, Position::Lsn(_))
        || server.timeline().is_some() && server.timeline() == writer.timeline();
    let level =
        position == target && (!server.after.latched || replicating.is_some() && shares_timeline);
    (advanced || level) && streak.rounds >= draft.domain.policy.retry_up
}

/// Whether the server applies the writer's changes, directly or through a reader; `None` if the
/// monitor may not see that.
fn replicates(
    draft: &Draft<'_>,
    server: &DraftServer<'_>,
    writer: &DraftServer<'_>,
) -> Option<bool> {
    let running = server
        .facts?
        .sources()?
        .iter()
        .any(crate::ReplicationSource::is_running);
    let from_reader = draft
        .servers
        .iter()
        .any(|source| source.after.role == Role::Reader && server.replicates_from(source));
    Some(running && (from_reader || follows(draft, server, writer)))
}

/// Whether any replica receives changes from the server.
pub(super) fn has_replica(draft: &Draft<'_>, at: usize) -> bool {
    draft
        .servers
        .iter()
        .any(|server| follows(draft, server, &draft.servers[at]))
}

/// Whether `server` replicates from `source`. A standby may know its primary by another address
/// than the proxy uses; the cluster identity and the timeline then identify the primary.
fn follows(draft: &Draft<'_>, server: &DraftServer<'_>, source: &DraftServer<'_>) -> bool {
    let by_timeline = || {
        let (Some(ServerFacts::Pgsql(own)), Some(ServerFacts::Pgsql(theirs))) =
            (server.facts, source.ballot.last_facts())
        else {
            return false;
        };
        own.sources.iter().flatten().any(|source| source.receiving)
            && own.timeline.is_some()
            && (own.timeline, &own.system_identifier)
                == (theirs.timeline, &theirs.system_identifier)
            && !draft
                .servers
                .iter()
                .any(|other| server.replicates_from(other))
    };
    server.replicates_from(source) || by_timeline()
}

/// Whether this reader is the best to promote: no server takes writes, and the reader has all
/// transactions of the other readers.
pub(super) fn is_most_advanced(draft: &Draft<'_>, at: usize) -> bool {
    let position = |at: usize| {
        let server = &draft.servers[at];
        let facts = server.facts.filter(|_| server.after.role == Role::Reader)?;
        facts.position().filter(|_| position_counts(draft, facts))
    };
    draft.domain.kind.group().is_none()
        && !draft
            .servers
            .iter()
            .any(|server| server.is_writer() && server.is_writable())
        && position(at).is_some_and(|own| {
            (0..draft.servers.len())
                .filter_map(position)
                .all(|other| own.contains(other))
        })
}

/// Whether nothing that the monitor sees makes the replica's position meaningless. A standby shows
/// no timeline once its writer is gone. If the writer was never seen, the replica is judged alone.
fn position_counts(draft: &Draft<'_>, replica: &ServerFacts) -> bool {
    let own = replica.report();
    let writer = (draft.servers.iter().find(|server| server.wrote_last()))
        .and_then(|server| Some(server.ballot.last_facts()?.report()))
        .filter(|report| report.position.is_some());
    let checked = proof::check(writer.as_ref().unwrap_or(&own), &own, |_| None, false);
    matches!(checked, Ok(()) | Err(Doubt::HiddenHistory))
}

/// A replica's view of a writer that the nodes cannot reach.
pub(super) fn witness(draft: &mut Draft<'_>, at: usize) -> Option<Witness> {
    let server = draft.servers[at];
    server.facts?.sources()?;
    let lost = |writer: &&DraftServer<'_>| {
        writer.was_writer() && writer.verdict != Verdict::Healthy && !server.was_writer()
    };
    if !follows(draft, &server, draft.servers.iter().find(lost)?) {
        return Some(Witness::Lost);
    }
    let start = draft.note(at, Topic::WriterLost).position;
    Some(if start.as_ref() == server.applied() {
        Witness::NoOpinion
    } else {
        Witness::Sees
    })
}
