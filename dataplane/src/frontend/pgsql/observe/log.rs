//! Reports PostgreSQL's statements, parameters and errors to the logs. Each Query, Parse and
//! Execute that goes to a server opens an execution, and the response that is marked `is_logged`
//! ends it.

use std::rc::Rc;

use quorumsql_config::Variables;
use quorumsql_config::workload::Class;
use quorumsql_errors::{NodeError, Sender};
use quorumsql_io::Link;
use quorumsql_io::ticker::micros;
use quorumsql_observe::logs::{AuditEvent, EventKind, Parameters, SessionLog, Statement, Trace};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_servers::backend::pgsql::pending::{
    Audience, Expects, PendingResponse, StatementTimer,
};
use quorumsql_servers::pool::ServerRow;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Routine};
use quorumsql_wire::pgsql::frontend::{Bind, Format, FrontendMessage};

use crate::frontend::pgsql::attached::{AttachedServer, is_in_batch};
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::input::ClientInput;
use crate::frontend::pgsql::input::messages::decode;
use crate::frontend::pgsql::phase::Phase;
use crate::frontend::pgsql::plan::sender::{Planner, SentAs};
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::session::{End, PgsqlCore};
use crate::session::parts::{Log, SESSION_ENDED};
use crate::worker::session::SessionEntry;

/// Logs that `server` has answered `failed` with an error.
pub(crate) fn log_failure(
    trace: &mut Trace,
    server: &ServerRow,
    failed: &PendingResponse,
    fields: &ErrorFields,
) {
    // The refusal was logged when it was made.
    if let Audience::ClientRefused(_) = failed.audience {
        return trace.discard_open(false);
    }
    // The error is that of a Bind whose Execute has not come yet, or of the commit after the last
    // Execute.
    let is_of_planned = matches!(failed.expects, Expects::Bind | Expects::Sync);
    if is_of_planned && trace.oldest().is_none() && trace.start_planned(EventKind::Execute) {
        trace.sent_to(server.hostgroup(), server.address());
    }
    trace.fail(fields.into());
}

/// Formats the values of a Bind. Returns `None` also if only the start of a long Bind has arrived.
fn parameters(bind: &Bind<'_>) -> Option<String> {
    let arguments = bind.arguments().ok()?;
    let mut parameters = Parameters::default();
    for (index, value) in arguments.values.iter().enumerate() {
        match (value, arguments.formats.of(index)) {
            (None, _) => parameters.null(),
            (Some(text), Some(Format::Text)) => parameters.text(text),
            (Some(bytes), _) => parameters.binary(bytes),
        }
    }
    parameters.finish()
}

/// The planned statement with the values of a Bind, to be kept with its portal.
#[inline]
pub(crate) fn log_bind(log: &SessionLog, bind: &Bind<'_>) -> Option<Box<Statement>> {
    let mut bound = None;
    log.with(|trace| {
        bound = trace.planned(EventKind::Execute).map(Box::new);
        if let Some(statement) = &mut bound {
            statement.bind(|| parameters(bind));
        }
    });
    bound
}

impl Planner<'_> {
    /// Starts the trace of a planned statement. `rule` is the column `log` of its rules.
    #[cold]
    pub(crate) fn log_plan(
        &self,
        variables: &Variables,
        sent_as: SentAs,
        text: (&[u8], &Rc<KnownStatement>),
        rule: Option<bool>,
    ) {
        let kind = match sent_as {
            SentAs::Query => EventKind::Query,
            SentAs::Batch(..) => EventKind::Execute,
        };
        match self
            .core
            .log(self.entry)
            .statement(variables, kind, text, rule)
        {
            Some(statement) => self.core.log(self.entry).plan(statement),
            None => self.entry.log.rest(),
        }
    }

    /// Counts the first statement of a request that has failed before it was sent, with the time of
    /// its waits.
    #[cold]
    pub(crate) fn count_unsent(&self, request: &Request, error: &ErrorFields) {
        let config = self.config;

        let of_batch = || {
            let input = self.client.input.bytes();
            let header = self.client.input.header()?;
            let text = match decode(header, input).continue_value()? {
                FrontendMessage::Parse(parse) => self.text(parse.sql, parse.parameter_types),
                FrontendMessage::Bind(bind) => {
                    Rc::clone(&self.state.statement(self.server, bind.statement)?.text)
                }
                _ => return None,
            };
            Some(Rc::clone(&text.scanned))
        };
        if config.pgsql.times_statements()
            && let Some(facts) = request.text.clone().or_else(of_batch)
        {
            // A refusal by a workload limit does not count for the latency that steers the limit.
            let hostgroup = (error.routine != Routine::Workload).then(|| request.route.hostgroup());
            let statement = (&*facts, request.admission.class());
            let started = micros().saturating_sub(request.waited);
            self.core.log(self.entry).count(
                config,
                hostgroup,
                statement,
                started,
                RowCounts::default(),
            );
        }
    }
}

