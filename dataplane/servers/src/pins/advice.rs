//! The explanation for a client that times out at a pool which pinned sessions have filled.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_config::origin::Origin;

use super::{DYNAMIC_SQL, ROUTINE, STORED_CODE, Ticket, USER};

/// The most reasons that are named.
const MAX_REASONS: usize = 3;
/// The most characters of an object. MySQL's client library cuts an error after 511 bytes.
const MAX_OBJECT: usize = 150;

/// Explains to `client` the pins of a hostgroup; `None` if there are none. Returns the most common
/// reasons with their numbers of sessions and the object of the first, and the [`cure`] for the first.
pub(super) fn advise(
    protocol: Protocol,
    tickets: &[Arc<Ticket>],
    client: &Origin,
) -> Option<(String, &'static str)> {
    let mut reasons = by_frequency(tickets.iter().map(|ticket| &**ticket), |ticket| {
        ticket.cause.reason
    });
    // MySQL's `SET @v` has two reasons, of which the other one says more.
    reasons.sort_by_key(|group| (Reverse(group.len()), group[0].cause.reason == "SET"));
    let cure = cure(protocol, reasons.first()?.first()?.cause.reason);
    let mut causes = Vec::new();
    for of_reason in reasons.iter().take(MAX_REASONS) {
        // Many statements can run one trigger, so a statement counts only where there is no object.
        let objects = by_frequency(of_reason.iter().copied(), |ticket| {
            ticket.session.object.as_deref().ok_or(ticket.cause.digest)
        });
        let commonest = objects.first()?;
        let visible = (commonest.iter()).find(|ticket| is_visible(protocol, ticket, client));
        let cause = &visible.or(commonest.first())?.cause;
        let mut text = format!(
            "{} pinned by {}, digest 0x{:016X}",
            of_reason.len(),
            cause.reason,
            cause.digest
        );
        if causes.is_empty() {
            text += &match visible {
                Some(ticket) => object_of(ticket),
                None => format!(", of another user: see {}", table_of(protocol)),
            };
        }
        causes.push(text);
    }
    Some((causes.join("; "), cure))
}

/// Groups the tickets by `key`, the largest group first.
fn by_frequency<'t, K: Ord>(
    tickets: impl Iterator<Item = &'t Ticket>,
    key: impl Fn(&'t Ticket) -> K,
) -> Vec<Vec<&'t Ticket>> {
    let mut groups: BTreeMap<K, Vec<_>> = BTreeMap::new();
    tickets.for_each(|ticket| groups.entry(key(ticket)).or_default().push(ticket));
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| Reverse(group.len()));
    groups
}

/// Whether `client` may learn the ticket's object. A statement is shown only to its own user, but
/// every user of a PostgreSQL database can list its stored code.
fn is_visible(protocol: Protocol, ticket: &Ticket, client: &Origin) -> bool {
    ticket.session.origin.user == client.user
        || protocol == Protocol::Pgsql
            && ticket.session.object.is_some()
            && ticket.session.origin.schema == client.schema
}

fn object_of(ticket: &Ticket) -> String {
    let (kind, text) = match &ticket.session.object {
        Some(object) => ("", object.as_str()),
        None if ticket.cause.reason == USER => ("user ", &*ticket.session.origin.user),
        None => ("statement ", ticket.cause.digest_text.as_str()),
    };
    match text.char_indices().nth(MAX_OBJECT) {
        _ if text.is_empty() => String::new(),
        Some((end, _)) => format!(", {kind}{}...", &text[..end]),
        None => format!(", {kind}{text}"),
    }
}

fn table_of(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Mysql => "stats_mysql_pins",
        Protocol::Pgsql => "stats_pgsql_pins",
    }
}

