//! Statements that come through gRPC read copies of the tables in which secrets are masked, so that no expression can show one.

use std::collections::BTreeMap;

use quorumsql_raft::revisions::MASK;
use quorumsql_raft::tables::{Schema, is_secret_variable};
use rusqlite::Connection;

use crate::sql_server::lexer::tokens;

/// What a session sees of passwords.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Secrets {
    /// As they are stored: tools on the admin ports compare them.
    Shown,
    Masked,
}

impl Secrets {
    /// `values` as the session may see them.
    pub(super) fn of_variables(self, mut values: BTreeMap<String, String>) -> BTreeMap<String, String> {
        let hidden = values.iter_mut().filter(|(name, value)| self == Self::Masked && is_secret_variable(name) && !value.is_empty());
        hidden.for_each(|(_, value)| MASK.clone_into(value));
        values
    }
}

/// Masks the `tables` that `sql` reads, once they are filled. A stored table gets a copy in TEMP, which the returned statement reads.
pub(super) fn mask_tables(connection: &Connection, tables: &[String], sql: &str) -> rusqlite::Result<String> {
    for table in tables {
        let Some(update) = masking_update(table) else { continue };
        if Schema::newest().table(table).is_some() {
            connection.execute_batch(&format!("CREATE TEMP TABLE IF NOT EXISTS {table} AS SELECT * FROM main.{table}"))?;
        }
        for schema in ["temp", "disk"] {
            if connection.table_exists(Some(schema), table.as_str())? {
                connection.execute_batch(&format!("UPDATE {schema}.{table} SET {update}"))?;
            }
        }
    }
    let mut rewritten = sql.to_owned();
    for name in tokens(sql).windows(3).rev() {
        if name[1].is_sign('.') && name[0].unquoted().eq_ignore_ascii_case("main") && masking_update(&name[2].unquoted()).is_some() {
            rewritten.replace_range(name[0].start..name[0].end(), " temp");
        }
    }
    Ok(rewritten)
}

/// What follows SET in the UPDATE that masks a table; `None` if it has no secrets.
fn masking_update(table: &str) -> Option<String> {
    let (table, schema) = (table.to_ascii_lowercase(), Schema::newest());
    let masked = |column: &&str| format!("{column} = iif({column} <> '', '{MASK}', {column})");
    match table.trim_start_matches("runtime_") {
        "global_variables" | "node_overrides" => {
            let names: Vec<_> = schema.variables.iter().map(|variable| variable.name).filter(|name| is_secret_variable(name)).collect();
            Some(format!("{} WHERE variable_name IN ('{}')", masked(&"variable_value"), names.join("', '")))
        }
        name => Some(schema.table(name)?.secrets.iter().map(masked).collect::<Vec<_>>().join(", ")).filter(|update| !update.is_empty()),
    }
}
