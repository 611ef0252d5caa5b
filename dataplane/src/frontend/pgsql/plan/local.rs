//! Requests that a session answers without a server: from its own state, by a rule, or from the
//! query cache.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_config::workload::Class;
use quorumsql_errors::NodeError;
use quorumsql_io::ticker::micros;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_policy::cache::CachedResult;
use quorumsql_servers::backend::pgsql::pending::StatementTimer;
use quorumsql_servers::backend::pgsql::prepared::StatementText;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend::{FrontendMessage, Target};
use quorumsql_wire::sql::{Effects, SessionChange};

use super::cache::{Unnamed, timeout_error};
use crate::frontend::pgsql::input::messages::{
    Handled, MessageStep, Passing, decode, drop_message,
};
use crate::frontend::pgsql::observe::log::count;
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::{AttachedServer, PgsqlSession, Phase, SessionState};
use crate::session::parts::{CacheLookup, DeferredBegin, Wait};

/// A session's answer to a Query from its own state.
pub(crate) enum LocalAnswer {
    /// An error: see [`has_reserved_name`].
    ReservedName,
    Result(LocalResult),
}

/// A Query that succeeds without a server.
#[derive(Clone, Copy)]
pub(crate) enum LocalResult {
    Empty,
    /// DEALLOCATE of a statement that was prepared by protocol.
    Deallocate,
    DeallocateAll,
    DiscardAll,
}

/// A batch whose statement no server sees. Each message is answered as for a statement without
/// parameters and rows.
#[derive(Debug)]
pub(crate) struct LocalBatch {
    pub(crate) text: Rc<StatementText>,
    /// The command tag of its statement.
    pub(crate) tag: String,
    /// A notice that precedes the command tag.
    pub(crate) notice: Option<ErrorFields>,
    /// The transaction that the statement's execution begins.
    pub(crate) begin: Option<Box<DeferredBegin>>,
    /// The statement has begun or ended a transaction, so its repeat would get another answer.
    pub(crate) has_changed_status: bool,
}

impl SessionState {
    /// Applies a local result to the session, and returns its command tag.
    #[cold]
    pub(crate) fn apply_local(
        &mut self,
        result: LocalResult,
        facts: &KnownStatement,
    ) -> &'static str {
        match result {
            LocalResult::Empty => "",
            LocalResult::Deallocate => {
                if let [SessionChange::Deallocate(name)] = &facts.changes[..] {
                    self.statements.remove(name.as_bytes());
                }
                "DEALLOCATE"
            }
            LocalResult::DeallocateAll => {
                self.statements.clear();
                "DEALLOCATE ALL"
            }
            LocalResult::DiscardAll => {
                self.statements.clear();
                self.sequences.discard();
                "DISCARD ALL"
            }
        }
    }
}

impl PgsqlSession {
    /// Answers a message of a [`LocalBatch`]. A message about another statement ends the local
    /// batch and is handled as usual.
    #[cold]
    pub(crate) fn on_local_message(
        &mut self,
        config: &Snapshot,
        header: Header,
        input: &[u8],
    ) -> Handled {
        let message = decode(header, input)?;
        let Phase::Local(batch) = &self.phase else {
            return Break(MessageStep::Hold);
        };
        let LocalBatch {
            text, tag, notice, ..
        } = &**batch;
        let is_another = match &message {
            FrontendMessage::Parse(_) | FrontendMessage::Bind(_) if batch.has_changed_status => {
                true
            }
            FrontendMessage::Parse(parse) => parse.sql != text.written().unwrap_or(&text.sql),
            FrontendMessage::Bind(bind) => self
                .prepared_statement(bind.statement)
                .is_none_or(|named| named.text.sql != text.sql),
            _ => matches!(header.tag, b'Q' | b'F'),
        };
        if is_another {
            self.phase = Phase::Serving;
            return self.on_message(header, input);
        }
        let mut out = Vec::with_capacity(64);
        match message {
            FrontendMessage::Parse(parse) => {
                let text = self.planner(config).text(parse.sql, parse.parameter_types);
                if !self.state.has_room_for(parse.name, &text, config) {
                    let error = ErrorFields::error(NodeError::TooManyStatements);
                    return Break(self.refuse(&error, header));
                }
                self.state
                    .statements
                    .insert(parse.name.into(), self.identity.new_statement(text));
                backend::parse_complete(&mut out);
            }
            FrontendMessage::Bind(_) => backend::bind_complete(&mut out),
            FrontendMessage::Describe(target, _) => {
                if target == Target::Statement {
                    backend::parameter_description(&mut out, &[]);
                }
                backend::no_data(&mut out);
            }
            FrontendMessage::Execute { .. } => {
                notice.iter().for_each(|notice| notice.encode(&mut out));
                backend::command_complete(&mut out, tag);
                self.count_answered(config, &text.scanned);
                if let Phase::Local(batch) = &mut self.phase {
                    batch.has_changed_status |= self.lost_transaction.take().is_some();
                    if let Some(begin) = batch.begin.take() {
                        batch.has_changed_status = true;
                        self.begin = Some(begin);
                        self.entry.begin_transaction(self.core.ctx.ticker());
                    }
                }
            }
            FrontendMessage::Close(target, name) => {
                return Break(self.answer_close(target, name, header));
            }
            _ => {}
        }
        self.write_to_client(&out);
        Break(drop_message(header))
    }

