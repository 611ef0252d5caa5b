//! Rows in old tables that protect only on builds of level 5. An older member would serve them
//! without that protection, and would take a user without a password for one who needs none.

use quorumsql_store::command::TableRows;

use crate::row::attributes_of;
use crate::row::each;

const LEVEL: u32 = 5;
const ATTRIBUTES: [&str; 3] = ["spiffe_id", "allowed_networks", "backend_user"];

/// Refuses such rows while the cluster may have older members.
pub(super) fn check(level: u32, tables: &[TableRows]) -> Result<(), String> {
    let needs = |what: &str| {
        format!(
            "{what} needs feature level {LEVEL}, because older nodes would ignore it: \
             upgrade all nodes, then run `quorumsql ctl upgrade finalize`"
        )
    };
    for table in tables.iter().filter(|_| level < LEVEL) {
        if table.table.ends_with("_servers_ssl_params") && !table.rows.is_empty() {
            return Err(needs(&table.table));
        }
        if matches!(table.table.as_str(), "mysql_users" | "pgsql_users") {
            each(table, |row| {
                if row.text("username")? == "*" {
                    return Err(row.error("username", &needs("'*'")));
                }
                let attributes = attributes_of(&row)?;
                match ATTRIBUTES.iter().find(|key| attributes.get(key).is_some()) {
                    Some(key) => Err(row.error("attributes", &needs(key))),
                    None => Ok(()),
                }
            })?;
        }
    }
    Ok(())
}
