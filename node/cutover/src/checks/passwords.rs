//! Compares the roles' passwords, through the view of `passwords.sql`.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_replication::{Connection, ExecutorError};
use quorumsql_topology::cutover::{Cause, Finding};
use serde::Deserialize;

use super::catalog::read_json;
use super::finding::Place;
use super::serving::as_remedy;

/// Lets the role `mover` see whether passwords differ between the sides.
pub const PASSWORDS_SQL: &str = include_str!("sql/passwords.sql");

const READ: &str = "SELECT coalesce(json_object_agg(role, p), '{}') AS json \
    FROM quorumsql_cutover.passwords AS p";

#[derive(Deserialize)]
struct Password {
    /// `None` if the role has no password.
    digest: Option<i64>,
    is_scram: bool,
    /// Whether the role or its password is newer than the view.
    is_changed: bool,
}

/// The findings about the roles that both sides have, other than the `ignored` ones.
pub(super) async fn compare(
    source: &mut Connection,
    target: &mut Connection,
    ignored: &BTreeSet<String>,
    place: Place<'_>,
) -> Result<Vec<Finding>, ExecutorError> {
    let (old, new) = tokio::join!(read_json(source, READ), read_json(target, READ));
    let old: BTreeMap<String, Password> = old?;
    let new: BTreeMap<String, Password> = new?;
    let compared = old.iter().filter(|(role, _)| !ignored.contains(*role));
    let found = compared.filter_map(|(role, old)| finding(role, old, new.get(role)?, place));
    Ok(found.collect())
}

/// The note about a primary that lacks the view. `executor` is a quoted name.
pub(super) fn unseen(place: Place<'_>, executor: &str) -> Finding {
    place.within("postgres").mend(
        Cause::Settings,
        "the failover user cannot see passwords, so a cutover would undo a change on one side",
        as_remedy(PASSWORDS_SQL, executor),
    )
}

fn finding(role: &str, old: &Password, new: &Password, place: Place<'_>) -> Option<Finding> {
    if old.digest == new.digest {
        return None;
    }
    // Each ALTER ROLE draws a new salt, so one password gives different SCRAM secrets.
    let may_be_equal =
        old.digest.is_some() && new.digest.is_some() && (old.is_scram || new.is_scram);
    let (cause, problem) = match (old.is_changed, new.is_changed) {
        (true, true) if may_be_equal => (Cause::Settings, "was set on each side, and may differ"),
        (true, false) => (Cause::Schema, "has changed only on the source"),
        (false, true) => (Cause::Schema, "has changed only on the target"),
        _ => (Cause::Schema, "differs between the source and the target"),
    };
    let problem = format!("the password of role {role} {problem}");
    Some(place.advise(cause, problem, "set the same password on both sides"))
}

#[cfg(test)]
mod tests {
    use quorumsql_config::ServerAddress;

    use super::*;

    #[test]
    fn only_secrets_that_were_salted_on_each_side_may_differ() {
        let server = ServerAddress {
            host: "new".into(),
            port: 1,
        };
        let password = |(digest, is_scram, is_changed)| Password {
            digest,
            is_scram,
            is_changed,
        };
        let new = password((Some(1), false, true));
        for (old, expected) in [
            ((Some(1), false, false), None),
            ((Some(2), true, true), Some(Cause::Settings)),
            ((Some(2), true, false), Some(Cause::Schema)),
            ((Some(2), false, true), Some(Cause::Schema)),
            ((None, false, true), Some(Cause::Schema)),
        ] {
            let found = finding("app", &password(old), &new, Place::of(&server));
            assert_eq!(found.map(|finding| finding.cause), expected, "{old:?}");
        }
    }
}
