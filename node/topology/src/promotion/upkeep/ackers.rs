//! Adds, attaches and removes synchronous replicas, so that the Raft log lists every replica that
//! can confirm.

use std::collections::BTreeSet;

use quorumsql_types::ServerAddress;

use super::{Upkeep, keeps_up};
use crate::Reason;
use crate::decide::Action;
use crate::promotion::situation::{entry, names};
use crate::promotion::{Gap, Inspection, Operation, Promotion, Waiting, Work};

impl Upkeep<'_> {
    /// Makes the listed replicas confirm. Attaching empties a relay log, so in a protected domain
    /// another synchronous replica must first have everything that this replica may have confirmed
    /// before a restart. A PostgreSQL standby keeps its WAL.
    pub(super) fn attach_ackers(&self) -> Option<Work> {
        let mut due = self.promotion.ackers.iter().filter_map(|acker| {
            let replica = self
                .situation
                .answer(acker)
                .filter(|replica| self.may_enlist(acker, replica))
                .filter(|_| self.situation.objection(acker).is_none())?;
            let is_harmless = !self.promotion.protected
                || !replica.remembers
                // The protection outlasts this stall, so nothing else would end it.
                || self.situation.is_pgsql() && self.is_stalled()
                || replica.receives_from(self.writer);
            Some((
                acker.clone(),
                self.enlistment(replica).filter(|_| is_harmless)?,
            ))
        });
        if !self.promotion.protected || self.situation.is_pgsql() {
            return self.memory.at_once(due);
        }
        due.find_map(|attach| {
            let barrier = self.on_writer(Operation::Barrier(self.ackers_but(&attach.0)));
            (self.memory.in_turn([barrier, attach], None)).filter(|_| self.own.confirmers > 0)
        })
    }

    /// Whether a replica has shown that it can follow the writer, or can follow only as a
    /// synchronous replica.
    fn is_addable(&self, server: &ServerAddress, replica: &Inspection) -> bool {
        let follows = (replica.link_to(self.writer))
            .is_some_and(|link| link.is_running && link.is_receiving)
            && !self.never_streamed.contains(server);
        let is_in_wanted_zone = self.needs_own_zone || !self.is_in_own_zone(server);
        let is_wanted = is_in_wanted_zone && !self.is_defective_spare(server);
        self.situation.objection(server).is_none()
            && !replica.is_writable
            && self.may_enlist(server, replica)
            && replica.can_follow(self.own)
            && (is_wanted && follows && keeps_up(replica, self.writer, self.memory)
                || replica.gap(self.own).is_some())
    }

    /// Adds synchronous replicas. The Raft log lists a replica before the replica can confirm. The
    /// semi-sync flag follows at once, because a listed replica without the flag would prevent a
    /// failover.
    pub(super) fn add(&self) -> Option<Work> {
        let new: Vec<_> = (self
            .others()
            .filter(|(server, replica)| self.is_addable(server, replica)))
        .collect();
        if new.is_empty() {
            return None;
        }
        let servers = new
            .iter()
            .map(|(server, _)| *server)
            .chain(self.unknown_flags());
        let servers: Vec<_> = servers.collect();
        let mut summary = format!("{} may confirm commits", names(servers.iter().copied()));
        if self.needs_own_zone && servers.iter().any(|one| self.is_in_own_zone(one)) {
            summary += " within the primary's segment, because no other segment does";
        }
        let mut promotion = self.promotion.clone();
        promotion.ackers.extend(servers.into_iter().cloned());
        let enlist = |(server, replica): (&ServerAddress, _)| {
            Some((server.clone(), self.enlistment(replica)?))
        };
        Some(Work {
            afterwards: new.into_iter().filter_map(enlist).collect(),
            ..entry(Action::AddAcker, Reason::Upkeep, summary, promotion).into()
        })
    }

    /// The silent replicas that may still have the semi-sync flag from before the first synchronous
    /// replica was listed.
    fn unknown_flags(&self) -> impl Iterator<Item = &ServerAddress> {
        let situation = self.situation;
        situation.members().filter(move |server| {
            let is_ruled_out = situation.answer(server).is_some()
                || situation.is(server, |one| one.is_gone)
                || situation.is_given_up(server)
                || situation.is_former_writer(server);
            self.promotion.ackers.is_empty() && !situation.is_pgsql() && !is_ruled_out
        })
    }

    /// The operation that makes a replica confirm; `None` if the replica already does.
    pub(super) fn enlistment(&self, replica: &Inspection) -> Option<Operation> {
        if replica.receives_from(self.writer) && !replica.is_writable && !replica.confirms {
            return Some(Operation::Attach {
                source: self.writer.clone(),
                confirms: true,
                within: None,
            });
        }
        self.attachment(replica, true)
    }

    /// Removes a synchronous replica. The replica leaves the Raft log only when it cannot confirm
    /// any more, and another replica has everything that it confirmed. The first barrier shows that
    /// commits will continue without the replica.
    pub(super) fn remove(&self, acker: &ServerAddress) -> Option<Work> {
        let situation = self.situation;
        let protected = self.promotion.protected;
        let gap = situation
            .answer(acker)
            .and_then(|replica| replica.gap(self.own));
        let why = situation.objection(acker).or(match gap {
            Some(Gap::Skipped) => Some("has skipped commits of its own"),
            None if self.overdue.contains(acker) => Some("does not keep receiving and applying"),
            None if self.is_relieved(acker) => Some("is in the primary's segment"),
            None if self.is_defective_spare(acker) => Some("could not be promoted"),
            Some(Gap::Ahead) | None => None,
        })?;
        let takes_over = |(other, _): (&ServerAddress, _)| {
            other != acker && situation.objection(other).is_none()
        };
        let is_awaited = self.outlasts_stalls() && situation.objection(acker).is_none();
        if (protected || is_awaited) && !self.well().any(takes_over) {
            return None;
        }
        let ackers = self.ackers_but(acker);
        let dismissal = if situation.is_pgsql() {
            matches!(self.own.waiting, Waiting::For(_))
                .then(|| self.on_writer(Operation::Require(Some(ackers.clone()))))
        } else if situation.answer(acker).is_some() {
            Some((acker.clone(), Operation::Dismiss))
        } else if !situation.is(acker, |one| one.is_gone) && !situation.is_given_up(acker) {
            // The silent replica may still reach the writer, and confirm.
            return None;
        } else if self.own.confirmers > self.known_confirmers() {
            // The writer notices the end of a silent replica only after minutes.
            return self.memory.at_once([self.on_writer(Operation::Disconnect)]);
        } else {
            None
        };
        // A replica with a gap must not keep fetching without the semi-sync flag.
        let stop = gap.map(|_| (acker.clone(), Operation::Revoke));
        let barrier = protected.then(|| self.on_writer(Operation::Barrier(ackers.clone())));
        let promotion = Promotion {
            ackers,
            ..self.promotion.clone()
        };
        let entry = entry(
            Action::RemoveAcker,
            Reason::Upkeep,
            format!("{acker} {why}, and confirms no more commits"),
            promotion,
        );
        self.memory.in_turn(
            [barrier.clone(), stop, dismissal, barrier]
                .into_iter()
                .flatten(),
            Some(entry),
        )
    }

    fn known_confirmers(&self) -> usize {
        let replicas = self
            .promotion
            .ackers
            .iter()
            .filter_map(|acker| self.situation.answer(acker));
        replicas
            .filter(|replica| replica.confirms && replica.receives_from(self.writer))
            .count()
    }

    fn ackers_but(&self, acker: &ServerAddress) -> BTreeSet<ServerAddress> {
        let others = self.promotion.ackers.iter().filter(|other| *other != acker);
        others.cloned().collect()
    }
}
