//! Forwards the messages of a batch to a server, where statements have the proxy's names and not
//! the client's.

use std::num::NonZeroU32;
use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;
use std::time::Duration;

use quorumsql_errors::NodeError;
use quorumsql_observe::logs::EventKind;
use quorumsql_policy::pipeline::Plan;
use quorumsql_servers::backend::pgsql::pending::{Expects, PendingResponse};
use quorumsql_servers::backend::pgsql::prepared::{
    ClientParse, Location, Original, PreparedStatement, ServerName, StatementText, may_be_of_sql,
};
use quorumsql_servers::fence;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::{HEADER_LENGTH, Header};
use quorumsql_wire::pgsql::frontend::{self, Bind, FrontendMessage, Parse, Target};
use quorumsql_wire::sql::{Effects, SessionChange, StatementClass};

use super::Sending;
use super::quoting::{Quoting, check_quoting};
use super::statements::unknown_statement;
use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::exchange::Exchange;
use crate::frontend::pgsql::input::Passing;
use crate::frontend::pgsql::input::messages::{
    Handled, MessageStep, decode, drop_message, forward, or_refuse, refuse, violation,
};
use crate::frontend::pgsql::observe::log::{log_execute, log_sent};
use crate::frontend::pgsql::observe::mirror::capture_bind;
use crate::frontend::pgsql::plan::admission::admit_late;
use crate::frontend::pgsql::plan::local::{has_reserved_name, reserved_name_error};
use crate::frontend::pgsql::plan::run_or_error;
use crate::frontend::pgsql::plan::sender::SentAs;
use crate::frontend::pgsql::request::{Binds, Executed};
use crate::frontend::pgsql::state::Portal;
use crate::session::parts::Admission;

/// The default time limit. A limit this long is not worth a Flush after each statement of a batch.
const WHOLE_BATCH_LIMIT: Duration = Duration::from_secs(24 * 3600);

