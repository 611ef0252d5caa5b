//! A local override as evidence: a node without a quorum has sent writes to another server than
//! the decided writer, which therefore lacks them.
//!
//! The override ends soon after the quorum is back, so roles have to keep what it showed: the old
//! writer is latched, and the named server is marked with [`NAMED`].

use super::draft::Draft;
use super::pair;
use super::plan::AlertKind;
use super::server::{DraftServer, writable};
use crate::{Assignment, Reason, Role};

/// The role of a server that an override has named, until the server is opened. No other rule
/// assigns this role with this reason.
pub(super) const NAMED: Assignment = Assignment::new(Role::Reader, Reason::TwoWritable);

/// Closes the decided writer if an override has named another server that is writable.
pub(super) fn weigh(draft: &mut Draft<'_>) {
    let took_writes = |server: &DraftServer<'_>| {
        let mut naming = server.ballot.all().filter(|one| one.overridden);
        naming.any(|one| one.facts.as_deref().is_some_and(writable))
    };
    let mut named = draft.select(|server| {
        // The majority has replaced this server meanwhile, so the override only lifted a fence.
        let is_replaced = server.before.latched
            && matches!(
                server.before.reason,
                Reason::WriterDown | Reason::StaleTimeline
            );
        took_writes(server) && !server.wrote_last() && !server.is_exempt() && !is_replaced
    });
    named.retain(|at| draft.fault(*at).is_none() && !draft.is_last_machine(*at));
    if named.is_empty() {
        return;
    }
    for at in draft.select(|server| server.wrote_last() && !server.is_read_only()) {
        pair::retire(draft, at);
        draft.reason = Some(Reason::Operator);
    }
    for at in named {
        draft.servers[at].after = NAMED;
    }
}

/// Whether a server that an override has named must wait, because a latched server may take writes
/// too.
pub(super) fn holds(draft: &mut Draft<'_>, at: usize) -> bool {
    if draft.servers[at].after != NAMED {
        return false;
    }
    let rivals = draft.select(|server| {
        let may_write = server.is_writable() || !server.is_judged() && !server.is_starting();
        server.after.latched && !server.is_exempt() && may_write
    });
    if rivals.is_empty() {
        return false;
    }
    let name = draft.servers[at].address();
    let rivals = draft.names(&rivals);
    let text = format!(
        "{name} took writes by a local override, and {rivals} may take writes too. To do: make \
         {rivals} read-only or stop it, or FAILOVER PROMOTE '{name}' IN {} FORCE",
        draft.domain.id.in_sql()
    );
    draft.servers[at].why = Some("it is one of several writable servers");
    draft.hold_and_alert(AlertKind::AmbiguousWriter, Some(at), text);
    true
}
