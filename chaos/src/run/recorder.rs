//! The clock of a run, and the history that all its tasks write to.

use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use super::history::{History, timestamp};

pub(super) struct Recorder {
    start: Instant,
    history: Mutex<History>,
}

impl Recorder {
    pub(super) fn new() -> Self {
        Self {
            start: Instant::now(),
            history: Mutex::default(),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Read [`Self::now`] while this is held, and what is appended stays in the order of time.
    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    /// Prints and records a line of the timeline.
    pub(super) fn event(&self, text: String) {
        let mut history = self.history();
        let now = self.now();
        println!("{}  {text}", timestamp(now));
        history.events.push((now, text));
    }

    /// Records the error, if there is one.
    pub(super) fn failure(&self, outcome: anyhow::Result<()>) {
        if let Err(error) = outcome {
            self.event(format!("FAILED: {error:#}"));
            self.history().failures.push(format!("{error:#}"));
        }
    }
}
