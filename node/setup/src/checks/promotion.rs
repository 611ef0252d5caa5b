//! Why a domain cannot become managed, and what the rehearsal of a failover has found.

use quorumsql_proto::admin::ServerProblem;
use quorumsql_topology::DomainId;

use crate::checks::findings::{Build as _, Check, Finding, Findings};
use crate::checks::replication::Layout;
use crate::facts::group::{Group, Kind};

/// Why the group cannot become a managed domain.
pub(crate) fn obstacle(group: &Group, layout: &Layout) -> Option<Finding> {
    let (message, action) = match layout.kind {
        Kind::Galera | Kind::GroupReplication => (
            "the members of a Galera cluster or a replication group need no promotion",
            "Leave out --managed.",
        ),
        _ if layout.shares_storage => (
            "the servers share their storage, so only the cloud service can promote one",
            "Leave out --managed.",
        ),
        _ if group.has_many_writers => (
            "a domain with writers = 'many' cannot be managed",
            "Leave out --managed, or set writers = 'single' in failover_domains.",
        ),
        _ if group.size() < 2 => (
            "there is no replica to promote",
            "Name the replicas too, or leave out --managed.",
        ),
        _ => return None,
    };
    let finding = Finding::error(Check::Promotion, message);
    Some(finding.of(group.protocol).action(action))
}

/// Reports the problems that the rehearsal of a failover found. These are only warnings: clients
/// are served, and maintenance may be under way.
pub(crate) fn add_rehearsal(
    domain: DomainId,
    problems: Vec<ServerProblem>,
    findings: &mut Findings,
) {
    for problem in problems {
        let effect = match problem.effect.as_str() {
            "" => String::new(),
            effect => format!(
                " (a failover of hostgroup {} would be {effect})",
                domain.writer.0
            ),
        };
        let finding = Finding::warning(Check::Promotion, problem.problem + &effect);
        findings.add(
            finding
                .of(domain.protocol)
                .at(&problem.server)
                .action(problem.remedy),
        );
    }
}
