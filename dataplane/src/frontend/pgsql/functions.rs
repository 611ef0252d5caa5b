//! Functions that a statement calls: whether they may write, and what they leave in the session.

use std::sync::atomic::Ordering;

use quorumsql_io::ticker::micros;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{Effects, StatementClass};

use super::PgsqlSession;
use super::run::{Unit, writer_of};
use crate::config::{HostgroupId, RuntimeConfig};
use crate::pipeline::scan::KnownStatement;
use crate::pool::snapshot::Snapshot;
use crate::rules::Multiplex;
use crate::session::pgsql::functions::CallTrace;

impl PgsqlSession {
    /// Functions that only write, or tie the session to its connection, when they are called: whether a statement for `hostgroup` calls one that may.
    /// On a reader the session could not write any more.
    pub(super) fn functions_may_write(
        &self,
        config: &RuntimeConfig,
        hostgroup: HostgroupId,
        facts: &KnownStatement,
        effects: Effects,
    ) -> bool {
        let writer = writer_of(config, hostgroup);
        if writer == hostgroup || !effects.contains(Effects::CALLS_UNKNOWN) {
            return false;
        }
        let (functions, database) = (
            self.identity.worker.functions.borrow(),
            (writer, &*self.identity.origin.schema),
        );
        facts.calls.is_empty()
            || !facts
                .calls
                .iter()
                .all(|name| functions.was_harmless(database, name, self.functions_changed()))
    }

    /// What the calls of a text leave in a session on a server of `hostgroup`. Functions of which that is not known are added to `unknown`.
    #[inline(never)]
    pub(super) fn trace(
        &self,
        config: &Snapshot,
        hostgroup: HostgroupId,
        facts: &KnownStatement,
        unknown: &mut Vec<Box<str>>,
    ) -> CallTrace {
        if !facts.effects.contains(Effects::CALLS_UNKNOWN) {
            return CallTrace::Nothing;
        }
        // What stands before a call in its text may define the function.
        let is_sure = facts.statements == 1
            || matches!(
                facts.class,
                StatementClass::Read | StatementClass::LockingRead | StatementClass::Write
            );
        let may_be_new = self
            .server
            .as_ref()
            .is_some_and(|server| server.transaction.has_new_functions);
        if facts.calls.is_empty() || !is_sure || may_be_new {
            return CallTrace::State;
        }
        let database = (writer_of(config, hostgroup), &*self.identity.origin.schema);
        let (functions, now) = (self.identity.worker.functions.borrow(), micros());
        let mut worst = CallTrace::Nothing;
        for name in &facts.calls {
            let trace = functions.trace(database, name, self.functions_changed(), now);
            if trace.is_none() {
                unknown.push(name.clone());
            }
            worst = worst.max(trace.unwrap_or(CallTrace::State));
        }
        worst
    }

    /// Looks up the functions that the texts of a unit call: what surely leaves nothing in the session is no call to it.
    pub(super) fn judge_functions<'t>(
        &self,
        config: &Snapshot,
        unit: &mut Unit,
        texts: impl IntoIterator<Item = &'t KnownStatement>,
    ) {
        if unit.multiplex == Some(Multiplex::AssumeStateless)
            || !unit.effects.contains(Effects::CALLS_UNKNOWN)
        {
            return;
        }
        let mut unknown = Vec::new();
        let traces = texts
            .into_iter()
            .map(|text| self.trace(config, unit.hostgroup, text, &mut unknown));
        if traces.max() == Some(CallTrace::Nothing) {
            unit.effects = unit.effects.without(Effects::CALLS_UNKNOWN);
        }
        unit.unknown_functions = unknown;
    }

    /// When functions were changed through this node last.
    pub(super) fn functions_changed(&self) -> u64 {
        self.ctx.logins.new_functions.load(Ordering::Relaxed)
    }

    /// The server has told what a call of a function leaves in the session.
    #[cold]
    pub(super) fn judge(&mut self, name: &str, asked: u64, trace: CallTrace) {
        let Some(server) = &self.server else { return };
        // A transaction that began before functions changed may still see the old ones.
        if server.conn.status != TransactionStatus::Idle
            && server.transaction.functions_changed != self.functions_changed()
        {
            return;
        }
        let database = (
            writer_of(&self.config(), server.conn.hostgroup()),
            &*self.identity.origin.schema,
        );
        self.identity
            .worker
            .functions
            .borrow_mut()
            .note(database, name, trace, asked);
    }
}
