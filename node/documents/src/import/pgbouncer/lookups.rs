//! `auth_user`, `auth_query` and `auth_dbname`: where users who are not in the user list are looked
//! up.
//!
//! PgBouncer's `auth_dbname` names an entry of `[databases]`, which may be an alias and may lead to
//! another server. In quorumsql, `auth_dbname` names a database on the servers, so the import
//! resolves the entry.

use std::collections::BTreeMap;

use quorumsql_store::tables::Schema;

use super::ANY;
use super::ini::Settings;
use crate::import::FindingClass::{Changed, Ignored, NeedsDecision};
use crate::import::Import;

/// The part of an entry of `[databases]` that lookups depend on.
pub(super) struct Entry {
    pub(super) hostgroup: usize,
    pub(super) dbname: Option<String>,
    pub(super) has_connect_query: bool,
    pub(super) lookup: Lookup,
}

/// The entries by name; `None` for an entry that the import has left out.
pub(super) type Entries = BTreeMap<String, Option<Entry>>;

/// The lookup settings of `[pgbouncer]` or of one database.
#[derive(Clone, Default)]
pub(super) struct Lookup {
    pub(super) user: Option<String>,
    pub(super) query: Option<String>,
    pub(super) dbname: Option<String>,
    /// Set by [`resolve`] if the lookup runs on another hostgroup than the database's.
    pub(super) hostgroup: Option<usize>,
}

impl Lookup {
    pub(super) fn take(settings: &mut Settings) -> Self {
        let [user, query, dbname] = ["auth_user", "auth_query", "auth_dbname"]
            .map(|key| settings.remove(key).filter(|value| !value.is_empty()));
        Self {
            user,
            query,
            dbname,
            hostgroup: None,
        }
    }
}

/// Sets the variables, and turns each entry's lookup into the columns of its row.
pub(super) fn resolve(import: &mut Import, mut common: Lookup, entries: &mut Entries) {
    let has_own_user = |entry: &Entry| entry.lookup.user.is_some();
    if common.user.is_none() && !entries.values().flatten().any(has_own_user) {
        for (name, value) in [("auth_query", common.query), ("auth_dbname", common.dbname)] {
            if value.is_some() {
                import.report(
                    Ignored,
                    name,
                    "there is no auth_user, so nobody is looked up",
                );
            }
        }
        return;
    }
    let common_dbname = common.dbname.as_deref().map(|name| {
        let found = find(entries, name);
        found.map_or(name, |(_, dbname)| dbname).to_owned()
    });
    let resolved: Vec<_> = (entries.iter())
        .filter_map(|(name, entry)| Some((name, entry.as_ref()?)))
        .map(|(name, entry)| resolve_entry(import, (name, entry), &common, entries))
        .collect();
    // A row cannot turn `pgsql-auth_user` off. If an entry must have no lookup, the other rows get
    // the user instead of the variable.
    let of_rows = common
        .user
        .take_if(|_| resolved.iter().any(Option::is_none));
    for (entry, lookup) in entries.values_mut().flatten().zip(resolved) {
        entry.lookup = lookup.map_or_else(Lookup::default, |lookup| Lookup {
            user: lookup.user.or_else(|| of_rows.clone()),
            ..lookup
        });
    }
    // Empty values are set too, because an earlier value would apply to the imported rows.
    import.set("pgsql-auth_user", common.user.unwrap_or_default());
    import.set("pgsql-auth_dbname", common_dbname.unwrap_or_default());
    let default = Schema::newest()
        .variable("pgsql-auth_query")
        .map(|variable| variable.default);
    let query = common.query.as_deref().or(default).unwrap_or_default();
    import.set("pgsql-auth_query", query.to_owned());
}

/// Resolves an entry's lookup; `None` if its `auth_dbname` names no imported entry. PgBouncer then
/// refuses every user who is not in the user list.
fn resolve_entry(
    import: &mut Import,
    (name, entry): (&str, &Entry),
    common: &Lookup,
    entries: &Entries,
) -> Option<Lookup> {
    let own = &entry.lookup;
    let subject = format!("[databases] {name}");
    if own.user.is_none() && common.user.is_none() {
        return Some(own.clone());
    }
    let wanted = own.dbname.as_ref().or(common.dbname.as_ref());
    let found = wanted
        .map(|wanted| find(entries, wanted).ok_or(wanted))
        .transpose();
    let found = found.inspect_err(|wanted| {
        let text = format!(
            "nobody is looked up: its auth_dbname, {wanted}, is no imported entry of [databases]"
        );
        import.report(NeedsDecision, &subject, text);
    });
    let found = found.ok()?;
    let target = found.map_or(entry, |(target, _)| target);
    if target.has_connect_query {
        let text = "connect_query does not run before auth_query; name the query's schemas in full";
        import.report(Changed, &subject, text);
    }
    Some(Lookup {
        dbname: own
            .dbname
            .as_ref()
            .and(found)
            .map(|(_, dbname)| dbname.to_owned()),
        hostgroup: Some(target.hostgroup).filter(|id| *id != entry.hostgroup),
        ..own.clone()
    })
}

/// The entry that PgBouncer uses for `name`, and the database on that entry's servers.
fn find<'a>(entries: &'a Entries, name: &'a str) -> Option<(&'a Entry, &'a str)> {
    let entry = entries.get(name).or_else(|| entries.get(ANY))?.as_ref()?;
    // The name `pgbouncer` is reserved for the console.
    (name != "pgbouncer").then(|| (entry, entry.dbname.as_deref().unwrap_or(name)))
}
