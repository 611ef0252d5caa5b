//! The admit step: checks a PostgreSQL request against the workload limits, and makes the error for
//! a refusal.

use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_config::workload::Class;
use quorumsql_policy::workload::{Entry, Refusal, SessionHolds, Ticket};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend::FrontendMessage;
use quorumsql_wire::sql::StatementClass;

use crate::frontend::pgsql::attached::required;
use crate::frontend::pgsql::failure::lost::{LostTransaction, failed_context};
use crate::frontend::pgsql::input::messages::{MessageStep, decode};
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::{AttachedServer, PgsqlSession};
use crate::session::parts::{Admission, Route, Scope, Wait};

impl AttachedServer {
    fn standing(&self, class: Class) -> SessionHolds {
        let is_open = self.conn.status != TransactionStatus::Idle || self.conn.due.awaits_sync();
        // In a failed transaction, the server refuses the statement at once.
        let has_failed =
            self.conn.status == TransactionStatus::Failed && !self.conn.due.awaits_sync();
        let locks = if self.transaction.has_locks || self.pins.has_explicit_locks() || has_failed {
            SessionHolds::Locks
        } else if is_open {
            SessionHolds::ReadLocks
        } else {
            SessionHolds::Nothing
        };
        self.transaction.slot.standing(class, locks)
    }

    /// Admits a statement that joins the batch in flight.
    pub(crate) fn admit_late(
        &mut self,
        scope: Scope<'_>,
        config: &Snapshot,
        late: Admission,
    ) -> Result<(), ErrorFields> {
        let standing =
            (late.limited_class()).map_or(SessionHolds::Nothing, |class| self.standing(class));
        let route = Route::to(self.conn.hostgroup());
        let joined = self
            .request
            .admission
            .join(scope, &config.pgsql, late, route, standing);
        joined.map_err(|refusal| workload_error(&refusal))
    }
}

impl PgsqlSession {
    /// Marks the transaction as failed if its BEGIN is refused together with its first statement
    /// (pgjdbc sends both in one batch). The session continues, and runs nothing until ROLLBACK.
    pub(crate) fn fail_transaction(&mut self, request: &Request, error: &ErrorFields) {
        let has_statement = !matches!(request.class, StatementClass::Transaction(_));
        if request.begins()
            && has_statement
            && !self.is_in_batch()
            && self.status() == TransactionStatus::Idle
        {
            self.lost_transaction = Some(LostTransaction::refused(error, None));
        }
    }

    /// Continues once an Execute in an open batch may be sent. A pipeline's searches can arrive long
    /// after the batch was admitted.
    #[inline(never)]
    pub(crate) fn admit_late_search(
        &mut self,
        config: &Snapshot,
        header: Header,
        input: &[u8],
    ) -> ControlFlow<MessageStep> {
        let FrontendMessage::Execute { portal, .. } = decode(header, input)? else {
            return Continue(());
        };
        let waiting = self.phase.take_waiting().map(|request| *request);
        if let Some(search) = waiting.or_else(|| self.late_search(config, portal)) {
            let search = self.admit(config, search, header)?;
            let batch = &mut self.attached().server.request;
            batch.admission.continue_with(search.admission);
        }
        Continue(())
    }

    /// A request for the slot of `portal`, if that is a search and its batch has none for it.
    fn late_search(&mut self, config: &Snapshot, portal: &[u8]) -> Option<Request> {
        let portal = self.state.portals.iter().find(|it| *it.name == *portal)?;
        let server = required(self.server.as_deref_mut());
        let rows = config.pgsql.workload.as_ref()?;
        if !portal.workload.may_be_shed() {
            return None;
        }
        let batch = &mut server.request.admission;
        let ticket = Ticket::new(rows, portal.workload, &portal.text.scanned)
            .filter(|ticket| ticket.is_search() && !batch.includes(rows, ticket))?;
        // The search would otherwise wait for the slot of its own batch.
        batch.finish(&mut server.transaction.slot, true);
        Some(Request {
            route: Route::to(server.conn.hostgroup()),
            admission: Admission::with_ticket(Some(ticket)),
            ..Request::default()
        })
    }

    /// Continues once the request has a slot. Breaks if the request waits or is refused.
    #[inline(never)]
    pub(crate) fn admit(
        &mut self,
        config: &Snapshot,
        mut request: Request,
        header: Header,
    ) -> ControlFlow<MessageStep, Request> {
        // Free the previous request's slot. A session that keeps its connection would otherwise
        // wait for itself.
        if let Some(server) = &mut self.server {
            server.release_config();
        }
        let Some(class) = request.admission.limited_class() else {
            return Continue(request);
        };
        if self.server.is_none() && self.core.is_held_by_pause(&self.entry) {
            request.admission.withdraw();
            return Break(self.phase.wait_for(request, Wait::Resume));
        }
        let standing = self
            .server
            .as_mut()
            .map_or(SessionHolds::Nothing, |server| {
                request.admission.take_over(&mut server.transaction.slot);
                server.standing(class)
            });
        let may_divert = !request.verdict.may_leave_state()
            && !request.writes_implicitly()
            && self.server.is_none();
        let admission = &mut request.admission;
        let route = &mut request.route;
        match admission.enter(
            self.core.scope(),
            &config.pgsql,
            route,
            standing,
            may_divert,
        ) {
            Entry::Run => Continue(request),
            Entry::Divert(_) => self.admit(config, request, header),
            Entry::Wait => {
                // The request may have just got a connection from the pool. Do not hold that
                // connection while queued.
                self.keep_or_release();
                Break(self.phase.wait_for(request, Wait::Slot))
            }
            Entry::Refuse(refusal) => {
                let error = workload_error(&refusal);
                self.fail_transaction(&request, &error);
                // Statements sent after a BEGIN or SET must not run without it.
                let is_idle = self.status() == TransactionStatus::Idle;
                Break(
                    if request.sets_context && standing == SessionHolds::Nothing && is_idle {
                        MessageStep::End(failed_context(&error))
                    } else {
                        self.refuse(&error, header)
                    },
                )
            }
        }
    }
}

/// The client's error for a workload refusal.
#[cold]
pub(crate) fn workload_error(refusal: &Refusal) -> ErrorFields {
    let fields = ErrorFields::error(refusal.error());
    if refusal.is_final() {
        fields
    } else {
        fields.hint("retry later")
    }
}
