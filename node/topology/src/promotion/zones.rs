//! Extends the argument to the loss of the writer's zone (`confirm_from = 'other_segment'`).
//!
//! 1. The argument holds for any set of ackers, and needs an answer only from them. So if all
//!    ackers are outside the writer's zone, a failover needs nothing from that zone.
//! 2. Zones only choose the ackers. A replica of the writer's zone enters and leaves the Raft log
//!    like any acker (`upkeep/zones.rs`). While it is listed, the loss of the zone refuses the
//!    failover. The barrier of its removal brings what it has confirmed to the remaining ackers.
//!    A wrong `segment` can therefore cost a failover, but no write.
//! 3. A *reserve* is a replica of the writer's zone that is no acker. If the writer dies alone, a
//!    reserve is often ahead of the ackers, and could follow none of them. It is promoted instead
//!    of the best acker if it has applied everything that this acker has, in the same history.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorumsql_types::ServerAddress;

use super::choice::{Hindrance, flaw};
use super::diagnosis::{Upstream, diagnose};
use super::waits::Wait;
use super::{Inspection, Situation, fitness};
use crate::Role;

type Replica<'a> = (&'a ServerAddress, &'a Inspection);

fn is_reader(situation: &Situation<'_>, server: &ServerAddress) -> bool {
    (situation.state.roles.get(server)).is_some_and(|one| one.role == Role::Reader)
}

/// Whether `server` is a working replica that only its zone keeps from being an acker.
pub(super) fn is_reserve(situation: &Situation<'_>, server: &ServerAddress) -> bool {
    let state = situation.state;
    let promotion = situation.promotion();
    let primary = (promotion.old_writer.as_ref()).or_else(|| state.writers().next());
    let Some((primary, own)) = primary.zip(situation.answer(server)) else {
        return false;
    };
    let should_receive = promotion.step.is_none() && situation.answer(primary).is_some();
    let works = !own.is_writable
        && own.has_passed_checks()
        && diagnose(situation, server, Upstream::NextWriter).is_none()
        && (!should_receive || own.receives_from(primary));
    // LSNs can be compared only within one history.
    let is_comparable =
        (own.wal.as_ref()).is_none_or(|wal| wal.last_timeline == state.highest_timeline);
    situation.domain.is_beside(server, primary)
        && server != primary
        && !promotion.ackers.contains(server)
        && situation.objection(server).is_none()
        && is_reader(situation, server)
        && works
        && is_comparable
}

/// The reserves that answer.
pub(super) fn reserves<'a>(situation: &Situation<'a>) -> Vec<Replica<'a>> {
    situation
        .answers()
        .filter(|(server, _)| is_reserve(situation, server))
        .collect()
}

/// The server to promote: a reserve, or `acker`, which has applied every acknowledged write. Once
/// the step `is_late`, only a reserve that the operator has named is waited for.
pub(super) fn target<'a>(
    situation: &Situation<'a>,
    acker: Replica<'a>,
    is_late: bool,
) -> Result<Replica<'a>, Hindrance> {
    let promotion = situation.promotion();
    let (_, proven) = acker;
    let named = promotion.target.as_ref();
    let mut candidates = vec![acker];
    for (server, own) in reserves(situation) {
        let is_awaited = named == Some(server) || !is_late && own.hold.is_none();
        let is_wanted = named.map_or(
            flaw(proven).is_some() || !proven.has_received_all_of(own),
            |named| named == server,
        );
        let is_settled = own.is_settled();
        if !is_settled && is_awaited && (is_wanted || !own.is_revoked) {
            let why = if own.is_revoked {
                Wait::Backlog
            } else {
                Wait::Revocation
            };
            return Err(Hindrance::Waits(server.clone(), why));
        }
        if is_settled && own.has_all_of(proven) && own.errant.is_none() {
            candidates.push((server, own));
        }
    }
    candidates.retain(|(server, _)| named.is_none_or(|named| named == *server));
    let rank = |&(server, own): &Replica<'a>| {
        let fatal = fitness::fatal_obstacles(situation, server, promotion.old_writer.as_ref());
        let merit = (situation.domain.member(server)).map(|one| (one.rule, Reverse(one.weight)));
        (
            flaw(own).is_some(),
            !fatal.is_empty(),
            Reverse(own.applied.progress()),
            fitness::damage(situation, server),
            merit,
        )
    };
    // The acker wins a tie, because the rest of the old writer's zone may be about to fail.
    candidates.into_iter().min_by_key(rank).ok_or_else(|| {
        let why = format!(
            "the server that the operator has named is not proven to have all that {} has",
            acker.0
        );
        Hindrance::Refused(named.cloned(), why)
    })
}

/// Drops the `followers` in the zone of a new primary, if a server of another zone can confirm.
pub(super) fn keep_outsiders(
    situation: &Situation<'_>,
    (target, own): Replica<'_>,
    followers: &mut BTreeSet<ServerAddress>,
) {
    let promotion = situation.promotion();
    let is_outside = |server: &ServerAddress| !situation.domain.is_beside(server, target);
    let can_confirm = |server: &ServerAddress| {
        let was_in_use = is_reader(situation, server)
            || promotion.ackers.contains(server)
            || promotion.old_writer.as_ref() == Some(server);
        is_outside(server) && was_in_use && !own.fitness.strands(server)
    };
    if followers.iter().any(can_confirm) {
        followers.retain(is_outside);
    }
}
