//! Read consistency: a read uses a replica only if the replica has applied the commits that the
//! read must see.
//!
//! ```text
//! read: must see t ─► a reader has applied t ─► the pool picks only such readers
//!                      ├─ session: none has ─► use the writer, and have the watcher look again
//!                      └─ strong: none has ─► a writer among the readers takes its share; the rest
//!                                             wait for a sample, or run `early` meanwhile
//! watcher: samples the writer's position at T ─► polls each reader until it is there ─► applied = T
//! ```
//! Sessions compare only timestamps of this node's clock ([`micros`]). Replication positions (GTIDs,
//! LSNs) stay with the `watcher`.
//!
//! # Why a read sees what it must
//!
//! 1. A read must see the commits that were acknowledged before a time t. With `session`, t is when
//!    the node got the answer to the session's last write. With `strong`, t is when the node plans
//!    the read, which is after its client has sent it; a hint may ask for an earlier t.
//! 2. A sample's time T is taken before its query is sent, and a writer's position includes a
//!    commit before the writer acknowledges that commit. So a sample with T ≥ t contains every
//!    commit acknowledged before t, to whichever client and through whichever node. A writer whose
//!    writes move no position reports none (`inquiry`). PostgreSQL's position is the insert LSN,
//!    less the header of an empty page. An earlier LSN is reused only while the transaction snapshot
//!    is the same, which shows that no transaction has ended.
//! 3. A replica's report counts only if [`check`](quorumsql_positions::proof::check) finds the same
//!    cluster and timeline, a source that has accepted the replica's history, and no filter on the
//!    way from the writer. A channel's filters come in the same answer as the position; a binary
//!    log's filters change only with a restart. An intermediate source must report the sample too.
//! 4. A report that is past a sole writer's history counts only once a later sample has contained
//!    such a report of the machine (`branch`). A machine that stays past is on another branch.
//! 5. A machine gets `applied = T` only after a report of its own that counts has reached the sample
//!    of every writer. A machine does not lose commits while it runs, and a restart makes another
//!    [`Machine`]. So an earlier report counts too, and a replica is queried only if its last report
//!    is not enough or is a second old. A sample that is dropped (`backlog`) only delays `applied`.
//! 6. A read is sent on a connection whose machine has `applied ≥ t`, so its snapshot is later than
//!    that report. The exception is an `early` read, whose answer is held back until the report is
//!    proven to have come before the read was sent. A cached result keeps its machine's `applied`.
//! 7. The writer needs no report as a reader. The writer is known by its address, or by the machine
//!    that the `survey` has found; so is a server outside the pairs that replicates from no other.
//! 8. A change of the writer replaces the domain before any statement goes to the new writer, and a
//!    replaced domain publishes no further sample. If the writer's address leads the pools to
//!    another machine, the watcher reconnects before its next sample.
//! 9. A node that is cut off from the leader does not learn of such a change. So in a managed domain
//!    a `strong` read also needs a [`WriterProof`], whichever server answers it.
//!
//! Nothing else raises `applied`: time only makes evidence expire. Without proof a read uses the
//! writer, and [`Domains::unproven_replicas`] says why.
//!
//! The argument takes the operator's word for `vouched_replicas`. It also assumes that a position
//! which both servers have stands for the same data. No server reports a breach of that, such as a
//! write with `sql_log_bin = 0`, a skipped transaction, or a filter that has been removed.
//!
//! # Addresses and hostgroups
//!
//! One address may lead to several machines, so progress is kept by [`Machine`]. The plan picks
//! an address by its best machine. The connection that the read then gets is checked by its own.
//!
//! A *pair* is a configured writer hostgroup and its reader hostgroup. A *follower* is a hostgroup
//! outside the pairs that also serves a writer's reads. [`Refusals`] remembers the statements that
//! readers have rejected.

mod acquire;
mod backlog;
mod branch;
mod domains;
mod early;
mod followers;
mod inquiry;
mod last_write;
mod local_index;
mod refusals;
mod replicas;
mod signals;
mod source;
mod survey;
mod watcher;
mod writer_proof;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorumsql_config::{HostgroupId, Protocol, ProtocolConfig, ReadConsistency, ReplicationPair};
use quorumsql_io::ticker::micros;

