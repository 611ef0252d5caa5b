//! Counts the clients that wait for a server connection, their waits, and those that give up.

use std::time::{Duration, Instant};

use quorumsql_config::{HostgroupId, Protocol};

use crate::pool::resources::WorkerResources;

/// A client that leaves sooner has not left because of the wait.
const LONG_WAIT: Duration = Duration::from_secs(1);

/// Counts one client as waiting until it is dropped.
pub(crate) struct WaitingClient<'a> {
    worker: &'a WorkerResources,
    protocol: Protocol,
    hostgroup: HostgroupId,
    /// `None` once the pool has answered.
    since: Option<Instant>,
}

impl<'a> WaitingClient<'a> {
    /// Returns `None` for a hostgroup that does not exist: a hint can name any number.
    pub(crate) fn enter(
        worker: &'a WorkerResources,
        protocol: Protocol,
        hostgroup: HostgroupId,
    ) -> Option<Self> {
        let exists = || {
            !worker.candidates().of(protocol, hostgroup).is_empty()
                || worker.config().side(protocol).is_in_domain(hostgroup)
        };
        let mut all = worker.cells.waits[protocol.index()].lock();
        (all.contains_key(&hostgroup) || exists()).then(|| {
            let waits = all.entry(hostgroup).or_default();
            waits.waiting += 1;
            waits.recent_max_waiting = waits.recent_max_waiting.max(waits.waiting);
            Self {
                worker,
                protocol,
                hostgroup,
                since: Some(Instant::now()),
            }
        })
    }

    /// Ends a wait that the pool has answered, with a connection or with an error.
    pub(crate) fn finish(mut self) {
        self.since = None;
    }
}

impl Drop for WaitingClient<'_> {
    fn drop(&mut self) {
        let mut all = self.worker.cells.waits[self.protocol.index()].lock();
        let waits = all.entry(self.hostgroup).or_default();
        waits.waiting -= 1;
        waits.abandoned += u64::from(self.since.is_some_and(|at| at.elapsed() >= LONG_WAIT));
    }
}

/// Records a wait that began at `started` and ends now.
pub(super) fn count_wait(
    worker: &WorkerResources,
    protocol: Protocol,
    hostgroup: HostgroupId,
    started: Instant,
    has_failed: bool,
) {
    let mut all = worker.cells.waits[protocol.index()].lock();
    // A hint can name any hostgroup, so only those with servers get an entry.
    if all.contains_key(&hostgroup) || !worker.candidates().of(protocol, hostgroup).is_empty() {
        let micros = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
        let waits = all.entry(hostgroup).or_default();
        waits.times.record(micros);
        waits.sum_micros += micros;
        waits.failed += u64::from(has_failed);
    }
}
