//! Detects a writer that answers health checks but no writes. Workers only count their writes, and
//! the counts are sampled periodically.

use std::fmt;
use std::time::{Duration, Instant};

use quorumsql_config::{HostgroupId, Protocol, ServerAddress};

/// A lone write that waits for no known cause gets this many times the limit. It is usually just a
/// long statement, but it may be the blocked write of an application's only connection.
const LONE_WRITE_FACTOR: u32 = 12;

/// A writer on which this node's writes have been waiting or failing for a while, with none
/// succeeding. `Display` gives the text of the alert.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteStall {
    /// The domain's protocol.
    pub protocol: Protocol,
    /// The domain's writer hostgroup.
    pub hostgroup: HostgroupId,
    /// The writer's address.
    pub address: ServerAddress,
    /// How long the stall has lasted.
    pub lasted: Duration,
    /// The cause, as far as it is known.
    pub cause: StallCause,
}

/// Why writes do not succeed on a writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StallCause {
    /// The cause is unknown.
    Stalled,
    /// Writes fail with 1021, 53100, or 1114 on an InnoDB table, or wait for disk space.
    StorageFull,
    /// Commits wait for a synchronous replica.
    AcksMissing,
}

impl StallCause {
    /// The name of the alert.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Stalled => "stalled",
            Self::StorageFull => "storage_full",
            Self::AcksMissing => "acks_missing",
        }
    }
}

impl fmt::Display for WriteStall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = match self.cause {
            StallCause::Stalled => {
                "none is answered (look for locks, long statements or a slow disk)"
            }
            StallCause::StorageFull => "writes report that its storage is full (free some space)",
            StallCause::AcksMissing => {
                "its commits wait for a synchronous replica (bring one back)"
            }
        };
        write!(
            f,
            "no write has succeeded on {} for {} s: {why}",
            self.address,
            self.lasted.as_secs()
        )
    }
}

/// The writes to one server, summed over the workers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteCounts {
    pub(crate) waiting: u64,
    pub(crate) answered: u64,
    pub(crate) full: u64,
}

/// The samples of one server since it last answered a write.
#[derive(Debug, Default)]
pub(crate) struct StallWatch {
    counts: WriteCounts,
    /// The last sample that showed an answered write.
    pub(crate) last_answer: Option<Instant>,
    /// The times of the first and the last sample in which writes waited or failed.
    span: Option<(Instant, Instant)>,
    /// The samples show more than one unanswered write, at once or in turn.
    has_several: bool,
    pub(crate) cause: Option<StallCause>,
    asked: Option<Instant>,
    /// One session with a waiting write should ask the server for the cause.
    pub(crate) wants_cause: bool,
    /// Since the last sample, a session has asked the server why a table is full.
    pub(crate) has_asked_about_table: bool,
    /// Since the last sample, the server has said that a full table is on its disk.
    pub(crate) has_full_table: bool,
}

impl StallWatch {
    /// Adds a sample, and returns the length and cause of a stall that has lasted for `limit`. A
    /// stall ends when a write is answered, or when no write has been tried for `limit`.
    pub(crate) fn sample(
        &mut self,
        counts: WriteCounts,
        now: Instant,
        limit: Duration,
    ) -> Option<(Duration, StallCause)> {
        self.has_asked_about_table = false;
        let is_full = std::mem::take(&mut self.has_full_table) || counts.full != self.counts.full;
        let is_tried = is_full || counts.waiting > 0;
        let is_answered = counts.answered != self.counts.answered;
        let last_answer = is_answered.then_some(now).or(self.last_answer);
        if is_answered
            || self
                .span
                .is_none_or(|(_, last)| !is_tried && now - last > limit)
        {
            *self = Self::default();
        }
        self.last_answer = last_answer;
        let is_retry = self.span.is_some() && counts.waiting > self.counts.waiting;
        self.has_several |= counts.waiting > 1 || is_retry;
        self.counts = counts;
        if is_tried {
            self.span = Some((self.span.map_or(now, |(first, _)| first), now));
        }
        let lasted = self.span.map(|(first, last)| last - first)?;
        if is_full {
            self.cause = Some(StallCause::StorageFull);
        } else if is_tried
            && self.cause.is_none()
            && lasted >= limit / 2
            && self.asked.is_none_or(|asked| now - asked >= limit)
        {
            // Ask at half of the limit, so that the first alert already has the cause.
            (self.asked, self.wants_cause) = (Some(now), true);
        }
        let is_lone = self.cause.is_none() && !self.has_several;
        let factor = if is_lone { LONE_WRITE_FACTOR } else { 1 };
        (lasted >= limit * factor).then_some((lasted, self.cause.unwrap_or(StallCause::Stalled)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_takes_attempts_without_an_answer_for_the_whole_limit() {
        // One sample a second: (1) write or two are (w)aiting, one was (a)nswered while another
        // waits, or found the disk (f)ull. The limit is 3 s.
        let lone = "1".repeat(37);
        let late = ".".repeat(36) + "S";
        for (samples, expected) in [
            ("......", "......"),
            ("aaaaaa", "......"),
            ("wwwwwa", "...SS."),
            ("wwawww", ".....S"),
            ("f.....f", "......."),
            ("f.f.fa", "....F."),
            ("ww.w.....", "...SSSS.."),
            ("11111w1a", ".....SS."),
            ("11.11", "...SS"),
            ("wa11111", "......."),
            (lone.as_str(), late.as_str()),
        ] {
            let mut watch = StallWatch::default();
            let mut counts = WriteCounts::default();
            let mut now = Instant::now();
            let seen = samples.chars().map(|sample| {
                counts.waiting = u64::from("1wa".contains(sample)) + u64::from(sample == 'w');
                counts.answered += u64::from(sample == 'a');
                counts.full += u64::from(sample == 'f');
                now += Duration::from_secs(1);
                let stall = watch.sample(counts, now, Duration::from_secs(3));
                stall.map_or('.', |(_, cause)| {
                    if cause == StallCause::StorageFull {
                        'F'
                    } else {
                        'S'
                    }
                })
            });
            assert_eq!(seen.collect::<String>(), expected, "{samples}");
        }
    }
}
