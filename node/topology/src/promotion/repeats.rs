//! Notices operations of upkeep that are repeated without effect. Such an operation raises the
//! alert `ineffective`, and is tried ever more seldom.
//!
//! Only an inspection proves an effect: a server accepts many a statement that does not help.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::time::{Duration, Instant};

use quorumsql_types::ServerAddress;

use super::{Inspection, Inspections, Operation, Situation, Waiting};
use crate::decide::{Alert, AlertKind};

/// An operation is ineffective after this many attempts, if they have taken this long.
const PATIENCE: (u32, Duration) = (2, Duration::from_secs(10));
/// An operation is ineffective after this many attempts, however fast they were.
const MAX_ATTEMPTS: u32 = 20;
/// Each takeover interrupts working replication. A single failure may be chance.
const MAX_TAKEOVERS: u32 = 2;

/// The shortest and the longest pause of an ineffective operation. The pause doubles each time.
const PAUSES: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(300));
/// The pause while commits wait for a replica.
const URGENT_PAUSE: Duration = Duration::from_secs(5);
/// The rules no longer want an operation that they have not repeated for this long after its pause.
const UNWANTED: Duration = Duration::from_secs(40);

/// The operations whose effect is outstanding: at most one of each kind for each server.
#[derive(Clone, Debug, Default)]
pub(super) struct Repeats {
    series: BTreeMap<ServerAddress, Vec<Series>>,
    /// The replicas that have the executor's settings from this leader.
    attached: BTreeSet<ServerAddress>,
}

/// The attempts of one operation.
#[derive(Clone, Debug)]
struct Series {
    operation: Operation,
    attempts: u32,
    first: Instant,
    last: Instant,
    error: Option<String>,
    is_paused: bool,
}

fn is_same_kind(one: &Operation, other: &Operation) -> bool {
    match (one, other) {
        (Operation::Slots(one), Operation::Slots(other)) => {
            discriminant(one) == discriminant(other)
        }
        _ => discriminant(one) == discriminant(other),
    }
}

/// Whether two operations differ at most in a position or the semi-sync flag.
fn is_repetition(one: &Operation, other: &Operation) -> bool {
    one == other
        || matches!(
            (one, other),
            (Operation::Attach { .. }, Operation::Attach { .. })
        )
}

impl Series {
    fn is_takeover(&self) -> bool {
        matches!(self.operation, Operation::TakeOver(_))
    }

    fn is_ineffective(&self) -> bool {
        let most = if self.is_takeover() {
            MAX_TAKEOVERS
        } else {
            MAX_ATTEMPTS
        };
        self.attempts >= most || self.attempts >= PATIENCE.0 && self.last - self.first >= PATIENCE.1
    }

    fn pause(&self, commits_wait: bool) -> Duration {
        match self.operation {
            _ if !self.is_ineffective() => Duration::ZERO,
            _ if commits_wait => URGENT_PAUSE,
            Operation::TakeOver(_) | Operation::Attach { .. } | Operation::Disconnect => {
                (self.last - self.first).clamp(PAUSES.0, PAUSES.1)
            }
            // The other operations interrupt no replication, and the protection may depend on them.
            _ => PAUSES.0,
        }
    }

    /// `earlier` is the inspection before `own`.
    fn has_effect(&self, own: &Inspection, earlier: Option<&Inspection>, is_pgsql: bool) -> bool {
        match &self.operation {
            Operation::TakeOver(source) => {
                // A delayed standby keeps its old connection, and so its old name, for a while.
                let hides_effect = !is_pgsql || own.replay_wait == Some(super::ReplayWait::Delay);
                own.receives_from(source) && (own.confirms || hides_effect && self.error.is_none())
            }
            Operation::Attach {
                source, confirms, ..
            } if own.receives_from(source) => own.confirms || !confirms,
            // A standby reads all of the archive before it connects.
            Operation::Attach { source, .. } => {
                own.link_to(source).is_some() && earlier.is_some_and(|it| it.applied != own.applied)
            }
            Operation::Require(None) => own.waiting == Waiting::Off,
            Operation::Require(Some(ackers)) => {
                own.waiting == Waiting::ForAny || own.waiting == Waiting::For(ackers.clone())
            }
            Operation::StopWrites => !own.is_writable,
            Operation::Revoke => own.is_revoked,
            Operation::Dismiss => !own.confirms,
            Operation::Disconnect => earlier.is_some_and(|it| own.confirmers < it.confirmers),
            Operation::Slots(change) => change.is_made(&own.slots),
            // These wait, have a cap of their own, or belong to a promotion.
            Operation::Await(_)
            | Operation::Barrier(_)
            | Operation::EndSessions(_)
            | Operation::DisconnectOthers(_)
            | Operation::StartApplier
            | Operation::Promote(_) => true,
        }
    }

