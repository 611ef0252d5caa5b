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
        cause: "The node cannot be sure that it sees all stored code, so it resets the connections that may have run some.".into(),
        action: format!("Grant what is missing; {}; stats_{}_sharing has the exact statement for each database.", with_bare_schema(cause), prefix(key.protocol)),
        ..Finding::new(Kind::GrantMissing, Severity::Warning, subject)
    }
}

/// Takes the backticks off the schema in a GRANT, unless its name needs them. A problem's text turns
/// them into single quotes, which SQL allows only around the account.
fn with_bare_schema(cause: &str) -> String {
    let is_bare = |name: &str| name.chars().all(|it| it.is_alphanumeric() || it == '_');
    let schema = (cause.split_once(" ON `")).and_then(|(_, rest)| rest.split_once("`.*"));
    match schema {
        Some((name, _)) if is_bare(name) => {
            cause.replace(&format!("`{name}`.*"), &format!("{name}.*"))
        }
        _ => cause.into(),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schema_keeps_its_backticks_only_if_it_needs_them() {
        assert_eq!(
            with_bare_schema("GRANT TRIGGER ON `shop`.* TO `shop`@`%`"),
            "GRANT TRIGGER ON shop.* TO `shop`@`%`"
        );
        let quoted = "GRANT TRIGGER ON `my-shop`.* TO `app`@`%`";
        assert_eq!(with_bare_schema(quoted), quoted);
    }
}
