//! The pure rules that define the problems and their severity.

mod acks;
mod agents;
mod catalogs;
mod clients;
mod decay;
mod discovery;
mod exemptions;
mod failover;
mod hostgroups;
mod locks;
mod login_warnings;
mod members;
mod nodes;
mod passwords;
mod positions;
mod servers;
#[cfg(test)]
mod tests;

use quorumsql_host::lifecycle::Stage;

use super::finding::Finding;
use super::observations::Observations;

/// All conditions that hold on one node.
pub(super) fn findings(seen: &Observations) -> Vec<Finding> {
    let mut all = nodes::findings(seen);
    all.extend(members::findings(&seen.node));
    all.extend(decay::findings(seen));
    all.extend(passwords::findings(seen));
    // A node that starts has no clients, and has not checked all servers yet.
    if seen.node.idle_stage != Some(Stage::Starting) {
        all.extend(hostgroups::findings(seen));
        all.extend(failover::findings(seen));
        all.extend(discovery::findings(seen));
        all.extend(servers::findings(seen));
        all.extend(positions::findings(seen));
        all.extend(catalogs::findings(seen));
        all.extend(exemptions::findings(seen));
        all.extend(login_warnings::findings(seen));
        all.extend(locks::findings(seen));
        all.extend(clients::findings(seen, &all));
        all.extend(agents::findings(seen, &all));
    }
    all
}
