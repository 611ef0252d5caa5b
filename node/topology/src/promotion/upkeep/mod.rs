//! Keeps a domain protected while its writer answers. This file decides which replicas the writer's
//! commits wait for, and when the domain counts as protected.
//!
//! While no replica confirms, commits wait, so the synchronous replicas still have every
//! acknowledged write. With `min_copies` = 2, a PostgreSQL domain therefore stays protected: a
//! backend that is ended during the wait sends its client nothing more (`SyncRepWaitForLSN`).
//!
//! MySQL and MariaDB lose their protection in such a stall, because their shutdown ends the wait
//! with success, and nobody can tell such a shutdown from a crash. MariaDB closes a session's
//! socket when it kills the session, but killing the leader of a commit group commits for the
//! sessions that are killed later (`kill_thread_phase_1`, `commit_trx`).

mod ackers;
mod defects;
mod opening;
mod others;
mod takeover;
mod zones;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorumsql_types::ServerAddress;

use super::memory::Topic;
use super::situation::{entry, names};
use super::{Backlog, Gap, Inspection, Memory, Operation, Promotion, Situation, Waiting, Work};
use crate::Reason;
use crate::decide::Action;

/// How long the confirmation of a received commit may take. After this time, no confirmation will
/// come.
const TIME_TO_CONFIRM: Duration = Duration::from_millis(250);

/// The upkeep rules, with the input of one round.
pub(super) struct Upkeep<'a> {
    situation: &'a Situation<'a>,
    memory: &'a Memory,
    promotion: &'a Promotion,
    writer: &'a ServerAddress,
    own: &'a Inspection,
    /// How long no synchronous replica has been connected, or no waiting commit has ended.
    stall: Duration,
    /// The synchronous replicas that have not kept receiving and confirming for the timeout.
    overdue: BTreeSet<&'a ServerAddress>,
    /// The attached standbys that have not been seen to stream the writer's WAL.
    never_streamed: BTreeSet<&'a ServerAddress>,
    /// The working replicas that only a takeover may change.
    untried: BTreeSet<&'a ServerAddress>,
    /// The replicas of the writer's own zone have to confirm.
    needs_own_zone: bool,
}

/// Whether a replica confirms the commits of `writer`, and could replace that writer.
fn is_well(replica: &Inspection, writer: &ServerAddress) -> bool {
    let is_stuck = matches!(replica.backlog, Backlog::Stuck(_));
    replica.receives_from(writer)
        && replica.confirms
        && replica.remembers
        && !replica.is_writable
        && !is_stuck
}

/// Whether a replica has received the position that `writer` had in the last round.
fn keeps_up(replica: &Inspection, writer: &ServerAddress, memory: &Memory) -> bool {
    matches!(memory.earlier.get(writer), Some(Ok(earlier)) if replica.received.contains(&earlier.applied))
}

/// Whether a replica has received something since the last round, or had nothing to receive.
fn advances(
    server: &ServerAddress,
    replica: &Inspection,
    writer: &ServerAddress,
    memory: &Memory,
) -> bool {
    let is_still = matches!(memory.earlier.get(server), Some(Ok(earlier)) if earlier.received == replica.received);
    !is_still || keeps_up(replica, writer, memory)
}

/// Whether no synchronous replica is connected to `writer`, or no waiting commit has ended since
/// the last round.
pub(super) fn is_stalled(own: &Inspection, writer: &ServerAddress, memory: &Memory) -> bool {
    let is_still = matches!(memory.earlier.get(writer), Some(Ok(earlier)) if earlier.confirmations == own.confirmations);
    own.waiting != Waiting::Off && (own.confirmers == 0 || own.commits_wait && is_still)
}

/// How long all synchronous replicas have been lost, if commits may go on without them. A round that
/// waits for a lost host sees the writer's stall seconds late, and that time must count too.
fn silence_of_ackers(situation: &Situation<'_>, memory: &mut Memory) -> Duration {
    let ackers = &situation.promotion().ackers;
    if ackers.is_empty() || ackers.iter().any(|acker| situation.answer(acker).is_some()) {
        memory.acker_answered_at = Some(situation.now);
    }
    let are_down = (ackers.iter()).all(|acker| situation.is(acker, |seen| seen.is_down));
    match memory.acker_answered_at {
        Some(at) if are_down && situation.domain.policy.min_copies < 2 => situation.now - at,
        _ => Duration::ZERO,
    }
}

