//! The admit step: checks a PostgreSQL request against the workload limits, and makes the error for
//! a refusal.

use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_config::workload::Class;
use quorumsql_policy::workload::{Entry, Refusal, SessionHolds, Ticket};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;

use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::phase::Stop;
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::session::{PgsqlCore, failed_context};
use crate::frontend::pgsql::state::Portal;
use crate::frontend::pgsql::transaction::LocalTransaction;
use crate::session::parts::{Admission, Route, Scope, Wait};
use crate::worker::session::SessionEntry;

/// What the session holds that others may wait for, as the limit of `class` sees it.
fn standing_of(server: &AttachedServer, class: Class) -> SessionHolds {
    // In a failed transaction, the server refuses the statement at once.
    let has_failed =
        server.conn.status == TransactionStatus::Failed && !server.conn.due.awaits_sync();
    let locks = if server.transaction.has_locks || server.pins.has_explicit_locks() || has_failed {
        SessionHolds::Locks
    } else if server.is_open() {
        SessionHolds::ReadLocks
    } else {
        SessionHolds::Nothing
    };
    server.transaction.slot.standing(class, locks)
}

/// Admits a statement that joins the batch in flight.
pub(crate) fn admit_late(
    server: &mut AttachedServer,
    scope: Scope<'_>,
    config: &Snapshot,
    late: Admission,
) -> Result<(), ErrorFields> {
    let standing =
        (late.limited_class()).map_or(SessionHolds::Nothing, |class| standing_of(server, class));
    let route = Route::to(server.conn.hostgroup());
    let joined = server
        .request
        .admission
        .join(scope, &config.pgsql, late, route, standing);
    joined.map_err(|refusal| workload_error(&refusal))
}

/// A request for the slot of `portal`, if that is a search and its batch has none for it.
pub(crate) fn late_search(
    server: &mut AttachedServer,
    config: &Snapshot,
    portal: &Portal,
) -> Option<Request> {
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
    core: &PgsqlCore,
    entry: &SessionEntry,
    mut server: Option<&mut AttachedServer>,
    transaction: &mut LocalTransaction,
    config: &Snapshot,
    request: &mut Request,
) -> ControlFlow<Stop> {
    // Free the previous request's slot. A session that keeps its connection would otherwise wait for
    // itself.
    if let Some(server) = &mut server {
        server.release_config();
    }
    let Some(class) = request.admission.limited_class() else {
        return Continue(());
    };
    if server.is_none() && core.is_held_by_pause(entry) {
        request.admission.withdraw();
        return Break(Stop::Wait(Wait::Resume));
    }
    let standing = server.as_mut().map_or(SessionHolds::Nothing, |server| {
        request.admission.take_over(&mut server.transaction.slot);
        standing_of(server, class)
    });
    let may_divert =
        !request.verdict.may_leave_state() && !request.writes_implicitly() && server.is_none();
    let route = &mut request.route;
    match request
        .admission
        .enter(core.scope(), &config.pgsql, route, standing, may_divert)
    {
        Entry::Run => Continue(()),
        Entry::Divert(_) => admit(core, entry, server, transaction, config, request),
        Entry::Wait => Break(Stop::Queue),
        Entry::Refuse(refusal) => {
            let error = workload_error(&refusal);
            transaction.fail_with_begin(server.as_deref(), request, &error);
            // Statements sent after a BEGIN or SET must not run without it.
            let is_idle = transaction.status(server.as_deref()) == TransactionStatus::Idle;
            if request.sets_context && standing == SessionHolds::Nothing && is_idle {
                Break(Stop::end(failed_context(&error)))
            } else {
                Break(Stop::refuse(error))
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
