//! Carries out the cluster's order to rebuild the server.
//!
//! ```text
//! checks and trial ─► stop ─► set aside ─► copy ─► start ─► the copy streams ─► delete the old data
//! ```
//!
//! The `journal` and a new answer of a quorum decide each of the `tasks`. A `worker` handles the
//! files. The cluster's rules are in [`quorumsql_topology::promotion::rebuild`].

mod automatic;
mod errant;
mod journal;
mod start;
mod tasks;
mod worker;

use std::time::{Duration, Instant};

use quorumsql_proto::admin::{RebuildOrder, RebuildReport};
use quorumsql_topology::promotion::rebuild::Event;

pub(super) use self::automatic::Automatic;
pub(super) use self::journal::Journal;
use self::journal::Task;
use self::start::Watch;
use super::host::Host;
use super::{RetryTimer, Service, set_status};

/// The time after which unchanged progress is reported again, for a new leader.
const REPORT_AGE: Duration = Duration::from_secs(15);

/// The attempts at one order with one source. Nothing here needs to outlast the process.
#[derive(Default)]
pub(super) struct Attempts {
    /// The order's id, repeats and source.
    key: (u64, u32, String),
    backoff: RetryTimer,
    /// The end of a pause that is longer than that of `backoff`.
    resumes_at: Option<Instant>,
    failed_copies: u32,
    /// The error of the last failed copy.
    last_failure: String,
    /// The last copy was larger than expected.
    has_filled_disk: bool,
    watch: Watch,
    progress: String,
    has_stopped: bool,
    reported: Option<Instant>,
}

impl Attempts {
    fn is_paused(&self, now: Instant) -> bool {
        self.backoff.is_waiting(now) || self.resumes_at.is_some_and(|end| now < end)
    }

    fn count_failed_copy(&mut self, error: &anyhow::Error) {
        self.failed_copies += 1;
        self.last_failure = format!("{error:#}");
    }
}

/// The part of the service that may change the server now.
#[derive(Clone, Copy)]
pub(super) enum Custody {
    /// A rebuild has stopped the server or replaced its data.
    Rebuild,
    Rejoin,
}

impl Service<'_> {
    /// Does the work that is due for a rebuild.
    pub(super) async fn tend_rebuild(&mut self) -> anyhow::Result<Custody> {
        loop {
            let journal = Journal::load(&self.state)?;
            let order = self.cluster.order();
            let task = self
                .cluster
                .standing()
                .and_then(|_| journal.task(order.as_ref()));
            let is_busy =
                journal.phase.is_incomplete() || journal.phase.is_new() || task == Some(Task::Stop);
            let custody = if is_busy {
                Custody::Rebuild
            } else {
                Custody::Rejoin
            };
            let Some(task) = task.filter(|_| !self.is_terminated) else {
                return Ok(custody);
            };
            let order = order.unwrap_or_default();
            let key = (order.id, order.repeats, order.source.clone());
            if self.attempts.key != key {
                self.attempts = Attempts {
                    key,
                    ..Attempts::default()
                };
            }
            if !self.attempts.is_paused(Instant::now()) {
                match self.perform(task, &order, journal).await {
                    Ok(()) if matches!(task, Task::Wait | Task::Start | Task::Keep) => {}
                    Ok(()) => continue,
                    Err(error) => {
                        self.attempts.backoff.count(Instant::now());
                        self.tell(format!("{error:#}"), true).await;
                        return Ok(custody);
                    }
                }
            }
            self.tell(self.attempts.progress.clone(), self.attempts.has_stopped)
                .await;
            return Ok(custody);
        }
    }

    async fn perform(
        &mut self,
        task: Task,
        order: &RebuildOrder,
        mut journal: Journal,
    ) -> anyhow::Result<()> {
        let host = &Host::new(self.config)?;
        let journal = &mut journal;
        host.require_own_address()?;
        // The start runs `--before-start`, which takes the lock.
        let is_change = !matches!(task, Task::Wait | Task::Start | Task::Keep);
        let _lock = is_change.then(|| self.state.lock()).transpose()?;
        if is_change && !self.is_confirmed(order).await {
            return Ok(());
        }
        match task {
            Task::Begin => self.begin(host, order, Event::Ready).await,
            Task::Wait => {
                self.tell(format!("waiting for {}", order.waits_for), false)
                    .await;
                Ok(())
            }
            Task::Stop => self.stop_for_rebuild(host, order, journal).await,
            Task::SetAside => self.set_aside(host, journal).await,
            Task::Discard => self.make_room(host, journal).await,
            Task::Copy => self.copy(host, order, journal).await,
            Task::Announce => self.announce(order.id, Event::Copied).await,
            Task::Start => self.start_copy(host, order, journal).await,
            Task::Finish => self.finish(host, order, journal).await,
            Task::Keep => self.keep(journal).await,
            Task::Withdraw => self.withdraw(host, journal).await,
            Task::End => self.announce(order.id, Event::Ended).await,
        }
    }

    /// Whether a quorum still gives this answer. The default order stands for none.
    async fn is_confirmed(&mut self, order: &RebuildOrder) -> bool {
        self.cluster.ask().await;
        self.cluster.standing().is_some() && self.cluster.order().unwrap_or_default() == *order
    }

    /// Has the cluster log `event`, and fetches the resulting order.
    async fn announce(&mut self, id: u64, event: Event) -> anyhow::Result<()> {
        let report = RebuildReport {
            id,
            event: event.to_string(),
            has_written: self.has_written()?,
            ..RebuildReport::default()
        };
        let outcome = self.cluster.report(report).await;
        self.cluster.ask().await;
        outcome
    }

    /// Shows the progress in the log, in the service's status and in the cluster's.
    async fn tell(&mut self, progress: String, has_stopped: bool) {
        let attempts = &mut self.attempts;
        if attempts.progress != progress {
            if has_stopped {
                tracing::error!("rebuild: {progress}");
            } else {
                tracing::info!("rebuild: {progress}");
            }
            set_status(&format!("rebuild: {progress}"));
            self.last_report.clear();
        } else if attempts
            .reported
            .is_some_and(|at| at.elapsed() < REPORT_AGE)
        {
            return;
        }
        (attempts.progress, attempts.has_stopped, attempts.reported) =
            (progress.clone(), has_stopped, Some(Instant::now()));
        if let Some(RebuildOrder { id, .. }) = self.cluster.order() {
            let report = RebuildReport {
                id,
                progress,
                has_stopped,
                ..RebuildReport::default()
            };
            let _is_repeated_later = self.cluster.report(report).await;
        }
    }
}
