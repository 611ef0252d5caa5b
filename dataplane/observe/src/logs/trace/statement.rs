//! The data that a trace keeps for a running statement, and its conversion into log records.

use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use quorumsql_config::logs::LogSettings;
use quorumsql_config::origin::Origin;
use quorumsql_config::{HostgroupId, Protocol, Variables};
use quorumsql_io::Endpoint;
use quorumsql_io::ticker::micros;
use quorumsql_wire::sql::StatementClass;

use super::stopwatch::Reading;
use crate::logs::WorkerLogs;
use crate::logs::event::{EventError, EventKind, QueryEvent, unix_micros};
use crate::logs::spans::SpanCandidate;
use crate::logs::tail::FinishedStatement;
use crate::statement::KnownStatement;
use crate::stats::digests::RowCounts;

/// Logged statement texts are truncated to this many bytes.
const MAX_TEXT: usize = 1 << 20;
/// The lower limit in a long pipeline, whose texts are all in memory at once.
const MAX_PIPELINED_TEXT: usize = 64 << 10;

/// The identity of a session in log records.
pub struct Client {
    /// The protocol of the session.
    pub protocol: Protocol,
    /// The session's id.
    pub session: u32,
    /// The client's address.
    pub address: Endpoint,
    /// The session's user and schema.
    pub origin: Arc<Origin>,
}

/// A traced statement, with the log settings that were in effect when it was planned.
#[derive(Clone)]
pub struct Statement {
    kind: EventKind,
    protocol: Protocol,
    session: u32,
    client: Endpoint,
    origin: Arc<Origin>,
    settings: Arc<LogSettings>,
    /// `long_query_time` in microseconds.
    slow_after: u64,
    pub(super) facts: Rc<KnownStatement>,
    /// The statement is selected for the event log.
    is_selected: bool,
    /// `ctl tail` has a reader.
    is_tailed: bool,
    /// The full text; `None` if no log needs it, or if it may contain a password.
    text: Option<Rc<[u8]>>,
    /// MySQL: the client's id of a prepared statement.
    pub id: Option<u32>,
    parameters: Option<Rc<str>>,
    /// `None` if the statement gets no span.
    span: Option<Rc<SpanCandidate>>,
}

impl Statement {
    /// Captures a statement for tracing. `rule` is the `log` column of its query rules. Returns
    /// `None` if no log, span or tail reader needs traces.
    pub fn new(
        logs: &WorkerLogs,
        client: impl FnOnce() -> Option<Client>,
        variables: &Variables,
        kind: EventKind,
        (sql, facts): (&[u8], &Rc<KnownStatement>),
        rule: Option<bool>,
    ) -> Option<Self> {
        static NO_LOGS: LazyLock<Arc<LogSettings>> = LazyLock::new(Arc::default);
        let settings = variables.logs.as_ref();
        let is_tailed = logs.is_tailed();
        let settings = settings.unwrap_or(&NO_LOGS);
        if !settings.traces() && !is_tailed && !logs.exports_spans() {
            return None;
        }
        let client = client()?;
        let is_selected = settings.selects(rule);
        let needs_text = is_selected || settings.slow_literals;
        Some(Self {
            kind,
            protocol: client.protocol,
            session: client.session,
            client: client.address,
            origin: client.origin,
            settings: Arc::clone(settings),
            slow_after: variables.long_query_micros,
            facts: Rc::clone(facts),
            is_selected,
            is_tailed,
            text: (needs_text && !may_have_password(facts.class, sql))
                .then(|| sql[..sql.len().min(MAX_TEXT)].into()),
            id: None,
            parameters: None,
            span: logs.span_candidate(sql, || may_have_password(facts.class, sql)),
        })
    }

    /// Whether any log, span, tail reader or counter needs this statement's timings.
    pub fn is_wanted(&self) -> bool {
        let may_be_logged = self.is_selected || self.settings.logs_by_outcome();
        may_be_logged || self.is_tailed || self.span.is_some() || self.settings.times_servers
    }

    /// Stores the bound parameter values, if they are to be logged.
    pub fn bind(&mut self, values: impl FnOnce() -> Option<String>) {
        if self.settings.parameters && self.text.is_some() {
            self.parameters = values().map(Rc::from);
        }
    }

    pub(super) fn sent_as(&self, kind: EventKind) -> Self {
        Self {
            kind,
            ..self.clone()
        }
    }

    pub(super) fn shorten(&mut self) {
        if let Some(start) = self.text.as_ref().and_then(|t| t.get(..MAX_PIPELINED_TEXT)) {
            self.text = Some(start.into());
        }
    }
}

/// Whether a text may set the password of an account: `CREATE USER`, `SET PASSWORD`, `GRANT`,
/// `ALTER ROLE`, `CHANGE MASTER`, `CREATE SUBSCRIPTION`, also inside `DO` or `PREPARE`.
fn may_have_password(class: StatementClass, sql: &[u8]) -> bool {
    use StatementClass::{LockingRead, Read, Write};
    let has = |word: &[u8]| {
        let mut parts = sql.windows(word.len());
        parts.any(|part| part.eq_ignore_ascii_case(word))
    };
    !matches!(class, Read | LockingRead | Write) && (has(b"password") || has(b"identified"))
}

