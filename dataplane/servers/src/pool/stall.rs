//! A writer that answers probes but no writes. Workers only count; the counts are compared from time to time.

use std::fmt;
use std::time::{Duration, Instant};

use quorumsql_config::{HostgroupId, Protocol, ServerAddress};

/// A writer on which no write of this node has succeeded for a while, though some were tried. Displayed as the text of an alert.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteStall {
    /// The domain's protocol.
    pub protocol: Protocol,
    /// Its writer hostgroup.
    pub hostgroup: HostgroupId,
    /// The writer.
    pub address: ServerAddress,
    /// For how long.
    pub lasted: Duration,
    /// Why.
    pub cause: StallCause,
}

/// Why a writer does not write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StallCause {
    /// It is not known.
    Stalled,
    /// Writes fail with 1021, 1114 or 53100.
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
            StallCause::StorageFull => "its storage is full (free some space)",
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
pub(super) struct WriteCounts {
    pub(super) waiting: u64,
    pub(super) answered: u64,
    pub(super) full: u64,
}

/// What the counts of one server have shown since its last answer to a write.
#[derive(Debug, Default)]
pub(super) struct StallWatch {
    counts: WriteCounts,
    /// The first and the last sample with writes that waited or failed.
    span: Option<(Instant, Instant)>,
    pub(super) cause: Option<StallCause>,
    asked: Option<Instant>,
    /// One session whose write waits is to ask the server why.
    pub(super) wants_cause: bool,
}

impl StallWatch {
    /// Takes the counts of this moment; returns a stall that has lasted for `limit`. It ends with an answer, or when nobody has tried to
    /// write for as long.
    pub(super) fn sample(
        &mut self,
        counts: WriteCounts,
        now: Instant,
        limit: Duration,
    ) -> Option<(Duration, StallCause)> {
        let is_full = counts.full != self.counts.full;
        let is_tried = is_full || counts.waiting > 0;
        if counts.answered != self.counts.answered
            || self
                .span
                .is_none_or(|(_, last)| !is_tried && now - last > limit)
        {
            *self = Self::default();
        }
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
            // Early, so that the first alert has its cause.
            (self.asked, self.wants_cause) = (Some(now), true);
        }
        (lasted >= limit).then_some((lasted, self.cause.unwrap_or(StallCause::Stalled)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_takes_attempts_without_an_answer_for_the_whole_limit() {
        // A sample a second: a write is (w)aiting, was (a)nswered while another waits, found the disk (f)ull. The limit is 3 s.
        for (samples, expected) in [
            ("......", "......"),
            ("aaaaaa", "......"),
            ("wwwwwa", "...SS."),
            ("wwawww", ".....S"),
            ("f.....f", "......."),
            ("f.f.fa", "....F."),
            ("ww.w.....", "...SSSS.."),
        ] {
            let (mut watch, mut counts, mut now) = (
                StallWatch::default(),
                WriteCounts::default(),
                Instant::now(),
            );
            let seen = samples.chars().map(|sample| {
                counts.waiting = u64::from("wa".contains(sample));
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
