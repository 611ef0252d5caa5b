//! Reports calls and request counts to the node, which writes the audit log and keeps the
//! statistics.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_ai_sql::account::Accounts;
use quorumsql_ai_sql::dialect::scan;
use quorumsql_ai_tool::{cut, now_us};
use quorumsql_proto::ai;
use quorumsql_wire::sql::{Dialect, spooky_hash64};
use serde_json::{Map, Value};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};

use crate::admission::Bucket;
use crate::scope::Scope;
use crate::services::Services;
use crate::tool::Tool;

/// The most records that wait for the node. While the queue is full, no call runs.
const QUEUE: usize = 1_024;
/// The most records in one report. With the two caps below, a report stays under the node's limit
/// of 4 MiB.
const BATCH: usize = 128;
pub(crate) const MAX_ARGUMENTS_BYTES: usize = 20 << 10;
const MAX_DIGEST_BYTES: usize = 4 << 10;
/// The most records a second for requests that are refused before any call. Further refusals are
/// only counted, so that a flood cannot push real calls out of the audit log.
const REFUSALS_PER_SECOND: u32 = 20;
/// The pause after a report that is not full, so that the node wakes seldom under load.
const PAUSE: Duration = Duration::from_millis(10);
/// How long a call waits for room in the queue, and how long the worker waits before it repeats a
/// failed report.
const NODE_WAIT: Duration = Duration::from_secs(1);
/// Arguments that name database objects. The audit shows their values even where it hides other
/// values.
const NAMES: [&str; 7] = [
    "schema",
    "table",
    "column",
    "columns",
    "tables",
    "object_key",
    "name",
];

/// The audit records and request counts that wait to be sent to the node.
pub(crate) struct Audit {
    records: mpsc::Sender<ai::Record>,
    counts: Mutex<Counts>,
    refusals: Mutex<Bucket>,
    counted: Arc<Notify>,
}

#[derive(Default)]
struct Counts {
    /// The number of requests by protocol era, method and HTTP status.
    requests: HashMap<(&'static str, &'static str, u16), u64>,
    dropped: u64,
}

/// Queue slots for the three records that a call can have: its begin, a violation, and its end.
pub(crate) struct Reservation<'a>(mpsc::PermitIterator<'a, ai::Record>);

impl Reservation<'_> {
    pub(crate) fn write(&mut self, phase: ai::Phase, record: &ai::Record) {
        if let Some(permit) = self.0.next() {
            permit.send(ai::Record {
                time_us: now_us(),
                phase: phase.into(),
                ..record.clone()
            });
        }
    }
}

/// The server's state at the time of a report.
pub(crate) struct Gauges {
    pub(crate) connections: u32,
    /// Why the last fetch of the OAuth issuer's keys has failed; empty if it has not.
    pub(crate) issuer_error: String,
}

impl Audit {
    pub(crate) fn new() -> (Self, mpsc::Receiver<ai::Record>) {
        let (records, receiver) = mpsc::channel(QUEUE);
        let audit = Self {
            records,
            counts: Mutex::default(),
            refusals: Mutex::new(Bucket::full(Instant::now())),
            counted: Arc::default(),
        };
        (audit, receiver)
    }

