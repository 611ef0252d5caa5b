//! The stages after the Raft log has said which side serves. They are the same for either side, and
//! are repeated until they succeed. A failover within the serving side may run beside them.

use quorumsql_types::ServerAddress;

use super::situation::open_writer;
use super::{
    Cutover, Entry, Failure, Inspection, Memory, Operation, Situation, Stage, Work, protection,
};
use crate::DomainState;
use crate::decide::{Action, Alert, AlertKind};

/// The entry that gives up an undecided cutover.
pub(super) fn undo(state: &DomainState, record: &Cutover, failure: Failure) -> Entry {
    let summary = format!(
        "the cutover to {} is undone: {failure}",
        record.target.server
    );
    let record = Cutover {
        is_holding: record.has_fenced(),
        failure: Some(failure),
        ..record.at(Stage::Undo)
    };
    Entry::new(state, Action::Undo, Some(record), summary)
}

/// The entry after which clients get the ordinary waits and errors of a domain without a writer.
pub(super) fn end_hold(state: &DomainState, record: &Cutover) -> Entry {
    let record = Cutover {
        is_holding: false,
        ..record.clone()
    };
    let summary =
        "statements are no longer held; the primary gets its connection limits as soon as it can";
    Entry::new(state, Action::EndHold, Some(record), summary.into())
}

/// Continues a decided cutover; `None` means wait.
pub(super) fn advance(
    situation: &Situation<'_>,
    memory: &Memory,
    record: &Cutover,
) -> Option<Work> {
    let base = &situation.base;
    let state = situation.base.state;
    if !record.has_fenced() {
        let summary = format!("{} has not been closed", record.source.server);
        return Some(Entry::new(state, Action::Admit, None, summary).into());
    }
    if state
        .identity
        .as_ref()
        .is_some_and(|own| *own != record.sides().0.identity)
    {
        let summary = format!(
            "the domain has got another identity, which ends the cutover; set the connection limits by hand: {}",
            record.describe_limits()
        );
        return Some(Entry::new(state, Action::Tidy, None, summary).into());
    }
    let writer = open_writer(state, base.sightings);
    if record.is_holding && (writer.is_none() || memory.age(base.now) > base.timeout) {
        return Some(end_hold(state, record).into());
    }
    let writer = writer.filter(|_| !memory.is_cooling_down(base.now))?;
    match record.stage {
        Stage::Tidy => tidy(situation, record),
        _ => admit(situation, memory, record, writer),
    }
}

/// Gives the writer its limits. The entry waits for the standbys, because a failover after the entry
/// must not bring the fence back.
fn admit(
    situation: &Situation<'_>,
    memory: &Memory,
    record: &Cutover,
    writer: &ServerAddress,
) -> Option<Work> {
    let base = &situation.base;
    let state = situation.base.state;
    let own = situation.inspection(writer).ok()?;
    if !own.is_primary || own.identity != record.sides().0.identity {
        return None;
    }
    // A standby that does not stream is awaited too, because the writer may have just restarted.
    let is_awaited = |server: &&ServerAddress| {
        let is_standby = |other: &Inspection| !other.is_primary && other.identity == own.identity;
        situation.inspection(server).is_ok_and(is_standby)
            && !memory.late_standbys.contains(*server)
    };
    let standbys: Vec<_> = situation.inspections.keys().filter(is_awaited).collect();
    let rest = record.has_turned.then(|| Cutover {
        is_holding: false,
        ..record.at(Stage::Tidy)
    });
    let entry = Entry::new(
        state,
        Action::Admit,
        rest,
        format!("{writer} is the primary, and accepts clients"),
    );
    let promotion = base.domain.is_managed().then_some(&state.promotion);
    let work = Work::default().then([writer], Operation::Open);
    Some(protection::replicate(work, writer, &standbys, promotion).ending_with(entry))
}

/// Makes the other side follow. Only its logged primary is known to have all that precedes the slots
/// which it will read, so a successor is left alone.
fn tidy(situation: &Situation<'_>, record: &Cutover) -> Option<Work> {
    let base = &situation.base;
    let follower = record.sides().1;
    let server = &follower.server;
    let end = |summary| Entry::new(base.state, Action::Tidy, None, summary);
    match situation.inspection(server) {
        Ok(own) if own.is_primary && own.identity == follower.identity => Some(
            Work::default()
                .then([server], Operation::DropSlots(record.slots_on(follower)))
                .then([server], Operation::Subscribe)
                .ending_with(end(format!("the subscriptions of {server} are enabled"))),
        ),
        Err(_) if base.domain.member(server).is_some() => None,
        _ => {
            let summary = format!(
                "{server} has no row or was replaced, and does not follow; drop the primary's slots for it"
            );
            Some(end(summary).into())
        }
    }
}

/// The alert for a stage that has outlasted the timeout.
pub(super) fn alert(situation: &Situation<'_>, memory: &Memory, record: &Cutover) -> Option<Alert> {
    let base = &situation.base;
    if record.is_undecided() || memory.age(base.now) <= base.timeout {
        return None;
    }
    let obstacle = |server: &ServerAddress| match situation.inspection(server) {
        Err(error) => Some(format!(
            "{server} does not answer the failover user: {error}"
        )),
        Ok(_) => memory.failure.as_ref().map(|failure| failure.text.clone()),
    };
    let writer = open_writer(base.state, base.sightings);
    let (kind, text) = if record.stage == Stage::Tidy {
        let follower = &record.sides().1.server;
        let why = writer.and(obstacle(follower))?;
        let text = format!(
            "{follower} has not begun to follow after the cutover: {why}. To do: repair it, or delete its row"
        );
        (AlertKind::FollowerBroken, text)
    } else {
        let why = writer.map_or(Some("the domain has no working primary".into()), obstacle)?;
        let text = format!(
            "the cutover has yet to set the connection limits ({}): {why}. To do: repair that, and the cluster sets them",
            record.describe_limits()
        );
        (AlertKind::PromotionWaits, text)
    };
    Some(Alert {
        kind,
        server: None,
        text,
    })
}
