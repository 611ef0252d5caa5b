//! Runs a session's frequent reads as named statements.
//! [`quorumsql_servers::backend::pgsql::reuse`] has the rules.

use std::ops::ControlFlow::{self, Continue};
use std::rc::Rc;

use quorumsql_errors::{NodeError, ServerErrorKind, SqlstateClass};
use quorumsql_io::ticker::micros;
use quorumsql_observe::logs::EventKind;
use quorumsql_servers::backend::pgsql::ends_connection;
use quorumsql_servers::backend::pgsql::pending::Expects;
use quorumsql_servers::backend::pgsql::prepared::{ClientParse, Original, StatementText};
use quorumsql_servers::backend::pgsql::reuse::{
    Availability, Frequency, FrequentRead, Obstacle, may_qualify,
};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::{TransactionStatus, tag};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::{HEADER_LENGTH, Header};
use quorumsql_wire::pgsql::frontend::{self, Bind, FrontendMessage};
use quorumsql_wire::sql::StatementFacts;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::attached::Attached;
use super::messages::{LONGEST, MessageStep, decode};
use super::relay::{Replacement, on_warning};
use super::request::Binds;
use super::unnamed::{SYNC, executions};
use super::{AttachedServer, PgsqlSession};

/// The form in which a client has sent a read.
#[derive(Clone, Copy)]
pub(super) enum Form<'a> {
    Query,
    /// A whole batch that runs an unnamed statement. `arguments` are the rest of its Bind.
    Unnamed {
        messages: &'a [u8],
        arguments: &'a [u8],
    },
}

impl AttachedServer {
    /// Whether the request in flight is a lone read without effects, of a session without state.
    #[inline]
    fn may_reuse_plan(&self) -> bool {
        let request = &self.request;
        let is_alone = self.conn.status == TransactionStatus::Idle && !self.conn.due.awaits_sync();
        // A connection that is reserved for its session may have state that no pin shows.
        let is_stateless = self.pins.is_empty() && !self.conn.is_reserved();
        let has_effects = request.writes
            || !request.effects.is_empty()
            || request.verdict.may_leave_state()
            || request.verdict.needs_reset;
        // A mirror and an early read follow the answer themselves.
        let is_followed = request.mirror.is_some() || self.early.is_some();
        request.plan_reuse.is_some()
            && is_alone
            && is_stateless
            && !has_effects
            && !is_followed
            && self.conn.state.is_direct
    }
}

impl Attached<'_> {
    /// Sends the request's only read as a named statement, if it qualifies. The caller then queues
    /// the responses to the client's messages, whichever way the read runs.
    #[inline]
    pub(super) fn reuse_plan(
        &mut self,
        config: &Snapshot,
        sql: &[u8],
        facts: &StatementFacts,
        form: Form<'_>,
    ) -> Original {
        let may_reuse =
            may_qualify(sql, facts) && self.server.may_reuse_plan() && !self.core.hold.is_active();
        let attempt = may_reuse.then(|| self.attempt(config, sql, facts, form));
        attempt
            .flatten()
            .map_or(Original::Forward, |()| Original::Drop)
    }

    #[inline(never)]
    fn attempt(
        &mut self,
        config: &Snapshot,
        sql: &[u8],
        facts: &StatementFacts,
        form: Form<'_>,
    ) -> Option<()> {
        let server = &mut *self.server;
        let threshold = server.request.plan_reuse?.get();
        let seed =
            (server.conn.state.settings.parameters()).hash_with(self.core.account.key.hash());
        let hash = xxh3_64_with_seed(sql, seed);
        let now = micros();
        let mut frequencies = self.identity.worker.frequencies.borrow_mut();
        if frequencies.count(hash, threshold, now) != Frequency::Frequent {
            return None;
        }
        let view = self.core.view(&config.pgsql, server.conn.hostgroup())?;
        let settings = std::sync::Arc::clone(server.conn.state.settings.parameters());
        let read = FrequentRead {
            hash,
            sql,
            settings: &settings,
            version: view.schema_version(server.request.verdict.basis)?,
        };
        match server.conn.statements().find_plan(&read, now) {
            Availability::Planned(_) => {}
            Availability::Occupied => return None,
            Availability::Free => match Obstacle::find(sql, facts, Some(&view.catalog())) {
                None => {}
                Some(Obstacle::UnreadCatalog) => return None,
                Some(_) => {
                    frequencies.exclude(hash, now);
                    return None;
                }
            },
        }
        let (original, arguments) = match form {
            Form::Query => {
                let mut query = Vec::with_capacity(HEADER_LENGTH + sql.len() + 1);
                frontend::query(&mut query, sql);
                (query, None)
            }
            Form::Unnamed {
                messages,
                arguments,
            } => (messages.to_vec(), Some(arguments)),
        };
        server.map(|mut map, out| map.attempt(out, &read, now, arguments, original));
        Some(())
    }
}