    /// The fault and the first part of the remedy.
    fn describe(&self, own: &Inspection, is_pgsql: bool) -> (String, &'static str) {
        let operation = &self.operation;
        let connects = self.is_takeover() || matches!(operation, Operation::Attach { .. });
        let link = own.source.as_ref().filter(|_| connects);
        let error = self
            .error
            .as_ref()
            .or(link.and_then(|link| link.error.as_ref()));
        let cause = error.map_or(String::new(), |error| format!(": {error}"));
        let remedy = match (connects, is_pgsql) {
            (true, true) => {
                "fix what the standby's log names, such as the primary's pg_hba.conf or replication_options"
            }
            (true, false) => {
                "fix that error: the failover user must be able to replicate from this host, with replication_options"
            }
            (false, _) => {
                "see the server's log, and stop any other tool that changes its replication"
            }
        };
        (
            format!("\"{operation}\" was repeated without effect{cause}"),
            remedy,
        )
    }
}

impl Repeats {
    /// Records an attempt.
    pub(super) fn on_done(
        &mut self,
        server: &ServerAddress,
        operation: &Operation,
        result: &Result<(), String>,
        now: Instant,
    ) {
        if let (Operation::Attach { .. } | Operation::TakeOver(_), Ok(())) = (operation, result) {
            self.attached.insert(server.clone());
        }
        let all = self.series.entry(server.clone()).or_default();
        let earlier = all
            .extract_if(.., |one| is_same_kind(&one.operation, operation))
            .last();
        let earlier =
            earlier.filter(|one| one.attempts > 0 && is_repetition(&one.operation, operation));
        let (attempts, first) = earlier.map_or((0, now), |one| (one.attempts, one.first));
        all.push(Series {
            operation: operation.clone(),
            attempts: attempts.saturating_add(1),
            first,
            last: now,
            error: result.clone().err(),
            is_paused: false,
        });
    }

    /// Begins a round: forgets what has worked, and decides what pauses.
    pub(super) fn review(&mut self, situation: &Situation<'_>, earlier: &Inspections) {
        let writer = situation
            .state
            .writers()
            .next()
            .and_then(|it| situation.answer(it));
        let commits_wait =
            writer.is_some_and(|it| it.waiting != Waiting::Off && it.confirmers == 0);
        // A promotion never pauses, and has its own alerts.
        let is_upkeep = situation.promotion().step.is_none();
        self.attached.retain(|server| {
            situation.answer(server).is_some() && situation.exemption(server).is_none()
        });
        self.series.retain(|server, all| {
            // A restart may have mended the cause, and a blocker is reported as such.
            let Some(own) = situation
                .answer(server)
                .filter(|own| is_upkeep && own.hold.is_none())
            else {
                return false;
            };
            let earlier = earlier.get(server).and_then(|it| it.as_ref().ok());
            all.retain_mut(|one| {
                let rested = situation.now.duration_since(one.last);
                one.is_paused = rested < one.pause(commits_wait);
                rested < one.pause(false) + UNWANTED
                    && !one.has_effect(own, earlier, situation.is_pgsql())
            });
            !all.is_empty()
        });
    }

    /// Ends all pauses.
    pub(super) fn try_again(&mut self) {
        self.series
            .values_mut()
            .flatten()
            .for_each(|one| one.attempts = 0);
    }

    fn of(&self, server: &ServerAddress) -> impl Iterator<Item = &Series> {
        self.series.get(server).into_iter().flatten()
    }

    pub(super) fn is_paused(&self, server: &ServerAddress, operation: &Operation) -> bool {
        self.of(server)
            .any(|one| one.is_paused && is_repetition(&one.operation, operation))
    }

    /// Whether the replica has kept its own settings, because the executor's did not work.
    pub(super) fn is_put_back(&self, server: &ServerAddress) -> bool {
        self.of(server).any(Series::is_takeover)
    }

    /// Whether an operation on the server has shown no effect yet.
    pub(super) fn is_pending(&self, server: &ServerAddress) -> bool {
        self.series.contains_key(server)
    }

    pub(super) fn is_attached(&self, server: &ServerAddress) -> bool {
        self.attached.contains(server)
    }

    /// One alert for each server with an ineffective operation.
    pub(super) fn alerts(&self, situation: &Situation<'_>) -> Vec<Alert> {
        let alert = |(server, own): (&ServerAddress, &Inspection)| {
            let series = self.of(server).find(|one| one.is_ineffective())?;
            let (fault, remedy) = series.describe(own, situation.is_pgsql());
            let domain = situation.domain.id.in_sql();
            situation.exemption(server).is_none().then(|| Alert {
                kind: AlertKind::Ineffective,
                server: Some(server.clone()),
                text: format!("{server}: {fault}. To do: {remedy}; to try again at once: FAILOVER ACK {domain}"),
            })
        };
        situation.answers().filter_map(alert).collect()
    }
}
