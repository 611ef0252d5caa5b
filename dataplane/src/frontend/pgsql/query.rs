//! Simple queries and function calls.

use std::rc::Rc;

use quorumsql_wire::pgsql::backend::{self, TransactionStatus};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::{HEADER_LENGTH, Header};
use quorumsql_wire::pgsql::frontend::FrontendMessage;
use quorumsql_wire::pgsql::sqlstate;
use quorumsql_wire::sql::{Effects, SessionChange, StatementClass};

use super::PgsqlSession;
use super::messages::{MessageStep, decode, drop_message, forward, violation};
use super::repeat::RepeatOn;
use super::reply::{empty_tag, reserved_name};
use super::run::{Unit, destination};
use crate::config::Protocol;
use crate::pipeline::route::Route;
use crate::pipeline::scan::KnownStatement;
use crate::rules::RuleOutcome;
use crate::session::pgsql::pending::{Expects, PendingResponse};
use crate::session::pgsql::pins::Pin;

/// Functions that work on large objects, of PostgreSQL's `pg_proc.dat`: clients call them by number.
const LARGE_OBJECTS: [u32; 13] = [
    715, 952, 953, 954, 955, 956, 957, 958, 964, 1004, 3170, 3171, 3172,
];

impl PgsqlSession {
    pub(super) fn on_query(
        &mut self,
        header: Header,
        input: &[u8],
    ) -> Result<MessageStep, MessageStep> {
        let FrontendMessage::Query(sql) = decode(header, input)? else {
            return Err(MessageStep::Hold);
        };
        self.begin_unit(header, |session| session.decide_query(sql, header))?;
        let Some(text) = self
            .server
            .as_ref()
            .and_then(|server| server.unit.text.clone())
        else {
            return Ok(MessageStep::Hold);
        };
        let multiplex = self
            .server
            .as_ref()
            .and_then(|server| server.unit.multiplex);
        let on_success = self.text_effects(&text, None, multiplex);
        let timer = self.timer(&text);
        self.server
            .iter_mut()
            .for_each(|server| server.conn.begin_write(text.class));
        if text.class == StatementClass::Ddl {
            self.vacate_for(sql);
        }
        self.expect(PendingResponse {
            on_success,
            timer,
            ..PendingResponse::new(Expects::Query)
        });
        Ok(forward(header))
    }

    fn decide_query(&mut self, sql: &[u8], header: Header) -> Result<Unit, MessageStep> {
        let facts = self.scan(sql);
        reserved_name(&facts).map_err(|fields| self.refuse(&fields, header))?;
        let is_in_batch = self.is_in_batch();
        if !is_in_batch && let Some(tag) = self.answer_to(&facts) {
            self.ctx.stats(Protocol::Pgsql).queries.add(1);
            return Err(self.answer(&facts, None, tag, header));
        }
        let (
            route,
            RuleOutcome {
                multiplex, timeout, ..
            },
        ) = self.route(sql, &facts, facts.class, facts.effects);
        if let (Route::Answer(text), false) = (&route, is_in_batch) {
            let notice = ErrorFields::notice(sqlstate::SUCCESSFUL_COMPLETION, &**text);
            return Err(self.answer(&facts, Some(&notice), &empty_tag(&facts.verb()), header));
        }
        let hostgroup = destination(&route, &facts).map_err(|fields| {
            self.count_answered(&facts);
            self.refuse(&fields, header)
        })?;
        let mut unit = Unit {
            hostgroup,
            class: facts.class,
            effects: facts.effects,
            ends: facts.ends,
            multiplex,
            timeout,
            ..Unit::default()
        };
        (unit.begins, unit.sets_context) = (facts.begins(), facts.sets_context());
        unit.repeat_on = RepeatOn::of(unit.class, unit.effects);
        self.place_set(&mut unit, &facts);
        self.judge_functions(&mut unit, [&*facts]);
        unit.text = Some(facts);
        Ok(unit)
    }

    /// The command tag of a Query that is done without a server, as all that it is about is here; empty for an empty one.
    fn answer_to(&mut self, facts: &KnownStatement) -> Option<&'static str> {
        let is_free = self.server.is_none();
        if facts.statements != 1 || self.status() == TransactionStatus::Failed {
            return (facts.statements == 0 && is_free).then_some("");
        }
        match &facts.changes[..] {
            [SessionChange::Deallocate(name)] => {
                self.statement(name.as_bytes())?;
                self.state.statements.remove(name.as_bytes());
                Some("DEALLOCATE")
            }
            [SessionChange::DeallocateAll]
                if is_free && !facts.effects.contains(Effects::DISCARD_ALL) =>
            {
                self.state.statements.clear();
                Some("DEALLOCATE ALL")
            }
            // A server reports the settings that it resets; a connection that is reserved for the session may hold anything.
            [SessionChange::DeallocateAll]
                if !is_free || self.state.settings != self.identity.start =>
            {
                None
            }
            [SessionChange::DeallocateAll]
                if !self.identity.pool.has_reserved(self.guard.holder()) =>
            {
                self.state.statements.clear();
                self.state.sequences.discard();
                Some("DISCARD ALL")
            }
            _ => None,
        }
    }

    /// Answers a Query here.
    #[cold]
    fn answer(
        &mut self,
        facts: &Rc<KnownStatement>,
        notice: Option<&ErrorFields>,
        tag: &str,
        header: Header,
    ) -> MessageStep {
        self.state.statements.remove(&b""[..]);
        notice
            .iter()
            .for_each(|notice| self.say(&notice.to_bytes()));
        if tag.is_empty() {
            self.say_with(backend::empty_query);
        } else {
            self.say_with(|out| backend::command_complete(out, tag));
            self.count_answered(facts);
        }
        self.say_ready();
        drop_message(header)
    }

    /// FunctionCall: it may do anything.
    #[cold]
    pub(super) fn on_function_call(
        &mut self,
        header: Header,
        input: &[u8],
    ) -> Result<MessageStep, MessageStep> {
        if header.body < 4 {
            return Err(violation("invalid message format"));
        }
        let Some(number) = input
            .get(HEADER_LENGTH..)
            .and_then(|body| body.first_chunk())
        else {
            return Err(MessageStep::More(HEADER_LENGTH + 4));
        };
        self.begin_unit(header, |session| Ok(session.unknown_unit()))?;
        if let Some(server) = self
            .server
            .as_mut()
            .filter(|_| !LARGE_OBJECTS.contains(&u32::from_be_bytes(*number)))
        {
            server.pins.add(Pin::Hidden);
        }
        self.expect(PendingResponse::new(Expects::Query));
        Ok(forward(header))
    }
}
