//! The executor's memory between rounds. The memory paces the work, and lets `doubt` and
//! `watermark` compare rounds. The proof rests on the Raft log alone, so a new leader starts
//! without the memory.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorumsql_types::ServerAddress;

use super::{Entry, Inspections, Operation, Situation, Step, Work};

/// The pause before a failed operation is tried again.
const RETRY: Duration = Duration::from_millis(500);
/// The time that a replica gets to resume after some blocking sessions were ended.
const TIME_TO_RESUME: Duration = Duration::from_millis(250);
/// The pause before repeating an operation that disturbs a replica and has not helped.
const LONG_COOLDOWN: Duration = Duration::from_secs(30);

/// The executor's memory of one domain.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    /// The cluster that the rest is about. Positions mean nothing after a cutover.
    identity: Option<String>,
    /// The step, its target, and when this leader first saw them.
    step: Option<(Option<Step>, Option<ServerAddress>, Instant)>,
    /// When this leader first saw the present promotion in step `revoke` or `promote`.
    promoting_since: Option<Instant>,
    pub(super) ended: super::blockers::Ended,
    /// When sessions were last ended.
    pub(super) ended_at: Option<Instant>,
    pub(super) watermark: Option<super::watermark::Watermark>,
    /// The conditions noted in this round; `previous` has those of the last. A condition ends when
    /// a round does not note it.
    current: BTreeMap<(ServerAddress, Topic), Instant>,
    previous: BTreeMap<(ServerAddress, Topic), Instant>,
    /// Operations that must not be repeated before the given time.
    cooldowns: Vec<(ServerAddress, Operation, Instant)>,
    /// Slot changes are paced separately from other operations.
    pub(super) slot_attempts: super::slots::Attempts,
    pub(super) repeats: super::repeats::Repeats,
    pub(super) faults: super::diagnosis::Tracker,
    /// Why the last operation on a server failed.
    pub(super) failures: BTreeMap<ServerAddress, String>,
    /// The inspections of the last round.
    pub(super) earlier: Inspections,
    /// The last round of upkeep in which a synchronous replica answered, or none was listed.
    pub(super) acker_answered_at: Option<Instant>,
    pub(super) last_primary: Option<super::errant::LastPrimary>,
    pub(super) confirmations: super::doubt::Confirmations,
    /// The domain must not become protected in this round.
    pub(super) is_in_doubt: bool,
    /// The present step has made its one attempt of `bystanders::cut_off`.
    pub(super) has_cut_off_bystanders: bool,
    pub(super) backlogs: super::rehearsal::Backlogs,
    pub(super) flushes: super::storage::FlushWatch,
    /// The statements that were last seen running while the present drain waited, as a clause.
    pub(super) slow_drain: Option<String>,
}

/// A condition of a server whose duration matters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Topic {
    /// No replica confirms the writer's commits.
    Stalled,
    /// A synchronous replica does not keep receiving.
    Unwell,
    /// A standby has streamed the writer's WAL.
    Streamed,
    /// A replica tries to reach its source.
    Reconnecting,
    /// The nodes reach the server, but the executor does not.
    Uninspected,
    /// A synchronous replica's replay is paused or blocked.
    Held,
    /// A slot, or a setting for slots, differs from the wanted state.
    Slot,
    /// The writer does not serve a majority of the nodes.
    Absent,
    /// The executor reaches a restarted writer before the nodes do.
    Back,
    /// The nodes are losing the writer, and no synchronous replica confirms its commits.
    CutOff,
    /// No replica outside the writer's zone confirms commits, or is about to.
    Alone,
    /// The writer's disk is full.
    Full,
    /// The target is writable, and not yet opened.
    Writable,
}

impl Memory {
    /// Starts a round.
    pub(super) fn begin(&mut self, situation: &Situation<'_>) {
        let promotion = situation.promotion();
        let now = situation.now;
        let is_same =
            |(step, target, _): &(_, _, _)| (step, target) == (&promotion.step, &promotion.target);
        if self.identity != situation.state.identity {
            *self = Self::default();
        }
        if !self.step.as_ref().is_some_and(is_same) {
            let before = std::mem::take(self);
            self.step = Some((promotion.step, promotion.target.clone(), now));
            self.identity.clone_from(&situation.state.identity);
            self.confirmations = before.confirmations;
            self.last_primary = before.last_primary;
            self.watermark = before.watermark;
            // The clock starts after the drain, so that a long drain does not use up the time that
            // blocking sessions get.
            if matches!(promotion.step, Some(Step::Revoke | Step::Promote)) {
                self.promoting_since = before.promoting_since.or(Some(now));
                self.ended = before.ended;
            }
        }
        let is_stalled = |(_, topic): &(_, Topic)| *topic == Topic::Stalled;
        if promotion.step.is_none() && !self.current.keys().any(is_stalled) {
            self.ended.clear();
        }
        self.repeats.review(situation, &self.earlier);
        self.previous = std::mem::take(&mut self.current);
        // The cooldown of an attachment ends early if the server was away, and so may have
        // restarted, or if the attachment has worked.
        self.cooldowns.retain(|(server, operation, until)| {
            let own = situation.answer(server);
            let is_over = match operation {
                Operation::Attach {
                    source,
                    confirms: false,
                    ..
                } => own.is_none_or(|own| own.receives_from(source)),
                _ => false,
            };
            *until > now && !is_over
        });
    }

