//! The state machine of a circuit breaker, advanced at the end of each measurement window. Pure;
//! times are in microseconds.

use std::time::Duration;

use quorumsql_config::workload::Breaker;

/// The number of consecutive calm windows after which a half-open breaker closes.
const TRIAL_WINDOWS: u32 = 5;
/// Each failed step down doubles the calm windows needed for the next one, at most this many times.
const MAX_DOUBLINGS: u32 = 3;
/// The floor for a limit derived from `p99_factor`. Below it, a p99 is mostly scheduler noise.
const LEAST_RELATIVE_LIMIT: Duration = Duration::from_millis(5);

/// The measurements of one window. `None` means no data, which never counts as over a limit.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Reading {
    /// The number of OLTP statements that finished.
    pub samples: u64,
    /// The 99th percentile of their latency.
    pub p99: Option<Duration>,
    /// The usual p99: the median over recent healthy windows.
    pub baseline: Option<Duration>,
    /// The 99th percentile of the time spent waiting for admission and for connections.
    pub queue_p99: Option<Duration>,
    /// The fraction of the statements that failed.
    pub error_rate: Option<f64>,
    /// The replication lag of the replica that is furthest behind.
    pub lag: Option<Duration>,
}

/// How far a breaker is open.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Position {
    /// Nothing is shed.
    #[default]
    Closed,
    /// Sheds as level 1 does, but lets a fraction of the refused statements run as a trial.
    HalfOpen,
    /// Sheds at this level, from 1 to 3.
    Open(u8),
}

/// The cause of a breaker's transition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Trigger {
    /// OLTP latency exceeded `p99_limit_ms`, or `p99_factor` times the baseline.
    P99,
    /// OLTP waits exceeded `queue_limit_ms`.
    Queue,
    /// Replication lag exceeded `lag_limit_ms`.
    Lag,
    /// The OLTP error rate exceeded `error_rate_limit`.
    Errors,
    /// All measurements are back below their limits.
    Recovered,
    /// A LOAD removed or deactivated the breaker's row.
    Removed,
}

/// The state that a breaker keeps between windows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct State {
    pub(super) position: Position,
    /// The numbers of consecutive bad and calm windows.
    bad: u32,
    calm: u32,
    moved_at: u64,
    /// The last transition was a step down, which a single bad window reverts.
    is_on_trial: bool,
    failed_trials: u32,
}

/// The health of OLTP traffic in one window.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// A measurement exceeds its limit.
    Bad(Trigger, String),
    /// A measurement is between `close_ratio` times its limit and the limit.
    Tense,
    Calm,
}

impl Position {
    /// `closed`, `half_open` or `open`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::HalfOpen => "half_open",
            Self::Open(_) => "open",
        }
    }

    /// The shedding level, from 0 to 3.
    #[must_use]
    pub const fn level(self) -> u8 {
        match self {
            Self::Closed => 0,
            Self::HalfOpen => 1,
            Self::Open(level) => level,
        }
    }
}

impl Trigger {
    /// The name used in tables and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::P99 => "p99",
            Self::Queue => "queue",
            Self::Lag => "lag",
            Self::Errors => "errors",
            Self::Recovered => "recovered",
            Self::Removed => "removed",
        }
    }
}

impl Reading {
    /// Whether the window has no measurement at all.
    #[must_use]
    pub fn is_blind(&self) -> bool {
        self.p99.is_none() && self.queue_p99.is_none() && self.lag.is_none()
    }
}

pub(super) fn judge(row: &Breaker, reading: &Reading) -> Verdict {
    let millis = |time: Duration| time.as_secs_f64() * 1000.0;
    let p99_limit = match reading.baseline {
        Some(baseline) if row.p99_limit.is_zero() && row.p99_factor > 0.0 => {
            baseline.mul_f64(row.p99_factor).max(LEAST_RELATIVE_LIMIT)
        }
        _ => row.p99_limit,
    };
    let times = [
        (Trigger::Lag, "replica lag", reading.lag, row.lag_limit),
        (Trigger::P99, "OLTP p99", reading.p99, p99_limit),
        (
            Trigger::Queue,
            "OLTP queue p99",
            reading.queue_p99,
            row.queue_limit,
        ),
    ];
    let times = times.map(|(trigger, name, value, limit)| {
        (trigger, name, value.map(millis), millis(limit), "ms")
    });
    let rate = reading.error_rate.map(|rate| rate * 100.0);
    let limit = row.error_rate_limit * 100.0;
    let errors = (Trigger::Errors, "OLTP errors", rate, limit, "%");
    let mut verdict = Verdict::Calm;
    for (trigger, name, value, limit, unit) in times.into_iter().chain([errors]) {
        let Some(value) = value.filter(|_| limit > 0.0) else {
            continue;
        };
        if value > limit {
            let value = value.ceil();
            let limit = limit.floor();
            return Verdict::Bad(trigger, format!("{name} {value}{unit} > {limit}{unit}"));
        }
        if value > limit * row.close_ratio {
            verdict = Verdict::Tense;
        }
    }
    verdict
}