    /// Reserves queue slots for a call. Returns `None` if the node does not keep up; the call must
    /// then not run.
    pub(crate) async fn reserve(&self) -> Option<Reservation<'_>> {
        let permits = timeout(NODE_WAIT, self.records.reserve_many(3)).await;
        let reservation = permits.ok().and_then(Result::ok).map(Reservation);
        self.counts.lock().dropped += u64::from(reservation.is_none());
        reservation
    }

    /// Records a request that was refused before any call.
    pub(crate) fn refusal(&self, phase: ai::Phase, mut record: ai::Record) {
        (record.time_us, record.phase) = (now_us(), phase.into());
        let is_wanted = self
            .refusals
            .lock()
            .take(REFUSALS_PER_SECOND, Instant::now());
        if !is_wanted || self.records.try_send(record).is_err() {
            self.counts.lock().dropped += 1;
        }
    }

    /// Counts an HTTP request.
    pub(crate) fn count(&self, era: &'static str, method: &'static str, status: u16) {
        *self
            .counts
            .lock()
            .requests
            .entry((era, method, status))
            .or_default() += 1;
        self.wake();
    }

    /// Wakes the reporting task, so that changed counts reach the node soon.
    pub(crate) fn wake(&self) {
        self.counted.notify_one();
    }

    /// A handle with which another task does what [`Self::wake`] does.
    pub(crate) fn waker(&self) -> Arc<Notify> {
        self.counted.clone()
    }

    /// Sends reports, one at a time, for as long as the worker runs. `gauges` is read for each
    /// report.
    pub(crate) async fn report(
        &self,
        services: &Services,
        gauges: impl Fn() -> Gauges,
        mut queue: mpsc::Receiver<ai::Record>,
    ) {
        let mut node = services.node.clone();
        let mut reported = Vec::new();
        let mut first = None;
        loop {
            let mut records = Vec::from_iter(first.take());
            while records.len() < BATCH
                && let Ok(record) = queue.try_recv()
            {
                records.push(record);
            }
            let checks = services.accounts.checks();
            let targets = checks
                .iter()
                .filter(|check| !reported.contains(*check))
                .cloned()
                .collect();
            reported = checks;
            let report = self.assemble(gauges(), records, targets);
            while let Err(error) = node.report(report.clone()).await {
                tracing::warn!("the node takes no report of MCP calls: {}", error.message());
                sleep(NODE_WAIT).await;
            }
            if report.records.len() < BATCH {
                sleep(PAUSE).await;
                first = self.idle(&services.accounts, &mut queue, &reported).await;
            }
        }
    }

    /// Waits until there is something to report. Returns the audit record, if a record ended the
    /// wait.
    async fn idle(
        &self,
        accounts: &Accounts,
        queue: &mut mpsc::Receiver<ai::Record>,
        reported: &[ai::TargetCheck],
    ) -> Option<ai::Record> {
        if accounts.checks() != reported {
            return None;
        }
        tokio::select! {
            record = queue.recv() => record,
            () = self.counted.notified() => None,
            () = accounts.changed() => None,
        }
    }

    fn assemble(
        &self,
        gauges: Gauges,
        records: Vec<ai::Record>,
        targets: Vec<ai::TargetCheck>,
    ) -> ai::ReportRequest {
        let counts = std::mem::take(&mut *self.counts.lock());
        let count = |((era, method, status), count): ((&str, &str, u16), u64)| ai::RequestCount {
            era: era.into(),
            method: method.into(),
            http_status: status.into(),
            count,
        };
        ai::ReportRequest {
            records,
            requests: counts.requests.into_iter().map(count).collect(),
            targets,
            connections: gauges.connections,
            dropped_records: counts.dropped,
            issuer_error: gauges.issuer_error,
        }
    }
}

/// Writes into `record` as much of a call's arguments as `detail` allows.
pub(crate) fn describe_arguments(
    record: &mut ai::Record,
    tool: &Tool,
    dialect: Dialect,
    arguments: &Map<String, Value>,
    detail: ai::AuditArguments,
) {
    let (digest, text) = match arguments.get("sql").and_then(Value::as_str) {
        Some(sql) => {
            // The digest's text has no literals and no comments.
            let facts = scan(dialect, sql);
            (
                facts.digest,
                String::from_utf8_lossy(&facts.digest_text).into_owned(),
            )
        }
        None => {
            let text = without_values(arguments);
            (spooky_hash64(text.as_bytes()), text)
        }
    };
    record.digest = digest;
    if detail == ai::AuditArguments::None {
        return;
    }
    record.digest_text = cut(&text, MAX_DIGEST_BYTES).into();
    // The arguments of a proposal may contain a new password.
    let is_full = detail == ai::AuditArguments::Full && tool.scope != Scope::ConfigPropose;
    let mut shown = arguments.clone();
    shown.retain(|name, _| name == "intent" || is_full);
    if !shown.is_empty() {
        record.arguments = cut(&Value::Object(shown).to_string(), MAX_ARGUMENTS_BYTES).into();
    }
}

fn without_values(arguments: &Map<String, Value>) -> String {
    let shown = arguments
        .iter()
        .filter(|(name, _)| *name != "target_id")
        .map(|(name, value)| {
            let value = if NAMES.contains(&name.as_str()) {
                value.clone()
            } else {
                "?".into()
            };
            (name.clone(), value)
        });
    Value::Object(shown.collect()).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::registry::tools;

    #[test]
    fn values_are_audited_only_in_full_and_those_of_a_proposal_never() {
        use ai::AuditArguments::{Digest, Full, None};
        let sql = json!({"sql": "SELECT 'hush' /* hush */", "params": ["hush"], "intent": "why"});
        let sample = json!({"table": "t", "where": "a = 'hush'"});
        let change = json!({"name": "mysql-monitor_password", "value": "hush"});
        for (tool, arguments, detail, digest_text, shown) in [
            ("run_sql_readonly", &sql, None, "", String::new()),
            (
                "run_sql_readonly",
                &sql,
                Digest,
                "SELECT ?",
                r#"{"intent":"why"}"#.into(),
            ),
            ("run_sql_readonly", &sql, Full, "SELECT ?", sql.to_string()),
            (
                "sample_rows",
                &sample,
                Digest,
                r#"{"table":"t","where":"?"}"#,
                String::new(),
            ),
            (
                "set_config",
                &change,
                Full,
                r#"{"name":"mysql-monitor_password","value":"?"}"#,
                String::new(),
            ),
        ] {
            let mut record = ai::Record::default();
            let tool = tools().find(|known| known.name == tool).unwrap();
            let arguments = arguments.as_object().unwrap();
            describe_arguments(&mut record, tool, Dialect::Mysql, arguments, detail);
            assert_eq!(
                (record.digest_text.as_str(), record.arguments),
                (digest_text, shown)
            );
        }
    }
}
