//! Read consistency: a read uses a reader only if that has applied what the read must see.
//!
//! ```text
//! session: wrote at t ─► choose ─► a reader has applied t ─► the pool takes only such readers
//!                          └─ none has ─► the writer, and a demand for positions
//! watcher: asks the writer at time T ─► asks each reader until it has that position ─► applied = T
//! ```
//! Workers compare only times of this node's clock ([`micros`]); positions stay with the watcher.
//! A reader that has the position which the writer reported after T has every commit that was
//! acknowledged before T, through whichever node.

mod acquire;
mod backlog;
mod domains;
mod followers;
mod last_write;
mod position;
mod refusals;
mod source;
mod survey;
mod watcher;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorumsql_config::ReadConsistency;
use quorumsql_config::{Protocol, ProtocolConfig, ReplicationPair};
use quorumsql_io::ticker::micros;

use crate::pool::ServerRow;
use crate::pool::snapshot::Candidate;
use crate::pool::{Progress, WorkerResources};
use domains::Demand;

pub use acquire::ReadRoute;
pub use domains::Domains;
pub use last_write::LastWrite;
pub use refusals::Refusals;
pub use watcher::PositionWatcher;

/// Where a read can see what it must.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReaderChoice {
    /// On a reader that has applied this time.
    Ready(u64),
    /// The same, after a wait for the positions.
    Awaited(u64),
    /// Only on the writer.
    Writer,
}

/// One worker's view of how far the replicas have caught up.
pub struct Readers {
    worker: Rc<WorkerResources>,
    domains: Arc<Domains>,
}

impl Readers {
    /// `domains` is shared by all workers.
    #[must_use]
    pub fn new(worker: Rc<WorkerResources>, domains: Arc<Domains>) -> Self {
        Self { worker, domains }
    }

    /// The time up to which a result that `row` gives now surely has its writer's commits. If that is
    /// before `needed`, the watcher is asked to find out more for the next result.
    pub fn proven_time(
        &self,
        (protocol, side): (Protocol, &ProtocolConfig),
        row: &ServerRow,
        needed: u64,
    ) -> u64 {
        let (hostgroup, progress, domains) = (row.hostgroup(), &row.progress, &*self.domains);
        if !side.is_in_domain(hostgroup) {
            let is_new = !progress.fills_cache.swap(true, Ordering::Relaxed);
            if is_new || needed > 0 {
                domains.demand_survey(protocol, is_new);
            }
            if micros() < progress.sole_writer_until.load(Ordering::Relaxed) {
                return Progress::WRITER;
            }
        } else if side.writer_of(hostgroup) == hostgroup {
            return Progress::WRITER;
        }
        let proven = progress.proven.load(Ordering::Acquire);
        if proven < needed {
            domains.demand(protocol, side.writer_of(hostgroup), Demand::Soon);
        }
        proven
    }

    /// Whether no server of a follower is its writer, so that a read there has written nothing.
    pub fn has_only_replicas(&self, protocol: Protocol, pair: ReplicationPair) -> bool {
        let is_writer = |server: &Candidate| server.row.progress.has(Progress::WRITER);
        self.domains.is_followed(protocol, pair)
            && !self
                .worker
                .candidates()
                .of(protocol, pair.reader)
                .iter()
                .any(is_writer)
    }

    /// Decides where a read runs that must see the time `since`. `level` is not `Eventual`.
    pub fn choose(
        &self,
        protocol: Protocol,
        pair: ReplicationPair,
        level: ReadConsistency,
        since: u64,
    ) -> ReaderChoice {
        let is_strong = level == ReadConsistency::Strong;
        let domains = &*self.domains;
        match outlook(self.worker.candidates().of(protocol, pair.reader), since) {
            ready @ ReaderChoice::Ready(_) => {
                if is_strong {
                    // Reads that allow some lag keep finding a reader only if the positions move on.
                    domains.demand(protocol, pair.writer, Demand::Soon);
                }
                ready
            }
            awaited @ ReaderChoice::Awaited(_) if is_strong => {
                domains.demand(protocol, pair.writer, Demand::Now);
                awaited
            }
            _ => {
                domains.demand(protocol, pair.writer, Demand::Soon);
                // A read that a follower cannot serve stays in its source, which may be a reader.
                if self
                    .worker
                    .config()
                    .side(protocol)
                    .is_in_domain(pair.reader)
                {
                    self.count_on_writer(protocol, is_strong);
                }
                ReaderChoice::Writer
            }
        }
    }

    /// Whether a server of `pair.reader` has applied the time `since` now.
    pub fn has_caught_up(&self, protocol: Protocol, pair: ReplicationPair, since: u64) -> bool {
        let is_ready = outlook(self.worker.candidates().of(protocol, pair.reader), since)
            == ReaderChoice::Ready(since);
        if !is_ready {
            self.domains.demand(protocol, pair.writer, Demand::Soon);
        }
        is_ready
    }

    fn count_on_writer(&self, protocol: Protocol, is_strong: bool) {
        let stats = self.worker.stats(protocol);
        if is_strong {
            stats.strong_reads_on_writer.add(1);
        } else {
            stats.session_reads_on_writer.add(1);
        }
    }
}

/// What `readers` offer a read that must see the time `since`. The writer counts as a reader only
/// where it is the only one: it would otherwise take every read that has to wait.
fn outlook(readers: &[Candidate], since: u64) -> ReaderChoice {
    let (mut has_writer, mut has_replica, mut has_prompt) = (false, false, false);
    for reader in readers.iter().filter(|reader| reader.takes_work()) {
        let progress = &reader.row.progress;
        if progress.has(Progress::WRITER) {
            has_writer = true;
        } else if progress.has(since) {
            return ReaderChoice::Ready(since);
        } else {
            has_replica = true;
            has_prompt |= !progress.is_late.load(Ordering::Relaxed);
        }
    }
    if has_prompt {
        ReaderChoice::Awaited(since)
    } else if has_writer && !has_replica {
        ReaderChoice::Ready(since)
    } else {
        ReaderChoice::Writer
    }
}
