//! Replaces a target that is lost in step `promote`.
//!
//! No node has sent the target a write, but the target may be a primary already, and may have
//! acknowledged the writes of direct clients. The target is therefore replaced like a protected
//! writer, by step `revoke`. That is sound because the synchronous replicas have every acknowledged
//! write:
//!
//! 1. The old writer's writes end at the logged position, and a synchronous replica has reached
//!    that position.
//! 2. The target requires confirmations before it becomes writable. While the step lasts, that
//!    requirement is never lifted, no synchronous replica is removed, and no relay log with the
//!    target's commits is emptied. If any such change is due, the target is first opened
//!    unprotected (`upkeep/opening.rs`).

use quorumsql_types::ServerAddress;

use super::{Entry, Inspection, Situation, choice, steps};
use crate::Position;

/// The entry for step `revoke` with `target` as the old writer, if that loses nothing. `what` is a
/// clause that says what has happened to the target.
pub(super) fn replace(
    situation: &Situation<'_>,
    target: &ServerAddress,
    what: &str,
) -> Option<Entry> {
    let promotion = situation.promotion();
    // In a frozen domain, asynchronous standbys may have followed the target to its timeline.
    if promotion.forced || !situation.is_automatic() || situation.state.downtimes.contains(target) {
        return None;
    }
    let position = promotion.position.as_ref()?;
    let ackers = choice::ackers(situation).ok()?;
    let (acker, _) = (ackers.iter()).find(|(_, own)| own.history.includes(position))?;
    let mut entry = steps::fail_over(situation, target, what);
    entry.summary = format!(
        "the target {target} {what}, and {acker} has reached {position}; its synchronous replicas are cut off from it"
    );
    entry.promotion.protected = true;
    // The target may have begun a timeline, whose number nobody has logged.
    entry.timeline = (!promotion.goes_back()).then_some(0);
    entry.roles.retain(|_| !situation.is_given_up(target));
    Some(entry)
}

/// The position to log when going back: the furthest that a synchronous replica has ever received.
/// `None` if the synchronous replicas may lack acknowledged writes.
pub(super) fn position_for_going_back(situation: &Situation<'_>) -> Option<Position> {
    let ackers = choice::witnesses(situation).ok()?;
    let mut replicas = ackers.iter().map(|(_, own)| *own);
    let has_all = |own: &&Inspection| {
        ackers
            .iter()
            .all(|(_, other)| own.has_received_all_of(other))
    };
    let received = replicas.find(has_all)?.received_from_writers();
    let watermark = situation.promotion().position.clone();
    (watermark.into_iter().chain([received])).max_by_key(Position::progress)
}
