//! Runs a session's frequent reads as named statements.
//! [`quorumsql_servers::backend::pgsql::reuse`] has the rules.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_errors::{NodeError, ServerErrorKind, SqlstateClass};
use quorumsql_io::ticker::micros;
use quorumsql_observe::logs::EventKind;
use quorumsql_servers::backend::pgsql::ends_connection;
use quorumsql_servers::backend::pgsql::pending::Expects;
use quorumsql_servers::backend::pgsql::prepared::{ClientParse, Original, StatementText};
use quorumsql_servers::backend::pgsql::reuse::{
    AttemptError, AttemptOutcome, Availability, FrequentRead, Obstacle, Occasion, PlanUse, Proof,
    Replaced, SentRead, TemplateId, may_qualify,
};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::{TransactionStatus, tag};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::{HEADER_LENGTH, Header};
use quorumsql_wire::pgsql::frontend::{self, Bind, FrontendMessage};
use quorumsql_wire::sql::StatementFacts;

use super::unnamed::{SYNC, executions};
use crate::frontend::pgsql::answer::relay::{Replacement, on_warning};
use crate::frontend::pgsql::attached::Attached;
use crate::frontend::pgsql::input::messages::{LONGEST, decode};
use crate::frontend::pgsql::request::Binds;
use crate::frontend::pgsql::worker::PgsqlWorker;
use crate::frontend::pgsql::{AttachedServer, PgsqlSession};
use crate::worker::WorkerContext;

impl AttachedServer {
    /// Whether the request in flight is a lone read without effects, of a session without state.
    #[inline]
    fn may_reuse_plan(&self) -> bool {
        let request = &self.request;
        let is_safe_here = match self.conn.status {
            TransactionStatus::Idle => !request.is_write(),
            TransactionStatus::InTransaction => self.may_take_savepoint(),
            TransactionStatus::Failed => false,
        };
        // A connection that is reserved for its session may have state that no pin shows.
        let is_stateless = self.pins.is_empty() && !self.conn.is_reserved();
        let has_effects = !request.effects.is_empty()
            || request.verdict.may_leave_state()
            || request.verdict.needs_reset;
        // A mirror and an early read follow the answer themselves.
        let is_followed = request.mirror.is_some() || self.early.is_some();
        request.plan_reuse.is_some()
            && is_safe_here
            && !self.conn.due.awaits_sync()
            && is_stateless
            && !has_effects
            && !is_followed
            && self.conn.state.is_direct
    }

    /// Whether the open transaction sees the schema and settings that others see.
    fn may_take_savepoint(&self) -> bool {
        let transaction = &self.transaction;
        let has_ddl = transaction.has_ddl || transaction.ddl.is_some();
        let has_settings = transaction.has_local_settings || !transaction.changed.is_empty();
        // What stored code has left is not checked before the transaction ends.
        let may_have_state = self.conn.state.residue.exists() || !self.unread.names.is_empty();
        // Within a savepoint, a recovery conflict ends the connection instead of the statement.
        let is_primary = self.conn.state.reported("in_hot_standby") == Some("off");
        !has_ddl && !has_settings && !may_have_state && is_primary
    }
}

impl Attached<'_> {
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
        let may_reuse = may_qualify(sent.sql, facts)
            && self.server.may_reuse_plan()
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
            is_in_transaction: server.conn.status != TransactionStatus::Idle,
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
        let replaced = || {
            let mut messages = batch.unwrap_or_default().to_vec();
            if batch.is_none() {
                frontend::query(&mut messages, sent.sql);
            }
            Replaced {
                messages,
                is_in_transaction: on.is_in_transaction,
            }
        };
        let needs_budget = match server.conn.statements().find_plan(&read, on) {
            Availability::Planned(numbers) => {
                budget.note_reuse();
                server.map(|mut map, out| map.reuse_plan(out, &read, numbers, replaced()));
                return Some(());
            }
            Availability::None => return None,
            Availability::Renewable => false,
            Availability::Free => on.threshold > 1,
        };
        // The read follows only after its proof, and so would lose its place in a pipeline.
        if read.proof.is_none() && server.conn.is_pipelined()
            || needs_budget && !budget.spend(read.proof.is_some())
        {
            return None;
        }
        let obstacle = Obstacle::find(&read.template.sql, facts, Some(&view.catalog()));
        match (obstacle, read.proof) {
            (Some(Obstacle::UnreadCatalog), _) => return None,
            (Some(obstacle), _) => {
                worker.judge_read(&self.core.ctx, read.id, Err(obstacle));
                return None;
            }
            (None, Some(proof)) => {
                server.map(|mut map, out| map.make_plan(out, (&read, proof), on.now, replaced()));
            }
            (None, None) => {
                (worker.frequencies.borrow_mut()).begin_proof(read.id.hash, on.now);
                server.map(|mut map, out| map.prove(out, &read, replaced()));
            }
        }
        Some(())
    }
}

impl PgsqlWorker {
    /// Records the verdict on a template, for this worker's reads and for `EXPLAIN RULES`.
    fn judge_read(&self, ctx: &WorkerContext, id: TemplateId, verdict: Result<Proof, Obstacle>) {
        ctx.shared().plan_verdicts.note(id, verdict.as_ref());
        (self.frequencies.borrow_mut()).judge(id.hash, verdict.ok(), micros());
    }

