//! Evaluates a MySQL account's schema privileges from the output of SHOW GRANTS. Unlike
//! `information_schema`, that output includes the privileges of active roles.
//!
//! A server does not add up the grants that match a schema: it applies one. A name without
//! wildcards comes first. The order of patterns differs between products, versions, and accounts
//! with and without roles, so a privilege counts only if every matching pattern has it.
//!
//! A server may also apply a schema grant of the anonymous user, or of the same user name with another
//! host, which SHOW GRANTS does not list. It ranks grants by host, schema and user (`acl_get` and
//! `get_sort` in sql_auth_cache.cc), and accounts by host and user. So such a *rival* can win if its
//! host ranks as high as the account's, or if the account's grant is a pattern.

use std::collections::{BTreeMap, BTreeSet};

/// The global and schema-level lines of SHOW GRANTS.
#[derive(Debug, Default)]
pub struct Grants {
    global: Privileges,
    /// The granted privileges by the schema's name or pattern. The grants of the account, its roles
    /// and PUBLIC add up.
    granted: BTreeMap<String, Privileges>,
    /// The revoked privileges by the schema's name; `None` stands for all schemas.
    revoked: BTreeMap<Option<String>, Privileges>,
    /// The server takes wildcards and escapes literally.
    is_literal: bool,
    /// The account's host is `%`. No other host ranks alike, and a login prefers all that rank higher.
    is_for_any_host: bool,
}

type Privileges = BTreeSet<String>;

fn has(privileges: &Privileges, privilege: &str) -> bool {
    privileges.contains(privilege) || privileges.contains("ALL PRIVILEGES")
}

impl Grants {
    /// A query that has a row if [`Self::with_partial_revokes`] applies to the server.
    pub const PARTIAL_REVOKES: &str =
        "SHOW GLOBAL VARIABLES WHERE Variable_name = 'partial_revokes' AND Value = 'ON'";
    /// A query that has a row if the server lists, without their texts, the triggers of all tables that
    /// the account may write to. MySQL lists none without TRIGGER, and neither do older releases of MariaDB.
    pub const LISTS_TRIGGERS: &str = "SELECT 1 FROM DUAL WHERE 0 /*M!101100 OR 1 */";

    /// Skips the lines about tables, routines and roles.
    pub fn parse<'l>(lines: impl IntoIterator<Item = &'l str>) -> Self {
        let mut grants = Self::default();
        for (verb, privileges, schema) in lines.into_iter().filter_map(parse_line) {
            let known = match (verb, schema) {
                ("GRANT", None) => &mut grants.global,
                ("GRANT", Some(schema)) => grants.granted.entry(schema).or_default(),
                (_, schema) => grants.revoked.entry(schema).or_default(),
            };
            // MySQL lists dynamic privileges without spaces.
            let names = privileges.split(',').map(str::trim);
            known.extend(names.map(str::to_owned));
        }
        grants
    }

    /// With MySQL's `partial_revokes`, the name in a grant is not a pattern.
    #[must_use]
    pub fn with_partial_revokes(mut self, is_on: bool) -> Self {
        self.is_literal = is_on;
        self
    }

    /// Notes the `CURRENT_USER()` of a login as `user`. A proxied account is not the one that the login
    /// has chosen, so any host can be its rival.
    #[must_use]
    pub fn with_account(mut self, user: &str, current_user: &str) -> Self {
        self.is_for_any_host = current_user.strip_suffix("@%") == Some(user);
        self
    }

    /// Whether the account's own grants give it `privilege` in `schema`, or in every schema if that is
    /// `None`.
    pub fn allow(&self, privilege: &str, schema: Option<&str>) -> bool {
        let is_revoked = self.revoked.iter().any(|(name, privileges)| {
            let applies = name.as_deref().zip(schema).is_none_or(|(a, b)| a == b);
            applies && has(privileges, privilege)
        });
        !is_revoked
            && (has(&self.global, privilege)
                || schema.is_some_and(|schema| self.allow_in(privilege, schema)))
    }

    fn allow_in(&self, privilege: &str, schema: &str) -> bool {
        match self.granted.get(schema) {
            Some(privileges) if self.is_exact(schema) => has(privileges, privilege),
            _ => {
                let grants: Vec<_> = self.matching(schema).collect();
                let applies = |name: &str| matches(name, schema, u8::eq);
                grants.iter().any(|(name, _)| applies(name))
                    && grants.iter().all(|(_, granted)| has(granted, privilege))
            }
        }
    }

    /// Whether a grant with this name is no pattern. With roles, MySQL ranks even a name whose
    /// wildcards are all escaped as a pattern.
    fn is_exact(&self, name: &str) -> bool {
        self.is_literal || !name.contains(['%', '_', '\\'])
    }

    /// Like [`Self::allow`], and no rival can take the privilege away.
    pub fn is_certain(&self, privilege: &str, schema: &str) -> bool {
        let mut name = schema.to_owned();
        if !self.is_literal {
            for special in ["\\", "%", "_"] {
                name = name.replace(special, &format!("\\{special}"));
            }
        }
        let has_no_rival = self.is_for_any_host && self.granted.contains_key(&name);
        self.allow(privilege, Some(schema)) && (has_no_rival || has(&self.global, privilege))
    }

    /// Whether a new grant on `schema` would compete with one that is spelled differently, or could lose
    /// against a rival unnoticed. See [`Self::LISTS_TRIGGERS`].
    pub fn is_contested(&self, schema: &str, lists_triggers: bool) -> bool {
        let has_no_rival = self.is_for_any_host && self.is_exact(schema);
        !(has_no_rival || lists_triggers) || self.matching(schema).any(|(name, _)| name != schema)
    }

    /// The grants that a server may apply to `schema`, whether or not it ignores case.
    fn matching(&self, schema: &str) -> impl Iterator<Item = (&String, &Privileges)> {
        let granted = self.granted.iter().filter(|_| !self.is_literal);
        granted.filter(move |(name, _)| matches(name, schema, u8::eq_ignore_ascii_case))
    }
}