/// Returns the breaker's state after a window that ended at `now`.
pub(super) fn decide(row: &Breaker, state: State, verdict: &Verdict, now: u64) -> State {
    let (bad, calm) = match verdict {
        Verdict::Bad(..) => (state.bad.saturating_add(1), 0),
        Verdict::Tense => (0, 0),
        Verdict::Calm => (0, state.calm.saturating_add(1)),
    };
    let has_waited = u128::from(now.saturating_sub(state.moved_at)) >= row.step.as_micros();
    let may_rise = bad > 0 && (state.is_on_trial || has_waited);
    let may_fall = calm >= row.close_windows << state.failed_trials;
    let position = match state.position {
        Position::Closed if bad >= row.open_windows => Position::Open(1),
        Position::HalfOpen if bad > 0 => Position::Open(1),
        Position::HalfOpen if calm >= TRIAL_WINDOWS => Position::Closed,
        Position::Open(level) if level > row.max_level => Position::Open(row.max_level),
        Position::Open(level) if may_rise && level < row.max_level => Position::Open(level + 1),
        Position::Open(1) if may_fall => Position::HalfOpen,
        Position::Open(level) if may_fall => Position::Open(level - 1),
        same => same,
    };
    if position == state.position {
        return State { bad, calm, ..state };
    }
    let has_failed = state.is_on_trial && position > state.position;
    State {
        position,
        bad: 0,
        calm: 0,
        moved_at: now,
        is_on_trial: position < state.position && position != Position::Closed,
        failed_trials: match position {
            Position::Closed => 0,
            _ => (state.failed_trials + u32::from(has_failed)).min(MAX_DOUBLINGS),
        },
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_config::workload::Class;
    use quorumsql_types::HostgroupId;

    use super::*;

    fn row() -> Breaker {
        Breaker {
            id: "b".into(),
            protected: vec![HostgroupId(10)],
            classes: vec![Class::Vector],
            p99_limit: Duration::from_millis(20),
            p99_factor: 3.0,
            lag_limit: Duration::from_secs(5),
            queue_limit: Duration::from_millis(100),
            error_rate_limit: 0.0,
            window: Duration::from_secs(1),
            min_samples: 50,
            open_windows: 2,
            close_windows: 2,
            close_ratio: 0.8,
            step: Duration::from_secs(2),
            max_level: 3,
            half_open_pct: 10,
        }
    }

    /// Each character is a window of one second: `X` is bad, `~` tense and `.` calm. The expected
    /// string has the level after each window, or `h` for half open.
    #[test]
    fn windows_move_the_breaker() {
        for (case, max_level, windows, expected) in [
            ("single bad windows", 3, "X.X~X.", "000000"),
            ("a level for each step", 3, "XXXXXXXX", "01122333"),
            ("max_level", 2, "XXXXXXXX", "01122222"),
            ("recovery", 3, "XXXXXX............", "01122332211hhhhh00"),
            ("tense windows hold it", 3, "XX.~.~.~", "01111111"),
            ("a bad trial reopens at once", 3, "XX..X", "011h1"),
            (
                "and the next comes later",
                3,
                "XX..X....X........",
                "011h1111h11111111h",
            ),
            ("a step down is undone at once", 3, "XXXX..X", "0112212"),
            (
                "closing forgets failures",
                1,
                "XX..X.........XX..",
                "011h1111hhhhh0011h",
            ),
        ] {
            let row = Breaker { max_level, ..row() };
            let mut state = State::default();
            let window = |(sign, second): (char, u64)| {
                let verdict = match sign {
                    'X' => Verdict::Bad(Trigger::P99, String::new()),
                    '~' => Verdict::Tense,
                    _ => Verdict::Calm,
                };
                state = decide(&row, state, &verdict, second * 1_000_000);
                match state.position {
                    Position::HalfOpen => 'h',
                    other => char::from(b'0' + other.level()),
                }
            };
            let found: String = windows.chars().zip(1..).map(window).collect();
            assert_eq!(found, expected, "{case}");
        }
    }

    #[test]
    fn inputs_are_held_against_their_limits() {
        let ms = |millis| Some(Duration::from_millis(millis));
        let bad = |trigger, text: &str| Verdict::Bad(trigger, text.into());
        let relative = Breaker {
            p99_limit: Duration::ZERO,
            ..row()
        };
        let with_errors = Breaker {
            error_rate_limit: 0.25,
            ..row()
        };
        let none = Reading::default();
        let p99 = |p99, baseline| Reading {
            p99: ms(p99),
            baseline,
            ..none
        };
        let failing = Reading {
            error_rate: Some(0.5),
            ..none
        };
        for (row, reading, expected) in [
            (row(), none, Verdict::Calm),
            (row(), p99(16, None), Verdict::Calm),
            (row(), p99(20, None), Verdict::Tense),
            (
                row(),
                p99(48, ms(40)),
                bad(Trigger::P99, "OLTP p99 48ms > 20ms"),
            ),
            (relative.clone(), p99(900, None), Verdict::Calm),
            (relative.clone(), p99(4, ms(1)), Verdict::Calm),
            (
                relative,
                p99(900, ms(250)),
                bad(Trigger::P99, "OLTP p99 900ms > 750ms"),
            ),
            (
                row(),
                Reading {
                    lag: ms(6000),
                    ..none
                },
                bad(Trigger::Lag, "replica lag 6000ms > 5000ms"),
            ),
            (
                row(),
                Reading {
                    queue_p99: ms(250),
                    ..none
                },
                bad(Trigger::Queue, "OLTP queue p99 250ms > 100ms"),
            ),
            (row(), failing, Verdict::Calm),
            (
                with_errors,
                failing,
                bad(Trigger::Errors, "OLTP errors 50% > 25%"),
            ),
        ] {
            assert_eq!(judge(&row, &reading), expected, "{reading:?}");
        }
    }
}
