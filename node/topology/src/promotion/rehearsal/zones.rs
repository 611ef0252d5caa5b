//! Rehearses the loss of every server in the writer's zone.

use quorumsql_types::ServerAddress;

use super::{Cause, Effect, Problem, broken, candidates, refusals};
use crate::promotion::diagnosis::Tracker;
use crate::promotion::situation::names;
use crate::promotion::{Inspection, Situation};
use crate::words;

words! {
    /// Whether writes would resume after the loss of the writer's zone.
    ZoneLoss {
        Covered = "covered",
        NotCovered = "not_covered",
    }
}

fn refuses(problems: &[Problem]) -> bool {
    problems.iter().any(|one| one.effect == Effect::Refused)
}

/// `problems` are those of the writer's own death. A domain that should outlast a zone gets a
/// further problem if it would not.
pub(super) fn rehearse(
    situation: &Situation<'_>,
    faults: &Tracker,
    writer: &ServerAddress,
    own: &Inspection,
    problems: &mut Vec<Problem>,
) -> Option<ZoneLoss> {
    let domain = situation.domain;
    let is_known = situation.members().all(|one| domain.zone(one).is_some());
    let zone = domain.zone(writer).filter(|_| is_known)?;
    let is_inside = |server: &&ServerAddress| domain.zone(server) == Some(zone);
    let inside = names(situation.promotion().ackers.iter().filter(is_inside));
    let (problem, remedy) = if !inside.is_empty() {
        (
            format!("commits may be confirmed within the primary's segment {zone}, by {inside}"),
            "provide a working replica in another segment",
        )
    } else if refuses(problems) {
        return Some(ZoneLoss::NotCovered);
    } else if refuses(&without_zone(situation, faults, writer, own)) {
        (
            format!(
                "outside the primary's segment {zone}, no replica could confirm the next primary's commits"
            ),
            "provide two working replicas outside that segment, or set min_copies = 1",
        )
    } else {
        return Some(ZoneLoss::Covered);
    };
    if domain.has_zones() {
        problems.push(Problem {
            server: None,
            cause: Cause::Zone,
            effect: Effect::Degraded,
            problem,
            remedy: remedy.into(),
        });
    }
    Some(ZoneLoss::NotCovered)
}

/// The problems of a failover in which no server of the writer's zone answers.
fn without_zone(
    situation: &Situation<'_>,
    faults: &Tracker,
    writer: &ServerAddress,
    own: &Inspection,
) -> Vec<Problem> {
    let mut inspections = situation.inspections.clone();
    inspections.retain(|server, _| situation.domain.zone(server) != situation.domain.zone(writer));
    let rehearsed = Situation {
        inspections: &inspections,
        ..*situation
    };
    let mut problems = Vec::new();
    refusals::add(&rehearsed, writer, own, &mut problems);
    problems.extend(candidates::problems(&rehearsed, writer));
    broken::add(&rehearsed, faults, writer, &mut problems);
    problems
}