/// Whether a standby has followed `writer` ever since it was seen to stream the writer's WAL. If
/// it streams no more, it has lost its access, and has not diverged. A diverged standby also
/// connects for a moment, so the connection alone proves nothing.
fn has_streamed(
    server: &ServerAddress,
    standby: &Inspection,
    (writer, own): (&ServerAddress, &Inspection),
    memory: &mut Memory,
    now: Instant,
) -> bool {
    let advances = matches!(memory.earlier.get(server), Some(Ok(earlier)) if earlier.receives_from(writer) && earlier.received != standby.received);
    let holds = standby.link_to(writer).is_some_and(|link| {
        link.is_receiving && (advances || standby.received == own.applied)
            || memory.has_held(server, Topic::Streamed)
    });
    if holds {
        memory.note(server, Topic::Streamed, now);
    }
    holds
}

impl<'a> Upkeep<'a> {
    /// `own` is the inspection of `writer`, which is writable.
    pub(super) fn new(
        situation: &'a Situation<'a>,
        memory: &'a mut Memory,
        writer: &'a ServerAddress,
        own: &'a Inspection,
    ) -> Self {
        let promotion = situation.promotion();
        let now = situation.now;
        let timeout = situation.timeout;
        let silence = silence_of_ackers(situation, memory);
        let stall = if is_stalled(own, writer, memory) {
            memory.note(writer, Topic::Stalled, now).max(silence)
        } else {
            Duration::ZERO
        };
        let mut overdue: BTreeSet<_> = promotion.ackers.iter().collect();
        overdue.retain(|acker| {
            let works = |replica: &Inspection| {
                is_well(replica, writer) && advances(acker, replica, writer, memory)
            };
            !situation.answer(acker).is_some_and(works)
                && memory.note(acker, Topic::Unwell, now) >= timeout
        });
        let has_never_streamed = |(server, replica): &(&ServerAddress, &Inspection)| {
            situation.is_pgsql()
                && replica.link_to(writer).is_some()
                && !has_streamed(server, replica, (writer, own), memory, now)
        };
        let never_streamed = situation
            .answers()
            .filter(has_never_streamed)
            .map(|(server, _)| server)
            .collect();
        Self {
            untried: takeover::untried(situation, memory, writer, own),
            needs_own_zone: zones::needs_own_zone(situation, memory, writer, own),
            situation,
            memory,
            promotion,
            writer,
            own,
            stall,
            overdue,
            never_streamed,
        }
    }

    /// The most urgent work.
    pub(super) fn work(&self) -> Option<Work> {
        if let Some(why) = self.danger().filter(|_| self.must_unprotect()) {
            let promotion = Promotion {
                protected: false,
                ..self.promotion.clone()
            };
            return Some(entry(Action::Unprotect, Reason::Upkeep, why, promotion).into());
        }
        if !self.own.is_prepared() {
            return self.end_waiting();
        }
        (self.end_waiting())
            .or_else(|| super::blockers::end(self.situation, self.memory, self.stall))
            .or_else(|| self.attach_ackers())
            .or_else(|| self.require())
            .or_else(|| self.free_commits())
            .or_else(|| self.protect().filter(|_| !self.memory.is_in_doubt))
            .or_else(|| self.take_over())
            .or_else(|| self.add())
            .or_else(|| {
                self.promotion
                    .ackers
                    .iter()
                    .find_map(|acker| self.remove(acker))
            })
            .or_else(|| self.attach_others())
            .or_else(|| self.quarantine_diverged())
            .or_else(|| self.try_password_file())
    }

    /// Whether commits would complete although the domain cannot become protected.
    pub(super) fn can_commit_unprotected(&self) -> bool {
        let confirms_unapplied = |acker| {
            self.situation.answer(acker).is_some_and(|replica| {
                let is_stuck = matches!(replica.backlog, Backlog::Stuck(_));
                is_stuck && replica.confirms && replica.receives_from(self.writer)
            })
        };
        self.own.waiting == Waiting::Off
            || self.promotion.ackers.iter().any(confirms_unapplied)
            || self.weakness().is_some() && self.well().next().is_some()
    }

