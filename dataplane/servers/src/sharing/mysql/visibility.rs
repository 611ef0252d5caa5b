//! Decides in which MySQL schemas an account certainly sees the stored code.
//!
//! SHOW GRANTS is not the whole truth: a server may apply another account's grant (`grants`). No
//! statement without side effects tells whether an account has TRIGGER or EXECUTE. But the server
//! lists the privileges that it applies to a column, and if one of the grant's is missing there,
//! another grant is in force.

use std::collections::{BTreeMap, HashSet};

use quorumsql_wire::sql::quote::mysql_identifier;

use super::grants::Grants;
use super::queries::Account;
use crate::advice::mysql_grant;
use crate::sharing::accounts::Rows;
use crate::sharing::catalog::Schema;
use crate::sharing::object::Object;

/// The privileges that `information_schema.COLUMNS` lists.
const OF_COLUMNS: [&str; 4] = ["SELECT", "INSERT", "UPDATE", "REFERENCES"];

/// The servers' own schemas, and MariaDB's qualifiers of data types.
const BUILT_IN: [&str; 7] = [
    "information_schema",
    "mariadb_schema",
    "maxdb_schema",
    "mysql",
    "oracle_schema",
    "performance_schema",
    "sys",
];

/// The privileges of one account.
pub(super) struct Visibility<'a> {
    account: &'a Account,
    grants: Grants,
    /// See [`Account::lists_triggers`], of any account.
    lists_triggers: bool,
    /// The schemas in which the server applies a grant that `grants` lacks.
    overruled: HashSet<&'a str>,
}

impl<'a> Visibility<'a> {
    /// Each row of `applied` has a schema and the privileges on a column in it.
    pub(super) fn new(account: &'a Account, all: &[Account], applied: &'a Rows) -> Self {
        let grants = account.grants();
        let overruled = applied.iter().filter_map(|row| {
            let [schema, listed] = &row[..] else {
                return None;
            };
            let is_missing = |privilege: &&str| {
                !listed.to_uppercase().contains(privilege) && grants.allow(privilege, Some(schema))
            };
            OF_COLUMNS.iter().any(is_missing).then_some(schema.as_str())
        });
        Self {
            account,
            lists_triggers: all.iter().any(|account| account.lists_triggers),
            overruled: overruled.collect(),
            grants,
        }
    }

    /// Like [`Grants::allow`].
    pub(super) fn allow(&self, privilege: &str, schema: Option<&str>) -> bool {
        let schema = schema.filter(|schema| !self.overruled.contains(schema));
        self.grants.allow(privilege, schema)
    }

    /// See [`Grants::is_certain`].
    pub(super) fn is_certain(&self, privilege: &str, schema: &str) -> bool {
        self.allow(privilege, Some(schema)) && self.grants.is_certain(privilege, schema)
    }

    /// The statement that lets the account see the code in `schema`. A grant on just that schema
    /// could lose against another matching grant, or displace that grant's privileges.
    pub(super) fn cure(&self, schema: &str) -> String {
        let is_contested = self.grants.is_contested(schema, self.lists_triggers);
        let scope = if is_contested || self.overruled.contains(schema) {
            "*".to_owned()
        } else {
            mysql_identifier(schema)
        };
        let privileges = format!("TRIGGER, SHOW VIEW, SELECT ON {scope}.*");
        let (user, host) = self.account.name.rsplit_once('@').unwrap_or_default();
        mysql_grant(&privileges, user, host)
    }
}

/// Gives a problem to each schema whose code leads into an unverified schema. Code runs with its
/// definer's privileges, so it also reaches schemas that no account lists. `accounts` is not empty.
pub(super) fn spread_problems(
    schemas: &mut BTreeMap<Box<str>, Schema>,
    objects: &[Object],
    accounts: &[Visibility<'_>],
) {
    loop {
        let mut is_changed = false;
        for object in objects {
            if schemas[&object.schema].problem.is_some() {
                continue;
            }
            let problem_of = |name: &str| match schemas.get(name) {
                Some(schema) => schema.problem.clone(),
                // A schema that an account would list does not exist.
                None if accounts.iter().any(|one| one.allow("TRIGGER", Some(name))) => None,
                None => Some(format!("no account sees it: {}", accounts[0].cure(name))),
            };
            let mut named =
                (object.code.schemas.iter()).filter(|name| !BUILT_IN.contains(&&***name));
            let problem = named.find_map(|name| {
                let label = &object.label;
                let problem = problem_of(name)?;
                Some(format!("{label} uses the schema {name}; {problem}"))
            });
            is_changed |= problem.is_some();
            schemas.entry(object.schema.clone()).or_default().problem = problem;
        }
        if !is_changed {
            return;
        }
    }
}
