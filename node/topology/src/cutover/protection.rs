//! Carries the protection of a managed domain over to the target's side.

use std::collections::BTreeSet;

use quorumsql_types::ServerAddress;

use super::{Cause, Failure, Operation, Work};
use crate::promotion::Operation::{Barrier, Require, TakeOver};
use crate::promotion::{Inspection, Promotion, Situation, Waiting};

type Ackers = BTreeSet<ServerAddress>;

/// Why `standbys` would protect `target` less than the domain is protected now.
pub(super) fn shortfall(
    situation: &Situation<'_>,
    target: &ServerAddress,
    standbys: &Ackers,
) -> Option<String> {
    let domain = situation.domain;
    let promotion = &situation.state.promotion;
    let leaves_zone = |standbys: &Ackers, primary: &ServerAddress| {
        standbys
            .iter()
            .any(|standby| !domain.is_beside(standby, primary))
    };
    let outlasts_zone = situation
        .state
        .writers()
        .any(|writer| leaves_zone(&promotion.ackers, writer));
    let place = if !domain.is_managed() || !promotion.protected && domain.policy.min_copies < 2 {
        return None;
    } else if standbys.is_empty() {
        ""
    } else if outlasts_zone && !leaves_zone(standbys, target) {
        " in another segment"
    } else {
        return None;
    };
    Some(format!(
        "{target} has no standby{place} that could confirm its commits"
    ))
}

/// The inspection of a server of the other side that meets the requirements of a managed domain.
fn prepared<'a>(
    situation: &Situation<'a>,
    server: &ServerAddress,
) -> Result<&'a Inspection, Failure> {
    let (cause, why) = match situation.inspections.get(server) {
        Some(Ok(own)) => match own.lacks.iter().find(|lack| lack.blocks()) {
            Some(lack) => (Cause::Setup, lack.problem.as_str()),
            None => return Ok(own),
        },
        Some(Err(error)) => (Cause::Down, error.as_str()),
        None => (Cause::Down, "it has not been inspected"),
    };
    Err(Failure::new(cause, format!("{server}: {why}")))
}

/// The operations that make the target's commits wait for its `standbys`. The Raft log need not list
/// the standbys first, because the target acknowledges no client's write yet.
pub(super) fn attach(
    situation: &Situation<'_>,
    target: &ServerAddress,
    standbys: &[&ServerAddress],
) -> Result<Work, Failure> {
    if !situation.domain.is_managed() {
        return Ok(Work::default());
    }
    let own = prepared(situation, target)?;
    let mut ackers: Ackers = standbys.iter().copied().cloned().collect();
    ackers.retain(|standby| prepared(situation, standby).is_ok());
    let is_outside = |standby: &ServerAddress| !situation.domain.is_beside(standby, target);
    if ackers.iter().any(is_outside) {
        ackers.retain(is_outside);
    }
    if let Some(text) = shortfall(situation, target, &ackers) {
        return Err(Failure::new(Cause::Setup, text));
    }
    if ackers.is_empty() {
        // A side that has served before may still wait for standbys that are gone.
        let waiting = matches!(own.waiting, Waiting::For(_)).then_some(target);
        return Ok(Work::default().then(waiting, Operation::Physical(Require(None))));
    }
    let confirms = |standby: &Inspection| standby.confirms && standby.receives_from(target);
    let untried = ackers
        .iter()
        .filter(|acker| !prepared(situation, acker).is_ok_and(confirms));
    Ok(Work::default()
        .then(untried, Operation::Physical(TakeOver(target.clone())))
        .then([target], Operation::Physical(Require(Some(ackers.clone()))))
        .then([target], Operation::Physical(Barrier(ackers))))
}

/// The executor's state for the deciding entry, which is true after a barrier. Nothing is kept of the
/// source's state, whose positions belong to another history.
pub(super) fn of_target(
    situation: &Situation<'_>,
    target: &ServerAddress,
) -> Result<Option<Promotion>, Failure> {
    if !situation.domain.is_managed() {
        return Ok(None);
    }
    let ackers = match &prepared(situation, target)?.waiting {
        Waiting::For(named) => named.clone(),
        Waiting::Off | Waiting::ForAny | Waiting::Otherwise(_) => Ackers::new(),
    };
    if let Some(text) = shortfall(situation, target, &ackers) {
        return Err(Failure::new(Cause::Setup, text));
    }
    Ok(Some(Promotion {
        protected: !ackers.is_empty(),
        ackers,
        ..Promotion::default()
    }))
}

/// Adds the stages after which a failover keeps all that `primary` has, and `standbys` show it to readers.
pub(super) fn replicate(
    mut work: Work,
    primary: &ServerAddress,
    standbys: &[&ServerAddress],
    promotion: Option<&Promotion>,
) -> Work {
    if !standbys.is_empty() {
        work = work
            .then([primary], Operation::NotePosition)
            .then(standbys.iter().copied(), Operation::AwaitPosition);
    }
    match promotion.filter(|promotion| promotion.protected) {
        Some(promotion) => work.then(
            [primary],
            Operation::Physical(Barrier(promotion.ackers.clone())),
        ),
        None => work,
    }
}