/// The verb, the privileges and the schema of a line; `None` as schema stands for all.
fn parse_line(line: &str) -> Option<(&str, &str, Option<String>)> {
    let (verb, rest) = line.split_once(' ')?;
    let (privileges, rest) = rest.split_once(" ON ")?;
    if rest.starts_with("*.* ") {
        return Some((verb, privileges, None));
    }
    let (name, _) = rest.split_once(".* ")?;
    // `sql_mode` chooses the quotes, and `sql_quote_show_create` may leave them out.
    let name = match ["`", "\""].into_iter().find(|mark| name.starts_with(mark)) {
        Some(mark) => name[1..].strip_suffix(mark)?.replace(&mark.repeat(2), mark),
        None => name.to_owned(),
    };
    Some((verb, privileges, Some(name)))
}

/// Matches `name` against a LIKE pattern, as grants do: `_` stands for one byte.
fn matches(pattern: &str, name: &str, is_equal: fn(&u8, &u8) -> bool) -> bool {
    // The rests of the name after each prefix that matches the pattern so far, the longest first.
    let mut rests = vec![name.as_bytes()];
    let mut pattern = pattern.bytes();
    while let (Some(symbol), Some(&longest)) = (pattern.next(), rests.first()) {
        let wanted = match symbol {
            b'%' => {
                rests = (0..=longest.len()).map(|at| &longest[at..]).collect();
                continue;
            }
            b'_' => None,
            b'\\' => pattern.next().or(Some(symbol)),
            other => Some(other),
        };
        let fits = |next: &u8| wanted.is_none_or(|wanted| is_equal(&wanted, next));
        rests.retain(|rest| rest.first().is_some_and(fits));
        rests.iter_mut().for_each(|rest| *rest = &rest[1..]);
    }
    rests.iter().any(|rest| rest.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_privilege_counts_for_the_schemas_that_its_line_names() {
        let grants = Grants::parse([
            "GRANT SELECT, SHOW VIEW ON *.* TO `app`@`%`",
            r"GRANT ALL PRIVILEGES ON `shop\_%`.* TO `app`@`%`",
            "GRANT TRIGGER ON `hr`.`people` TO `app`@`%`",
            "GRANT `reader`@`%` TO `app`@`%`",
            "REVOKE SELECT ON `vault`.* FROM `app`@`%`",
            "GRANT BACKUP_ADMIN,CONNECTION_ADMIN ON *.* TO `app`@`%`",
        ]);
        assert!(grants.allow("CONNECTION_ADMIN", None));
        assert!(grants.allow("TRIGGER", Some("shop_eu")) && grants.allow("SHOW VIEW", None));
        for schema in [Some("shopper"), Some("hr"), None] {
            assert!(!grants.allow("TRIGGER", schema), "{schema:?}");
        }
        assert!(grants.allow("SELECT", Some("hr")));
        assert!(!grants.allow("SELECT", Some("vault")) && !grants.allow("SELECT", None));
    }

    #[test]
    fn only_a_global_grant_or_an_exact_name_for_any_host_has_no_rival() {
        for (name, account, is_literal, expected) in [
            (r"`my\_db`", "app@%", false, true),
            (r"`my\_db`", "app@10.%", false, false),
            (r"`my\_db`", "proxied@%", false, false),
            ("`my_db`", "app@%", false, false),
            ("`my_db`", "app@%", true, true),
            (r"`my\_%`", "app@%", false, false),
            ("*", "app@localhost", false, true),
        ] {
            let grants = Grants::parse([&*format!("GRANT TRIGGER ON {name}.* TO `app`")])
                .with_partial_revokes(is_literal)
                .with_account("app", account);
            assert!(grants.allow("TRIGGER", Some("my_db")));
            let is_certain = grants.is_certain("TRIGGER", "my_db");
            assert_eq!(is_certain, expected, "{name} of {account}");
        }
    }

    #[test]
    fn a_privilege_counts_only_if_each_grant_that_may_apply_has_it() {
        // The names of the grants with and without the privilege.
        for (with, without, schema, is_literal, expected) in [
            ("`shop%`", "`shop`", "shop", false, false),
            ("`shop%`", "shop", "shop", false, false),
            ("\"shop\"", "\"shop%\"", "shop", false, true),
            ("`shop`", "`shop`", "shop", false, true),
            ("`s%`", "`sh%`", "shop", false, false),
            ("`s%`", "`x%`", "shop", false, true),
            ("`SHOP`", "`x`", "shop", false, false),
            ("`my_db`", "`x`", "my_db", false, true),
            ("`my_db`", r"`my\_db`", "my_db", false, false),
            (r"`my\_db`", "`%`", "my_db", false, false),
            ("`caf_`", "`x`", "café", false, false),
            ("`c%`", "`caf__`", "café", false, false),
            ("`shop%`", "`x`", "shop", true, false),
            (r"`my\_db`", "`x`", "my_db", true, false),
            ("`my_db`", "`%`", "my_db", true, true),
        ] {
            let lines = [("TRIGGER", with), ("SELECT", without)]
                .map(|(privilege, name)| format!("GRANT {privilege} ON {name}.* TO `app`"));
            let grants = Grants::parse(lines.iter().map(String::as_str));
            let grants = grants.with_partial_revokes(is_literal);
            assert_eq!(grants.allow("TRIGGER", Some(schema)), expected, "{lines:?}");
        }
    }
}
