//! Simple queries and function calls.

use std::rc::Rc;

use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::{HEADER_LENGTH, Header};
use quorumsql_wire::pgsql::frontend::FrontendMessage;
use quorumsql_wire::pgsql::sqlstate;
use quorumsql_wire::sql::StatementClass;

use super::PgsqlSession;
use super::messages::{MessageStep, decode, forward, violation};
use super::repeat::RepeatOn;
use super::reply::{LocalAnswer, empty_tag, reserved_name_error, timer};
use super::run::Unit;
use super::statement::{SentAs, run_or_error};
use crate::pipeline::{Action, Plan, Text};
use crate::pool::snapshot::Snapshot;
use crate::session::pgsql::pending::{Expects, PendingResponse};
use crate::session::pgsql::pins::Pin;

/// Functions that work on large objects, of PostgreSQL's `pg_proc.dat`: clients call them by number.
const LARGE_OBJECTS: [u32; 13] = [
    715, 952, 953, 954, 955, 956, 957, 958, 964, 1004, 3170, 3171, 3172,
];

impl PgsqlSession {
    pub(super) fn on_query(
        &mut self,
        config: &Rc<Snapshot>,
        header: Header,
        input: &[u8],
    ) -> Result<MessageStep, MessageStep> {
        let FrontendMessage::Query(sql) = decode(header, input)? else {
            return Err(MessageStep::Hold);
        };
        self.begin_unit(config, header, |session| {
            session.decide_query(config, sql, header)
        })?;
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
        let on_success = self.text_effects(config, &text, None, multiplex);
        let timer = timer(config, &text);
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

    fn decide_query(
        &mut self,
        config: &Snapshot,
        sql: &[u8],
        header: Header,
    ) -> Result<Unit, MessageStep> {
        let Plan { facts, action } = self.plan(config, Text { sql, scanned: None }, SentAs::Query);
        let run = match action {
            Action::Local(LocalAnswer::ReservedName) => {
                return Err(self.refuse(&reserved_name_error(), header));
            }
            Action::Local(LocalAnswer::Result(result)) => {
                let tag = self.apply_local(result, &facts);
                return Err(self.answer_here(config, &facts, None, tag, header));
            }
            Action::Answer(text) if !self.is_in_batch() => {
                let notice = ErrorFields::notice(sqlstate::SUCCESSFUL_COMPLETION, &*text);
                let tag = empty_tag(&facts.verb());
                return Err(self.answer_here(config, &facts, Some(&notice), &tag, header));
            }
            action => run_or_error(action, &facts).map_err(|fields| {
                self.count_answered(config, &facts);
                self.refuse(&fields, header)
            })?,
        };
        let mut unit = Unit {
            hostgroup: run.destination.hostgroup,
            class: facts.class,
            effects: facts.effects,
            ends: facts.ends,
            multiplex: run.multiplex,
            timeout: run.timeout,
            ..Unit::default()
        };
        (unit.begins, unit.sets_context) = (facts.begins(), facts.sets_context());
        unit.repeat_on = RepeatOn::of(unit.class, unit.effects);
        self.place_set(&mut unit, &facts);
        self.judge_functions(config, &mut unit, [&*facts]);
        unit.text = Some(facts);
        Ok(unit)
    }

    /// FunctionCall: it may do anything.
    #[cold]
    pub(super) fn on_function_call(
        &mut self,
        config: &Rc<Snapshot>,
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
        self.begin_unit(config, header, |session| Ok(session.unknown_unit(config)))?;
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