    fn forget_proof(&self, id: TemplateId) {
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

impl PgsqlSession {
    /// Sends the batch at the start of `input`, which parses `text`, as a named statement if it
    /// qualifies. Returns the length of the batch, which the server must then not get.
    #[inline]
    pub(crate) fn reuse_plan_for_batch(
        &mut self,
        config: &Snapshot,
        text: &Rc<StatementText>,
        input: &[u8],
    ) -> Option<usize> {
        let mut attached = self.attached();
        let may_reuse = may_qualify(&text.sql, &text.scanned) && attached.server.may_reuse_plan();
        let (messages, bind) = may_reuse.then(|| whole_read(text, input))??;
        let arguments = bind.arguments().ok()?;
        let sent = SentRead {
            sql: &text.sql,
            types: &text.types,
            arguments: bind.rest,
            values: arguments.values.len(),
        };
        if attached.reuse_plan(config, sent, &text.scanned, Some(messages)) == Original::Forward {
            return None;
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
        (attached.server.conn.statements()).expect_rows_of_unnamed(&text.types);
        attached.expect_execute(config, b"");
        attached.expect(Expects::Sync);
        Some(messages.len())
    }

    /// Handles a message of the attempt that is due next, of which `raw` has arrived.
    #[inline(never)]
    pub(crate) fn on_attempt_message(
        &mut self,
        message: u8,
        body: &[u8],
        raw: &[u8],
    ) -> Replacement {
        match message {
            tag::ERROR => return self.on_attempt_error(body, raw),
            tag::NOTICE => drop(on_warning(body)?),
            _ => {}
        }
        let server = self.attached().server;
        let whole = (server.conn.scanner.pending() == 0).then_some(raw);
        match server.map(|mut map, out| map.on_attempt_message(out, message, whole)) {
            None => Ok(Some(Vec::new())),
            Some(AttemptOutcome::Judged(id, verdict)) => {
                self.core.ctx.stats(Protocol::Pgsql).plans_explained.add(1);
                (self.identity.worker).judge_read(&self.core.ctx, id, verdict);
                self.run_original()
            }
            Some(AttemptOutcome::Bound { id, plan, notices }) => {
                self.note_plan_use(id, plan);
                let mut answer = notices;
                while let Some(done) =
                    (self.attached().server.conn.statements()).answer_skipped(&mut answer)
                {
                    self.on_success(done);
                }
                Ok(Some(answer))
            }
        }
    }

    #[inline]
    fn note_plan_use(&mut self, id: TemplateId, plan: PlanUse) {
        let worker = &self.identity.worker;
        let stats = self.core.ctx.stats(Protocol::Pgsql);
        match plan {
            PlanUse::Reused => return stats.plans_reused.add(1),
            PlanUse::New => return stats.plans_made.add(1),
            PlanUse::Replanned => {}
            PlanUse::Unproved => worker.forget_proof(id),
            PlanUse::WithNotices => worker.judge_read(&self.core.ctx, id, Err(Obstacle::Notice)),
        }
        // Reads behind this one may have been sent with the same plan.
        self.attached().server.conn.end_pipeline();
    }

    /// Runs the client's own messages, unless they would have been interrupted too.
    #[cold]
    fn on_attempt_error(&mut self, body: &[u8], raw: &[u8]) -> Replacement {
        let fields = ErrorFields::decode(body)?;
        if ends_connection(fields.severity) {
            return self.on_error(body, raw);
        }
        let server = self.attached().server;
        match server.conn.statements().on_attempt_error(&fields.message) {
            AttemptError::Failed(_) | AttemptError::Outdated(_) if is_interruption(&fields) => {
                return self.fail_attempt(raw.into());
            }
            AttemptError::Failed(id) => {
                (self.identity.worker).judge_read(&self.core.ctx, id, Err(Obstacle::Failed));
            }
            AttemptError::Outdated(id) => self.identity.worker.forget_proof(id),
            AttemptError::Deferred(error) => return self.relay_error(error),
            AttemptError::Unrecoverable => return Err(fields.message.into()),
        }
        self.core.ctx.stats(Protocol::Pgsql).plans_failed.add(1);
        self.run_original()
    }

    #[cold]
    fn run_original(&mut self) -> Replacement {
        let server = self.attached().server;
        if server.cancellation.is_some() {
            // The cancel request may be used up before the original begins.
            return self.fail_attempt(ErrorFields::error(NodeError::Canceled).to_bytes());
        }
        server.map(|mut map, out| map.fall_back(out));
        Ok(Some(Vec::new()))
    }

    fn fail_attempt(&mut self, error: Vec<u8>) -> Replacement {
        let server = self.attached().server;
        match server.map(|mut map, out| map.fail_attempt(out, error)) {
            Some(error) => self.relay_error(error),
            None => Ok(Some(Vec::new())),
        }
    }

    /// Handles `error` as the server's answer to the client's first message.
    fn relay_error(&mut self, error: Vec<u8>) -> Replacement {
        let replaced = self.on_error(&error[HEADER_LENGTH..], &error)?;
        Ok(replaced.or(Some(error)))
    }
}

/// Whether an error is about the session or its waits, and not about the statement: a
/// cancel, a timeout, a deadlock or a standby's recovery conflict.
fn is_interruption(fields: &ErrorFields) -> bool {
    fields.kind() == ServerErrorKind::LockNotAvailable
        || matches!(
            fields.sqlstate_class(),
            SqlstateClass::Intervention | SqlstateClass::Rollback
        )
}
