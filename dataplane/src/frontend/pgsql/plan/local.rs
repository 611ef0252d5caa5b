//! Requests that a session answers without a server: from its own state, by a rule, or from the
//! query cache.

use std::rc::Rc;

use quorumsql_errors::NodeError;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_policy::cache::CachedResult;
use quorumsql_servers::backend::pgsql::prepared::StatementText;
use quorumsql_wire::pgsql::backend;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend::{FrontendMessage, Target};
use quorumsql_wire::sql::{Effects, SessionChange};

use super::begin::tag_of;
use super::cache::Unnamed;
use super::sender::Planner;
use super::{PlanStop, Planning};
use crate::frontend::pgsql::input::Passing;
use crate::frontend::pgsql::input::messages::{MessageStep, drop_message, refuse};
use crate::frontend::pgsql::observe::log::{count, start_timer};
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::state::SessionState;
use crate::session::parts::DeferredBegin;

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
    text: Rc<StatementText>,
    /// The command tag of its statement.
    tag: String,
    /// A notice that precedes the command tag.
    notice: Option<ErrorFields>,
    /// The transaction that the statement's execution begins.
    begin: Option<Box<DeferredBegin>>,
    /// The statement has begun or ended a transaction, so its repeat would get another answer.
    has_changed_status: bool,
}

impl LocalBatch {
    fn new(text: Rc<StatementText>, tag: String) -> Box<Self> {
        Box::new(Self {
            text,
            tag,
            notice: None,
            begin: None,
            has_changed_status: false,
        })
    }

    /// The batch of a statement that a rule answers with `notice`.
    pub(crate) fn of_rule(text: Rc<StatementText>, notice: ErrorFields) -> Box<Self> {
        let tag = empty_tag(&text.scanned.verb());
        let mut batch = Self::new(text, tag);
        batch.notice = Some(notice);
        batch
    }

    /// The batch of a BEGIN that is deferred when it is executed.
    pub(crate) fn of_begin(text: Rc<StatementText>, begin: Box<DeferredBegin>) -> Box<Self> {
        let mut batch = Self::new(text, tag_of(&begin).into());
        batch.begin = Some(begin);
        batch
    }

    /// The batch that ends a lost transaction.
    pub(crate) fn of_rollback(text: Rc<StatementText>) -> Box<Self> {
        Self::new(text, "ROLLBACK".into())
    }

    /// Whether `message` is about another statement, and so ends the local batch.
    pub(crate) fn is_ended_by(
        &self,
        message: &FrontendMessage<'_>,
        header: Header,
        planner: &Planner<'_>,
    ) -> bool {
        let text = &self.text;
        match message {
            FrontendMessage::Parse(_) | FrontendMessage::Bind(_) if self.has_changed_status => true,
            FrontendMessage::Parse(parse) => parse.sql != text.written().unwrap_or(&text.sql),
            FrontendMessage::Bind(bind) => {
                let named = planner.state.statement(planner.server, bind.statement);
                named.is_none_or(|named| named.text.sql != text.sql)
            }
            _ => matches!(header.tag, b'Q' | b'F'),
        }
    }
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

impl Planning<'_> {
    /// Answers a message of a local `batch`.
    #[cold]
    pub(crate) fn answer_message(
        &mut self,
        batch: &mut LocalBatch,
        message: FrontendMessage<'_>,
        header: Header,
    ) -> MessageStep {
        let mut out = Vec::with_capacity(64);
        match message {
            FrontendMessage::Parse(parse) => {
                let text = self.planner().text(parse.sql, parse.parameter_types);
                if !self.state.has_room_for(parse.name, &text, self.config) {
                    let error = ErrorFields::error(NodeError::TooManyStatements);
                    return refuse(error);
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
                if let Some(notice) = &batch.notice {
                    notice.encode(&mut out);
                }
                backend::command_complete(&mut out, &batch.tag);
                self.count_answered(&batch.text.scanned);
                batch.has_changed_status |= self.transaction.end_lost();
                if let Some(begin) = batch.begin.take() {
                    batch.has_changed_status = true;
                    self.transaction.defer(begin);
                    self.entry.begin_transaction(self.core.ctx.ticker());
                }
            }
            FrontendMessage::Close(target, name) => {
                return self.answer_close(target, name, header);
            }
            _ => {}
        }
        self.client.write(&self.core.ctx, &out);
        drop_message(header)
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
        self.client.encode(&self.core.ctx, backend::close_complete);
        drop_message(header)
    }

    /// Counts a statement that the session has answered itself.
    #[cold]
    pub(crate) fn count_answered(&self, facts: &Rc<KnownStatement>) {
        self.entry
            .log
            .with(|trace| trace.answer(RowCounts::default()));
        if let Some(timer) = start_timer(self.config, facts, facts.workload) {
            count(self.core.log(self.entry), self.server, self.config, &timer);
        }
    }

    pub(crate) fn send_cached(&mut self, request: &Request, result: &CachedResult) -> MessageStep {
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
        self.client.write(&self.core.ctx, &result.bytes);
        let rows = RowCounts {
            affected: 0,
            sent: result.rows,
        };
        self.entry.log.with(|trace| trace.answer(rows));
        if let Some(mut timer) = start_timer(self.config, &cached.facts, request.admission.class())
        {
            timer.rows = rows;
            count(self.core.log(self.entry), self.server, self.config, &timer);
        }
        MessageStep::Pass(Passing::new(cached.length, 0))
    }

    /// Answers a Query without a server.
    #[cold]
    pub(crate) fn answer_here(
        &mut self,
        facts: &Rc<KnownStatement>,
        notice: Option<&ErrorFields>,
        tag: &str,
        header: Header,
    ) -> PlanStop {
        self.state.statements.remove(&b""[..]);
        if let Some(notice) = notice {
            self.client.write(&self.core.ctx, &notice.to_bytes());
        }
        if tag.is_empty() {
            self.client.encode(&self.core.ctx, backend::empty_query);
        } else {
            self.client
                .encode(&self.core.ctx, |out| backend::command_complete(out, tag));
            self.count_answered(facts);
        }
        self.client
            .write_ready(&self.core.ctx, self.transaction.status(self.server));
        PlanStop::Over(drop_message(header))
    }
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
