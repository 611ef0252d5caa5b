//! Simple queries and function calls.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_observe::logs::EventKind;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::{Action, Plan, Text};
use quorumsql_servers::backend::pgsql::Pgsql;
use quorumsql_servers::backend::pgsql::pending::{Expects, PendingResponse};
use quorumsql_servers::backend::pgsql::prepared::Original;
use quorumsql_servers::backend::pgsql::reuse::SentRead;
use quorumsql_servers::backend::pgsql::settings::APPLICATION_NAME;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::KeyParts;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::{HEADER_LENGTH, Header};
use quorumsql_wire::pgsql::frontend::{self, FrontendMessage};
use quorumsql_wire::sql::{FIRST_USER_OID, SessionChange, StatementClass, StatementFacts};

use super::begin::{plain_end, tag_of};
use super::local::{LocalAnswer, empty_tag, reserved_name_error};
use super::quoting::escaped_quote;
use super::{SentAs, run_or_error};
use crate::frontend::pgsql::attached::Attached;
use crate::frontend::pgsql::input::messages::{
    Handled, MessageStep, decode, drop_message, forward, violation,
};
use crate::frontend::pgsql::request::{Executed, Opening, Request, Writes};
use crate::frontend::pgsql::run::{Progress, Source};
use crate::frontend::pgsql::{PgsqlIdentity, PgsqlSession};
use crate::session::parts::{ServerAccount, retry_after};

/// The OIDs of the large-object functions, from PostgreSQL's `pg_proc.dat`. Clients call them with
/// FunctionCall.
const LARGE_OBJECTS: [u32; 13] = [
    715, 952, 953, 954, 955, 956, 957, 958, 964, 1004, 3170, 3171, 3172,
];

impl PgsqlIdentity {
    /// Switches the session to connections that are opened with its `application_name`, if a text
    /// resets that name and then goes on to write. Other connections are opened without a name and
    /// get it before each request, so a RESET in the middle of a text would leave it empty.
    fn name_connections(&self, account: &mut ServerAccount<Pgsql>, facts: &KnownStatement) {
        if facts.statements < 2 || !facts.writes {
            return;
        }
        let resets = |change: &SessionChange| match change {
            SessionChange::Reset(name) => name == APPLICATION_NAME,
            other => *other == SessionChange::ResetAll,
        };
        let name = self.start.get(APPLICATION_NAME).unwrap_or_default();
        if !name.is_empty() && facts.changes.iter().any(resets) {
            let mut startup = self.start.opening();
            startup.push((APPLICATION_NAME.into(), name.into()));
            account.key = account.pool.key(KeyParts {
                startup,
                ..account.key.parts().clone()
            });
        }
    }
}

impl PgsqlSession {
    pub(crate) fn on_query(
        &mut self,
        config: &Rc<Snapshot>,
        header: Header,
        input: &[u8],
    ) -> Handled {
        let FrontendMessage::Query(sql) = decode(header, input)? else {
            return Break(MessageStep::Hold);
        };
        // After a failed check of the quoting, a server would skip the Query and wait for a Sync.
        let is_mode_unknown =
            (self.server.as_ref()).is_some_and(|server| server.may_have_unreported_mode());
        if is_mode_unknown && escaped_quote(sql).is_some() {
            let text =
                "a Query with a backslash before a quote cannot end a batch; send a Sync first";
            return Break(self.refuse(
                &ErrorFields::error(NodeError::NotSupported.with(text)),
                header,
            ));
        }
        self.run(Progress::Request(config, header, Source::Query(sql)))?;
        let Attached {
            server,
            core,
            identity,
            entry,
            ..
        } = self.attached();
        let Some(text) = server.request.text.clone() else {
            return Break(MessageStep::Hold);
        };
        let multiplex = server.request.multiplex;
        let rewritten = server.request.rewritten.clone();
        let sent = rewritten.as_ref().map_or(sql, |sql| sql);
        let mirrored = (server.request.mirror.is_some())
            .then(|| server.capture_query(core.scope(), &text, sent))
            .flatten();
        let on_success = server.text_effects(core, identity, config, &text, None, multiplex);
        let timer = server.timer(config, &text, server.request.admission.class());
        server.conn.begin_write(text.class);
        if text.class == StatementClass::Ddl {
            server.vacate_for(&core.ctx, entry.id(), sent);
        }
        let is_logged = server.log_sent(&entry.log, EventKind::Query);
        let mut attached = self.attached();
        let original = attached.reuse_plan(config, SentRead::query(sent), &text, None);
        let server = attached.server;
        server.conn.due.push(PendingResponse {
            on_success,
            timer,
            is_logged,
            mirrored,
            ..PendingResponse::new(Expects::Query)
        });
        if original == Original::Drop {
            return Break(drop_message(header));
        }
        let Some(sql) = rewritten else {
            return Break(forward(header));
        };
        server.write(|out| frontend::query(out, &sql));
        Break(drop_message(header))
    }