/// Notes that the planned statement goes to the server. Returns `is_logged` for its response.
#[inline]
pub(crate) fn log_sent(conn: &Connection, log: &SessionLog, kind: EventKind) -> bool {
    let mut is_logged = false;
    log.with(|trace| {
        is_logged = trace.start_planned(kind);
        if is_logged {
            trace.sent_to(conn.row().hostgroup(), conn.row().address());
        }
    });
    is_logged
}

/// Notes that a portal is executed, perhaps long after its Bind. Returns `is_logged` for its
/// response.
#[inline]
pub(crate) fn log_execute(
    conn: &Connection,
    core: &PgsqlCore,
    entry: &SessionEntry,
    bound: Option<&Statement>,
) -> bool {
    let Some(statement) = bound else {
        return false;
    };
    if !entry.log.is_tracing() {
        core.log(entry).plan(statement.clone());
    }
    entry.log.with(|trace| {
        trace.start(statement.clone());
        trace.sent_to(conn.row().hostgroup(), conn.row().address());
    });
    true
}

/// Logs the end of a session. `has_quit` is true if the client has sent Terminate.
#[cold]
pub(crate) fn log_close(log: Log<'_>, client: &Link, end: &End, has_quit: bool) {
    if has_quit {
        log.audit(client, AuditEvent::Quit);
    }
    // These errors also end idle sessions, where they fail no statement.
    if let End::Fatal(fields) = end
        && !matches!(
            fields.sender,
            Sender::Node(
                NodeError::IdleTimeout
                    | NodeError::IdleTransactionTimeout
                    | NodeError::Shutdown
                    | NodeError::MustReconnect
                    | NodeError::PinnedConnectionLost
            )
        )
    {
        log.note_client_error(fields.sender, &fields.code, &fields.message);
    }
    let unknown = ErrorFields::fatal(NodeError::ConnectionLost.with(SESSION_ENDED));
    let (fields, reason) = match end {
        End::Fatal(fields) => (fields, &*fields.message),
        End::Quiet => (&unknown, ""),
    };
    log.close(client, || fields.into(), reason);
}

/// Counts a statement that has ended, and returns the time of its end, by [`micros`].
pub(crate) fn count(
    log: Log<'_>,
    server: Option<&AttachedServer>,
    config: &Snapshot,
    timer: &StatementTimer,
) -> u64 {
    let hostgroup = server.map(|server| server.conn.hostgroup());
    let taken = log.count(
        config,
        hostgroup,
        (&timer.facts, timer.workload),
        timer.started,
        timer.rows,
    );
    if timer.reuses_plan && config.pgsql.variables.query_digests {
        (timer.facts.counted).with_last(|counted| counted.entry.plan_reuses.add(1));
    }
    if let Some(server) = server {
        let traffic = server.conn.traffic();
        traffic.query_micros.add(taken);
        // A transaction of several statements is timed as a whole.
        if server.conn.status == TransactionStatus::Idle && !server.request.ends {
            traffic.transaction_micros.add(taken);
        }
    }
    timer.started + taken
}

/// Times a statement that begins now; `None` if statements are not timed.
#[inline]
pub(crate) fn start_timer(
    config: &Snapshot,
    facts: &Rc<KnownStatement>,
    workload: Class,
) -> Option<StatementTimer> {
    config.pgsql.times_statements().then(|| StatementTimer {
        facts: Rc::clone(facts),
        workload,
        started: micros(),
        rows: RowCounts::default(),
        reuses_plan: false,
    })
}

/// Counts an error that the client gets for a statement.
pub(crate) fn count_error(log: Log<'_>, fields: &ErrorFields) {
    log.note_client_error(fields.sender, &fields.code, &fields.message);
}

/// Ends the trace if the session is idle. Called after each event.
#[cold]
pub(crate) fn log_rest(
    log: &SessionLog,
    input: &ClientInput,
    server: Option<&AttachedServer>,
    phase: &Phase,
) {
    let due = server.map(|server| &server.conn.due);
    // A statement that waits is still in the input.
    let awaits_client = input.is_empty() && due.is_none_or(|due| due.is_empty());
    let is_in_batch = is_in_batch(server) || matches!(phase, Phase::Local(_));
    if awaits_client && !is_in_batch {
        return log.rest();
    }
    log.with(|trace| {
        trace.log_answered();
        if awaits_client {
            trace.forget_wait();
        }
    });
}
