//! Early reads: a strong read runs on a replica while the writer's position is still being fetched,
//! which saves a round trip.
//!
//! The session reads nothing of the answer until [`Readers::confirm`] has proven that the replica
//! had the writer's position *before the read was sent*. A replica that has reached the position
//! only since then may have taken the read's snapshot too soon. The answer is then discarded, and
//! the read runs again in the ordinary way.
//!
//! The proof uses the machine's *epoch*. At the start of an epoch, the poller notes a position that
//! the machine has already reported, and within the epoch it publishes only samples which that
//! position contains. The read notes the epoch before it is sent. If the machine later has a sample
//! from after the read began, and the epoch is the same, that sample was on the machine all along.
//!
//! A discarded answer is wasted work, so reads run early only while a [`Forecast`] expects the
//! writer's position to stand still. A wrong forecast costs time, never correctness.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_positions::proof::Report;

use super::backlog::WriterSample;
use super::signals::{Hints, Signals};
use super::{ReaderChoice, Readers};
use crate::pool::snapshot::Snapshot;
use crate::pool::{ConnectionRequest, Dialect, MachineProgress, Pool, PooledConnection};

/// After a wrong forecast, this many samples must find the writer still before reads run early.
const PENALTY: u32 = 16;
/// The most samples that penalties add up to.
const MAX_DOUBT: u32 = 8 * PENALTY;

/// A read that is sent before its replica is known to be current enough.
#[derive(Debug)]
#[must_use = "the answer must not reach the client unconfirmed"]
pub struct EarlyRead {
    writer: HostgroupId,
    since: u64,
    machine: Arc<MachineProgress>,
    /// The machine's epoch before the read was sent.
    epoch: u64,
}

/// Predicts from past samples whether the next will find the writer's position unchanged.
#[derive(Debug)]
pub(super) struct Forecast {
    reports: Rc<[Report]>,
    /// The time of the first sample with the positions of `reports`.
    moved: u64,
    /// The number of samples that must yet find the writer still.
    doubt: u32,
    /// The last sample has found commits that no write through this node explains.
    has_foreign_writes: bool,
}

impl Default for Forecast {
    fn default() -> Self {
        Self {
            reports: Rc::new([]),
            moved: 0,
            doubt: PENALTY,
            has_foreign_writes: false,
        }
    }
}

impl Forecast {
    /// Learns from a sample, and from the hints that were taken at its start.
    pub(super) fn learn(&mut self, sample: &WriterSample, hints: Hints) {
        let [before, now] =
            [&self.reports, &sample.reports].map(|all| all.iter().map(|it| &it.position));
        let has_moved = before.ne(now);
        self.has_foreign_writes = has_moved && !hints.has_write;
        if self.has_foreign_writes || hints.has_discard {
            self.doubt = (self.doubt + PENALTY).min(MAX_DOUBT);
        } else if !has_moved {
            self.doubt = self.doubt.saturating_sub(1);
        }
        if has_moved {
            (self.reports, self.moved) = (Rc::clone(&sample.reports), sample.time);
        }
    }

    /// The time since which the writer is expected to have committed nothing, if there is one.
    pub(super) fn still_since(&self) -> Option<u64> {
        (self.doubt == 0).then_some(self.moved)
    }

    /// Whether the sample that begins with `hints` will probably find new commits.
    pub(super) fn expects_commits(&self, hints: Hints) -> bool {
        hints.has_write || self.has_foreign_writes
    }
}

impl Readers {
    /// Takes an idle connection for a read that would have to wait for the position of `writer`, if
    /// the connection's machine probably has that position already. Without an [`EarlyRead`], the
    /// connection needs no further proof.
    pub fn acquire_early<D: Dialect>(
        &self,
        pool: &Rc<Pool<D>>,
        config: &Snapshot,
        mut request: ConnectionRequest<'_, D>,
        writer: HostgroupId,
    ) -> Option<(PooledConnection<D>, Option<EarlyRead>)> {
        let domains = &self.domains;
        let still_since = domains.signal(D::PROTOCOL, writer, Signals::still_since)??;
        let choice = self.check_readers(D::PROTOCOL, request.hostgroup, still_since);
        if choice != ReaderChoice::Ready(still_since) {
            return None;
        }
        let since = std::mem::replace(&mut request.since, still_since);
        self.prefer_replicas(&mut request);
        let connection = pool.acquire_now(config, &request)?;
        if connection.has_applied(since) {
            return Some((connection, None));
        }
        // A reserved connection has its session's state, so no other can run the read again.
        let machine = (connection.machine().filter(|_| !connection.is_reserved()))
            .map(|machine| connection.row().progress.of(machine))
            .filter(|machine| !machine.is_late.load(Ordering::Relaxed));
        let Some(machine) = machine else {
            connection.release();
            return None;
        };
        let early = EarlyRead {
            writer,
            since,
            epoch: machine.epoch(),
            machine,
        };
        Some((connection, Some(early)))
    }

    /// Waits for the writer's position, and returns whether the answer of `early` may be relayed.
    pub async fn confirm(&self, protocol: Protocol, early: EarlyRead) -> bool {
        let machine = &early.machine;
        let domains = &self.domains;
        let is_awaited = || !machine.has(early.since) && !machine.is_late.load(Ordering::Relaxed);
        if !self.wait_while(protocol, early.writer, is_awaited).await {
            self.give_up_waiting(protocol, early.writer);
        }
        let is_confirmed = machine.had_in(early.epoch, early.since);
        if !is_confirmed {
            domains.signal(protocol, early.writer, Signals::note_discard);
        }
        is_confirmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commits_that_nobody_has_announced_stop_early_reads() {
        let mut forecast = Forecast::default();
        let mut time = 0;
        let mut learn = |lsn, has_write, has_discard| {
            time += 1;
            let reports = Rc::from([Report {
                position: Some(quorumsql_positions::Position::Lsn(lsn)),
                ..Report::default()
            }]);
            let hints = Hints {
                has_write,
                has_discard,
            };
            forecast.learn(&WriterSample { time, reports }, hints);
            forecast.still_since().map(|since| time - since)
        };
        for (lsn, has_write, has_discard) in [(1, true, false), (3, false, false), (5, true, true)]
        {
            assert_eq!(learn(lsn, has_write, has_discard), None);
            for _ in 1..PENALTY {
                assert_eq!(learn(lsn, false, false), None);
            }
            assert_eq!(learn(lsn, false, false), Some(PENALTY.into()));
            assert_eq!(learn(lsn + 1, true, false), Some(0));
        }
    }
}
