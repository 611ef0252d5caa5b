//! Pinned connections that no longer count against their pool, because the node lacks a privilege.

use quorumsql_servers::pool::ExemptConnections;

use crate::problems::finding::{Finding, Kind, Severity, Subject, prefix};
use crate::problems::observations::Observations;

pub(super) fn findings(seen: &Observations) -> impl Iterator<Item = Finding> {
    seen.exempt_connections.iter().map(finding)
}

fn finding(exempt: &ExemptConnections) -> Finding {
    let subject = Subject::Pool(exempt.protocol, exempt.hostgroup, exempt.address.clone());
    Finding {
        summary: format!(
            "Pinned connections to {subject} no longer count against max_connections."
        ),
        cause: format!(
            "The node may not read a routine, or the variables that dynamic SQL has set, so the sessions that ran them keep their connections ({} now). Clients wait again when only a tenth of the server's connections is free.",
            exempt.count
        ),
        action: format!(
            "Run {}; it helps new sessions. If the code leaves no session state, you can instead add a query rule with multiplex=2 for the statements in stats_{}_pins.",
            exempt.missing_grant.replace('`', "'"),
            prefix(exempt.protocol)
        ),
        ..Finding::new(Kind::PoolExceeded, Severity::Warning, subject)
    }
}