impl Sending<'_> {
    /// Sends the client's next message to the server.
    pub(crate) fn send_message(
        &mut self,
        config: &Rc<Snapshot>,
        header: Header,
        input: &[u8],
    ) -> Handled {
        let server = &mut *self.server;
        if server.conn.due.is_comparing() {
            return Break(MessageStep::Hold);
        }
        if server.conn.due.keeps_too_much() {
            server.conn.write(frontend::flush);
            return Break(MessageStep::Hold);
        }
        let expects = match decode(header, input)? {
            FrontendMessage::Parse(parse) => return self.send_parse(config, parse, header, input),
            FrontendMessage::Bind(bind) => return self.send_bind(config, bind, header, input),
            FrontendMessage::Describe(Target::Statement, name) => {
                let (location, _) = self.find_on_server(config, name)?;
                let server = &mut *self.server;
                return Break(
                    match server
                        .conn
                        .map(|mut map, out| map.describe(out, name, location))
                    {
                        Original::Forward => forward(header),
                        Original::Drop => drop_message(header),
                    },
                );
            }
            FrontendMessage::Close(Target::Statement, name) => {
                let statements = &self.state.statements;
                self.server
                    .conn
                    .map(|mut map, out| map.close(out, statements, name));
                return Break(drop_message(header));
            }
            FrontendMessage::Execute { portal, .. } => {
                let current = self.config();
                self.expect_execute(&current, portal);
                let repetitions = match (portal, &input[header.size()..]) {
                    ([], rest @ [b'P', ..]) => self.expect_repetitions(config, rest),
                    _ => 0,
                };
                return Break(MessageStep::Pass(Passing::new(
                    0,
                    header.size() + repetitions,
                )));
            }
            FrontendMessage::Describe(Target::Portal, _) => Expects::Describe,
            FrontendMessage::Close(Target::Portal, name) => {
                self.state.portals.close(name);
                Expects::Close
            }
            _ => return Break(violation("invalid message format")),
        };
        self.server.conn.expect(expects);
        Break(forward(header))
    }

    #[inline(never)]
    fn send_parse(
        &mut self,
        config: &Rc<Snapshot>,
        parse: Parse<'_>,
        header: Header,
        input: &[u8],
    ) -> Handled {
        let text = self.planner(config).text(parse.sql, parse.parameter_types);
        self.evaluate_in_batch(config, &text)?;
        if let Some(length) = self.reuse_plan_for_batch(config, &text, input) {
            return Break(MessageStep::Pass(Passing::new(length, 0)));
        }
        let is_named = !parse.name.is_empty();
        let is_taken = is_named
            && self
                .state
                .statement(Some(self.server), parse.name)
                .is_some();
        if is_taken || !self.state.has_room_for(parse.name, &text, config) {
            // A server reports a syntax error first, so have it parse the text.
            self.server.conn.parse(0, &text.sql, parse.parameter_types);
            let error = if is_taken {
                let name = String::from_utf8_lossy(parse.name);
                NodeError::DuplicateStatement
                    .with(format!("prepared statement \"{name}\" already exists"))
            } else {
                NodeError::TooManyStatements.into()
            };
            return Break(refuse(ErrorFields::error(error)));
        }
        let deallocates = matches!(&text.scanned.changes[..], [SessionChange::Deallocate(name)]
            if self.state.statement(Some(self.server), name.as_bytes()).is_some());
        let server = &mut *self.server;
        if text.has_escaped_quote {
            check_quoting(server, Quoting::of(text.mode()), &text.sql);
        }
        // The proxy deallocates a protocol-level statement itself. The server gets a dummy statement
        // to deallocate instead.
        let dummy =
            deallocates.then(|| [b"DEALLOCATE ", &*server.conn.parse(0, b"", b"")].concat());
        if is_named {
            server.conn.traffic().client_parses.add(1);
            server.conn.traffic().server_parses.add(1);
        }
        let mapped = ClientParse {
            name: parse.name,
            statement: self.identity.new_statement(Rc::clone(&text)),
            replaced: dummy.as_deref().or(text.written().map(|_| &*text.sql)),
            is_described: text.needs_no_description()
                || is_followed_up(parse.name, &input[header.size()..]),
            is_logged: log_sent(&server.conn, &self.entry.log, EventKind::Prepare),
        };
        if server.conn.map(|mut map, out| map.parse(out, mapped)) == Original::Drop {
            return Break(drop_message(header));
        }
        let whole = self.expect_whole_execution(config, text, input);
        Break(MessageStep::Pass(Passing::new(
            0,
            whole.unwrap_or(header.size()),
        )))
    }

    /// Sends a Bind. Only the names at its start are read; the rest is forwarded as it arrives.
    fn send_bind(
        &mut self,
        config: &Rc<Snapshot>,
        bind: Bind<'_>,
        header: Header,
        input: &[u8],
    ) -> Handled {
        let (location, text) = self.find_on_server(config, bind.statement)?;
        let server = &mut *self.server;
        self.state
            .portals
            .bind(&server.request, &mut server.pins, self.entry, text, &bind);
        if server.request.mirror.is_some() {
            capture_bind(
                server,
                self.core.scope(),
                &self.state.portals,
                &bind,
                input.len() >= header.size(),
            );
        }
        server.request.binds = Binds::Sent;
        if !bind.statement.is_empty() {
            server.conn.traffic().binds.add(1);
        }
        server.conn.due.push(PendingResponse::new(Expects::Bind));
        let Location::Renamed(there) = location else {
            return Break(forward(header));
        };
        let length =
            u32::try_from(header.body - bind.statement.len() + there.len() + 4).unwrap_or(u32::MAX);
        let output = server.conn.output();
        for part in [
            b"B",
            &length.to_be_bytes()[..],
            bind.portal,
            b"\0",
            &there,
            b"\0",
        ] {
            output.extend_from_slice(part);
        }
        let start = input.len().min(header.size()) - bind.rest.len();
        Break(MessageStep::Pass(Passing::new(
            start,
            header.size() - start,
        )))
    }

    /// Applies the rules to a statement of a batch, once per batch and statement, and updates the
    /// request. Breaks if the client's message is refused.
    fn evaluate_in_batch(
        &mut self,
        config: &Rc<Snapshot>,
        text: &Rc<StatementText>,
    ) -> ControlFlow<MessageStep> {
        let facts = &text.scanned;
        if has_reserved_name(facts) {
            return Break(refuse(reserved_name_error()));
        }
        let server = &mut *self.server;
        if server.request.has_evaluated(text) {
            separate_statements(server, config);
            return Continue(());
        }
        server.request.evaluated = Some(Rc::clone(text));
        server.request.join(facts);
        // A batch may stay open for ever, so each new statement is planned under the newest rules.
        server.request.config = Some(Rc::clone(config));
        let sent_as = SentAs::Batch(facts.class, facts.effects);
        let runs = !server.request.only_prepares();
        let Plan {
            action, next_flag, ..
        } = self.planner(config).plan_prepared(text, sent_as);
        // A statement that is only prepared does not set the next request's start flag.
        if runs && next_flag != 0 {
            self.state.flags.set_next(next_flag);
        }
        let mut run = or_refuse(run_or_error(action, facts))?;
        let mut late = Admission::planned(&mut run);
        if !runs {
            late.exempt();
        }
        let server = &mut *self.server;
        let admitted = admit_late(server, self.core.scope(), config, late);
        or_refuse(admitted)?;
        if server.conn.due.limit().is_none() {
            self.deadline.end_statement();
        }
        server.request.attempts.set_timeout(run.timeout);
        server.request.multiplex = run.multiplex;
        server.request.mirror = run.mirror;
        if runs && run.read.lacks_proof {
            server.answer.await_proof();
        }
        server.pins.follow_rule(run.multiplex);
        self.state
            .sequences
            .continue_with_text(&mut server.conn, &mut server.request, facts);
        separate_statements(server, config);
        server.judge_late(self.core, config, facts);
        server.close_others_in_batch(self.core, config, self.state, facts);
        Continue(())
    }

    /// Resolves the client's name of a statement. Returns where the server has the statement, and
    /// the text if the session knows it. Breaks if the client's message must wait or is refused.
    fn find_on_server(
        &mut self,
        config: &Rc<Snapshot>,
        name: &[u8],
    ) -> ControlFlow<MessageStep, (Location, Option<Rc<StatementText>>)> {
        let Some(statement) = self.state.statement(Some(self.server), name).cloned() else {
            if may_be_of_sql(name) {
                return Continue((Location::SameName, None));
            }
            return Break(refuse(unknown_statement(name)));
        };
        self.evaluate_in_batch(config, &statement.text)?;
        let server = &mut *self.server;
        let key = server.key_for(&statement);
        let location = match server.conn.statements().locate(name, &statement, key) {
            Some(location) => location,
            None => Location::Renamed(self.parse_again(&statement, key)?),
        };
        Continue((location, Some(statement.text)))
    }

    /// Parses a statement that the connection lacks. The client's message waits until the server
    /// has confirmed the row format that the client knows.
    #[cold]
    fn parse_again(
        &mut self,
        statement: &PreparedStatement,
        key: u64,
    ) -> ControlFlow<MessageStep, ServerName> {
        let server = &mut *self.server;
        // An unnamed statement that was executed at once has never been described.
        let Some(parsed) = &statement.parsed else {
            return Break(refuse(unknown_statement(b"")));
        };
        let have = server.conn.state.settings.parse_parameters();
        let is_plain = statement.text.needs_no_description();
        // Settings that the session does not track could not be restored.
        let is_unknown = [Pin::Set, Pin::Routine, Pin::Unread, Pin::DynamicSql]
            .into_iter()
            .any(|pin| server.pins.has(pin))
            || server.check.has_unknown_settings();
        // The server refuses the Parse, as it would have refused the client's message.
        let will_fail =
            server.conn.status == TransactionStatus::Failed && server.request.binds != Binds::Sent;
        let is_set = statement.text.scanned.class == StatementClass::Set;
        let want = if is_plain || is_unknown || will_fail || is_set {
            &have
        } else {
            &parsed.settings
        };
        let steps = want.align_literals(&have);
        if !steps.is_empty() && server.conn.due.may_change_session() {
            // The values to restore are known only after the pending answers.
            server.conn.write(frontend::flush);
            return Break(MessageStep::Hold);
        }
        if steps.iter().any(|(name, _)| {
            server
                .transaction
                .settings
                .local()
                .iter()
                .any(|local| local == name || local.is_empty())
        }) {
            // Switching to the settings of the first Parse would undo a SET LOCAL.
            let text = "cannot use a statement that was prepared with another value of a parameter which SET LOCAL has set";
            return Break(refuse(ErrorFields::error(
                NodeError::NotSupported.with(text),
            )));
        }
        server.conn.set_all(steps);
        if statement.text.has_escaped_quote {
            check_quoting(
                server,
                Quoting::of(statement.text.mode()),
                &statement.text.sql,
            );
        }
        let there = server.conn.parse(key, &statement.text.sql, &parsed.types);
        server.conn.traffic().server_parses.add(1);
        server.conn.set_all(have.align_literals(want));
        if is_plain || statement.text.has_varying_columns() {
            return Continue(there);
        }
        server
            .conn
            .map(|mut map, out| map.compare(out, &there, key, parsed.rows));
        Break(MessageStep::Hold)
    }

    /// Queues the response to an Execute of `portal`.
    pub(crate) fn expect_execute(&mut self, config: &Snapshot, portal: &[u8]) {
        let server = &mut *self.server;
        let Some(Portal {
            text,
            changes,
            multiplex,
            timeout,
            workload,
            logged,
            mirrored,
            ..
        }) = self.state.portals.named(portal)
        else {
            server.request.executed = server.request.executed.then(Executed::Other);
            return server.conn.expect(Expects::Execute);
        };
        let text = Rc::clone(text);
        let changes = changes.clone();
        let multiplex = *multiplex;
        let mirrored = mirrored.take();
        let workload = *workload;
        let timeout = *timeout;
        let is_logged = log_execute(&server.conn, self.core, self.entry, logged.as_deref());
        separate_statements(server, config);
        let on_success = server.note_sent_text(
            self.core,
            self.identity,
            config,
            &text.scanned,
            changes,
            multiplex,
        );
        let timer = server.request.timer(config, &text.scanned, workload);
        let begins = text.scanned.begins();
        let next = if begins {
            Executed::OnlyBegin
        } else {
            Executed::Other
        };
        server.request.executed = server.request.executed.then(next);
        // A BEGIN takes no time, so the next statement's limit starts at once.
        let limit = (!begins).then(|| config.pgsql.query_timeout(timeout, server.conn.hostgroup()));
        server.request.last_limit = limit;
        server.conn.due.push(PendingResponse {
            timer,
            limit: limit.and_then(|limit| NonZeroU32::new(limit.as_millis().try_into().ok()?)),
            on_success,
            is_logged,
            mirrored,
            ..PendingResponse::new(Expects::Execute)
        });
        server.conn.begin_write(text.scanned.class);
        // A batch may begin by only preparing, and execute after a Flush.
        if !server.answer.is_of_write() {
            let may_write = fence::may_write(text.scanned.class, text.scanned.effects, false);
            server.answer.expect_write(may_write);
        }
        // CALL and DO may commit or roll back the batch's settings without any sign.
        let sets = server
            .request
            .effects
            .intersects(Effects::SESSION_SETTING | Effects::SET_CONFIG);
        if sets
            && matches!(
                text.scanned.class,
                StatementClass::Call | StatementClass::Other
            )
        {
            server.doubt_transaction(&self.state.settings);
        }
        if text.scanned.effects.contains(Effects::READS_CLIENT) {
            server.exchange = Exchange::CopyExpected;
        } else if text.scanned.class == StatementClass::Ddl {
            server
                .exchange
                .vacate_for(&self.core.ctx, self.entry.id(), &text.sql);
        }
    }
}

/// Whether the message after a Parse makes the proxy's Describe needless: the client's own
/// Describe, or the Bind of the unnamed statement.
fn is_followed_up(name: &[u8], next: &[u8]) -> bool {
    match next.first() {
        Some(b'B') => name.is_empty(),
        Some(b'D') => {
            let described = next
                .get(HEADER_LENGTH..)
                .and_then(|body| body.strip_prefix(b"S")?.strip_prefix(name));
            described.is_some_and(|rest| rest.first() == Some(&0))
        }
        _ => false,
    }
}

/// Sends a Flush before the next statement of a batch if a time limit depends on when the
/// previous one ends. A server otherwise buffers its answers until the Sync.
#[inline]
fn separate_statements(server: &mut AttachedServer, config: &Snapshot) {
    if needs_separation(server, config) {
        server.conn.write(frontend::flush);
    }
    server.request.last_limit = None;
}

/// Whether [`separate_statements`] would send a Flush.
#[inline]
pub(crate) fn needs_separation(server: &AttachedServer, config: &Snapshot) -> bool {
    server
        .request
        .last_limit
        .is_some_and(|before| before != server.time_limit(config) || before < WHOLE_BATCH_LIMIT)
}
