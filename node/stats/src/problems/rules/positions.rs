//! Replicas whose positions prove nothing, so that `session` and `strong` reads avoid them.

use quorumsql_servers::consistency::UnprovenReplica;

use super::servers::subject;
use crate::problems::finding::Severity::{Info, Warning};
use crate::problems::finding::{Finding, Kind, product};
use crate::problems::observations::Observations;

pub(super) fn findings(seen: &Observations) -> impl Iterator<Item = Finding> {
    (seen.unproven_replicas.iter()).filter_map(|replica| finding(seen, replica))
}

fn finding(seen: &Observations, replica: &UnprovenReplica) -> Option<Finding> {
    let server = seen.server(replica.protocol, &replica.address)?;
    let doubt = &replica.doubt;
    let has_other_problem = server.answers == Some(false)
        || server.replication_fault.is_some()
        || server.domain.is_some_and(|id| seen.lacks_writer(id));
    let severity = if doubt.lacks_position() {
        Info
    } else {
        Warning
    };
    (!has_other_problem).then(|| Finding {
        summary: format!(
            "{} server {} gets no reads that must see a write.",
            product(server.protocol),
            server.address
        ),
        cause: format!("Nothing proves that it has the primary's commits: {doubt}."),
        action: doubt.remedy().into(),
        ..Finding::new(Kind::ReplicaUnproven, severity, subject(server))
    })
}
