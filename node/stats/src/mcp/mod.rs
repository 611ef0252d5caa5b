//! The MCP server's activity on this node. The worker reports each call, and the node keeps the
//! counts, so that they outlive the worker.

mod audit;
mod counts;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashSet, VecDeque};

use parking_lot::{Mutex, MutexGuard};
use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_proto::ai::{Phase, Record, ReportRequest};
use tokio::sync::Notify;

pub(crate) use self::audit::phase_name;
pub use self::audit::{AuditFile, time};
pub use self::counts::{Counts, Tally};

/// The most records in `stats_mcp_audit`.
const KEPT_RECORDS: usize = 10_000;
/// The most bytes of a statement or of arguments in `stats_mcp_audit`. The audit file keeps more.
const KEPT_BYTES: usize = 1024;
/// The most calls in `stats_mcp_calls`, which is the largest `mcp-max_inflight`.
const MAX_CALLS: usize = 4096;
/// The most recent ids from MCP KILL CALL that are passed to the worker.
const KEPT_KILLS: usize = 64;
/// The most failed logins that are audited in a minute. Without a limit, anybody could push the
/// records of real calls out of the audit. The counters include all failed logins.
const FAILURES_PER_MINUTE: u32 = 100;

/// The statistics of the MCP server.
#[derive(Default)]
pub struct McpStats {
    state: Mutex<McpState>,
    /// Notified when a call is to be killed.
    pub kills: Notify,
}

/// The MCP server's counters and current state.
#[derive(Default)]
pub struct McpState {
    /// The totals.
    pub counts: Counts,
    /// `running`, or why the worker does not run; empty while MCP is off.
    pub worker: String,
    /// Why this node serves no calls although MCP is on; empty if it does, or is starting to.
    pub failure: String,
    /// The number of times that a worker was started.
    pub worker_starts: u64,
    /// Open HTTP connections.
    pub connections: u32,
    /// Why the last fetch of the OAuth issuer's keys has failed; empty after a success.
    pub(crate) issuer_error: String,
    /// The calls that run, by id.
    pub calls: BTreeMap<String, Record>,
    /// The ids of the calls that were killed last.
    pub killed: VecDeque<String>,
    /// The state of each target, by id.
    pub targets: BTreeMap<String, TargetState>,
    /// The last error of each embedding endpoint that fails on this node, by id.
    pub failing_endpoints: BTreeMap<String, String>,
    pub(crate) audit: VecDeque<Record>,
    /// The current minute, and the number of failed logins in that minute.
    failures: (u64, u32),
}

/// Whether a target can be used on this node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TargetState {
    /// Why the target cannot be used; empty if it can.
    pub skip_reason: String,
    /// The privilege, the server or the error behind `skip_reason`.
    pub detail: String,
    /// Why the target's logins fail, if they do.
    pub fault: Option<LoginFault>,
    /// The hostgroup that runs the target's statements.
    pub hostgroup: Option<(Protocol, HostgroupId)>,
}

/// Why the logins of a target fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoginFault {
    /// A server refuses the account.
    Refused,
    /// No server gives a connection that works.
    NoConnection,
    /// The password reference gives no password.
    NoPassword,
}

impl McpStats {
    /// Locks the state. Clients' queries never wait for this lock.
    pub fn state(&self) -> MutexGuard<'_, McpState> {
        self.state.lock()
    }

    /// Takes in a report of the worker, and returns the records for the audit file.
    pub fn add(&self, report: ReportRequest) -> Vec<Record> {
        let mut records = report.records;
        records.iter_mut().for_each(audit::clean);
        let mut state = self.state();
        state.connections = report.connections;
        state.issuer_error = report.issuer_error;
        state.counts.dropped_records += report.dropped_records;
        for requests in report.requests {
            state.counts.add_requests(requests);
        }
        records.retain(|record| state.add(record));
        records
    }

    /// Ends the calls of a worker that has ended, and returns their records.
    pub fn end_calls(&self, now_us: u64) -> Vec<Record> {
        let calls = std::mem::take(&mut self.state().calls);
        let ended = |call| interrupted(call, now_us);
        self.add(ReportRequest {
            records: calls.into_values().map(ended).collect(),
            ..ReportRequest::default()
        })
    }

    /// Puts the records of the node's earlier processes before those in `stats_mcp_audit`. The
    /// counters stay those of this process.
    pub fn restore(&self, records: Vec<Record>) {
        let mut ended = HashSet::new();
        let mut state = self.state();
        for mut record in records.into_iter().rev() {
            audit::clean(&mut record);
            shorten(&mut record);
            let is_last_of_call = ended.insert(record.call_id.clone());
            if is_last_of_call && record.phase() == Phase::Begin {
                // Without an end, the call would seem to be running.
                let end = interrupted(record.clone(), record.time_us);
                state.audit.push_front(end);
            }
            state.audit.push_front(record);
        }
        let surplus = state.audit.len().saturating_sub(KEPT_RECORDS);
        state.audit.drain(..surplus);
    }

    /// Requests the cancellation of a call. Returns false if the call does not run on this node.
    pub fn kill(&self, call_id: &str) -> bool {
        let mut state = self.state();
        if !state.calls.contains_key(call_id) {
            return false;
        }
        if state.killed.len() == KEPT_KILLS {
            state.killed.pop_front();
        }
        state.killed.push_back(call_id.to_owned());
        self.kills.notify_one();
        true
    }
}

/// The last record of a call whose worker has ended at `time_us`.
fn interrupted(call: Record, time_us: u64) -> Record {
    Record {
        phase: Phase::End.into(),
        error_code: "WORKER_ENDED".into(),
        duration_us: time_us.saturating_sub(call.time_us),
        time_us,
        ..call
    }
}

fn shorten(record: &mut Record) {
    audit::cut(&mut record.digest_text, KEPT_BYTES);
    audit::cut(&mut record.arguments, KEPT_BYTES);
}

impl McpState {
    /// Counts a record. Returns false if the record is left out of the audit.
    fn add(&mut self, record: &Record) -> bool {
        let mut record = record.clone();
        shorten(&mut record);
        self.counts.add(&record);
        match record.phase() {
            Phase::Begin if self.calls.len() < MAX_CALLS => {
                self.calls.insert(record.call_id.clone(), record.clone());
            }
            Phase::End | Phase::Denied => drop(self.calls.remove(&record.call_id)),
            Phase::AuthFailed if !self.admit_failure(record.time_us) => return false,
            Phase::Begin | Phase::AuthFailed | Phase::Security => {}
        }
        if self.audit.len() == KEPT_RECORDS {
            self.audit.pop_front();
        }
        self.audit.push_back(record);
        true
    }

    fn admit_failure(&mut self, time_us: u64) -> bool {
        let minute = time_us / 60_000_000;
        if self.failures.0 != minute {
            self.failures = (minute, 0);
        }
        self.failures.1 = self.failures.1.saturating_add(1);
        self.failures.1 <= FAILURES_PER_MINUTE
    }
}
