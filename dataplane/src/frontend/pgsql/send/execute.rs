//! Forwards the messages of a batch to a server, where statements have the proxy's names and not
//! the client's.

use std::cell::Cell;
use std::num::NonZeroU32;
use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_errors::NodeError;
use quorumsql_observe::logs::EventKind;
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

use crate::frontend::pgsql::attached::Attached;
use crate::frontend::pgsql::input::messages::{
    Handled, MessageStep, Passing, decode, drop_message, forward, violation,
};
use crate::frontend::pgsql::observe::log::log_bind;
use crate::frontend::pgsql::plan::batch::unknown_statement;
use crate::frontend::pgsql::plan::local::{has_reserved_name, reserved_name_error};
use crate::frontend::pgsql::plan::quoting::Quoting;
use crate::frontend::pgsql::plan::{SentAs, run_or_error};
use crate::frontend::pgsql::request::{Binds, Executed};
use crate::frontend::pgsql::{AttachedServer, Exchange, PgsqlSession, Portal, SessionState};
use crate::session::parts::Admission;
use crate::worker::session::SessionEntry;

/// The most prepared statements of one client.
const PER_CLIENT_LIMIT: usize = 10_000;
/// The most memory of one client's named statements, unless `max_allowed_packet` is larger. Its
/// portals may take as much again.
const MEMORY_LIMIT: usize = 64 << 20;
/// A statement of this size is accepted without adding up the others. At the most, such statements
/// take half the limit.
const SMALL_STATEMENT: usize = MEMORY_LIMIT / 2 / PER_CLIENT_LIMIT;
/// The most portals that a session tracks at a time.
const PORTALS: usize = 64;

impl SessionState {
    /// Whether the session has room for another statement. The unnamed statement always has room,
    /// because it replaces the previous one.
    pub(crate) fn has_room_for(
        &self,
        name: &[u8],
        text: &StatementText,
        config: &Snapshot,
    ) -> bool {
        if name.is_empty() {
            return true;
        }
        let kept = || {
            let named = self.statements.iter().filter(|(name, _)| !name.is_empty());
            (named.map(|(name, statement)| name.len() + statement.memory())).sum::<usize>()
        };
        let is_small =
            name.len() + text.memory() + self.settings.parameters().bytes() <= SMALL_STATEMENT;
        let limit = MEMORY_LIMIT.max(config.pgsql.variables.max_allowed_packet as usize);
        // Only the new statement's own bytes count, so that the largest message fits a new session.
        self.statements.len() < PER_CLIENT_LIMIT
            && (is_small || name.len() + text.bytes() + kept() <= limit)
    }
}

impl Portal {
    /// A portal keeps its text even after the statement is closed or replaced.
    fn memory(&self) -> usize {
        let changes = self.changes.iter().flatten().map(SessionChange::bytes);
        self.name.len() + self.text.memory() + changes.sum::<usize>()
    }
}

