//! The user attributes `allowed_networks`, `spiffe_id` and `hba`.

use quorumsql_config::Access;
use quorumsql_store::command::TableRows;

use crate::row::attributes_of;
use crate::row::each;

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

/// Warns of keys that look like misspelt access attributes. Unknown keys are ignored, so a misspelt
/// key would let anybody try the password, or log in without one.
pub(crate) fn misspelt(table: &TableRows) -> Result<Vec<String>, String> {
    const KEYS: [(&str, &str); 3] = [
        ("allow", "allowed_networks"),
        ("spif", "spiffe_id"),
        ("passw", crate::passwords::ATTRIBUTE),
    ];
    let warnings = each(table, |row| {
        let attributes = attributes_of(&row)?;
        let mut keys = attributes
            .as_object()
            .into_iter()
            .flat_map(|all| all.keys());
        Ok(keys.find_map(|key| {
            let begins = |start| key.trim().to_ascii_lowercase().starts_with(start);
            let (_, meant) = KEYS
                .into_iter()
                .find(|(start, meant)| key != meant && begins(*start))?;
            let text =
                format!("has the key {key:?}, which keeps nobody out; did you mean {meant}?");
            Some(row.error("attributes", &text))
        }))
    })?;
    Ok(warnings.into_iter().flatten().collect())
}
