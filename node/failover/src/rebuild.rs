//! The leader's part in rebuilds: the entries for orders, and the alerts that show their progress.
//!
//! Only a change of the stage is logged. Hosts repeat their progress, which the leader keeps in memory.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorumsql_config::ServerAddress;
use quorumsql_topology::decide::{Alert, StatusAlert};
use quorumsql_topology::promotion::rebuild::{self, Change, Order, Past, Stage};
use quorumsql_topology::{Assignment, Reason};

use crate::command::{CommandError, HostReport};
use crate::entry::DomainChange;
use crate::view::DomainView;

/// Three times the longest pause between a host's reports.
const SILENCE: Duration = Duration::from_secs(60);

/// The entry for an operator's order.
pub(crate) fn order(
    view: &DomainView,
    server: &ServerAddress,
    discard: bool,
) -> Result<Change, CommandError> {
    if is_of_follower(view, server) {
        let why = "its cluster follows the primary for a cutover; drop that cluster's subscriptions first";
        return Err(refusal(server, why));
    }
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let id = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    rebuild::order(&view.situation(&view.sightings()), server, id, discard)
        .map_err(|why| refusal(server, why))
}

/// Whether `server` may belong to the side that follows. A copy of the writer would destroy it.
fn is_of_follower(view: &DomainView, server: &ServerAddress) -> bool {
    let sightings = view.sightings();
    let identity = |of: &ServerAddress| sightings.get(of)?.identity.as_ref();
    sightings.get(server).is_some_and(|seen| seen.is_foreign)
        && view.follower.as_ref().is_some_and(|follower| {
            let both = identity(server).zip(identity(&follower.server));
            both.is_none_or(|(own, of_follower)| own == of_follower)
        })
}

/// The entry for a host's report; `None` if the report only tells the progress.
pub(crate) fn report(
    view: &DomainView,
    server: &ServerAddress,
    report: &HostReport,
) -> Result<Option<Change>, CommandError> {
    let Some(event) = report.event else {
        return Ok(None);
    };
    if report
        .replaced_at
        .is_some_and(|version| version != view.state.role_version)
    {
        return Err(CommandError::Conflict("the roles have just changed".into()));
    }
    let past = Past {
        is_replaced: report.replaced_at.is_some(),
        has_written: report.has_written,
        history: report.history,
    };
    rebuild::report(
        &view.situation(&view.sightings()),
        server,
        report.id,
        event,
        past,
    )
    .map(Some)
    .map_err(|why| refusal(server, why))
}

/// The next entry that needs neither an operator nor a host.
pub(crate) fn next(view: &DomainView) -> Option<DomainChange> {
    if view.state.rebuilds.is_empty() {
        return None;
    }
    let sightings = view.sightings();
    let (server, change) = rebuild::next(&view.situation(&sightings))?;
    Some(entry(view, server, change))
}

pub(crate) fn entry(
    view: &DomainView,
    server: &ServerAddress,
    (order, clause): Change,
) -> DomainChange {
    let mut orders = view.state.rebuilds.clone();
    let stage = order.as_ref().map(|order| order.stage);
    orders.remove(server);
    orders.extend(order.map(|order| (server.clone(), order)));
    DomainChange::Rebuilds {
        orders,
        stage,
        summary: format!("{server} {clause}"),
    }
}

fn refusal(server: &ServerAddress, why: &str) -> CommandError {
    CommandError::Refused {
        reason: "refused".into(),
        text: format!("{server} is not rebuilt: {why}"),
    }
}

/// One alert for each order: `rebuild`, unless the host needs an operator.
pub(crate) fn alerts(view: &DomainView) -> impl Iterator<Item = Alert<StatusAlert>> {
    view.state.rebuilds.iter().map(|(server, order)| {
        let (has_stopped, progress) = progress(view, server, order);
        Alert {
            kind: if has_stopped {
                StatusAlert::RebuildStopped
            } else if progress.starts_with(rebuild::KEEPS_OLD_DATA) {
                StatusAlert::RebuildKeptData
            } else {
                StatusAlert::Rebuild
            },
            text: format!("{server}, stage {}: {progress}", order.stage),
            server: Some(server.clone()),
        }
    })
}

fn progress(view: &DomainView, server: &ServerAddress, order: &Order) -> (bool, String) {
    match view
        .host_reports
        .get(server)
        .filter(|(report, _)| report.id == order.id)
    {
        None => (
            false,
            "waiting for a report of the agent on its host".into(),
        ),
        // The service is silent for as long as the server's start takes.
        Some((report, at)) if at.elapsed() > SILENCE && order.stage != Stage::Start => (
            true,
            format!(
                "the agent on its host is silent; its last report was: {}",
                report.progress
            ),
        ),
        Some((report, _)) => (report.has_stopped, report.progress.clone()),
    }
}

/// Whether `RELEASE` withdraws an order. It first ends an operator's quarantine, for which a new copy waits.
pub(crate) fn is_withdrawable(view: &DomainView, server: &ServerAddress) -> bool {
    view.state.rebuilds.contains_key(server)
        && view.state.roles.get(server) != Some(&Assignment::latched(Reason::Operator))
}
