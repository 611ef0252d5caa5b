//! The record of a run. Invariants and reports are pure functions of this record.
//!
//! Times count from the start of the workloads, by the harness's clock. `node` is a node's number from 1; Raft's ids are `u64`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use quorumsql_harness::client::Protocol;

use super::footprint::Footprint;

#[derive(Default)]
pub(super) struct History {
    pub(super) scope: Scope,
    pub(super) length: Duration,
    /// The timeline in words.
    pub(super) events: Vec<(Duration, String)>,
    pub(super) episodes: Vec<Episode>,
    pub(super) faults: Vec<(Range<Duration>, String)>,
    /// The periods in which a fault hit a node's data plane directly: the process, or the links to
    /// clients or databases.
    pub(super) outages: Vec<(usize, Range<Duration>)>,
    /// Ordered by the time of the answer.
    pub(super) admin: Vec<AdminOperation>,
    /// Ordered by the time of the answer.
    pub(super) traffic: Vec<Transaction>,
    pub(super) loads: usize,
    pub(super) joins: usize,
    pub(super) statuses: Vec<StatusSample>,
    /// Each pair of term and leader that a node has reported or logged.
    pub(super) leaders: BTreeSet<(u64, u64)>,
    /// Applied index, node id, and the hash of that node's tables at that index.
    pub(super) prefixes: BTreeSet<(u64, u64, u64)>,
    /// Fencing token and holder of failover locks.
    pub(super) locks: BTreeSet<(u64, u64)>,
    /// The revisions that each source (a node's status, a node's log) has shown, in order.
    pub(super) revisions: BTreeMap<String, Vec<u64>>,
    /// Of each node: before the first fault, and after the last one.
    pub(super) resources: Vec<(Resources, Resources)>,
    pub(super) final_states: Vec<FinalState>,
    /// The rows of both databases in the end.
    pub(super) ledger: Vec<i64>,
    /// Waits that did not end, and nodes that exited unexpectedly or panicked.
    pub(super) failures: Vec<String>,
    /// Version and commit of the nodes.
    pub(super) build: String,
    /// With all features, one after each scenario.
    pub(super) samples: Vec<Sample>,
    /// How often the clients of each feature have got the right answer.
    pub(super) successes: BTreeMap<String, u64>,
    pub(super) session_errors: Vec<SessionError>,
}

/// Decides which invariants apply.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Scope {
    #[default]
    Consensus,
    /// All features are on.
    Features,
    /// All features are on, for long enough that resources level off.
    Soak,
}

/// The cluster after it has recovered from a scenario.
#[derive(Default)]
pub(super) struct Sample {
    pub(super) at: Duration,
    /// In the order of the nodes.
    pub(super) footprints: Vec<Footprint>,
    /// The uses of each feature so far.
    pub(super) counters: BTreeMap<String, u64>,
}

/// A session of a features' client that has failed.
pub(super) struct SessionError {
    pub(super) node: usize,
    pub(super) time: Range<Duration>,
    pub(super) is_wrong_result: bool,
    pub(super) text: String,
}

/// A scenario, from the first fault until all nodes work again.
pub(super) struct Episode {
    pub(super) scenario: String,
    pub(super) time: Range<Duration>,
    /// By how much the term rose: failed elections count, too.
    pub(super) elections: u64,
}

/// A statement on an admin port.
#[derive(Clone, Debug)]
pub(super) struct AdminOperation {
    pub(super) node: usize,
    pub(super) invoked: Duration,
    pub(super) returned: Duration,
    pub(super) answer: AdminAnswer,
}

#[derive(Clone, Debug)]
pub(super) enum AdminAnswer {
    /// An acknowledged write, with the key of the new row.
    Acknowledged { row: String, key: u64 },
    /// A write that has not happened.
    Refused { row: String },
    /// A write that may have happened, or may still happen: *outcome unknown*, or a broken connection.
    Unknown { row: String },
    /// A linearizable read.
    Read(TableView),
}

/// The result of a read: the applied index, the number of rows, and the row with the largest key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct TableView {
    pub(super) index: u64,
    pub(super) count: usize,
    pub(super) last: (u64, String),
}

/// A client on a traffic port has inserted a row and read it back.
#[derive(Debug)]
pub(super) struct Transaction {
    pub(super) node: usize,
    pub(super) protocol: Protocol,
    pub(super) time: Range<Duration>,
    /// Unique in the run.
    pub(super) row: i64,
    pub(super) rolled_back: bool,
    /// The rows that it read, or the error of any statement or of the login.
    pub(super) result: Result<Vec<i64>, String>,
}

/// A node's own report of its role.
pub(super) struct StatusSample {
    pub(super) at: Duration,
    pub(super) node: usize,
    pub(super) term: u64,
    pub(super) role: Role,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    Leader,
    Follower,
    /// The node knows no leader, or has stopped consensus.
    Leaderless,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Resources {
    /// Resident memory without mapped files.
    pub(super) memory_kib: u64,
    pub(super) descriptors: usize,
    pub(super) applied_index: u64,
}

/// A node after the last fault and the last write.
#[derive(Clone, Default)]
pub(super) struct FinalState {
    pub(super) node: usize,
    /// The admin writers' rows by key.
    pub(super) rules: Vec<(u64, String)>,
    /// Revision and hash of each module in each layer, and the rows of the tables that were loaded.
    pub(super) configuration: BTreeSet<String>,
    /// SQLite's `integrity_check` of `state.db`.
    pub(super) integrity: String,
}

impl AdminOperation {
    pub(super) fn is_acknowledged(&self) -> bool {
        matches!(self.answer, AdminAnswer::Acknowledged { .. })
    }
}

impl History {
    /// The admin statements that were answered within `time`.
    pub(super) fn admin_in(&self, time: &Range<Duration>) -> &[AdminOperation] {
        let position = |at| {
            self.admin
                .partition_point(|operation| operation.returned < at)
        };
        &self.admin[position(time.start)..position(time.end)]
    }

    /// The transactions that ended within `time`.
    pub(super) fn traffic_in(&self, time: &Range<Duration>) -> &[Transaction] {
        let position = |at| {
            self.traffic
                .partition_point(|transaction| transaction.time.end < at)
        };
        &self.traffic[position(time.start)..position(time.end)]
    }

    /// The samples in three parts of equal size.
    pub(super) fn thirds(&self) -> [&[Sample]; 3] {
        let start = |third: usize| self.samples.len() * third / 3;
        [0, 1, 2].map(|third| &self.samples[start(third)..start(third + 1)])
    }

    /// Takes leaders, revisions and panics from a node's log, which has also those that came and went between two samples.
    pub(super) fn read_log(&mut self, name: &str, log: &str) {
        for line in log.lines() {
            let field = |key: &str| {
                line.split(' ')
                    .find_map(|word| word.strip_prefix(key)?.parse::<u64>().ok())
            };
            if line.contains("leader changed") {
                self.leaders.extend(field("term=").zip(field("leader=")));
            } else if line.contains("configuration in force") {
                self.revisions
                    .entry(format!("the log of {name}"))
                    .or_default()
                    .extend(field("revision="));
            } else if line.contains("panic: ") || line.contains("panicked at") {
                self.failures.push(format!("{name}: {line}"));
            }
        }
    }
}

/// `12:03.4`
pub(super) fn timestamp(at: Duration) -> String {
    format!(
        "{:02}:{:02}.{}",
        at.as_secs() / 60,
        at.as_secs() % 60,
        at.subsec_millis() / 100
    )
}