    /// Answers a Close that no server needs to see.
    pub(crate) fn answer_close(
        &mut self,
        target: Target,
        name: &[u8],
        header: Header,
    ) -> MessageStep {
        if target == Target::Statement {
            self.state.statements.remove(name);
        }
        self.encode_to_client(backend::close_complete);
        drop_message(header)
    }

    /// Answers a Query without a server.
    #[cold]
    pub(crate) fn answer_here(
        &mut self,
        config: &Snapshot,
        facts: &Rc<KnownStatement>,
        notice: Option<&ErrorFields>,
        tag: &str,
        header: Header,
    ) -> MessageStep {
        self.state.statements.remove(&b""[..]);
        notice
            .iter()
            .for_each(|notice| self.write_to_client(&notice.to_bytes()));
        if tag.is_empty() {
            self.encode_to_client(backend::empty_query);
        } else {
            self.encode_to_client(|out| backend::command_complete(out, tag));
            self.count_answered(config, facts);
        }
        self.write_ready();
        drop_message(header)
    }

    /// Counts a statement that the session has answered itself.
    #[cold]
    pub(crate) fn count_answered(&self, config: &Snapshot, facts: &Rc<KnownStatement>) {
        self.entry
            .log
            .with(|trace| trace.answer(RowCounts::default()));
        if let Some(timer) = timer(config, facts, facts.workload) {
            count(self.log(), self.server.as_deref(), config, &timer);
        }
    }

    /// Answers a judged request from the cache, or lets it wait for an identical request's result.
    /// Continues if a server must run the request.
    #[inline(never)]
    pub(crate) fn cache(
        &mut self,
        config: &Snapshot,
        mut request: Request,
        header: Header,
    ) -> ControlFlow<MessageStep, Request> {
        // The judge step has removed this effect if the called functions cannot write.
        let may_write = request.effects.contains(Effects::CALLS_UNKNOWN);
        let has_effects =
            may_write || request.verdict.may_leave_state() || request.verdict.may_read_last_id;
        let Request {
            cache,
            route,
            attempts,
            ..
        } = &mut request;
        match cache.look_up(
            self.core.scope(),
            &config.pgsql,
            route,
            attempts,
            has_effects,
        ) {
            CacheLookup::Miss => Continue(request),
            CacheLookup::Hit(result) => Break(self.send_cached(config, &request, &result)),
            CacheLookup::Wait => Break(self.phase.wait_for(request, Wait::CachedResult)),
            CacheLookup::TimedOut(kind) => {
                let fields = ErrorFields::error(timeout_error(kind));
                Break(self.refuse(&fields, header))
            }
        }
    }

    fn send_cached(
        &mut self,
        config: &Snapshot,
        request: &Request,
        result: &CachedResult,
    ) -> MessageStep {
        let Some(cached) = request.cache.for_hit() else {
            return MessageStep::Hold;
        };
        match &cached.unnamed {
            Unnamed::Keeps => {}
            Unnamed::Drops => drop(self.state.statements.remove(&b""[..])),
            Unnamed::Defines(text) => {
                let statement = self.identity.new_statement(Rc::clone(text));
                self.state.statements.insert(Box::default(), statement);
            }
        }
        self.write_to_client(&result.bytes);
        let rows = RowCounts {
            affected: 0,
            sent: result.rows,
        };
        self.entry.log.with(|trace| trace.answer(rows));
        if let Some(mut timer) = timer(config, &cached.facts, request.admission.class()) {
            timer.rows = rows;
            count(self.log(), self.server.as_deref(), config, &timer);
        }
        MessageStep::Pass(Passing::new(cached.length, 0))
    }
}

impl AttachedServer {
    /// Times a statement that is sent now, together with its request's waits.
    #[inline]
    pub(crate) fn timer(
        &mut self,
        config: &Snapshot,
        facts: &Rc<KnownStatement>,
        workload: Class,
    ) -> Option<StatementTimer> {
        let mut timer = timer(config, facts, workload)?;
        timer.started = timer
            .started
            .saturating_sub(std::mem::take(&mut self.request.waited));
        Some(timer)
    }
}

/// Times a statement that begins now; `None` if statements are not timed.
#[inline]
pub(crate) fn timer(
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

/// Whether a text names a prepared statement that may be another session's.
pub(crate) fn has_reserved_name(facts: &KnownStatement) -> bool {
    let names = Effects::PREPARE_TEXT | Effects::EXECUTE_TEXT | Effects::MAY_UNPIN;
    facts.effects.contains(Effects::RESERVED_NAME) && facts.effects.intersects(names)
}

#[cold]
pub(crate) fn reserved_name_error() -> ErrorFields {
    let text = "names of prepared statements that begin with \"__qsql_\" are reserved";
    ErrorFields::error(NodeError::NotSupported.with(text))
}

/// The command tag of a statement that begins with `verb` and has touched no rows.
pub(crate) fn empty_tag(verb: &str) -> String {
    match verb {
        "INSERT" => "INSERT 0 0".into(),
        "VALUES" | "TABLE" | "WITH" | "SELECT" | "" => "SELECT 0".into(),
        "UPDATE" | "DELETE" | "MERGE" | "COPY" | "FETCH" | "MOVE" => format!("{verb} 0"),
        _ => verb.into(),
    }
}