impl PgsqlSession {
    /// Sends the client's next message to the server.
    pub(crate) fn send_message(
        &mut self,
        config: &Rc<Snapshot>,
        header: Header,
        input: &[u8],
    ) -> Handled {
        let server = self.attached().server;
        if server.conn.due.is_comparing() {
            return Break(MessageStep::Hold);
        }
        if server.conn.due.keeps_too_much() {
            server.write(frontend::flush);
            return Break(MessageStep::Hold);
        }
        let expects = match decode(header, input)? {
            FrontendMessage::Parse(parse) => return self.send_parse(config, parse, header, input),
            FrontendMessage::Bind(bind) => return self.send_bind(config, bind, header, input),
            FrontendMessage::Describe(Target::Statement, name) => {
                let (location, _) = self.find_on_server(config, name, header)?;
                let server = self.attached().server;
                return Break(
                    match server.map(|mut map, out| map.describe(out, name, location)) {
                        Original::Forward => forward(header),
                        Original::Drop => drop_message(header),
                    },
                );
            }
            FrontendMessage::Close(Target::Statement, name) => {
                let Attached { server, state, .. } = self.attached();
                server.map(|mut map, out| map.close(out, &state.statements, name));
                return Break(drop_message(header));
            }
            FrontendMessage::Execute { portal, .. } => {
                let current = self.config();
                self.attached().expect_execute(&current, portal);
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
                self.state.portals.retain(|portal| *portal.name != *name);
                Expects::Close
            }
            _ => return Break(violation("invalid message format")),
        };
        self.attached().expect(expects);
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
        self.evaluate_in_batch(config, &text, header)?;
        if let Some(length) = self.reuse_plan_for_batch(config, &text, input) {
            return Break(MessageStep::Pass(Passing::new(length, 0)));
        }
        let is_named = !parse.name.is_empty();
        let is_taken = is_named && self.prepared_statement(parse.name).is_some();
        if is_taken || !self.state.has_room_for(parse.name, &text, config) {
            // A server reports a syntax error first, so have it parse the text.
            self.attached()
                .server
                .parse(0, &text.sql, parse.parameter_types);
            let error = if is_taken {
                let name = String::from_utf8_lossy(parse.name);
                NodeError::DuplicateStatement
                    .with(format!("prepared statement \"{name}\" already exists"))
            } else {
                NodeError::TooManyStatements.into()
            };
            return Break(self.refuse(&ErrorFields::error(error), header));
        }
        let deallocates = matches!(&text.scanned.changes[..], [SessionChange::Deallocate(name)]
            if self.prepared_statement(name.as_bytes()).is_some());
        let Attached {
            server,
            identity,
            entry,
            ..
        } = self.attached();
        if text.has_escaped_quote {
            server.check_quoting(Quoting::of(text.mode()), &text.sql);
        }
        // The proxy deallocates a protocol-level statement itself. The server gets a dummy statement
        // to deallocate instead.
        let dummy = deallocates.then(|| [b"DEALLOCATE ", &*server.parse(0, b"", b"")].concat());
        if is_named {
            server.conn.traffic().client_parses.add(1);
            server.conn.traffic().server_parses.add(1);
        }
        let mapped = ClientParse {
            name: parse.name,
            statement: identity.new_statement(Rc::clone(&text)),
            replaced: dummy.as_deref().or(text.written().map(|_| &*text.sql)),
            is_described: text.needs_no_description()
                || is_followed_up(parse.name, &input[header.size()..]),
            is_logged: server.log_sent(&entry.log, EventKind::Prepare),
        };
        if server.map(|mut map, out| map.parse(out, mapped)) == Original::Drop {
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
        let (location, text) = self.find_on_server(config, bind.statement, header)?;
        let Attached {
            server,
            state,
            core,
            entry,
            ..
        } = self.attached();
        server.note_portal(state, entry, text, &bind);
        if server.request.mirror.is_some() {
            server.capture_bind(core.scope(), state, &bind, input.len() >= header.size());
        }
        server.request.binds = Binds::Sent;
        let is_named = !bind.statement.is_empty();
        server.conn.traffic().binds.add(u64::from(is_named));
        server.conn.due.push(PendingResponse::new(Expects::Bind));
        let Location::Renamed(there) = location else {
            return Break(forward(header));
        };
        let length =
            u32::try_from(header.body - bind.statement.len() + there.len() + 4).unwrap_or(u32::MAX);
        let output = server.output.get_or_insert_with(|| server.chunks.take());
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
        header: Header,
    ) -> ControlFlow<MessageStep> {
        let facts = &text.scanned;
        if has_reserved_name(facts) {
            return Break(self.refuse(&reserved_name_error(), header));
        }
        let server = self.attached().server;
        if server.request.has_evaluated(text) {
            server.separate_statements(config);
            return Continue(());
        }
        server.request.evaluated = Some(Rc::clone(text));
        server.request.join(facts);
        // A batch may stay open for ever, so each new statement is planned under the newest rules.
        server.request.config = Some(Rc::clone(config));
        let sent_as = SentAs::Batch(facts.class, facts.effects);
        let runs = !server.request.only_prepares();
        let action = self.plan_prepared(config, text, sent_as, runs);
        let mut run = self.or_refuse(run_or_error(action, facts), header)?;
        let mut late = Admission::planned(&mut run);
        if !runs {
            late.exempt();
        }
        let Attached { server, core, .. } = self.attached();
        let admitted = server.admit_late(core.scope(), config, late);
        self.or_refuse(admitted, header)?;
        let Attached {
            server,
            state,
            core,
            deadline,
            ..
        } = self.attached();
        if server.conn.due.limit().is_none() {
            deadline.end_statement();
        }
        server.request.attempts.set_timeout(run.timeout);
        server.request.multiplex = run.multiplex;
        server.request.mirror = run.mirror;
        server.lacks_proof |= runs && run.read.lacks_proof;
        server.pins.follow_rule(run.multiplex);
        server.continue_sequences(&mut state.sequences, facts);
        server.separate_statements(config);
        server.judge_late(core, config, facts);
        server.close_others_in_batch(core, config, state, facts);
        Continue(())
    }

    /// Resolves the client's name of a statement. Returns where the server has the statement, and
    /// the text if the session knows it. Breaks if the client's message must wait or is refused.
    fn find_on_server(
        &mut self,
        config: &Rc<Snapshot>,
        name: &[u8],
        header: Header,
    ) -> ControlFlow<MessageStep, (Location, Option<Rc<StatementText>>)> {
        let Some(statement) = self.prepared_statement(name).cloned() else {
            if may_be_of_sql(name) {
                return Continue((Location::SameName, None));
            }
            return Break(self.refuse(&unknown_statement(name), header));
        };
        self.evaluate_in_batch(config, &statement.text, header)?;
        let server = self.attached().server;
        let key = server.key_for(&statement);
        let location = match server.conn.statements().locate(name, &statement, key) {
            Some(location) => location,
            None => Location::Renamed(self.parse_again(&statement, key, header)?),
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
        header: Header,
    ) -> ControlFlow<MessageStep, ServerName> {
        let server = self.attached().server;
        // An unnamed statement that was executed at once has never been described.
        let Some(parsed) = &statement.parsed else {
            return Break(self.refuse(&unknown_statement(b""), header));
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
            server.write(frontend::flush);
            return Break(MessageStep::Hold);
        }
        if steps.iter().any(|(name, _)| {
            server
                .transaction
                .local
                .iter()
                .any(|local| local == name || local.is_empty())
        }) {
            // Switching to the settings of the first Parse would undo a SET LOCAL.
            let text = "cannot use a statement that was prepared with another value of a parameter which SET LOCAL has set";
            return Break(self.refuse(
                &ErrorFields::error(NodeError::NotSupported.with(text)),
                header,
            ));
        }
        server.set_all(steps);
        if statement.text.has_escaped_quote {
            server.check_quoting(Quoting::of(statement.text.mode()), &statement.text.sql);
        }
        let there = server.parse(key, &statement.text.sql, &parsed.types);
        server.conn.traffic().server_parses.add(1);
        server.set_all(have.align_literals(want));
        if is_plain || statement.text.has_varying_columns() {
            return Continue(there);
        }
        server.map(|mut map, out| map.compare(out, &there, key, parsed.rows));
        Break(MessageStep::Hold)
    }
}

impl Attached<'_> {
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
        }) = self
            .state
            .portals
            .iter()
            .find(|known| *known.name == *portal)
        else {
            server.request.executed = server.request.executed.then(Executed::Other);
            return self.expect(Expects::Execute);
        };
        let text = Rc::clone(text);
        let changes = changes.clone();
        let multiplex = *multiplex;
        let mirrored = mirrored.take();
        let workload = *workload;
        let timeout = *timeout;
        let is_logged = server.log_execute(self.core, self.entry, logged.as_deref());
        server.separate_statements(config);
        let on_success = server.text_effects(
            self.core,
            self.identity,
            config,
            &text.scanned,
            changes,
            multiplex,
        );
        let timer = server.timer(config, &text.scanned, workload);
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
        if !server.awaits_write {
            server.awaits_write = fence::may_write(text.scanned.class, text.scanned.effects, false);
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
            server.vacate_for(&self.core.ctx, self.entry.id(), &text.sql);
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

impl AttachedServer {
    pub(crate) fn note_portal(
        &mut self,
        state: &mut SessionState,
        entry: &SessionEntry,
        text: Option<Rc<StatementText>>,
        bind: &Bind<'_>,
    ) {
        state.portals.retain(|portal| *portal.name != *bind.portal);
        let logged = log_bind(&entry.log, bind);
        let Some(text) = text else {
            return;
        };
        let kept = state.portals.iter().map(Portal::memory).sum::<usize>();
        if state.portals.len() >= PORTALS || kept > MEMORY_LIMIT {
            // The effects of an untracked portal are unknown.
            return self.pins.add(Pin::Routine);
        }
        let changes = text
            .scanned
            .changes
            .iter()
            .any(SessionChange::is_bound)
            .then(|| {
                let values = bind
                    .arguments()
                    .map(|arguments| arguments.values)
                    .unwrap_or_default();
                text.scanned
                    .changes
                    .iter()
                    .map(|change| change.bind(&values))
                    .collect()
            });
        state.portals.push(Portal {
            name: bind.portal.into(),
            text,
            changes,
            multiplex: self.request.multiplex,
            timeout: self.request.attempts.timeout(),
            workload: self.request.admission.class(),
            logged,
            mirrored: Cell::default(),
        });
    }
}
