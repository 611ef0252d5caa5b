//! Holds a command back until the leader knows which cluster manages the domain.

use std::time::{Duration, Instant};

use quorumsql_topology::DomainId;

use crate::command::CommandError;
use crate::holder::Holder;
use crate::local::{PATIENCE, RETRY};
use crate::management::{Status, is_passive};
use crate::view::DomainView;

/// How long a command waits for the other cluster to let go, or for the executor's first round.
const ANSWER_TIME: Duration = Duration::from_secs(5);

/// Refuses a change of the servers unless this cluster manages them.
pub(super) async fn check_active(holder: &Holder, id: DomainId) -> Result<(), CommandError> {
    // An executor that has only just begun has nothing yet to judge the command by.
    let is_beginning = |view: &DomainView| {
        let may_run = view
            .management
            .as_ref()
            .is_none_or(|status| status.management.is_active());
        view.domain.is_managed() && may_run && view.inspections.is_empty()
    };
    wait_while(holder, id, ANSWER_TIME, is_beginning).await;
    let alert = holder.view(id).and_then(|view| view.management?.alert);
    match alert.filter(|alert| is_passive(alert.kind.as_str())) {
        Some(alert) => Err(CommandError::Refused {
            reason: alert.kind.to_string(),
            text: alert.text,
        }),
        None => Ok(()),
    }
}

/// Waits briefly until the leader has read the state of a managed domain. Until then, the absence
/// of an alert means nothing.
pub(super) async fn await_status(holder: &Holder, id: DomainId) {
    wait_while(holder, id, PATIENCE, |view| {
        view.domain.is_managed() && view.management.is_none()
    })
    .await;
}

/// Waits briefly until the other cluster has let go.
pub(super) async fn await_takeover(holder: &Holder, id: DomainId) {
    wait_while(holder, id, ANSWER_TIME, |view| {
        view.management.as_ref().is_some_and(Status::is_taking_over)
    })
    .await;
}

async fn wait_while(
    holder: &Holder,
    id: DomainId,
    limit: Duration,
    holds: impl Fn(&DomainView) -> bool,
) {
    let began = Instant::now();
    while began.elapsed() < limit && holder.view(id).is_some_and(|view| holds(&view)) {
        tokio::time::sleep(RETRY).await;
    }
}
