//! The stages up to the deciding entry. Each stage is one piece of work that ends with the entry for
//! the next stage. Any failure leads to `undo`.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumsql_types::ServerAddress;

use super::situation::{is_exempt, is_standby_in_use, open_writer};
use super::{
    Cause, Cutover, Entry, Failure, Inspection, Memory, Operation, Primary, Situation, Stage, Work,
    protection,
};
use crate::decide::Action;
use crate::{Assignment, DomainState, Reason, Role};

/// The executor timeouts after which the work of a stage is not begun again.
const TIMEOUTS: u32 = 2;

/// The time that nodes get to confirm the hold, however short `drain_ms` is.
const SHORTEST_DRAIN: Duration = Duration::from_secs(1);

/// A round in which both primaries are as the record has them.
struct Round<'a> {
    situation: &'a Situation<'a>,
    state: &'a DomainState,
    record: &'a Cutover,
    source: &'a Inspection,
    target: &'a Inspection,
}

/// Continues an undecided cutover; `None` means wait.
pub(super) fn advance(
    situation: &Situation<'_>,
    memory: &Memory,
    record: &Cutover,
) -> Result<Option<Work>, Failure> {
    let base = &situation.base;
    let stage = record.stage;
    // A lost primary explains a failed operation better than the operation's error does.
    let round = Round::new(situation, record)?;
    let age = memory.age(base.now);
    if memory.must_undo || stage != Stage::Drain && age > base.timeout * TIMEOUTS {
        let late = || {
            Failure::new(
                Cause::Lag,
                format!("{stage} has taken longer than failover-executor_timeout_ms"),
            )
        };
        return Err(memory.failure.clone().unwrap_or_else(late));
    }
    Ok(Some(match (stage, situation.blocker) {
        _ if memory.is_cooling_down(base.now) => return Ok(None),
        (Stage::Attach, _) => round.attach()?,
        (Stage::Drain, None) => round.begin_fence().into(),
        (Stage::Drain, Some(_)) if age < base.domain.policy.drain.max(SHORTEST_DRAIN) => {
            return Ok(None);
        }
        (Stage::Drain, Some(blocker)) => {
            return Err(Failure::new(
                Cause::Drain,
                format!("after drain_ms, {blocker}"),
            ));
        }
        (Stage::Fence, _) => round.fence()?,
        (Stage::CatchUp, _) => round.catch_up(),
        (Stage::Turn, _) => round.turn()?,
        (Stage::Open | Stage::Undo | Stage::Tidy, _) => return Ok(None),
    }))
}

/// The entry that begins the hold.
pub(super) fn begin_drain(state: &DomainState, record: &Cutover) -> Entry {
    let summary = format!(
        "new statements wait, the work on {} is drained, and the domain moves to {}",
        record.source.server, record.target.server
    );
    let record = Cutover {
        is_holding: true,
        ..record.at(Stage::Drain)
    };
    Entry::new(state, Action::Drain, Some(record), summary)
}

/// The inspection of a primary for which the proofs so far still hold.
fn unchanged<'a>(situation: &Situation<'a>, primary: &Primary) -> Result<&'a Inspection, Failure> {
    let what = match situation.inspection(&primary.server) {
        Err(error) => format!("does not answer the failover user: {error}"),
        Ok(own) if !own.is_primary || own.identity != primary.identity => {
            "is no longer the primary of its side".into()
        }
        Ok(own)
            if primary
                .started
                .as_ref()
                .is_some_and(|at| *at != own.started) =>
        {
            "has restarted".into()
        }
        Ok(own) => return Ok(own),
    };
    Err(Failure::new(
        Cause::Down,
        format!("{} {what}", primary.server),
    ))
}

fn require_closed(
    record: &Cutover,
    server: &ServerAddress,
    own: &Inspection,
) -> Result<(), Failure> {
    match record
        .databases
        .keys()
        .find(|name| own.limits.get(*name) != Some(&0))
    {
        Some(name) => Err(Failure::new(
            Cause::Setup,
            format!("database {name} on {server} has been opened or dropped"),
        )),
        None => Ok(()),
    }
}

impl<'a> Round<'a> {
    fn new(situation: &'a Situation<'a>, record: &'a Cutover) -> Result<Self, Failure> {
        let base = &situation.base;
        let state = situation.base.state;
        let from = &record.source.server;
        let to = &record.target.server;
        if open_writer(state, base.sightings) != Some(from) {
            return Err(Failure::new(
                Cause::Down,
                format!("{from} is down, or is no longer the primary"),
            ));
        }
        if is_exempt(base.domain, state, to) || base.domain.has_independent_writers() {
            let text = format!("the configuration no longer lets {to} become the only primary");
            return Err(Failure::new(Cause::Setup, text));
        }
        let source = unchanged(situation, &record.source)?;
        let target = unchanged(situation, &record.target)?;
        require_closed(record, to, target)?;
        if record.stage > Stage::Fence {
            require_closed(record, from, source)?;
        }
        let round = Self {
            situation,
            state,
            record,
            source,
            target,
        };
        round.require_single_primaries()?;
        Ok(round)
    }