use crate::machine::Machine;
use crate::pool::snapshot::Candidate;
use crate::pool::{
    AvoidedServer, ConnectionRequest, Dialect, MachineProgress, Progress, ServerRow,
    WorkerResources,
};
use signals::Demand;

pub use acquire::ReadRoute;
pub use domains::{Domains, UnprovenReplica};
pub use early::EarlyRead;
pub use inquiry::read_report;
pub use last_write::LastWrite;
pub use local_index::IfBehind;
pub use refusals::Refusals;
pub use writer_proof::{WriterProof, WriterProofs};

/// The most reads beyond its share for which a writer is spared later.
const MAX_EXTRA_READS: u64 = 100;

/// Where a read can run and still see the commits that it must.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReaderChoice {
    /// On a reader that has applied the commits up to this time.
    Ready(u64),
    /// On a reader, after waiting for it to apply the commits up to this time.
    Awaited(u64),
    /// Only on the writer.
    Writer,
}

fn is_writer(reader: &Candidate) -> bool {
    reader.row.progress.has(Progress::WRITER)
}

/// One worker's view of how far the replicas have caught up.
pub struct Readers {
    worker: Rc<WorkerResources>,
    domains: Arc<Domains>,
}

impl Readers {
    /// Creates a worker's view of `domains`, which all workers share.
    #[must_use]
    pub fn new(worker: Rc<WorkerResources>, domains: Arc<Domains>) -> Self {
        Self { worker, domains }
    }

    /// The time up to which a result read from `machine`, behind the address of `row`, is proven to
    /// include the writer's commits. If that is before `needed`, the watcher is asked for newer
    /// positions, which benefit the next result.
    pub fn proven_time(
        &self,
        (protocol, side): (Protocol, &ProtocolConfig),
        (row, machine): (&ServerRow, Option<Machine>),
        needed: u64,
    ) -> u64 {
        let hostgroup = row.hostgroup();
        let progress = &row.progress;
        let domains = &*self.domains;
        if !side.is_in_domain(hostgroup) {
            let is_new = !progress.fills_cache.swap(true, Ordering::Relaxed);
            if is_new || needed > 0 {
                domains.demand_survey(protocol, is_new);
            }
            let sole_writer = progress.sole_writer.load(Ordering::Relaxed);
            if machine.map_or(0, Machine::server) == sole_writer
                && micros() < progress.sole_writer_until.load(Ordering::Relaxed)
            {
                return Progress::WRITER;
            }
        } else if side.writer_of(hostgroup) == hostgroup {
            return Progress::WRITER;
        }
        let proven = progress.proven_on(machine);
        if proven < needed {
            self.demand_progress(protocol, side.writer_of(hostgroup), row, machine);
        }
        proven
    }

    /// Asks the watcher for the progress of `machine`, which it may not know yet, and returns that
    /// progress.
    fn demand_progress(
        &self,
        protocol: Protocol,
        writer: HostgroupId,
        row: &ServerRow,
        machine: Option<Machine>,
    ) -> Option<Arc<MachineProgress>> {
        let progress = machine.map(|machine| row.progress.of(machine));
        progress.iter().for_each(|progress| progress.want());
        self.domains.demand(protocol, writer, Demand::Soon);
        progress
    }

    /// Whether `pair.reader` follows `pair.writer` and does not contain the writer itself, so that
    /// a read there cannot have written.
    pub fn has_only_replicas(&self, protocol: Protocol, pair: ReplicationPair) -> bool {
        self.domains.is_followed(protocol, pair)
            && !self
                .worker
                .candidates()
                .of(protocol, pair.reader)
                .iter()
                .any(is_writer)
    }

