//! Waits for a condition: [`wait_for`] blocks, and [`eventually`] is its async form.
//!
//! A check returns a `bool`, an `Option` or a `Result`. A wait that reaches its limit fails with
//! the name of the condition and with the last error of the check. Return the value that the check
//! has seen as that error; [`equal`] and [`contains`] do so.

use std::fmt::{Debug, Display};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};

/// The usual limit. Even on a busy machine, only a hang takes longer.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The time limit of a wait, and the pause between two checks.
///
/// A plain `Duration` is a limit with a pause that grows from 20 to 250 ms, because each check
/// costs the nodes processor time that they need to reach the condition.
#[derive(Clone, Copy, Debug)]
pub struct Polling {
    limit: Duration,
    fixed_pause: Option<Duration>,
}

impl Polling {
    /// Checks every `millis` milliseconds. With 0, the wait only yields between two checks.
    #[must_use]
    pub const fn every_ms(millis: u64, limit: Duration) -> Self {
        let fixed_pause = Some(Duration::from_millis(millis));
        Self { limit, fixed_pause }
    }

    /// The pause before the next check, or `None` if the limit has passed.
    fn next_pause(self, start: Instant) -> Option<Duration> {
        let waited = start.elapsed();
        let growing = (waited / 8).clamp(Duration::from_millis(20), Duration::from_millis(250));
        (waited < self.limit).then(|| self.fixed_pause.unwrap_or(growing))
    }

    fn failure(self, what: &str) -> String {
        format!("waited {} s for {what}", self.limit.as_secs())
    }
}

impl From<Duration> for Polling {
    fn from(limit: Duration) -> Self {
        let fixed_pause = None;
        Self { limit, fixed_pause }
    }
}

/// The result of one check.
pub trait Outcome {
    /// The value that ends the wait.
    type Value;

    /// Returns the value if the condition holds, and otherwise describes the state that was seen.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl Outcome for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).ok_or_else(|| "false".into())
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "nothing".into())
    }
}

impl<T, E: Display> Outcome for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| format!("{error:#}"))
    }
}

/// Passes if `found` equals `expected`.
pub fn equal<F: PartialEq<E> + Debug, E: Debug>(found: F, expected: E) -> Result<(), String> {
    let failure = || format!("{found:?} instead of {expected:?}");
    (found == expected).then_some(()).ok_or_else(failure)
}

/// Passes if `found` contains `part`.
pub fn contains(found: String, part: &str) -> Result<(), String> {
    found.contains(part).then_some(()).ok_or(found)
}

/// Repeats `check` until it passes, and returns its value.
///
/// # Panics
/// When the limit has passed.
#[track_caller]
pub fn wait_for<O: Outcome>(
    what: &str,
    polling: impl Into<Polling>,
    mut check: impl FnMut() -> O,
) -> O::Value {
    let polling: Polling = polling.into();
    let start = Instant::now();
    loop {
        match (check().into_result(), polling.next_pause(start)) {
            (Ok(value), _) => return value,
            (Err(_), Some(Duration::ZERO)) => thread::yield_now(),
            (Err(_), Some(pause)) => thread::sleep(pause),
            (Err(seen), None) => panic!("{}; last seen: {seen}", polling.failure(what)),
        }
    }
}

/// The async form of [`wait_for`].
///
/// # Panics
/// When the limit has passed.
pub async fn eventually<O: Outcome>(
    what: &str,
    polling: impl Into<Polling>,
    mut check: impl AsyncFnMut() -> O,
) -> O::Value {
    let polling: Polling = polling.into();
    let start = Instant::now();
    loop {
        let pause = match (check().await.into_result(), polling.next_pause(start)) {
            (Ok(value), _) => return value,
            (Err(_), Some(pause)) => pause,
            (Err(seen), None) => panic!("{}; last seen: {seen}", polling.failure(what)),
        };
        rest(pause).await;
    }
}

/// Like [`eventually`], for a run that reports a failure and goes on. A check that hangs for the
/// whole limit fails.
pub async fn try_eventually<T>(
    what: &str,
    polling: impl Into<Polling>,
    mut check: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let polling: Polling = polling.into();
    let start = Instant::now();
    loop {
        let outcome = tokio::time::timeout(polling.limit, check()).await;
        let outcome = outcome.unwrap_or_else(|_| Err(anyhow!("no answer")));
        match polling.next_pause(start) {
            Some(pause) if outcome.is_err() => rest(pause).await,
            _ => return outcome.with_context(|| polling.failure(what)),
        }
    }
}

async fn rest(pause: Duration) {
    // A sleep of no length would still wait for the timer's next millisecond.
    if pause.is_zero() {
        tokio::task::yield_now().await;
    } else {
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "waited 0 s for a two; last seen: 1 instead of 2")]
    fn a_failure_names_the_condition_and_the_last_value() {
        wait_for("a two", Duration::ZERO, || equal(1, 2));
    }
}