    /// Ends the pauses of ineffective operations, whose cause an operator may have mended.
    pub fn try_again(&mut self) {
        self.repeats.try_again();
        self.cooldowns
            .retain(|(_, operation, _)| !matches!(operation, Operation::Attach { .. }));
    }

    /// Records the result of an operation, and returns whether the result differs from the server's
    /// previous result.
    pub fn on_done(
        &mut self,
        server: &ServerAddress,
        operation: &Operation,
        result: &Result<(), String>,
        timeout: Duration,
        now: Instant,
    ) -> bool {
        self.repeats.on_done(server, operation, result, now);
        if let Operation::Slots(change) = operation {
            return (self.slot_attempts).on_done(server, change, result.is_err(), now);
        }
        let rest = match (operation, result) {
            (_, Err(_)) => RETRY,
            (Operation::EndSessions(_), Ok(())) => TIME_TO_RESUME,
            (Operation::Barrier(_) | Operation::Await(_), Ok(())) => Duration::ZERO,
            (
                Operation::Disconnect
                | Operation::StartApplier
                | Operation::Attach {
                    confirms: false, ..
                },
                Ok(()),
            ) => LONG_COOLDOWN,
            (_, Ok(())) => timeout,
        };
        if let (Operation::Barrier(_), Ok(())) = (operation, result) {
            self.current.remove(&(server.clone(), Topic::Stalled));
        }
        if let Operation::EndSessions(ids) = operation {
            self.ended.entry(server.clone()).or_default().extend(ids);
            self.ended_at = Some(now);
            self.current.remove(&(server.clone(), Topic::Unwell));
        }
        // A later operation may undo an earlier one, which is then due again.
        let undoes = result.is_ok() && !rest.is_zero();
        self.cooldowns.retain(|(other, earlier, _)| {
            other != server || !undoes || *earlier == Operation::Disconnect
        });
        self.cooldowns
            .push((server.clone(), operation.clone(), now + rest));
        let before = match result {
            Ok(()) => self.failures.remove(server),
            Err(error) => self.failures.insert(
                server.clone(),
                format!("{operation} failed on {server}: {error}"),
            ),
        };
        before.as_ref() != self.failures.get(server)
    }

    /// How long the present step has lasted.
    pub(super) fn age(&self, now: Instant) -> Duration {
        (self.step.as_ref()).map_or(Duration::ZERO, |(.., since)| now.duration_since(*since))
    }

    /// How long the steps `revoke` and `promote` have lasted together.
    pub(super) fn outage(&self, now: Instant) -> Duration {
        (self.promoting_since).map_or(Duration::ZERO, |since| now.duration_since(since))
    }

    /// Notes that the condition holds now, and returns how long it has held.
    pub(super) fn note(&mut self, server: &ServerAddress, topic: Topic, now: Instant) -> Duration {
        let since = (self.current.entry((server.clone(), topic)))
            .or_insert_with_key(|key| self.previous.remove(key).unwrap_or(now));
        now.duration_since(*since)
    }

    /// Whether the last round has noted the condition, and this round not yet.
    pub(super) fn has_held(&self, server: &ServerAddress, topic: Topic) -> bool {
        self.previous.contains_key(&(server.clone(), topic))
    }

    pub(super) fn is_cooling_down(&self, (server, operation): &(ServerAddress, Operation)) -> bool {
        let is_alike = |earlier: &Operation| match (earlier, operation) {
            (
                Operation::Attach {
                    source: a,
                    confirms: b,
                    ..
                },
                Operation::Attach {
                    source, confirms, ..
                },
            ) => (a, b) == (source, confirms),
            (Operation::Await(_), Operation::Await(_))
            | (Operation::EndSessions(_), Operation::EndSessions(_)) => true,
            _ => earlier == operation,
        };
        self.repeats.is_paused(server, operation)
            || (self.cooldowns.iter())
                .any(|(other, earlier, _)| other == server && is_alike(earlier))
    }

    /// Whether the server's last operation succeeded, and this one is not paused for its repeats.
    fn has_worked(&self, (server, operation): &(ServerAddress, Operation)) -> bool {
        !self.failures.contains_key(server) && !self.repeats.is_paused(server, operation)
    }

    /// The work that runs the operations in order and then commits the entry; `None` if any
    /// operation is cooling down.
    ///
    /// An operation that has worked never holds up an entry. A round can be dropped between the
    /// two, and the operation may have stopped all writes.
    pub(super) fn in_turn(
        &self,
        operations: impl IntoIterator<Item = (ServerAddress, Operation)>,
        entry: Option<Entry>,
    ) -> Option<Work> {
        let stages: Vec<_> = operations.into_iter().map(|one| vec![one]).collect();
        let is_due = (stages.iter().flatten())
            .all(|one| !self.is_cooling_down(one) || (entry.is_some() && self.has_worked(one)));
        is_due.then_some(Work {
            stages,
            entry,
            ..Work::default()
        })
    }

    /// The work that runs the operations concurrently, except operations that are cooling down.
    pub(super) fn at_once(
        &self,
        operations: impl IntoIterator<Item = (ServerAddress, Operation)>,
    ) -> Option<Work> {
        let stage: Vec<_> = operations
            .into_iter()
            .filter(|one| !self.is_cooling_down(one))
            .collect();
        (!stage.is_empty()).then(|| Work {
            stages: vec![stage],
            ..Work::default()
        })
    }
}
