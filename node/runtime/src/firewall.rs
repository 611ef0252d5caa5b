//! The tables `*_firewall_whitelist_*`.

use quorumsql_config::whitelist::{Entry, UserMode, Whitelist};
use quorumsql_store::command::TableRows;

use super::rows;
use crate::row::{Row, each};

/// Builds the whitelist from the firewall's tables among `tables`. Also returns LOAD's warnings.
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
    let rows = each(table, |row| {
        row.flag("active")?.then(|| parse(&row)).transpose()
    })?;
    Ok(rows.into_iter().flatten().collect())
}

/// Refuses patterns and networks. A pattern would match no client, so the user's other rows would
/// silently apply.
fn client_address(row: &Row<'_>) -> Result<String, String> {
    let address = row.text("client_address")?;
    let is_network = address.contains('/') && !address.starts_with('/');
    if is_network || address.contains(['%', '*']) {
        return Err(row.error("client_address", "must be one address, or empty for any"));
    }
    Ok(address)
}
