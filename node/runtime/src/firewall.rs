//! The tables `*_firewall_whitelist_*`.

use quorumsql_config::Protocol;
use quorumsql_config::whitelist::{Entry, UserMode, Whitelist};
use quorumsql_store::command::TableRows;

use super::rows::{self, Row};
use super::source::Committed;
use super::variables::prefix;

/// Users that a warning names.
const NAMED: usize = 10;

/// The whitelist of those of a module's `tables` that are the firewall's, and LOAD's warnings.
pub(super) fn parse(tables: &[TableRows]) -> Result<(Whitelist, Vec<String>), String> {
    let users = active(tables, "_whitelist_users", |row| {
        Ok(UserMode {
            user: row.text("username")?,
            client_address: client_address(row)?,
            mode: row.word("mode")?,
        })
    })?;
    let entries = active(tables, "_whitelist_rules", |row| {
        let schema = if row.has("database") {
            "database"
        } else {
            "schemaname"
        };
        Ok(Entry {
            user: row.text("username")?,
            client_address: client_address(row)?,
            schema: row.text(schema)?,
            flag: row.number("flagIN")?,
            digest: rows::parse_digest(&row.text("digest")?)
                .ok_or_else(|| row.error("digest", "must be 0x and 16 hexadecimal digits"))?,
        })
    })?;
    let (mut whitelist, warnings) = Whitelist::new(users, entries);
    let fingerprints = active(tables, "_sqli_fingerprints", |row| row.text("fingerprint"))?;
    whitelist.fingerprints.extend(fingerprints);
    Ok((whitelist, warnings))
}

/// The active rows of the table whose name ends in `suffix`.
fn active<T>(
    tables: &[TableRows],
    suffix: &str,
    parse: impl Fn(&Row<'_>) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let Some(table) = tables.iter().find(|table| table.table.ends_with(suffix)) else {
        return Ok(Vec::new());
    };
    let rows = rows::each(table, |row| {
        row.flag("active")?.then(|| parse(&row)).transpose()
    })?;
    Ok(rows.into_iter().flatten().collect())
}

/// A pattern would match no client, and leave it to the user's other rows without a word.
fn client_address(row: &Row<'_>) -> Result<String, String> {
    let address = row.text("client_address")?;
    let is_network = address.contains('/') && !address.starts_with('/');
    if is_network || address.contains(['%', '*']) {
        return Err(row.error("client_address", "must be one address, or empty for any"));
    }
    Ok(address)
}

/// What a LOAD tells of a firewall that blocks or allows more than its operator may think.
pub(super) fn warning(
    committed: &Committed,
    protocol: Protocol,
    loaded: impl Fn(&str) -> bool,
) -> Option<String> {
    let (name, side) = (prefix(protocol), committed.side(protocol));
    let loaded = |module: &str| loaded(&format!("{name} {module}"));
    let variables = committed.variables.of(protocol);
    if !variables.flag("firewall_whitelist_enabled", false) {
        return (loaded("FIREWALL") && !side.firewall.is_empty()).then(|| {
            format!("the firewall has no effect while {name}-firewall_whitelist_enabled is false")
        });
    }
    let users = side.users.keys().map(String::as_str);
    let mut unknown: Vec<_> = users.filter(|user| !side.firewall.has_mode(user)).collect();
    if unknown.is_empty() || !["FIREWALL", "VARIABLES", "USERS"].into_iter().any(loaded) {
        return None;
    }
    unknown.sort_unstable();
    let more = if unknown.len() > NAMED { ", …" } else { "" };
    unknown.truncate(NAMED);
    Some(format!(
        "users without an active row in {name}_firewall_whitelist_users are PROTECTING, and can \
         run only what is listed for them: {}{more}",
        unknown.join(", ")
    ))
}
