//! Runs a session's frequent reads and writes as named statements.
//! [`quorumsql_servers::backend::pgsql::reuse`] has the rules.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_io::ticker::micros;
use quorumsql_observe::logs::EventKind;
use quorumsql_servers::backend::pgsql::pending::Expects;
use quorumsql_servers::backend::pgsql::prepared::{ClientParse, Original, StatementText};
use quorumsql_servers::backend::pgsql::reuse::{
    Availability, FrequentRead, Guard, Obstacle, Occasion, Proof, Replaced, SentRead, TemplateId,
    may_qualify,
};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend::{self, Bind, FrontendMessage};
use quorumsql_wire::sql::{StatementClass, StatementFacts};

use super::Sending;
use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::connection::Tenure;
use crate::frontend::pgsql::input::messages::{LONGEST, SYNC, decode, executions};
use crate::frontend::pgsql::observe::log::log_sent;
use crate::frontend::pgsql::request::Binds;
use crate::frontend::pgsql::worker::PgsqlWorker;
use crate::worker::WorkerContext;

/// Whether the request in flight is one statement of this `class`, is stateless
/// (`Request::is_stateless`), and has a connection where an attempt can be undone.
#[inline]
fn may_reuse_plan(server: &AttachedServer, class: StatementClass) -> bool {
    let request = &server.request;
    let is_safe_here = match server.conn.status {
        // A reader may have refused a read, which then counts as a write.
        TransactionStatus::Idle => class != StatementClass::Read || !request.is_write(),
        TransactionStatus::InTransaction => may_take_savepoint(server),
        TransactionStatus::Failed => false,
    };
    // A connection that is reserved for its session may have state that no pin shows.
    let is_stateless = request.is_stateless(Some(server)) && !server.conn.is_reserved();

    // A mirror and an early read follow the answer themselves.
    let is_followed = request.mirror.is_some() || server.answer.is_early();
    request.plan_reuse.is_some()
        && is_safe_here
        && !server.conn.due.has_open_batch()
        && is_stateless
        && !is_followed
        && server.conn.state.is_direct
}

/// Whether the open transaction sees the schema and settings that others see.
fn may_take_savepoint(server: &AttachedServer) -> bool {
    let transaction = &server.transaction;
    let has_ddl = transaction.schema.may_have_changed() || transaction.schema.ddl().is_some();
    let has_settings = transaction.settings.may_have_local() || transaction.settings.has_changed();
    // What stored code has left is not checked before the transaction ends.
    let may_have_state = server.conn.state.residue.exists() || server.unread.has_names();
    // Within a savepoint, a recovery conflict ends the connection instead of the statement.
    let is_primary = server.conn.state.reported("in_hot_standby") == Some("off");
    !has_ddl && !has_settings && !may_have_state && is_primary
}

