//! Catalogs of stored code that a node cannot read, so that their connections are not shared.

use quorumsql_config::Protocol;
use quorumsql_servers::sharing::UnreadCatalog;

use crate::problems::finding::{Finding, Kind, Severity, Subject, prefix};
use crate::problems::observations::Observations;

/// One finding of a kind for each hostgroup, because one fault can affect thousands of databases.
pub(super) fn findings(seen: &Observations) -> impl Iterator<Item = Finding> {
    let is_same_hostgroup = |first: &UnreadCatalog, second: &UnreadCatalog| {
        first.key.protocol == second.key.protocol && first.key.hostgroup == second.key.hostgroup
    };
    let unread = seen.unread_catalogs.chunk_by(is_same_hostgroup);
    let ungranted = seen.ungranted_catalogs.chunk_by(is_same_hostgroup);
    (unread.map(|catalogs| finding(&catalogs[0], catalogs.len() - 1)))
        .chain(ungranted.map(|catalogs| missing_grant(&catalogs[0])))
}

fn missing_grant(UnreadCatalog { key, cause }: &UnreadCatalog) -> Finding {
    let subject = Subject::Hostgroup(key.protocol, key.hostgroup);
    Finding {
        summary: format!("Clients of {subject} can lose the session state that a trigger or view leaves."),
        cause: "The node may not read all stored code, so it resets the connections that may have run some.".into(),
        action: format!("Grant what is missing; {cause}."),
        ..Finding::new(Kind::GrantMissing, Severity::Warning, subject)
    }
}

fn finding(UnreadCatalog { key, cause }: &UnreadCatalog, others: usize) -> Finding {
    let mut clients = match key.protocol {
        Protocol::Mysql => format!("user {}", key.scope),
        Protocol::Pgsql => format!("database {}", key.scope),
    };
    if others > 0 {
        clients = format!("{clients} and {others} more");
    }
    let subject = Subject::Hostgroup(key.protocol, key.hostgroup);
    Finding {
        summary: format!("Clients of {subject} may wait for the catalog check."),
        cause: format!("Triggers, views and functions cannot be checked for {clients}: {cause}."),
        action: format!(
            "Remove the cause, which stats_{}_sharing shows for each catalog. If no trigger, view or function leaves session state, you can set the users' attribute sharing to always.",
            prefix(key.protocol)
        ),
        ..Finding::new(Kind::CatalogUnread, Severity::Warning, subject)
    }
}
