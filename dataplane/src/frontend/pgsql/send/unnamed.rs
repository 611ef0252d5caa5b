//! Forwards the messages of an unnamed statement in one step, if it changes nothing in the session.
//!
//! Most drivers send a statement as one [execution](executions) and a Sync. Once its Parse is planned,
//! the other messages need only their responses queued. A batch of inserts repeats the same execution
//! with other values, and these repetitions need no plan either.

use std::rc::Rc;

use quorumsql_servers::backend::pgsql::pending::{Expects, OnSuccess, PendingResponse};
use quorumsql_servers::backend::pgsql::prepared::StatementText;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::frontend::Bind;

use super::Sending;
use super::checks::pass_fence_again;
use super::execute::needs_separation;
use crate::frontend::pgsql::input::messages::{SYNC, executions};
use crate::frontend::pgsql::request::Binds;
use crate::frontend::pgsql::state::Portal;

impl Sending<'_> {
    /// Queues the responses to the rest of the execution that begins `input`, whose Parse has been
    /// handled, and to a Sync or repetitions after it. Returns the number of bytes to forward, or
    /// `None` if each message must be handled on its own.
    #[inline]
    pub(crate) fn expect_whole_execution(
        &mut self,
        config: &Snapshot,
        text: Rc<StatementText>,
        input: &[u8],
    ) -> Option<usize> {
        let execution = executions(&text, input).next()?;
        let server = &*self.server;
        // With workload classes, each Execute is admitted on its own.
        if config.pgsql.workload.is_some()
            || self.needs_each_message(config, &text)
            || pass_fence_again(server, self.core, self.phase).is_break()
        {
            return None;
        }
        let current = self.config();

        // Only a trace and a change of the session would read the values.
        let bind = Bind {
            portal: b"",
            statement: b"",
            rest: b"",
        };
        self.state.portals.bind(
            &self.server.request,
            &mut self.server.pins,
            self.entry,
            Some(text),
            &bind,
        );
        self.server.request.binds = Binds::Sent;
        self.server.conn.expect(Expects::Bind);
        if execution.describes {
            self.server.conn.expect(Expects::Describe);
        }
        self.expect_execute(&current, b"");
        let rest = &input[execution.size..];
        let further = if rest.starts_with(SYNC) {
            self.server.conn.expect(Expects::Sync);
            SYNC.len()
        } else {
            self.expect_repetitions(config, rest)
        };
        Some(execution.size + further)
    }

    /// Queues the responses to the repetitions at the start of `input`, which follows an Execute of
    /// the unnamed portal. Returns the number of bytes to forward with that Execute.
    #[inline(never)]
    pub(crate) fn expect_repetitions(&mut self, config: &Snapshot, input: &[u8]) -> usize {
        let Some(portal) = self.repeated_portal(config, input) else {
            return 0;
        };
        let text = Rc::clone(&portal.text);
        let workload = portal.workload;
        let server = &mut *self.server;
        let timer = server.request.timer(config, &text.scanned, workload);
        let due = &mut server.conn.due;
        let limit = due.last().and_then(|execute| execute.limit);
        let longest = config.pgsql.variables.max_allowed_packet as usize;
        let mut size = 0;
        for repetition in executions(&text, input) {
            if due.is_full() || repetition.size > longest {
                break;
            }
            size += repetition.size;
            due.push(PendingResponse {
                on_success: OnSuccess::DefineAgain,
                ..PendingResponse::new(Expects::Parse)
            });
            due.push(PendingResponse::new(Expects::Bind));
            if repetition.describes {
                due.push(PendingResponse::new(Expects::Describe));
            }
            due.push(PendingResponse {
                timer: timer.clone(),
                limit,
                ..PendingResponse::new(Expects::Execute)
            });
        }
        size
    }

    /// The unnamed portal, if `input` repeats its statement and would leave the session as it is.
    fn repeated_portal(&self, config: &Snapshot, input: &[u8]) -> Option<&Portal> {
        let server = &*self.server;
        let request = &server.request;
        let text = &server.conn.due.newly_unnamed()?.text;
        executions(text, input).next()?;
        let portal = self
            .state
            .portals
            .last()
            .filter(|last| last.name.is_empty())?;
        let has_same_plan = Rc::ptr_eq(&portal.text, text)
            && request.has_evaluated(text)
            && portal.multiplex == request.multiplex
            && portal.timeout == request.attempts.timeout()
            && portal.workload == request.admission.class();
        let needs_each_statement =
            portal.workload.may_be_shed() || self.needs_each_message(config, text);
        // New rules or settings may give the same bytes another meaning.
        let has_same_meaning =
            || Rc::ptr_eq(&self.planner(config).text(&text.sql, &text.types), text);
        (has_same_plan && !needs_each_statement && has_same_meaning()).then_some(portal)
    }

    /// Whether something must be recorded, checked or sent between the messages that run `text`.
    #[inline]
    fn needs_each_message(&self, config: &Snapshot, text: &StatementText) -> bool {
        let server = &*self.server;
        self.entry.log.is_tracing()
            || self.core.hold.is_active()
            || text.has_escaped_quote
            || server.request.mirror.is_some()
            || needs_separation(server, config)
    }
}
