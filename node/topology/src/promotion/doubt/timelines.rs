//! Notices a PostgreSQL server that has left the domain's history, and lets an operator adopt it.
//!
//! LSNs of different histories cannot be compared. So the entry that opens a writer logs the
//! writer's timeline, and nothing else raises the timeline of a managed domain. MySQL and MariaDB
//! need no such rule: a restored writer starts read-only, and its GTIDs are checked before it is
//! opened.

use quorumsql_types::ServerAddress;

use super::Doubt;
use crate::decide::Action;
use crate::promotion::situation::entry;
use crate::promotion::{Entry, Inspection, Promotion, SWITCHED_OVER, Situation};
use crate::{Assignment, Reason, Role};

/// The role of a writer that was seen behind its standbys on their timeline, as after the restore
/// of a snapshot. The Raft log must remember that, because the writer's LSN soon passes theirs.
const ROLLED_BACK: Assignment = Assignment::new(Role::Writer, Reason::StaleData);

/// Whether the server is a primary on another timeline than the logged one.
pub(in crate::promotion) fn is_unlogged(situation: &Situation<'_>, server: &Inspection) -> bool {
    let logged = situation.state.highest_timeline;
    server.is_writable && logged != 0 && server.timeline().is_some_and(|own| own != logged)
}

/// Whether `writer` has left the domain's history.
pub(in crate::promotion) fn needs_adoption(
    situation: &Situation<'_>,
    writer: &ServerAddress,
) -> bool {
    (situation.answer(writer)).is_some_and(|own| is_unlogged(situation, own))
        || is_rolled_back(situation, writer)
}

fn is_rolled_back(situation: &Situation<'_>, writer: &ServerAddress) -> bool {
    let timeline = |server| situation.answer(server).and_then(Inspection::timeline);
    let logged = (situation.promotion().position.as_ref()).zip(open_primary(situation, writer));
    situation.state.roles.get(writer) == Some(&ROLLED_BACK)
        || logged.is_some_and(|(position, own)| !own.history.includes(position))
        || ackers_ahead(situation, writer).any(|acker| timeline(acker) == timeline(writer))
}

/// The inspection of a PostgreSQL writer that takes writes, outside a promotion.
fn open_primary<'a>(situation: &Situation<'a>, writer: &ServerAddress) -> Option<&'a Inspection> {
    let is_open = situation.is_pgsql() && situation.promotion().step.is_none();
    (situation.answer(writer)).filter(|own| is_open && own.is_writable)
}

/// The standbys with more WAL than the open writer, which was inspected after them.
fn ackers_ahead<'a>(
    situation: &Situation<'a>,
    writer: &ServerAddress,
) -> impl Iterator<Item = &'a ServerAddress> {
    let own = open_primary(situation, writer);
    situation.promotion().ackers.iter().filter(move |acker| {
        let both = situation.answer(acker).zip(own);
        both.is_some_and(|(standby, own)| !standby.is_writable && !standby.is_covered_by(own))
    })
}

/// The change of role that records a rollback. A frozen domain takes no change of roles.
pub(super) fn mark_of_rollback(situation: &Situation<'_>) -> Option<(ServerAddress, Assignment)> {
    let writer = situation.state.writers().next()?;
    let is_new = situation.state.roles.get(writer) != Some(&ROLLED_BACK);
    (is_new && situation.is_automatic() && is_rolled_back(situation, writer))
        .then(|| (writer.clone(), ROLLED_BACK))
}

/// The doubt about a server that has left the domain's history.
pub(super) fn doubt(situation: &Situation<'_>, writer: &ServerAddress) -> Option<Doubt> {
    let of_writer = (situation.answer(writer)).filter(|own| is_unlogged(situation, own));
    let branched = (of_writer.map(|own| (writer, own))).or_else(|| other_branch(situation, writer));
    let (server, problem) = if let Some((server, own)) = branched {
        let timeline = own.timeline()?;
        let logged = situation.state.highest_timeline;
        let clause = format!(
            "is on timeline {timeline}, which no promotion has begun from the domain's timeline {logged}"
        );
        (server, clause)
    } else if is_rolled_back(situation, writer) {
        (
            writer,
            "has lost WAL that its standbys have, as in a restore".into(),
        )
    } else {
        let acker = ackers_ahead(situation, writer).next()?;
        (acker, format!("has WAL that {writer} lacks"))
    };
    let adopt = format!(
        "to keep its data and give up what it lacks, run FAILOVER PROMOTE '{server}' IN {} FORCE, and rebuild the other servers",
        situation.domain.id.in_sql()
    );
    let remedy = if server == writer {
        format!("{adopt}; otherwise stop it, and promote a standby with FORCE")
    } else if situation.answer(server)?.is_writable {
        format!("{adopt}; otherwise FAILOVER QUARANTINE '{server}'")
    } else {
        "rebuild it as a standby".into()
    };
    Some(Doubt {
        server: server.clone(),
        problem: format!("{server} {problem}"),
        remedy,
    })
}

/// An acker or a second primary on a later timeline than the logged one.
fn other_branch<'a>(
    situation: &Situation<'a>,
    writer: &ServerAddress,
) -> Option<(&'a ServerAddress, &'a Inspection)> {
    let roles = &situation.state.roles;
    let logged = situation.state.highest_timeline;
    let is_forced = (roles.get(writer)).is_some_and(|role| role.reason == Reason::Operator);
    situation.answers().find(|(server, own)| {
        // FORCE may have preferred an older timeline to that of the last writer.
        let is_rejected = situation.is_given_up(server)
            || is_forced && roles.get(*server) == Some(&SWITCHED_OVER);
        let counts =
            situation.promotion().ackers.contains(*server) || own.is_writable && !is_rejected;
        counts && logged != 0 && own.timeline() > Some(logged)
    })
}

/// The entry with which `FORCE` makes the open writer's history that of the domain; `None` if it is
/// already. Only standbys that stream the new history stay ackers.
pub(in crate::promotion) fn adoption(
    situation: &Situation<'_>,
    writer: &ServerAddress,
) -> Option<Entry> {
    let own = (situation.answer(writer)).filter(|_| needs_adoption(situation, writer))?;
    let timeline = own.timeline()?;
    let mut ackers = situation.promotion().ackers.clone();
    ackers.retain(|acker| {
        situation.answer(acker).is_some_and(|standby| {
            standby.receives_from(writer)
                && standby.timeline() == Some(timeline)
                && standby.is_covered_by(own)
        })
    });
    let summary = format!(
        "{writer} is adopted on timeline {timeline} at {}; FORCE loses every acknowledged write that it lacks",
        own.applied
    );
    let promotion = Promotion {
        ackers,
        ..Promotion::default()
    };
    Some(Entry {
        roles: vec![(
            writer.clone(),
            Assignment::new(Role::Writer, Reason::Operator),
        )],
        timeline: Some(timeline),
        ..entry(Action::Open, Reason::Operator, summary, promotion)
    })
}
