//! Answers of our own.

use std::rc::Rc;

use quorumsql_io::ticker::micros;
use quorumsql_wire::pgsql::backend;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend::{FrontendMessage, Target};
use quorumsql_wire::pgsql::sqlstate;
use quorumsql_wire::sql::Effects;

use super::messages::{MessageStep, decode, drop_message};
use super::{PgsqlSession, Phase};
use crate::config::Protocol;
use crate::pipeline::scan::KnownStatement;
use crate::session::pgsql::pending::StatementTimer;
use crate::session::pgsql::prepared::StatementText;
use crate::stats::digests::RowCounts;

/// A statement that no server sees, in a batch: every message gets what one without parameters and rows would get.
#[derive(Debug)]
pub(super) struct LocalBatch {
    pub(super) text: Rc<StatementText>,
    /// The command tag of its statement.
    pub(super) tag: String,
    /// What the client reads before it.
    pub(super) notice: Option<ErrorFields>,
}

impl PgsqlSession {
    /// A message of a [`LocalBatch`]. One about another statement ends it: that is not done by being answered.
    #[cold]
    pub(super) fn on_local_message(
        &mut self,
        header: Header,
        input: &[u8],
    ) -> Result<MessageStep, MessageStep> {
        let message = decode(header, input)?;
        let Phase::Local(batch) = &self.phase else {
            return Err(MessageStep::Hold);
        };
        let LocalBatch { text, tag, notice } = &**batch;
        let is_another = match &message {
            FrontendMessage::Parse(parse) => *parse.sql != *text.sql,
            FrontendMessage::Bind(bind) => self
                .statement(bind.statement)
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
                let text = self.text(parse.sql, parse.parameter_types);
                self.state
                    .statements
                    .insert(parse.name.into(), self.new_statement(text));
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
                self.count_answered(&text.scanned);
                self.lost = None;
            }
            FrontendMessage::Close(target, name) => {
                return Ok(self.answer_close(target, name, header));
            }
            _ => {}
        }
        self.say(&out);
        Ok(drop_message(header))
    }

    /// A Close that no server needs to see.
    pub(super) fn answer_close(
        &mut self,
        target: Target,
        name: &[u8],
        header: Header,
    ) -> MessageStep {
        if target == Target::Statement {
            self.state.statements.remove(name);
        }
        self.say_with(backend::close_complete);
        drop_message(header)
    }

    /// Times a statement that begins now; `None` = `pgsql-query_digests` is off.
    pub(super) fn timer(&self, facts: &Rc<KnownStatement>) -> Option<StatementTimer> {
        let is_on = self.ctx.config().variables(Protocol::Pgsql).query_digests;
        is_on.then(|| StatementTimer {
            facts: Rc::clone(facts),
            started: micros(),
            rows: RowCounts::default(),
        })
    }

    /// Counts a statement that was answered here.
    #[cold]
    pub(super) fn count_answered(&self, facts: &Rc<KnownStatement>) {
        self.timer(facts)
            .into_iter()
            .for_each(|timer| self.stop(&timer));
    }

    /// A statement has ended.
    pub(super) fn stop(&self, timer: &StatementTimer) {
        let hostgroup = self.server.as_ref().map(|server| server.conn.hostgroup());
        self.ctx.count(
            Protocol::Pgsql,
            &self.identity.origin,
            hostgroup,
            &timer.facts,
            timer.started,
            timer.rows,
        );
    }
}

/// Refuses a text that names a prepared statement which may be another session's.
pub(super) fn reserved_name(facts: &KnownStatement) -> Result<(), ErrorFields> {
    let names = Effects::PREPARE_TEXT | Effects::EXECUTE_TEXT | Effects::MAY_UNPIN;
    if !facts.effects.contains(Effects::RESERVED_NAME) || !facts.effects.intersects(names) {
        return Ok(());
    }
    let text = "names of prepared statements that begin with \"__qsql_\" are reserved";
    Err(ErrorFields::error(sqlstate::FEATURE_NOT_SUPPORTED, text))
}

/// The tag of a statement that begins with this word and touched nothing.
pub(super) fn empty_tag(verb: &str) -> String {
    match verb {
        "INSERT" => "INSERT 0 0".into(),
        "VALUES" | "TABLE" | "WITH" | "SELECT" | "" => "SELECT 0".into(),
        "UPDATE" | "DELETE" | "MERGE" | "COPY" | "FETCH" | "MOVE" => format!("{verb} 0"),
        _ => verb.into(),
    }
}
