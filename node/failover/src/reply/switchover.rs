//! Refuses a planned switchover that would leave something behind which the operator has not
//! accepted. The replacement of a primary that takes no writes cannot wait, and is never refused here.

use std::collections::BTreeSet;

use quorumsql_config::Protocol;
use quorumsql_topology::DomainId;
use quorumsql_topology::decide::{self, RoleRequest};
use quorumsql_topology::promotion::{Cause, Leftover};

use super::change::member;
use crate::command::{Action, CommandError};
use crate::holder::Holder;
use crate::prepare::scheduled_events;
use crate::turn::CommitError;

/// Checks `action`, which makes `server` the primary.
pub(super) async fn check_leftovers(
    holder: &Holder,
    id: DomainId,
    action: &Action,
    server: &str,
    accept: &BTreeSet<Leftover>,
) -> Result<(), CommandError> {
    let view = holder.view(id).ok_or(CommitError::NoDomain)?;
    let server = member(&view, server)?;
    let request = match action {
        &Action::Promote { force, .. } => RoleRequest::Promote { server, force },
        _ => RoleRequest::Switchover { server },
    };
    let decision = view.request(&request).ok().and_then(|plan| plan.decision);
    let is_planned = decision.is_some_and(|decision| decision.action == decide::Action::Drain);
    let Some(writer) = view.state.writers().next().filter(|_| is_planned) else {
        return Ok(());
    };
    let leftover = match id.protocol {
        Protocol::Mysql => Leftover::Events,
        Protocol::Pgsql => Leftover::Unlogged,
    };
    if accept.contains(&leftover) {
        return Ok(());
    }
    let problem = match leftover {
        Leftover::Events => {
            scheduled_events(&holder.node.dataplane, &holder.effective(), id, writer).await
        }
        Leftover::Unlogged => (view
            .rehearsal
            .iter()
            .flat_map(|rehearsal| &rehearsal.reminders))
        .find(|problem| problem.cause == Cause::Unlogged)
        .map(ToString::to_string),
    };
    // The clause comes first, because MySQL's clients cut a message at 512 bytes.
    problem.map_or(Ok(()), |problem| {
        Err(CommandError::Refused {
            reason: leftover.to_string(),
            text: format!(
                "the switchover is refused. To accept the consequences, say ACCEPT '{leftover}'. {problem}"
            ),
        })
    })
}