    /// Fails if somebody has promoted a standby. A second name for a primary does no harm.
    fn require_single_primaries(&self) -> Result<(), Failure> {
        let is_rival = |own: &Inspection| {
            let rivals = |primary: &Inspection| {
                own.identity == primary.identity && own.started != primary.started
            };
            own.is_primary && (rivals(self.source) || rivals(self.target))
        };
        let mut inspections = self.situation.inspections.iter();
        match inspections.find(|(_, own)| own.as_ref().is_ok_and(is_rival)) {
            Some((server, _)) => Err(Failure::new(
                Cause::Setup,
                format!("{server} is a second primary of its side"),
            )),
            None => Ok(()),
        }
    }

    fn attach(&self) -> Result<Work, Failure> {
        let standbys = self.situation.standbys_of(self.target);
        let work = protection::attach(&self.situation.base, &self.record.target.server, &standbys)?;
        Ok(work.ending_with(begin_drain(self.state, self.record)))
    }

    /// The entry that logs the source's limits for the last time, before any leader changes them.
    fn begin_fence(&self) -> Entry {
        let mut record = self.record.at(Stage::Fence);
        record.source.started = Some(self.source.started.clone());
        record.target.started = Some(self.target.started.clone());
        for (name, database) in &mut record.databases {
            database.limit = *self.source.limits.get(name).unwrap_or(&database.limit);
        }
        let summary = format!(
            "{} is closed to clients; its connection limits were {}",
            record.source.server,
            record.describe_limits()
        );
        Entry::new(self.state, Action::Fence, Some(record), summary)
    }

    fn fence(&self) -> Result<Work, Failure> {
        let source = &self.record.source.server;
        let mut standbys = Vec::new();
        for (server, own) in self.situation.inspections {
            match own {
                _ if !is_standby_in_use(self.situation.base.domain, self.state, server) => {}
                Ok(own) if own.is_primary || own.identity != self.source.identity => {}
                Ok(_) => standbys.push(server),
                Err(error) => {
                    let text =
                        format!("the standby {server} does not answer the failover user: {error}");
                    return Err(Failure::new(Cause::Setup, text));
                }
            }
        }
        let summary = format!(
            "{source} has no client left, and {} catches up",
            self.record.target.server
        );
        let entry = Entry::new(
            self.state,
            Action::CatchUp,
            Some(self.record.at(Stage::CatchUp)),
            summary,
        );
        let work = Work::default()
            .then([source], Operation::Close)
            .then([source], Operation::EndClients);
        Ok(protection::replicate(work, source, &standbys, None)
            .then(standbys, Operation::EndClients)
            .ending_with(entry))
    }

    fn catch_up(&self) -> Work {
        let source = &self.record.source.server;
        let target = &self.record.target.server;
        let record = Cutover {
            has_turned: true,
            ..self.record.at(Stage::Turn)
        };
        let summary = format!("{target} has every write of {source}, and stops following it");
        Work::default()
            .then([source], Operation::Mark)
            .then([source], Operation::Check)
            .then([target], Operation::CopySequences)
            .ending_with(Entry::new(self.state, Action::Turn, Some(record), summary))
    }

    fn turn(&self) -> Result<Work, Failure> {
        let record = self.record;
        let target = &self.record.target.server;
        let promotion = protection::of_target(&self.situation.base, target)?;
        let standbys = self.situation.standbys_of(self.target);
        let work = Work::default()
            .then([target], Operation::Close)
            .then([target], Operation::Unsubscribe)
            .then(
                [target],
                Operation::CreateSlots(record.slots_on(&record.target)),
            );
        let work = protection::replicate(work, target, &standbys, promotion.as_ref());
        let summary = format!(
            "{target} is the primary, and the side of {} stays closed",
            record.source.server
        );
        let mut entry = Entry::new(
            self.state,
            Action::Move,
            Some(record.at(Stage::Open)),
            summary,
        );
        let decision = &mut entry.decision;
        decision.changes = self.new_roles(&standbys);
        decision.identity = Some(record.target.identity.clone());
        decision.highest_timeline = self.target.timeline;
        decision.promotion = promotion;
        decision.changes_types = record.accepted.contains(&Cause::Types);
        Ok(work.ending_with(entry))
    }

    /// The roles that the deciding entry changes. A server of the target's side that is not among
    /// `standbys` stays out of use until `decide` has seen it replicate.
    fn new_roles(
        &self,
        standbys: &[&ServerAddress],
    ) -> BTreeMap<ServerAddress, Option<Assignment>> {
        let domain = self.situation.base.domain;
        let changes = domain.members.iter().filter_map(|member| {
            let server = &member.address;
            let before = self.state.assignment(domain, member);
            let after = if *server == self.record.target.server {
                Assignment::new(Role::Writer, Reason::Cutover)
            } else if standbys.contains(&server) {
                Assignment::new(Role::Reader, Reason::FollowDatabase)
            } else if before == Assignment::latched(Reason::Operator) {
                before
            } else {
                Assignment {
                    role: Role::Quarantined,
                    reason: Reason::WrongCluster,
                    latched: before.latched,
                }
            };
            (after != before).then(|| (server.clone(), Some(after)))
        });
        changes.collect()
    }
}
