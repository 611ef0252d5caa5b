//! The guidance that the leader sends with a lease: the machines that may get the node's writes,
//! and the alerts that block writes.

use quorumsql_topology::decide::{Alert, AlertKind};
use quorumsql_topology::{Observation, ServerId};

use super::holder::Holder;
use super::message::{Guidance, ReportedServer};

/// The alerts that can explain why a domain takes no writes, the most informative first.
const HOLDS: [AlertKind; 12] = [
    AlertKind::PromotionRefused,
    AlertKind::PromotionWaits,
    AlertKind::StaleData,
    AlertKind::AmbiguousWriter,
    AlertKind::SeveralMachines,
    AlertKind::TwoComponents,
    AlertKind::Frozen,
    AlertKind::Blocked,
    AlertKind::WrongCluster,
    AlertKind::StaleTimeline,
    AlertKind::TwoWritable,
    AlertKind::NoWritableServer,
];

/// The alert to name in the error of a statement that finds no writer.
pub(super) fn hold(alerts: &[Alert]) -> Option<AlertKind> {
    let is_raised = |kind: &AlertKind| alerts.iter().any(|alert| alert.kind == *kind);
    // Only these three alerts mean that writes are blocked. The others may be raised beside a
    // healthy writer.
    [
        AlertKind::NoWritableServer,
        AlertKind::SeveralMachines,
        AlertKind::PromotionWaits,
    ]
    .iter()
    .any(is_raised)
    .then(|| HOLDS.into_iter().find(is_raised))?
}

impl Holder {
    /// The guidance for a node that has just reported these `withheld` servers.
    pub(super) fn guidance(&self, node: u64, withheld: &[(ServerId, Observation)]) -> Guidance {
        let mut guidance = Guidance::default();
        self.reports.send_if_modified(|reports| {
            guidance.drain_orders = reports.take_drain_orders(node);
            false
        });
        let targets = self.node.runtime.current_targets();
        let of_withheld = withheld
            .iter()
            .filter_map(|(server, _)| targets.get(server));
        let mut ids = self.guiding.lock().clone();
        ids.extend(of_withheld.flat_map(|target| &target.domains));
        let domains = self.domains.borrow();
        for (id, held) in ids.iter().filter_map(|id| domains.get_key_value(id)) {
            let evaluation = held.evaluation.borrow();
            let hold = evaluation
                .hold
                .map(|kind| (id.to_string(), kind.to_string()));
            guidance.holds.extend(hold);
            let memory = &evaluation.memory;
            let judged = memory
                .admissions
                .iter()
                .filter(|admission| admission.node == node);
            guidance.admissions.extend(judged.map(|admission| {
                let server = ReportedServer::from(&(id.protocol, admission.server.clone()));
                (server, admission.machine.clone(), admission.admitted)
            }));
            // No evaluation includes a learner's observations, so a learner is answered from its
            // report.
            for (server, seen) in withheld
                .iter()
                .filter(|((protocol, _), _)| *protocol == id.protocol)
            {
                let admitted = seen.machine.clone();
                let admitted = admitted.filter(|machine| memory.admits(&server.1, machine));
                (guidance.admissions)
                    .extend(admitted.map(|machine| (server.into(), machine, true)));
            }
        }
        guidance
    }
}
