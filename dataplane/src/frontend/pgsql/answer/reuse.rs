//! The answer to a read or write that was sent as a named statement, to reuse its plan.

use quorumsql_config::Protocol;
use quorumsql_errors::{NodeError, ServerErrorKind, SqlstateClass};
use quorumsql_servers::backend::pgsql::ends_connection;
use quorumsql_servers::backend::pgsql::reuse::{
    AttemptError, AttemptOutcome, Obstacle, PlanUse, PlannedChange, TemplateId,
};
use quorumsql_wire::pgsql::backend::tag;
use quorumsql_wire::pgsql::error_fields::ErrorFields;

use super::commit::{ends_ack_wait, unknown_commit};
use super::relay::on_warning;
use super::{Answering, Replacement, Trouble};
use crate::session::parts::UNACKNOWLEDGED;

impl Answering<'_> {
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
            // A write of no row has committed what its triggers have stored.
            tag::NOTICE if ends_ack_wait(body) => {
                return Err(unknown_commit(self.server, UNACKNOWLEDGED));
            }
            tag::NOTICE => drop(on_warning(body)?),
            _ => {}
        }
        let server = &mut *self.server;
        let whole = (server.conn.scanner.pending() == 0).then_some(raw);
        match server
            .conn
            .map(|mut map, out| map.on_attempt_message(out, message, whole))
        {
            None => Ok(Some(Vec::new())),
            Some(AttemptOutcome::Judged(id, verdict)) => {
                self.core.ctx.stats(Protocol::Pgsql).plans_explained.add(1);
                (self.identity.worker).judge_read(&self.core.ctx, id, verdict);
                self.run_original()
            }
            Some(AttemptOutcome::Verified(complete)) => Ok(Some(complete)),
            Some(AttemptOutcome::Bound {
                id,
                plan,
                notices,
                change,
            }) => {
                server.request.planned_change = change;
                self.note_plan_use(id, plan);
                let mut answer = notices;
                while let Some(done) = self.server.conn.statements().answer_skipped(&mut answer) {
                    self.on_success(done);
                }
                Ok(Some(answer))
            }
        }
    }

    /// Withholds the message `complete` of a write that has found no row, until its values are known
    /// to be valid. That costs more than the plan saves, so the write keeps no plan for a while.
    #[cold]
    pub(super) fn verify_change(&mut self, change: PlannedChange, complete: &[u8]) {
        (self.identity.worker).judge_read(&self.core.ctx, change.id, Err(Obstacle::NoRow));
        self.server.conn.statements().verify(change, complete);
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
        self.server.conn.end_pipeline();
    }

    /// Runs the client's own messages, unless they would have been interrupted too.
    #[cold]
    fn on_attempt_error(&mut self, body: &[u8], raw: &[u8]) -> Replacement {
        let fields = ErrorFields::decode(body)?;
        if ends_connection(fields.severity) {
            return Err(Trouble::Error);
        }
        let server = &mut *self.server;
        match server
            .conn
            .statements()
            .on_attempt_error(&fields.code, &fields.message)
        {
            AttemptError::Failed(_) | AttemptError::Outdated(_) if is_interruption(&fields) => {
                return self.fail_attempt(raw.into());
            }
            AttemptError::Failed(id) => {
                (self.identity.worker).judge_read(&self.core.ctx, id, Err(Obstacle::Failed));
            }
            AttemptError::Outdated(id) => self.identity.worker.forget_proof(id),
            AttemptError::Deferred(error) => return Err(Trouble::ErrorInstead(error)),
            AttemptError::Own => return Err(Trouble::Error),
            AttemptError::Ignored(complete) => return Ok(Some(complete)),
            AttemptError::Unrecoverable => return Err(fields.message.into()),
        }
        self.core.ctx.stats(Protocol::Pgsql).plans_failed.add(1);
        self.run_original()
    }

    #[cold]
    fn run_original(&mut self) -> Replacement {
        let server = &mut *self.server;
        if server.cancellation.is_some() {
            // The cancel request may be used up before the original begins.
            return self.fail_attempt(ErrorFields::error(NodeError::Canceled).to_bytes());
        }
        server.conn.map(|mut map, out| map.fall_back(out));
        Ok(Some(Vec::new()))
    }

    fn fail_attempt(&mut self, error: Vec<u8>) -> Replacement {
        let server = &mut *self.server;
        match server.conn.map(|mut map, out| map.fail_attempt(out, error)) {
            Some(error) => Err(Trouble::ErrorInstead(error)),
            None => Ok(Some(Vec::new())),
        }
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