/// Advice for an application or an operator on how to avoid pins for `reason`.
pub(super) fn cure(protocol: Protocol, reason: &str) -> &'static str {
    match (protocol, reason) {
        (_, ROUTINE | STORED_CODE) => {
            "Change the code to leave no session state, add a query rule with multiplex=2 if it leaves none"
        }
        (_, DYNAMIC_SQL) => {
            "Use SET LOCAL in dynamic SQL, let init_connect only set parameters, add a query rule with multiplex=2 if it leaves no state"
        }
        (_, USER) => "Remove the user's attribute sharing=never",
        (_, "rule") => "Remove multiplex=0 from the query rule",
        (Protocol::Pgsql, "temporary table") => {
            "Drop temporary objects after use or create them ON COMMIT DROP"
        }
        (Protocol::Pgsql, "advisory lock") => "Release the locks or use pg_advisory_xact_lock()",
        (Protocol::Pgsql, "LISTEN") => "UNLISTEN when done or listen in fewer sessions",
        (Protocol::Pgsql, "SET") => "Use SET LOCAL",
        (Protocol::Pgsql, "sequence state") => "Use RETURNING instead of currval() and lastval()",
        (_, "PREPARE") => "Run DEALLOCATE after use, or use the driver's prepared statements",
        (_, "WITH HOLD cursor" | "cursor") => "Close cursors after use",
        (_, "temporary table") => "Run DROP TEMPORARY TABLE after use",
        (_, "GET_LOCK") => "Run RELEASE_LOCK() sooner",
        (_, "LOCK TABLES") => "Run UNLOCK TABLES sooner",
        (_, "user variable") => "Keep fewer or smaller variables, reset the session after use",
        (_, "sequence state") => "Add a query rule with multiplex=2 if nothing reads LASTVAL()",
        _ => "Avoid the statement, reset or close the session after it",
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_config::HostgroupId;
    use quorumsql_wire::sql::StatementFacts;

    use super::super::{PinCauses, PinnedSession};
    use super::*;
    use crate::pool::{AcquireError, KeyParts, PoolKey, Scope};

    fn origin(user: &str, database: &str) -> Arc<Origin> {
        Arc::new(Origin {
            user: user.into(),
            schema: database.into(),
            ..Origin::default()
        })
    }

    #[test]
    fn the_commonest_object_is_named_to_those_who_may_see_it() {
        let causes = PinCauses::default();
        let protocol = Protocol::Pgsql;
        let hostgroup = HostgroupId(1);
        let ann = origin("ann", "shop");
        let key = PoolKey::new(KeyParts {
            user: "ann".into(),
            database: "shop".into(),
            ..KeyParts::default()
        });
        let pin = |reason, digest, object: Option<&str>| {
            let facts = StatementFacts {
                digest,
                digest_text: b"LISTEN news".into(),
                ..StatementFacts::default()
            };
            let session = PinnedSession {
                protocol,
                hostgroup,
                origin: Arc::clone(&ann),
                key: Some(key.clone()),
                object: object.map(str::to_owned),
            };
            causes.issue(session, reason, &facts)
        };
        let told = |user, database| {
            let tickets = causes.tickets(protocol, hostgroup, None);
            advise(protocol, &tickets, &origin(user, database)).map(|(causes, _)| causes)
        };
        let listeners = [pin("LISTEN", 1, None), pin("LISTEN", 1, None)];
        let writers = [(2, "trigger a"), (3, "trigger b"), (4, "trigger b")]
            .map(|(digest, object)| pin(STORED_CODE, digest, Some(object)));
        let of_code = "3 pinned by stored code of the database, digest 0x0000000000000003";
        let of_listen = "2 pinned by LISTEN, digest 0x0000000000000001";
        let hidden = "of another user: see stats_pgsql_pins";
        assert_eq!(
            told("bob", "shop"),
            Some(format!("{of_code}, trigger b; {of_listen}"))
        );
        assert_eq!(
            told("bob", "blog"),
            Some(format!("{of_code}, {hidden}; {of_listen}"))
        );
        drop(writers);
        assert_eq!(
            told("ann", "shop"),
            Some(format!("{of_listen}, statement LISTEN news"))
        );
        assert_eq!(told("bob", "shop"), Some(format!("{of_listen}, {hidden}")));
        let cure_at = |scope: Scope| {
            let mut error = AcquireError::Timeout {
                hostgroup,
                waited: std::time::Duration::ZERO,
                cause: String::new(),
                limit: Some(Box::new(scope)),
            };
            causes.explain(protocol, &ann, &mut error)
        };
        let cure = cure_at(Scope::Pair(hostgroup, "ann".into(), "shop".into())).unwrap();
        assert!(cure.starts_with("UNLISTEN") && cure.ends_with("raise pool_size in pgsql_pools."));
        assert_eq!(cure_at(Scope::Database(hostgroup, "blog".into())), None);
        assert_eq!(cure_at(Scope::User("bob".into())), None);
        drop(listeners);
        assert_eq!(told("ann", "shop"), None);
    }
}
