//! The task that watches the side which follows a domain by logical replication.

use std::time::Duration;

use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_cutover::FollowerWatch;
use quorumsql_runtime::Effective;
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::{Domain, DomainId, Reason};

use crate::accounts::login;
use crate::holder::{HeldDomain, Holder};
use crate::view::DomainView;

const INTERVAL: Duration = Duration::from_secs(1);

/// Whether a domain has a cutover, or servers that could be the target of one.
pub(super) fn has_second_side(effective: &Effective, domain: &Domain) -> bool {
    let state = effective.states.of(domain);
    let has_foreign = (state.roles.values()).any(|role| role.reason == Reason::WrongCluster);
    domain.id.protocol == Protocol::Pgsql && (has_foreign || state.cutover.is_some())
}

/// Keeps [`HeldDomain::follower`] up to date.
pub(super) async fn watch(
    holder: &Holder,
    id: DomainId,
    held: &HeldDomain,
    connector: &ProbeConnector,
) {
    let logins = |server: &ServerAddress| login(&holder.effective(), id, server);
    let mut watch = FollowerWatch::new(&logins, connector);
    loop {
        match view_with_second_side(holder, id) {
            None => {
                watch.close_sessions();
                held.follower.send_replace(None);
            }
            // Subscriptions and slots are in motion.
            Some(view) if view.state.cutover.is_some() => watch.forget_progress(),
            Some(view) => {
                let writer = view.state.writers().next();
                let last = view.follower.as_ref().map(|follower| &follower.server);
                let timeout = holder.node.variables().executor_timeout;
                let found = watch.find(&view.sightings(), writer, last, timeout).await;
                if view_with_second_side(holder, id).is_some_and(|now| now.state == view.state) {
                    held.follower.send_replace(found);
                }
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn view_with_second_side(holder: &Holder, id: DomainId) -> Option<DomainView> {
    let effective = holder.effective();
    let domain = effective.committed.domain(id)?;
    has_second_side(&effective, domain).then(|| holder.view(id))?
}