    fn must_unprotect(&self) -> bool {
        // A writer that the nodes are losing should rather be replaced, and a replacement needs the
        // protection.
        let is_healthy = self.situation.is(self.writer, |one| one.is_healthy);
        let patience = self.situation.timeout * if is_healthy { 1 } else { 3 };
        self.promotion.protected
            && (self.weakness().is_some() || self.stall >= patience && !self.outlasts_stalls())
    }

    /// Whether the synchronous replicas stay listed, and the domain protected, while no replica
    /// confirms.
    fn outlasts_stalls(&self) -> bool {
        let situation = self.situation;
        situation.is_pgsql()
            && situation.domain.policy.min_copies > 1
            && (self.promotion.ackers.iter()).any(|acker| situation.objection(acker).is_none())
    }

    /// Why commits are unsafe, or do not complete.
    pub(super) fn danger(&self) -> Option<String> {
        let stall = || format!("no replica confirms the commits of {}", self.writer);
        self.weakness().or_else(|| self.is_stalled().then(stall))
    }

    /// A synchronous replica that does not answer, and so would prevent a failover and cannot be
    /// removed.
    pub(super) fn missing_acker(&self) -> Option<&'a ServerAddress> {
        self.overdue
            .iter()
            .copied()
            .find(|acker| self.situation.answer(acker).is_none())
    }

    /// Whether no replica has confirmed for the timeout.
    pub(super) fn is_stalled(&self) -> bool {
        self.stall >= self.situation.timeout
    }

    /// Why the writer may acknowledge a commit that no registered synchronous replica has.
    pub(super) fn weakness(&self) -> Option<String> {
        let writer = self.writer;
        let ackers = &self.promotion.ackers;
        if let Some(lack) = self.own.lacks.iter().find(|lack| lack.blocks()) {
            return Some(format!("{writer}: {}", lack.problem));
        }
        if let Some(defect) = self.defect_of_domain() {
            return Some(defect);
        }
        Some(match &self.own.waiting {
            Waiting::Off => format!("the commits of {writer} wait for no replica"),
            Waiting::Otherwise(clause) => format!("{writer}: {clause}"),
            Waiting::For(named) if named.is_subset(ackers) => return None,
            Waiting::For(named) => format!(
                "{} can confirm commits, but the cluster has not registered it as a synchronous replica",
                names(named.difference(ackers))
            ),
            Waiting::ForAny if self.own.confirmers > ackers.len() => {
                format!(
                    "{writer} has a semi-synchronous replica that the cluster has not registered"
                )
            }
            Waiting::ForAny => format!(
                "{} confirms commits, but the cluster has not registered it as a synchronous replica",
                self.unregistered_confirmers().next()?
            ),
        })
    }

    /// The semi-synchronous replicas that the Raft log does not list.
    fn unregistered_confirmers(&self) -> impl Iterator<Item = &'a ServerAddress> {
        let confirms =
            |replica: &Inspection| replica.confirms && replica.receives_from(self.writer);
        let others = self
            .others()
            .filter(move |(_, replica)| !self.situation.is_pgsql() && confirms(replica));
        others.map(|(server, _)| server)
    }

    /// The synchronous replicas that confirm and keep up.
    fn well(&self) -> impl Iterator<Item = (&'a ServerAddress, &'a Inspection)> {
        let answers = self
            .promotion
            .ackers
            .iter()
            .filter_map(|acker| Some((acker, self.situation.answer(acker)?)));
        answers.filter(|(acker, replica)| {
            is_well(replica, self.writer)
                && !self.overdue.contains(acker)
                && replica.gap(self.own) != Some(Gap::Skipped)
        })
    }

    /// The members that answer, and are neither the writer nor synchronous replicas.
    fn others(&self) -> impl Iterator<Item = (&'a ServerAddress, &'a Inspection)> {
        let is_other = |server: &ServerAddress| {
            server != self.writer && !self.promotion.ackers.contains(server)
        };
        self.situation
            .answers()
            .filter(move |(server, _)| is_other(server))
    }

    fn on_writer(&self, operation: Operation) -> (ServerAddress, Operation) {
        (self.writer.clone(), operation)
    }

    /// The operation that makes a read-only server a replica, if the server has nothing that the
    /// writer lacks. A replica that is already connecting is left alone, unless its settings may be
    /// outdated.
    fn attachment(&self, replica: &Inspection, confirms: bool) -> Option<Operation> {
        let is_linked = replica.link_to(self.writer).is_some_and(|link| {
            link.is_receiving
                || link.is_running && link.error.is_none() && !self.situation.is_pgsql()
        });
        let can_follow = replica.can_follow(self.own);
        // A synchronous replica with errant transactions resumes where it was cut off from this
        // same writer. On MySQL, it can also change to a new writer.
        let resumes = confirms
            && (replica.link_to(self.writer).is_some()
                || replica.can_follow_while_errant(self.own))
            && replica.gap(self.own).is_none()
            && replica.is_covered_by(self.own);
        let is_due = !replica.is_writable
            && !is_linked
            && (can_follow || resumes)
            && (confirms || replica.gap(self.own).is_none());
        is_due.then(|| Operation::Attach {
            source: self.writer.clone(),
            confirms,
            within: can_follow.then(|| self.own.history.clone()),
        })
    }

    /// With `min_copies` = 1, lets commits continue without a replica once the Raft log marks the
    /// domain as unprotected.
    fn end_waiting(&self) -> Option<Work> {
        let is_ours = matches!(self.own.waiting, Waiting::ForAny | Waiting::For(_));
        let is_due = !self.promotion.protected
            && self.situation.domain.policy.min_copies < 2
            && is_ours
            && (self.is_stalled() || self.promotion.ackers.is_empty());
        self.memory
            .at_once(is_due.then(|| self.on_writer(Operation::Require(None))))
    }

    /// Makes the writer wait for its synchronous replicas. A writer that has not been waiting
    /// starts only when a replica keeps up.
    fn require(&self) -> Option<Work> {
        let ackers = &self.promotion.ackers;
        let is_due = match &self.own.waiting {
            Waiting::ForAny => false,
            Waiting::For(named) => named != ackers,
            Waiting::Otherwise(_) => self.well().next().is_some(),
            Waiting::Off => self
                .well()
                .any(|(_, replica)| keeps_up(replica, self.writer, self.memory)),
        };
        self.memory
            .at_once(is_due.then(|| self.on_writer(Operation::Require(Some(ackers.clone())))))
    }

    /// Releases the commits that a replica fetched before it could confirm. The replica will never
    /// confirm them, and MariaDB logs no barrier behind two groups of such commits.
    fn free_commits(&self) -> Option<Work> {
        let is_due = !self.promotion.protected
            && self.own.waiting == Waiting::ForAny
            && self.own.commits_wait
            && self.stall >= TIME_TO_CONFIRM
            && self
                .well()
                .any(|(_, replica)| replica.received.contains(&self.own.applied));
        let again = [None, Some(self.promotion.ackers.clone())]
            .map(|ackers| self.on_writer(Operation::Require(ackers)));
        self.memory.in_turn(again, None).filter(|_| is_due)
    }

    /// Marks the domain as protected. After the barrier, a synchronous replica has every write that
    /// was acknowledged while the domain was unprotected.
    fn protect(&self) -> Option<Work> {
        if self.promotion.protected || self.weakness().is_some() || self.well().next().is_none() {
            return None;
        }
        if self.awaits_checks() {
            return None;
        }
        let ackers = &self.promotion.ackers;
        let summary = format!(
            "every commit of {} waits for one of {}",
            self.writer,
            names(ackers)
        );
        let promotion = Promotion {
            protected: true,
            ..self.promotion.clone()
        };
        let entry = entry(Action::Protect, Reason::Upkeep, summary, promotion);
        self.memory.in_turn(
            [self.on_writer(Operation::Barrier(ackers.clone()))],
            Some(entry),
        )
    }
}
