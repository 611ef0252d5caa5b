//! The side that follows the writer by logical replication, before and after a cutover.

use quorumsql_types::ServerAddress;

use crate::DomainState;
use crate::decide::{Alert, AlertKind};
use crate::promotion::Sightings;

/// The primary of another cluster that has the subscriptions for a cutover.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Follower {
    /// The server's row.
    pub server: ServerAddress,
    /// The most WAL that one of the follower's slots has not confirmed.
    pub lag_bytes: Option<u64>,
    /// Why the server does not follow, as a clause that stays the same while the fault lasts.
    pub fault: Option<String>,
}

/// The members that could be followers.
pub fn other_primaries(sightings: &Sightings) -> impl Iterator<Item = &ServerAddress> {
    let primaries = sightings
        .iter()
        .filter(|(_, seen)| seen.is_foreign && seen.is_primary);
    primaries.map(|(server, _)| server)
}

impl Follower {
    /// Removes the alerts that take the follower's side for a mistake, and adds `follower_broken`.
    pub fn amend(&self, state: &DomainState, sightings: &Sightings, alerts: &mut Vec<Alert>) {
        // Right after a cutover, the last known follower is the writer.
        let server = state
            .cutover
            .as_ref()
            .map_or(&self.server, |record| &record.sides().1.server);
        let Some(seen) = sightings.get(server).filter(|seen| seen.is_foreign) else {
            return;
        };
        let is_of_side = |other: &ServerAddress| {
            let identities = sightings
                .get(other)
                .and_then(|other| other.identity.as_ref())
                .zip(seen.identity.as_ref());
            identities.is_none_or(|(theirs, ours)| theirs == ours)
        };
        alerts.retain(|alert| match (alert.kind, &alert.server) {
            (AlertKind::WrongCluster, Some(other)) => !is_of_side(other),
            (AlertKind::ReplicaDown, Some(other)) => other != server,
            _ => true,
        });
        // A cutover stops the replication on purpose, and has its own alerts.
        let is_watched = state.cutover.is_none() && !state.downtimes.contains(server);
        let fault = seen
            .is_down
            .then_some("it is down")
            .or(self.fault.as_deref());
        alerts.extend(fault.filter(|_| is_watched).map(|fault| Alert {
            kind: AlertKind::FollowerBroken,
            server: Some(server.clone()),
            text: format!(
                "{server} does not follow the primary: {fault}. To do: repair it, or drop its subscriptions \
                 and slots and delete the rows of its side. Until then, its slots keep the primary's WAL"
            ),
        }));
    }
}