/// The batch at the start of `input` with its Bind, if it is complete and does what a Query of
/// `text` would do: it has no values, asks for the row format, and takes all rows.
fn whole_read<'a>(text: &StatementText, input: &'a [u8]) -> Option<(&'a [u8], Bind<'a>)> {
    let execution = executions(text, input).next()?;
    let (messages, rest) = input.split_at(execution.size);
    let has_row_limit = !messages.ends_with(&[0; 4]);
    if has_row_limit || !execution.describes || !rest.starts_with(SYNC) {
        return None;
    }
    let after_parse = &messages[Header::decode(messages, LONGEST).ok()??.size()..];
    let header = Header::decode(after_parse, LONGEST).ok()??;
    let FrontendMessage::Bind(bind) = decode(header, after_parse).continue_value()? else {
        return None;
    };
    let has_values = !bind.arguments().ok()?.values.is_empty();
    (!has_values).then_some((&input[..execution.size + SYNC.len()], bind))
}

impl PgsqlSession {
    /// Sends the batch at the start of `input`, which parses `text`, as a named statement if it
    /// qualifies. Returns the length of the batch, which the server must then not get.
    #[inline]
    pub(super) fn reuse_plan_for_batch(
        &mut self,
        config: &Snapshot,
        text: &Rc<StatementText>,
        input: &[u8],
    ) -> ControlFlow<MessageStep, Option<usize>> {
        let mut attached = self.attached()?;
        let may_reuse = text.types.is_empty()
            && may_qualify(&text.sql, &text.scanned)
            && attached.server.may_reuse_plan();
        let Some((messages, bind)) = may_reuse.then(|| whole_read(text, input)).flatten() else {
            return Continue(None);
        };
        let form = Form::Unnamed {
            messages,
            arguments: bind.rest,
        };
        if attached.reuse_plan(config, &text.sql, &text.scanned, form) == Original::Forward {
            return Continue(None);
        }
        let server = &mut *attached.server;
        let parse = ClientParse {
            name: b"",
            statement: attached.identity.new_statement(Rc::clone(text)),
            replaced: None,
            is_described: true,
            is_logged: server.log_sent(&attached.entry.log, EventKind::Prepare),
        };
        let _is_with_the_attempt = server.map(|mut map, out| map.parse(out, parse));
        server.note_portal(attached.state, attached.entry, Some(Rc::clone(text)), &bind);
        server.request.binds = Binds::Sent;
        attached.expect(Expects::Bind);
        attached.server.conn.statements().expect_rows_of_unnamed();
        attached.expect_execute(config, b"");
        attached.expect(Expects::Sync);
        Continue(Some(messages.len()))
    }

    /// Handles a message of the attempt that is due next, of which `raw` has arrived.
    #[inline(never)]
    pub(super) fn on_attempt_message(
        &mut self,
        message: u8,
        body: &[u8],
        raw: &[u8],
    ) -> Replacement {
        match message {
            tag::ERROR => return self.on_failed_attempt(body, raw),
            tag::NOTICE => drop(on_warning(body)?),
            _ => {}
        }
        let server = self.server.as_mut().ok_or(NO_CONNECTION)?;
        let whole = (server.conn.scanner.pending() == 0).then_some(raw);
        let Some(confirmed) = server.conn.statements().on_attempt_message(message, whole) else {
            return Ok(Some(Vec::new()));
        };
        self.exclude(confirmed.unfit);
        let mut answer = confirmed.notices;
        while let Some(server) = &mut self.server
            && let Some(done) = server.conn.statements().answer_skipped(&mut answer)
        {
            self.on_success(done);
        }
        Ok(Some(answer))
    }

    /// Runs the client's own messages, unless they would have been interrupted too.
    #[cold]
    fn on_failed_attempt(&mut self, body: &[u8], raw: &[u8]) -> Replacement {
        let fields = ErrorFields::decode(body)?;
        let server = self.server.as_mut().ok_or(NO_CONNECTION)?;
        if is_interruption(&fields) {
            server.conn.statements().abandon_attempt();
            return self.on_error(body, raw);
        }
        if server.cancellation.is_some() {
            // The error may be one that only the named form gets, and the cancel request may be
            // used up before the original begins.
            server.conn.statements().abandon_attempt();
            let cancelled = ErrorFields::error(NodeError::Canceled).to_bytes();
            let replaced = self.on_error(&cancelled[HEADER_LENGTH..], &cancelled)?;
            return Ok(replaced.or(Some(cancelled)));
        }
        let failed = server.map(|mut map, out| map.fall_back(out));
        self.exclude(failed);
        Ok(Some(Vec::new()))
    }

    fn exclude(&self, read: Option<u64>) {
        if let Some(hash) = read {
            (self.identity.worker.frequencies.borrow_mut()).exclude(hash, micros());
        }
    }
}

const NO_CONNECTION: &str = "the attempt has no server connection";

/// Whether an error is about the session or its waits, and not about the statement: a shutdown, a
/// cancel, a timeout, a deadlock or a standby's recovery conflict.
fn is_interruption(fields: &ErrorFields) -> bool {
    ends_connection(fields.severity)
        || fields.kind() == ServerErrorKind::LockNotAvailable
        || matches!(
            fields.sqlstate_class(),
            SqlstateClass::Intervention | SqlstateClass::Rollback
        )
}
