//! Decides from the times of short reads whether a server needs pipelines. Reads no clock.
//!
//! A read's *floor* is the shortest time of its digest, and the rest of its time is waiting: for the
//! pool, or for a core of the server. If most reads wait, a period of pipelining begins. The times
//! can mislead, as when a digest is slow for most of its values. So a period must show a gain over
//! the reads just before it. Otherwise it ends at once, and the next comes later. All times are in
//! microseconds.

use std::fmt;

/// The fewest reads and the least time on which a decision rests.
const MIN_READS: u64 = 256;
const MIN_WINDOW: u64 = 20_000;
/// Reads that take this long to fill a window are too rare to keep a server busy.
const MAX_WINDOW: u64 = 1_000_000;
/// A read has waited if it took twice its floor, and this much more than its floor. Waking an idle
/// core takes less.
const MIN_WAIT: u64 = 150;
/// The length of a period. Afterwards, reads run alone for a window, to show whether they still wait.
const PERIOD: u64 = 2_000_000;
/// The pause after a period without a gain. Each further one is four times as long, up to a limit.
const FIRST_PAUSE: u64 = 100_000;
const MAX_PAUSE: u64 = 60_000_000;

/// One worker's view of the short reads on one server.
#[derive(Debug, Default)]
pub(super) struct Load {
    window: Reads,
    period: Option<Period>,
    /// The latest pause; 0 if the last period had a gain.
    pause: u64,
    paused_until: u64,
}

/// The sums of the reads in a span of time.
#[derive(Clone, Copy, Debug, Default)]
struct Reads {
    began: u64,
    count: u64,
    /// The reads that have waited.
    delayed: u64,
    time: u64,
    floor: u64,
}

#[derive(Clone, Copy, Debug)]
struct Period {
    width: u32,
    /// The window that began the period.
    before: Service,
    /// The period's own reads.
    reads: Reads,
}

/// How well a server has served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Service {
    mean_time: u64,
    per_second: u64,
}

/// A decision, for the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Change {
    Begun(Service),
    NoGain { before: Service, with: Service },
}

impl Reads {
    fn since(began: u64) -> Self {
        Self {
            began,
            ..Self::default()
        }
    }

    #[inline]
    fn add(&mut self, time: u64, floor: u64) {
        self.count += 1;
        self.delayed += u64::from(time >= floor + floor.max(MIN_WAIT));
        self.time += time;
        self.floor += floor;
    }

    fn span(&self, now: u64) -> u64 {
        now.saturating_sub(self.began)
    }

    fn service(&self, now: u64) -> Service {
        Service {
            mean_time: self.time / self.count,
            per_second: self.count * 1_000_000 / self.span(now),
        }
    }

    /// The connections that these reads would keep busy if none waited (Little's law), and half as
    /// many again, because a usual read takes longer than its floor.
    fn width(&self, now: u64) -> u32 {
        u32::try_from((3 * self.floor).div_ceil(2 * self.span(now))).unwrap_or(u32::MAX)
    }
}

impl Service {
    /// Whether reads take a tenth less time, or a tenth more of them are served.
    fn is_better_than(self, other: Self) -> bool {
        10 * self.mean_time <= 9 * other.mean_time || 10 * self.per_second >= 11 * other.per_second
    }
}

impl Load {
    /// The number of pipelines from which reads follow each other, so that the server's cores stay
    /// in use. `None` if reads run alone.
    #[inline]
    pub(super) fn width(&self, now: u64) -> Option<u32> {
        let period = self.period.as_ref()?;
        (period.reads.span(now) < PERIOD).then_some(period.width)
    }

    /// Records a read that has taken `time`, from its wish for a connection to its answer.
    #[inline]
    pub(super) fn note(&mut self, now: u64, time: u64, floor: u64) -> Option<Change> {
        if self.period.is_some() && self.width(now).is_none() {
            *self = Self::default();
        }
        if self.window.count == 0 || self.window.span(now) > MAX_WINDOW {
            self.window = Reads::since(now);
        }
        self.window.add(time, floor);
        if let Some(period) = &mut self.period {
            period.reads.add(time, floor);
        }
        let is_full = self.window.count >= MIN_READS && self.window.span(now) >= MIN_WINDOW;
        if is_full { self.decide(now) } else { None }
    }

    #[cold]
    fn decide(&mut self, now: u64) -> Option<Change> {
        let window = std::mem::take(&mut self.window);
        let Some(period) = &mut self.period else {
            let do_most_wait = 4 * window.delayed >= 3 * window.count;
            if !do_most_wait || now < self.paused_until {
                return None;
            }
            let before = window.service(now);
            self.period = Some(Period {
                width: window.width(now),
                before,
                reads: Reads::since(now),
            });
            return Some(Change::Begun(before));
        };
        let before = period.before;
        let with = period.reads.service(now);
        if with.is_better_than(before) {
            period.width = window.width(now);
            return None;
        }
        self.period = None;
        self.pause = (4 * self.pause).clamp(FIRST_PAUSE, MAX_PAUSE);
        self.paused_until = now + self.pause;
        Some(Change::NoGain { before, with })
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} a second in {} µs", self.per_second, self.mean_time)
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Begun(before) => write!(f, "pipelining begins: short reads wait, {before}"),
            Self::NoGain { before, with } => {
                write!(f, "pipelining ends without a gain: {with}, after {before}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The gap between two reads, and the time of each.
    type Pace = (u64, u64);

    /// Plays 100 s of reads with this `floor`, and returns the percentage that was pipelined.
    fn share(floor: u64, alone: Pace, pipelined: Pace) -> u64 {
        let mut load = Load::default();
        let mut now = 1;
        let mut counts = [0, 0];
        while now < 100_000_000 {
            let is_pipelined = load.width(now).is_some();
            let (gap, time) = if is_pipelined { pipelined } else { alone };
            now += gap;
            load.note(now, time, floor);
            counts[usize::from(is_pipelined)] += 1;
        }
        100 * counts[1] / (counts[0] + counts[1])
    }

    #[test]
    fn reads_that_wait_are_pipelined_if_that_serves_them_better() {
        assert!(share(60, (200, 2000), (100, 2000)) >= 98, "more reads");
        assert!(share(60, (200, 2000), (200, 500)) >= 97, "shorter reads");
    }

    #[test]
    fn reads_that_do_not_wait_are_never_pipelined() {
        let better = (100, 1);
        assert_eq!(share(60, (200, 200), better), 0, "an idle core wakes");
        assert_eq!(share(1000, (200, 1900), better), 0, "a distant server");
        assert_eq!(share(60, (5000, 2000), better), 0, "few reads");
    }

    #[test]
    fn pipelining_without_a_gain_becomes_rare() {
        assert_eq!(share(60, (200, 400), (400, 800)), 0, "a loss");
        assert_eq!(share(60, (200, 400), (200, 400)), 0, "no change");
    }

    #[test]
    fn the_width_keeps_as_many_reads_running_as_the_server_has_managed() {
        let mut load = Load::default();
        // 50 reads in each millisecond, of which each needs one.
        let begun = (0..).find(|read| load.note(20 * read, 4000, 1000).is_some());
        let now = 20 * begun.unwrap();
        assert_eq!(load.width(now), Some(76));
        assert_eq!(load.width(now + PERIOD), None);
    }
}
