//! Recognises a writer whose storage hangs. Such a writer answers health checks from memory, while
//! no commit ends.
//!
//! Stalled writes prove nothing, because a lock or a slow replica stalls writes too. So only the
//! server's own evidence counts: a log waits for the disk, and its flush has not advanced. Any
//! advance restarts the clock, however slow the disk is.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use quorumsql_types::ServerAddress;

use super::{Inspection, Purpose, Situation, choice, loss};
use crate::decide::{Alert, AlertKind};
use crate::{Position, words};

/// How long a log must stay unflushed before the writer is replaced. Linux gives a SCSI or NVMe
/// command as long, and the freeze for a snapshot normally takes a few seconds.
const TIME_TO_REPLACE: Duration = Duration::from_secs(30);
/// How long a log must stay unflushed before the alert.
const TIME_TO_ALERT: Duration = Duration::from_secs(5);
/// How long a log must stay unflushed before a late switchover blames the disk. That is shorter
/// than a step's default timeout. The operator wants the writer moved anyway.
const TIME_TO_BLAME: Duration = Duration::from_secs(2);

words! {
    /// A log that a commit must flush.
    Log {
        Wal = "WAL",
        Redo = "redo log",
        Binary = "binary log",
    }
}

/// A writable server's evidence that one of its logs waits for the disk at this moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PendingFlush {
    /// The log that waits.
    pub log: Log,
    /// A number that changes when the flush advances, such as the flushed LSN. `None` if an advance
    /// would not show, so that a busy disk cannot be told from a hung one.
    pub progress: Option<u64>,
}

/// The writer's pending flushes, each with the time at which it was first seen.
#[derive(Clone, Debug, Default)]
pub(super) struct FlushWatch {
    applied: Option<Position>,
    pending: Vec<(PendingFlush, Instant)>,
    /// The time of the writer's last inspection. Only that inspection proves anything.
    observed_at: Option<Instant>,
}

impl FlushWatch {
    /// Takes the writer's inspection of this round. A round without an inspection stops no clock,
    /// because equal progress before and after that round shows that nothing was flushed.
    pub(super) fn observe(&mut self, situation: &Situation<'_>, writer: &ServerAddress) {
        let Some(own) = situation.answer(writer) else {
            return;
        };
        if self.applied.as_ref() != Some(&own.applied) {
            self.applied = Some(own.applied.clone());
            self.pending.clear();
        }
        let with_start = |flush: &PendingFlush| {
            let earlier = self.pending.iter().find(|(earlier, _)| earlier == flush);
            earlier.copied().unwrap_or((*flush, situation.now))
        };
        let measurable = own
            .pending_flushes
            .iter()
            .filter(|flush| flush.progress.is_some());
        self.pending = measurable.map(with_start).collect();
        self.observed_at = Some(situation.now);
    }

    /// Whether the writer's storage has hung long enough for a failover.
    pub(super) fn is_overdue(&self, situation: &Situation<'_>, writer: &ServerAddress) -> bool {
        situation.answer(writer).is_some() && self.stuck_log(TIME_TO_REPLACE).is_some()
    }

    /// Whether the old writer's storage explains why a switchover is late.
    pub(super) fn holds_up_switchover(&self) -> bool {
        self.stuck_log(TIME_TO_BLAME).is_some()
    }

    /// The alert `storage_hung`.
    pub(super) fn alert(&self, situation: &Situation<'_>, writer: &ServerAddress) -> Option<Alert> {
        if !situation.is(writer, |seen| seen.is_healthy) {
            return None;
        }
        let log = self.stuck_log(TIME_TO_ALERT)?;
        let fault = format!("{writer} does not flush its {log}, so no commit ends");
        let is_automatic = situation.is_automatic()
            && loss::is_failover_allowed(situation, writer)
            && situation.answer(writer).is_some();
        let text = match successor(situation).map(|target| switchover(situation, target)) {
            Some(command) if is_automatic => format!(
                "{fault}. It is replaced after {} s without a flush. To do: check its storage; to move the primary now, without a loss: {command}",
                TIME_TO_REPLACE.as_secs()
            ),
            Some(command) => format!(
                "{fault}. It is not replaced automatically now. To do: check its storage; to move the primary without a loss: {command}"
            ),
            None => format!(
                "{fault}, and no replica can take over. To do: repair its storage; FAILOVER PREPARE {} says what a switchover lacks",
                situation.domain.id.in_sql()
            ),
        };
        Some(Alert {
            kind: AlertKind::StorageHung,
            server: Some(writer.clone()),
            text,
        })
    }

    /// The first log whose flush has not advanced for `time`.
    fn stuck_log(&self, time: Duration) -> Option<Log> {
        let observed_at = self.observed_at?;
        let mut pending = self.pending.iter();
        let (flush, _) = pending.find(|(_, since)| observed_at.duration_since(*since) >= time)?;
        Some(flush.log)
    }
}

/// The sentence that the nodes' alert `stalled` gets in a managed domain. A hung disk does not
/// always show in the server's evidence, and then the operator must decide.
pub fn advice_for_stall(situation: &Situation<'_>) -> Option<String> {
    if !situation.state.is_managed(situation.domain) || situation.promotion().step.is_some() {
        return None;
    }
    let target = successor(situation)?;
    Some(format!(
        "end a session that holds a lock; if the storage hangs, move the primary without a loss: {}",
        switchover(situation, target)
    ))
}

/// Whether commits could be hanging on a stalled MySQL or MariaDB writer. Such a writer cannot
/// become read-only. A switchover that tried would have to go back, and the writer could then not
/// pass the barrier that restores the protection.
pub(super) fn may_hold_commits(situation: &Situation<'_>, writer: &Inspection) -> bool {
    let is_unseen = writer.missing_grant(Purpose::EndSessions).is_some();
    let mut logs = writer.pending_flushes.iter().map(|flush| flush.log);
    !situation.is_pgsql() && (is_unseen || logs.any(|log| log == Log::Binary))
}

/// The synchronous replica to suggest as the next writer, if a failover would be accepted.
fn successor<'a>(situation: &Situation<'a>) -> Option<&'a ServerAddress> {
    let mut ackers = choice::witnesses(situation).ok()?;
    ackers
        .retain(|(acker, own)| situation.objection(acker).is_none() && choice::flaw(own).is_none());
    let best = ackers.into_iter().min_by_key(|(acker, own)| {
        (
            Reverse(own.received.progress()),
            choice::rank(situation, acker, own, false),
        )
    });
    best.map(|(acker, _)| acker)
        .filter(|_| loss::has_successor(situation))
}

fn switchover(situation: &Situation<'_>, target: &ServerAddress) -> String {
    let domain = situation.domain.id.in_sql();
    format!("FAILOVER SWITCHOVER {domain} TO '{target}'")
}