    pub(crate) fn plan_query(
        &mut self,
        config: &Snapshot,
        sql: &[u8],
        header: Header,
    ) -> ControlFlow<MessageStep, Request> {
        self.state.flags.current = self.state.flags.next;
        let Plan {
            facts,
            action,
            rewritten,
            next_flag,
            ..
        } = self
            .planner(config)
            .plan_statement(Text { sql, scanned: None }, SentAs::Query);
        self.state.flags.next = next_flag;
        let mut run = match action {
            Action::Local(LocalAnswer::ReservedName) => {
                return Break(self.refuse(&reserved_name_error(), header));
            }
            Action::Local(LocalAnswer::Result(result)) => {
                let tag = self.state.apply_local(result, &facts);
                return Break(self.answer_here(config, &facts, None, tag, header));
            }
            Action::Answer(text) if !self.is_in_batch() => {
                let notice = ErrorFields::notice(&*text);
                let tag = empty_tag(&facts.verb());
                return Break(self.answer_here(config, &facts, Some(&notice), &tag, header));
            }
            action => {
                let is_counted = !action.is_blocked();
                let run = run_or_error(action, &facts);
                if run.is_err() && is_counted {
                    self.count_answered(config, &facts);
                }
                self.or_refuse(run, header)?
            }
        };
        if self.begin.is_some()
            && let Some(tag) = plain_end(&facts)
        {
            self.begin = None;
            return Break(self.answer_here(config, &facts, None, tag, header));
        }
        if self.planner(config).wants_deferred(facts.class) {
            let text = (rewritten.as_deref().unwrap_or(sql), &facts);
            if let Some(begin) = self.planner(config).defer_begin(text, &mut run) {
                let tag = tag_of(self.begin.insert(begin));
                self.entry.begin_transaction(self.core.ctx.ticker());
                return Break(self.answer_here(config, &facts, None, tag, header));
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
        request.place_set(&self.core.ctx, &self.state, &self.identity, &facts);
        request.note_text(&facts);
        if let Some(policy) = &run.cache {
            let sql = request.rewritten.as_ref().map_or(sql, |sql| sql);
            request.cache = self
                .planner(config)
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

    /// Handles a FunctionCall. Any function but those for large objects may leave state, so it pins
    /// the session.
    #[cold]
    pub(crate) fn on_function_call(
        &mut self,
        config: &Rc<Snapshot>,
        header: Header,
        input: &[u8],
    ) -> Handled {
        if header.body < 4 {
            return Break(violation("invalid message format"));
        }
        let Some(number) = input
            .get(HEADER_LENGTH..)
            .and_then(|body| body.first_chunk())
        else {
            return Break(MessageStep::More(HEADER_LENGTH + 4));
        };
        let number = u32::from_be_bytes(*number);
        self.run(Progress::Request(
            config,
            header,
            Source::FunctionCall(number),
        ))?;
        let mut attached = self.attached();
        (attached.server.pins).add_if(Pin::Routine, !LARGE_OBJECTS.contains(&number));
        attached.expect(Expects::Query);
        Break(forward(header))
    }

    /// Plans a FunctionCall. It has no text for the rules, so only the firewall checks it.
    #[cold]
    pub(crate) fn plan_function_call(
        &mut self,
        config: &Snapshot,
        number: u32,
        header: Header,
    ) -> ControlFlow<MessageStep, Request> {
        let name = format!("FunctionCall {number}");
        let allowed = self
            .core
            .pass_firewall(config, name.as_bytes())
            .map_err(|why| ErrorFields::error(NodeError::Forbidden.with(why.to_string())));
        self.or_refuse(allowed, header)?;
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
