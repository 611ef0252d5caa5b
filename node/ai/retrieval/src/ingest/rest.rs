//! The pause after work that reads a whole table, which bounds that work's share of the server's
//! time.

use std::time::Duration;

use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Rest {
    pub(super) length: Duration,
    since: Option<Instant>,
}

impl Rest {
    /// Begins now, and lasts `factor` times as long as the work that began at `began`.
    pub(super) fn after_work_since(began: Instant, factor: u32) -> Self {
        Self {
            length: began.elapsed() * factor,
            since: Some(Instant::now()),
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.since.is_none_or(|at| at.elapsed() >= self.length)
    }
}
