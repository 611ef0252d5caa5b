//! Plans simple queries and function calls.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::{Action, Plan, Text};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::sql::{FIRST_USER_OID, StatementFacts};

use super::begin::{plain_end, tag_of};
use super::local::{LocalAnswer, empty_tag, reserved_name_error};
use super::sender::SentAs;
use super::{PlanStop, Planning, run_or_error};
use crate::frontend::pgsql::attached::is_in_batch;
use crate::frontend::pgsql::input::messages::{or_refuse, refuse};
use crate::frontend::pgsql::request::{Executed, Opening, Request, Writes};
use crate::session::parts::retry_after;

impl Planning<'_> {
    pub(super) fn plan_query(
        &mut self,
        sql: &[u8],
        header: Header,
    ) -> ControlFlow<PlanStop, Request> {
        let config = self.config;
        self.state.flags.begin_request();
        let Plan {
            facts,
            action,
            rewritten,
            next_flag,
            ..
        } = self
            .planner()
            .plan_statement(Text { sql, scanned: None }, SentAs::Query);
        self.state.flags.set_next(next_flag);
        let mut run = match action {
            Action::Local(LocalAnswer::ReservedName) => {
                return Break(PlanStop::Over(refuse(reserved_name_error())));
            }
            Action::Local(LocalAnswer::Result(result)) => {
                let tag = self.state.apply_local(result, &facts);
                return Break(self.answer_here(&facts, None, tag, header));
            }
            Action::Answer(text) if !is_in_batch(self.server) => {
                let notice = ErrorFields::notice(&*text);
                let tag = empty_tag(&facts.verb());
                return Break(self.answer_here(&facts, Some(&notice), &tag, header));
            }
            action => {
                let is_counted = !action.is_blocked();
                let run = run_or_error(action, &facts);
                if run.is_err() && is_counted {
                    self.count_answered(&facts);
                }
                or_refuse(run).map_break(PlanStop::Over)?
            }
        };
        if self.transaction.is_deferred()
            && let Some(tag) = plain_end(&facts)
        {
            self.transaction.take_begin();
            return Break(self.answer_here(&facts, None, tag, header));
        }
        if self.planner().wants_deferred(facts.class) {
            let text = (rewritten.as_deref().unwrap_or(sql), &facts);
            if let Some(begin) = self.planner().defer_begin(text, &mut run) {
                let tag = tag_of(&begin);
                self.transaction.defer(begin);
                self.entry.begin_transaction(self.core.ctx.ticker());
                return Break(self.answer_here(&facts, None, tag, header));
            }
        }
        let mut request = Request {
            writes: Writes::planned(&facts),
            class: facts.class,
            effects: facts.effects,
            is_harmless: facts.is_harmless_mix,
            ends: facts.ends,
            sets_context: facts.sets_context(),
            rewritten: rewritten.map(Rc::new),
            ..Request::default()
        };
        if facts.begins() {
            request.opening = Opening::Begin;
            request.executed = Executed::FromBegin;
        } else {
            request.executed = Executed::Other;
        }
        request.retry_after = retry_after(Protocol::Pgsql, request.class, request.effects);
        request.follow(&mut run, &facts, &config.pgsql.variables);
        request.place_set(&self.core.ctx, self.state, self.identity, &facts);
        request.note_text(&facts);
        if let Some(policy) = &run.cache {
            let sql = request.rewritten.as_ref().map_or(sql, |sql| sql);
            request.cache = self
                .planner()
                .cached_query(**policy, (sql, &facts), header)
                .unwrap_or_default();
        }
        self.identity
            .name_connections(&mut self.core.account, &facts);
        if !facts.changes.is_empty() && self.server.is_none() {
            let upcoming = &mut self.core.account.login.upcoming;
            upcoming.add_those_of(facts.prelude.of(&facts.changes));
        }
        request.text = Some(facts);
        Continue(request)
    }

    /// Plans a FunctionCall. It has no text for the rules, so only the firewall checks it.
    #[cold]
    pub(super) fn plan_function_call(&self, number: u32) -> ControlFlow<PlanStop, Request> {
        let config = self.config;
        let name = format!("FunctionCall {number}");
        let allowed = self
            .core
            .pass_firewall(config, name.as_bytes())
            .map_err(|why| ErrorFields::error(NodeError::Forbidden.with(why.to_string())));
        or_refuse(allowed).map_break(PlanStop::Over)?;
        let mut request = self.core.unknown_request(config);
        // A user's function may use any table.
        if number >= FIRST_USER_OID {
            let mut facts = StatementFacts::new();
            facts.names.open();
            request.note_text(&KnownStatement::new(facts));
        }
        Continue(request)
    }
}