/// One execution of a traced statement.
pub struct Execution {
    pub(super) statement: Statement,
    began: Reading,
    /// If `None`, the execution ends at the time when it is logged.
    pub(super) ended: Option<Reading>,
    pub(super) server: Option<(HostgroupId, String)>,
    rows: RowCounts,
    /// The generated insert id, or 0.
    pub insert_id: u64,
    /// The number of warnings in the response.
    pub warnings: u16,
    /// The error, if the execution failed.
    pub error: Option<EventError>,
}

impl Execution {
    pub(super) fn new(statement: Statement, began: Reading) -> Self {
        Self {
            statement,
            began,
            ended: None,
            server: None,
            rows: RowCounts::default(),
            insert_id: 0,
            warnings: 0,
            error: None,
        }
    }

    pub(super) fn kind(&self) -> EventKind {
        self.statement.kind
    }

    pub(super) fn add_rows(&mut self, rows: RowCounts) {
        self.rows.affected += rows.affected;
        self.rows.sent += rows.sent;
    }

    /// Passes the execution to every log, span and tail reader that wants it.
    pub(super) fn log(self, logs: &WorkerLogs, now: Reading, may_be_slow: bool) {
        let statement = &self.statement;
        let protocol = statement.protocol;
        let settings = &*statement.settings;
        let duration = self.ended.unwrap_or(now).total() - self.began.total();
        if may_be_slow && duration > statement.slow_after {
            logs.log_slow(protocol, settings, || {
                self.event(now, settings.slow_literals)
            });
        }
        if may_be_slow && settings.times_servers {
            let server = self.ended.unwrap_or(now).since(self.began).server;
            logs.cells.protocol(protocol).server_micros.add(server);
        }
        if let Some(span) = statement.span.as_deref().filter(|_| may_be_slow) {
            let is_slow = duration > statement.slow_after;
            logs.export_span(protocol, &statement.facts, span, is_slow, || {
                self.event(now, false)
            });
        }
        let has_failed = self.error.is_some();
        if settings.errors && has_failed || settings.warnings && self.warnings > 0 {
            logs.log_error_or_warnings(protocol, self.warnings, || self.event(now, false));
        }
        if statement.is_tailed && (has_failed || self.kind() != EventKind::Prepare) {
            let ended = FinishedStatement {
                protocol,
                origin: &statement.origin,
                hostgroup: self.server.as_ref().map(|(hostgroup, _)| *hostgroup),
                digest: statement.facts.digest,
                text: &statement.facts.digest_text,
                micros: duration,
                has_failed,
            };
            let tail = &logs.shared.tail;
            tail.offer(&ended, micros(), || self.event(now, false));
        }
        // Sample at random: taking every nth event could pick the same statement of a loop each
        // time.
        if statement.is_selected
            && logs
                .random
                .draw()
                .is_multiple_of(settings.sample_one_in.max(1))
        {
            logs.log_event(protocol, settings, self.event(now, true));
        }
    }

    /// Builds the log record. Without literals it has the digest text, no parameters and no error
    /// message.
    fn event(&self, now: Reading, with_literals: bool) -> QueryEvent {
        let statement = &self.statement;
        let ended = self.ended.unwrap_or(now);
        let text = statement.text.as_deref().filter(|_| with_literals);
        let time_at = {
            let start_of_watch = unix_micros().saturating_sub(now.total());
            move |reading: Reading| start_of_watch + reading.total()
        };
        let mut error = self.error.clone();
        if let (Some(error), None) = (&mut error, text) {
            error.message.clear();
        }
        let parameters = statement.parameters.as_deref().filter(|_| with_literals);
        QueryEvent {
            kind: statement.kind,
            session: statement.session,
            user: statement.origin.user.to_string(),
            schema: statement.origin.schema.to_string(),
            client: statement.client.to_string(),
            server: self.server.clone(),
            start_time: time_at(self.began),
            end_time: time_at(ended),
            statement_id: statement.id,
            rows_affected: self.reports_affected().then_some(self.rows.affected),
            rows_sent: self.rows.sent,
            insert_id: self.insert_id,
            digest: statement.facts.digest,
            text: text.unwrap_or(&statement.facts.digest_text).to_vec(),
            parameters: parameters.map(String::from),
            error,
            times: ended.since(self.began),
        }
    }

    fn reports_affected(&self) -> bool {
        let class = self.statement.facts.class;
        let reads = matches!(class, StatementClass::Read | StatementClass::LockingRead);
        let has_run = self.error.is_none() && self.kind() != EventKind::Prepare;
        self.rows.affected > 0 || has_run && !reads && self.rows.sent == 0
    }
}
