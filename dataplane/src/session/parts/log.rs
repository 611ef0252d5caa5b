//! Logs, traces and statistics of a session's statements.
//!
//! While a log, tracing or `ctl tail` is on, a trace follows each statement from its plan to its
//! end. The trace itself is in the session's entry, because the pool and the event loop add to it.

use std::fmt::Display;
use std::rc::Rc;

use quorumsql_config::workload::Class;
use quorumsql_config::{HostgroupId, Variables};
use quorumsql_errors::Sender;
use quorumsql_io::Link;
use quorumsql_observe::logs::{AuditEvent, EventError, EventKind, Statement};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::client_errors::is_outage;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_servers::pool::ServerRow;
use quorumsql_servers::pool::snapshot::Snapshot;

use super::scope::Scope;
use crate::worker::session::SessionEntry;

/// The error text that the logs get for a statement whose session ends first.
pub(crate) const SESSION_ENDED: &str = "the session has ended during the statement";

/// A session's handle to the query logs, the audit log and the statistics.
#[derive(Clone, Copy)]
pub(crate) struct Log<'a> {
    scope: Scope<'a>,
    session: &'a SessionEntry,
}

impl<'a> Log<'a> {
    #[inline]
    pub(crate) fn new(scope: Scope<'a>, session: &'a SessionEntry) -> Self {
        Self { scope, session }
    }

    /// Whether a log, tracing or `ctl tail` may want the session's statements.
    #[inline]
    pub(crate) fn is_on(self, variables: &Variables) -> bool {
        let ctx = self.scope.ctx;
        variables.logs.is_some() || ctx.logs.exports_spans() || ctx.logs.is_tailed()
    }

    /// Builds the log record of a planned statement; `None` if nothing is traced. `rule` is the
    /// `log` column of the matching rules.
    pub(crate) fn statement(
        self,
        variables: &Variables,
        kind: EventKind,
        text: (&[u8], &Rc<KnownStatement>),
        rule: Option<bool>,
    ) -> Option<Statement> {
        let client = || self.session.log_client();
        Statement::new(&self.scope.ctx.logs, client, variables, kind, text, rule)
    }

    /// Begins to trace `statement`.
    pub(crate) fn plan(self, statement: Statement) {
        self.session.log.plan(&self.scope.ctx.logs, statement);
    }

    /// Counts a finished statement under its digest and class, and returns the microseconds since
    /// `started`. `hostgroup` is `None` if no server has seen the statement.
    #[inline]
    pub(crate) fn count(
        self,
        config: &Snapshot,
        hostgroup: Option<HostgroupId>,
        statement: (&KnownStatement, Class),
        started: u64,
        rows: RowCounts,
    ) -> u64 {
        let Scope {
            ctx,
            protocol,
            origin,
        } = self.scope;
        ctx.count(
            config, protocol, origin, hostgroup, statement, started, rows,
        )
    }

    /// Counts a statement that no server has seen, and that has returned no rows.
    pub(crate) fn count_local(
        self,
        config: &Snapshot,
        statement: (&KnownStatement, Class),
        started: Option<u64>,
    ) {
        if let Some(started) = started {
            self.count(config, None, statement, started, RowCounts::default());
        }
    }

    /// Adds a server's error to `stats_*_errors`.
    pub(crate) fn note_error(self, server: &ServerRow, code: &dyn Display, message: &str) {
        (self.scope.ctx).note_error(server, self.scope.origin, code, message);
    }

    /// Counts an error that the client receives.
    pub(crate) fn note_client_error(self, sender: Sender, code: &dyn Display, message: &str) {
        let Scope {
            ctx,
            protocol,
            origin,
        } = self.scope;
        ctx.note_client_error(protocol, origin, sender, code, message);
    }

    /// Counts a failed statement of a workload class.
    #[cold]
    pub(crate) fn count_failure(
        self,
        class: Class,
        hostgroup: HostgroupId,
        sender: Sender,
        code: &dyn Display,
    ) {
        let Scope { ctx, protocol, .. } = self.scope;
        let cells = ctx.workload.class_cells(protocol, class, hostgroup);
        cells.errors.add(1);
        if is_outage(protocol, sender, &code.to_string()) {
            cells.outages.add(1);
        }
    }

    #[cold]
    pub(crate) fn audit(self, client: &Link, event: AuditEvent) {
        self.scope.ctx.audit(self.session, client, event, "");
    }

    /// Logs the end of the session, and `error` for a statement that was still running.
    #[cold]
    pub(crate) fn close(self, client: &Link, error: impl FnOnce() -> EventError, reason: &str) {
        (self.scope.ctx).log_close(self.session, client, error, reason);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::session::parts::scope::testing::Fixture;

    #[test]
    fn logging_is_off_until_a_log_is_configured() {
        let fixture = Fixture::new();
        let session = fixture.session();
        session.set_origin(fixture.scope().origin);
        let log = Log::new(fixture.scope(), &session);
        let mut variables = Variables::default();
        assert!(!log.is_on(&variables));
        let text = (&b"SELECT 1"[..], &Rc::default());
        let statement = log.statement(&variables, EventKind::Query, text, Some(true));
        assert!(statement.is_none());
        variables.logs = Some(Arc::default());
        assert!(log.is_on(&variables));
    }
}
