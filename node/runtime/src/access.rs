//! The user attributes `allowed_networks`, `require_x509`, `spiffe_id` and `hba`.

use std::collections::BTreeSet;

use quorumsql_config::Access;
use quorumsql_store::command::TableRows;
use quorumsql_store::tables::UserAttribute;

use crate::row::attributes_of;
use crate::row::each;

/// The most unknown keys that one LOAD warns of by name.
const MAX_UNKNOWN_KEYS: usize = 20;

/// Parses a user's access rules. Malformed attributes, which an older build may have loaded, were
/// meant to keep clients out, so they admit nobody.
pub(crate) fn in_force(attributes: &serde_json::Value) -> Access {
    Access::parse(attributes).unwrap_or(Access::NOBODY)
}

/// Refuses a LOAD of users with malformed access attributes.
pub(crate) fn check(table: &TableRows) -> Result<(), String> {
    let checked = each(table, |row| {
        let access = Access::parse(&attributes_of(&row)?);
        if table.table != "pgsql_users" && attributes_of(&row)?.get("hba").is_some() {
            return Err(row.error(
                "attributes",
                "has hba, which only PostgreSQL users can have",
            ));
        }
        access.map_err(|error| row.error("attributes", &error.to_string()))
    });
    checked.map(drop)
}

/// Warns of each unknown key, once, with the first user that has it. Such a key is ignored, so a
/// misspelt restriction would let anybody try the password, or log in without one.
pub(crate) fn unknown_keys(table: &TableRows) -> Result<Vec<String>, String> {
    let mut seen = BTreeSet::new();
    let mut warnings = Vec::new();
    each(table, |row| {
        for key in UserAttribute::unknown_keys(&attributes_of(&row)?) {
            if seen.insert(key.to_owned()) && seen.len() <= MAX_UNKNOWN_KEYS {
                let mut text = format!("has the key {key:?}, which has no effect");
                if let Some(meant) = likely_meant(key) {
                    text += &format!(" and keeps nobody out; did you mean {meant}?");
                }
                warnings.push(row.error("attributes", &text));
            }
        }
        Ok(())
    })?;
    if seen.len() > MAX_UNKNOWN_KEYS {
        let more = seen.len() - MAX_UNKNOWN_KEYS;
        let name = &table.table;
        warnings.push(format!("{name}: {more} more unknown keys are not listed"));
    }
    Ok(warnings)
}

/// The access attribute that an unknown key resembles.
fn likely_meant(key: &str) -> Option<&'static str> {
    const STARTS: [(&str, &str); 4] = [
        ("allow", "allowed_networks"),
        ("requir", "require_x509"),
        ("spif", "spiffe_id"),
        ("passw", crate::passwords::ATTRIBUTE),
    ];
    let key = key.trim().to_ascii_lowercase();
    let (_, meant) = STARTS.iter().find(|(start, _)| key.starts_with(start))?;
    Some(meant)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::tests::table;

    #[test]
    fn each_unknown_key_is_warned_of_once() {
        let users = [
            r#"username=ann;attributes={"team": 1, "require_x509": true}"#,
            r#"username=bob;attributes={"team": 2, "Require_X509": true}"#,
        ];
        let warnings = unknown_keys(&table("mysql_users", &users)).unwrap();
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].ends_with(r#""team", which has no effect"#));
        assert!(warnings[1].ends_with("did you mean require_x509?"));
    }
}