    /// Decides where to run a read that must see all commits up to `since`. `level` must not be
    /// `Eventual`.
    pub fn choose(
        &self,
        protocol: Protocol,
        pair: ReplicationPair,
        level: ReadConsistency,
        since: u64,
    ) -> ReaderChoice {
        let is_strong = level == ReadConsistency::Strong;
        let domains = &*self.domains;
        if !is_strong {
            domains.signal(protocol, pair.writer, |signals| signals.note_read(micros()));
        }
        match self.check_readers(protocol, pair.reader, since) {
            ready @ ReaderChoice::Ready(_) => {
                if is_strong {
                    // Keep the positions fresh, or reads that allow some lag stop finding a reader.
                    domains.demand(protocol, pair.writer, Demand::Soon);
                }
                ready
            }
            ReaderChoice::Awaited(_)
                if is_strong && self.is_writers_turn(protocol, pair.reader) =>
            {
                ReaderChoice::Ready(since)
            }
            awaited @ ReaderChoice::Awaited(_) if is_strong => {
                domains.demand(protocol, pair.writer, Demand::Now);
                awaited
            }
            _ => {
                domains.signal(protocol, pair.writer, |signals| {
                    signals.note_miss(since, is_strong)
                });
                // Count only the pairs' readers. A read that a follower cannot serve stays in its
                // source hostgroup, which need not be the writer.
                if self
                    .worker
                    .config()
                    .side(protocol)
                    .is_in_domain(pair.reader)
                {
                    self.count_on_writer(protocol, is_strong);
                }
                if !is_strong {
                    self.note_extra_read(protocol, pair.reader);
                }
                ReaderChoice::Writer
            }
        }
    }

    /// Whether a server of `pair.reader` has applied all commits up to `since`. If none has, the
    /// watcher is asked for newer positions.
    pub fn has_caught_up(&self, protocol: Protocol, pair: ReplicationPair, since: u64) -> bool {
        let is_ready =
            self.check_readers(protocol, pair.reader, since) == ReaderChoice::Ready(since);
        if !is_ready {
            self.domains.demand(protocol, pair.writer, Demand::Soon);
        }
        is_ready
    }

    /// Whether the writer is among the readers of `hostgroup`, and their balancing gives it the
    /// next read. That read needs no proof, so it must not wait for one.
    fn is_writers_turn(&self, protocol: Protocol, hostgroup: HostgroupId) -> bool {
        let candidates = self.worker.candidates();
        let readers = candidates.of(protocol, hostgroup);
        let is_prompt = |reader: &Candidate| !reader.row.progress.is_late.load(Ordering::Relaxed);
        let counts =
            |reader: &Candidate| reader.takes_work() && (is_writer(reader) || is_prompt(reader));
        readers.iter().any(is_writer) && self.worker.draw(readers, counts).is_some_and(is_writer)
    }

    /// Counts a read that only the writer can serve towards its share of the reads of `hostgroup`. A
    /// later read that a replica can serve makes up for it.
    fn note_extra_read(&self, protocol: Protocol, hostgroup: HostgroupId) {
        let candidates = self.worker.candidates();
        let mut readers = candidates.of(protocol, hostgroup).iter();
        if let Some(writer) = readers.find(|reader| is_writer(reader)) {
            let extra = &self.worker.row_cells(&writer.row).extra_reads;
            extra.add(u64::from(extra.get() < MAX_EXTRA_READS));
        }
    }

    /// Makes the writer the last choice of a read that has waited for a replica, or may run early.
    /// The writer has had its share in [`Self::is_writers_turn`].
    fn prefer_replicas<D: Dialect>(&self, request: &mut ConnectionRequest<'_, D>) {
        let candidates = self.worker.candidates();
        let mut readers = candidates.of(D::PROTOCOL, request.hostgroup).iter();
        if let Some(writer) = readers.find(|reader| is_writer(reader)) {
            let row = writer.row.id;
            request.avoid.get_or_insert(AvoidedServer { row, until: 0 });
        }
    }

    fn count_on_writer(&self, protocol: Protocol, is_strong: bool) {
        let stats = self.worker.stats(protocol);
        if is_strong {
            stats.strong_reads_on_writer.add(1);
        } else {
            stats.session_reads_on_writer.add(1);
        }
    }

    /// Whether a server of `hostgroup` can serve a read that must see all commits up to `since`, at
    /// once or after a wait. The writer counts as a reader only if there is no other; otherwise it
    /// would take every read that has to wait, instead of its share.
    fn check_readers(
        &self,
        protocol: Protocol,
        hostgroup: HostgroupId,
        since: u64,
    ) -> ReaderChoice {
        let candidates = self.worker.candidates();
        let readers = candidates.of(protocol, hostgroup);
        let mut has_writer = false;
        let mut has_replica = false;
        let mut has_prompt = false;
        for reader in readers.iter().filter(|reader| reader.takes_work()) {
            let progress = &reader.row.progress;
            if is_writer(reader) {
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
}