impl Sending<'_> {
    /// Sends the request's only read as a named statement, if it qualifies. `batch` has the client's
    /// messages, unless it has sent a Query. The caller then queues the responses to the client's
    /// messages, whichever way the read runs.
    #[inline]
    pub(crate) fn reuse_plan(
        &mut self,
        config: &Snapshot,
        sent: SentRead<'_>,
        facts: &StatementFacts,
        batch: Option<&[u8]>,
    ) -> Original {
        let may_reuse = (facts.class != StatementClass::Write || sent.values > 0)
            && may_qualify(sent.sql, facts)
            && may_reuse_plan(self.server, facts.class)
            && !self.core.hold.is_active();
        let attempt = may_reuse.then(|| self.attempt(config, sent, facts, batch));
        attempt
            .flatten()
            .map_or(Original::Forward, |()| Original::Drop)
    }

    #[inline(never)]
    fn attempt(
        &mut self,
        config: &Snapshot,
        sent: SentRead<'_>,
        facts: &StatementFacts,
        batch: Option<&[u8]>,
    ) -> Option<()> {
        let server = &mut *self.server;
        let worker = &self.identity.worker;
        let parameters = server.conn.state.settings.parameters();
        let on = Occasion {
            // A proof names tables by their OIDs, which differ between servers.
            seed: parameters
                .hash_with(self.core.account.key.hash() ^ server.conn.row().server_id()),
            threshold: server.request.plan_reuse?.get(),
            now: micros(),
        };
        let mut budget = worker.plan_budget.borrow_mut();
        budget.note_read();
        let choice = (worker.frequencies.borrow_mut()).choose(sent, facts.digest, on)?;
        let view = self.core.view(&config.pgsql, server.conn.hostgroup())?;
        let read = FrequentRead {
            id: choice.id,
            template: &choice.template,
            proof: choice.proof.as_deref(),
            settings: &Arc::clone(parameters),
            version: view.schema_version(server.request.verdict.basis)?,
        };
        let guard = match server.conn.status {
            TransactionStatus::Idle => Guard::Sync,
            _ => Guard::Savepoint,
        };
        let replaced = || {
            let mut messages = batch.unwrap_or_default().to_vec();
            if batch.is_none() {
                frontend::query(&mut messages, sent.sql);
            }
            Replaced { messages, guard }
        };
        let needs_budget = match server.conn.statements().find_plan(&read, on) {
            Availability::Planned(numbers) => {
                budget.note_reuse();
                server
                    .conn
                    .map(|mut map, out| map.reuse_plan(out, &read, numbers, replaced()));
                return Some(());
            }
            Availability::None => return None,
            Availability::Renewable => false,
            Availability::Free => on.threshold > 1,
        };
        // The read follows only after its proof, and so would lose its place in a pipeline.
        let loses_place = read.proof.is_none() && server.conn.tenure() == Tenure::Lent;
        if loses_place || needs_budget && !budget.spend(read.proof.is_some()) {
            return None;
        }
        let obstacle = Obstacle::find(&read.template.sql, facts, Some(&view.catalog()))
            .or_else(|| (read.template.has_failing_cast()).then_some(Obstacle::FailingCast));
        match (obstacle, read.proof) {
            (Some(Obstacle::UnreadCatalog), _) => return None,
            (Some(obstacle), _) => {
                worker.judge_read(&self.core.ctx, read.id, Err(obstacle));
                return None;
            }
            (None, Some(proof)) => {
                server
                    .conn
                    .map(|mut map, out| map.make_plan(out, (&read, proof), on.now, replaced()));
            }
            (None, None) => {
                (worker.frequencies.borrow_mut()).begin_proof(read.id.hash, on.now);
                server
                    .conn
                    .map(|mut map, out| map.prove(out, &read, replaced()));
            }
        }
        Some(())
    }

    /// Sends the batch at the start of `input`, which parses `text`, as a named statement if it
    /// qualifies. Returns the length of the batch, which the server must then not get.
    #[inline]
    pub(crate) fn reuse_plan_for_batch(
        &mut self,
        config: &Snapshot,
        text: &Rc<StatementText>,
        input: &[u8],
    ) -> Option<usize> {
        let may_reuse = may_qualify(&text.sql, &text.scanned)
            && may_reuse_plan(self.server, text.scanned.class);
        let (messages, bind) = may_reuse.then(|| whole_read(text, input))??;
        let arguments = bind.arguments().ok()?;
        let sent = SentRead {
            sql: &text.sql,
            types: &text.types,
            arguments: bind.rest,
            values: arguments.values.len(),
        };
        if self.reuse_plan(config, sent, &text.scanned, Some(messages)) == Original::Forward {
            return None;
        }
        let server = &mut *self.server;
        let parse = ClientParse {
            name: b"",
            statement: self.identity.new_statement(Rc::clone(text)),
            replaced: None,
            is_described: true,
            is_logged: log_sent(&server.conn, &self.entry.log, EventKind::Prepare),
        };
        let _is_with_the_attempt = server.conn.map(|mut map, out| map.parse(out, parse));
        self.state.portals.bind(
            &server.request,
            &mut server.pins,
            self.entry,
            Some(Rc::clone(text)),
            &bind,
        );
        server.request.binds = Binds::Sent;
        self.server.conn.expect(Expects::Bind);
        self.server
            .conn
            .statements()
            .expect_rows_of_unnamed(&text.types);
        self.expect_execute(config, b"");
        self.server.conn.expect(Expects::Sync);
        Some(messages.len())
    }
}

impl PgsqlWorker {
    /// Records the verdict on a template, for this worker's reads and for `EXPLAIN RULES`.
    pub(crate) fn judge_read(
        &self,
        ctx: &WorkerContext,
        id: TemplateId,
        verdict: Result<Proof, Obstacle>,
    ) {
        ctx.shared().plan_verdicts.note(id, verdict.as_ref());
        (self.frequencies.borrow_mut()).judge(id.hash, verdict.ok(), micros());
    }

    pub(crate) fn forget_proof(&self, id: TemplateId) {
        (self.frequencies.borrow_mut()).forget_proof(id.hash, micros());
    }
}

/// The batch at the start of `input` with its Bind, if it is complete and does what a Query of
/// `text` would do: it asks for the row format, and takes all rows.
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
    Some((&input[..execution.size + SYNC.len()], bind))
}
