//! Reads a row's columns by name and type.

use std::str::FromStr;

use quorumsql_config::ServerAddress;
use quorumsql_store::command::{TableRows, Value};

pub(crate) fn each<T>(
    table: &TableRows,
    mut parse: impl FnMut(Row<'_>) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    table
        .rows
        .iter()
        .map(|values| parse(Row { table, values }))
        .collect()
}

pub(crate) fn find_table<'a>(tables: &'a [TableRows], name: &str) -> Option<&'a TableRows> {
    tables.iter().find(|table| table.table == name)
}

/// A row of a table, whose columns are read by name.
pub(crate) struct Row<'a> {
    table: &'a TableRows,
    pub(super) values: &'a [Value],
}

impl Row<'_> {
    pub(crate) fn has(&self, column: &str) -> bool {
        self.table.columns.iter().any(|name| name == column)
    }

    fn value(&self, column: &str) -> Result<&Value, String> {
        let position = self.table.columns.iter().position(|name| name == column);
        position
            .and_then(|at| self.values.get(at))
            .ok_or_else(|| format!("{}: no column {column}", self.table.table))
    }

    pub(crate) fn optional_text(&self, column: &str) -> Result<Option<String>, String> {
        Ok(match self.value(column)? {
            Value::Null => None,
            Value::Integer(number) => Some(number.to_string()),
            Value::Real(number) => Some(number.to_string()),
            Value::Text(text) => Some(text.clone()),
            Value::Blob(bytes) => Some(
                String::from_utf8(bytes.clone()).map_err(|_| self.error(column, "is no text"))?,
            ),
        })
    }

    pub(crate) fn text(&self, column: &str) -> Result<String, String> {
        self.optional_text(column)?
            .ok_or_else(|| self.error(column, "must not be NULL"))
    }

    pub(crate) fn optional_number<N: TryFrom<i64>>(
        &self,
        column: &str,
    ) -> Result<Option<N>, String> {
        let number = match self.value(column)? {
            Value::Null => return Ok(None),
            Value::Integer(number) => Some(*number),
            // SQLite's INT affinity has converted every integer, so any other value is invalid.
            Value::Real(_) | Value::Text(_) | Value::Blob(_) => None,
        };
        match number.and_then(|number| N::try_from(number).ok()) {
            Some(number) => Ok(Some(number)),
            None => Err(self.error(column, "is no number in range")),
        }
    }

    pub(crate) fn number<N: TryFrom<i64>>(&self, column: &str) -> Result<N, String> {
        self.optional_number(column)?
            .ok_or_else(|| self.error(column, "must not be NULL"))
    }

    pub(crate) fn flag(&self, column: &str) -> Result<bool, String> {
        Ok(self.number::<i64>(column)? != 0)
    }

    pub(crate) fn optional_word<W: FromStr<Err = String>>(
        &self,
        column: &str,
    ) -> Result<Option<W>, String> {
        self.optional_text(column)?
            .map(|text| {
                text.parse()
                    .map_err(|error: String| self.error(column, &error))
            })
            .transpose()
    }

    pub(crate) fn word<W: FromStr<Err = String>>(&self, column: &str) -> Result<W, String> {
        self.optional_word(column)?
            .ok_or_else(|| self.error(column, "must not be NULL"))
    }

    /// The columns `hostname` and `port`.
    pub(crate) fn address(&self) -> Result<ServerAddress, String> {
        let host = self.text("hostname")?;
        if host.is_empty() {
            return Err(self.error("hostname", "must not be empty"));
        }
        Ok(ServerAddress {
            host: host.into(),
            port: self.number("port")?,
        })
    }

    /// Formats a message such as `mysql_query_rules (7): digest must be …`. The first columns
    /// identify the row.
    pub(crate) fn error(&self, column: &str, message: &str) -> String {
        let width = match self.table.table.as_str() {
            "failover_domains" | "pgsql_pools" => 2,
            "workload_routes" | "workload_tenants" => 3,
            "discovery_sources" => 4,
            "workload_limits" => 6,
            name if name.ends_with("_whitelist_rules") => 5,
            name if name.ends_with("_whitelist_users") => 2,
            name if name.ends_with("_ssl_params") => 3,
            name if name.ends_with("_servers") || name.ends_with("_fast_routing") => 3,
            _ => 1,
        };
        // The firewall's tables begin with `active`, which does not identify a row.
        let start = usize::from(
            self.table
                .columns
                .first()
                .is_some_and(|name| name == "active"),
        );
        let key: Vec<String> = self
            .values
            .iter()
            .skip(start)
            .take(width)
            .map(show)
            .collect();
        format!(
            "{} ({}): {column} {message}",
            self.table.table,
            key.join(", ")
        )
    }
}

fn show(value: &Value) -> String {
    match value {
        Value::Null => "NULL".into(),
        Value::Integer(number) => number.to_string(),
        Value::Real(number) => number.to_string(),
        Value::Text(text) => text.clone(),
        Value::Blob(_) => "BLOB".into(),
    }
}

/// Parses the column `attributes`; `Null` if the column is missing, empty or not JSON.
pub(super) fn attributes_of(row: &Row<'_>) -> Result<serde_json::Value, String> {
    if !row.has("attributes") {
        return Ok(serde_json::Value::Null);
    }
    let text = row.optional_text("attributes")?.unwrap_or_default();
    Ok(serde_json::from_str(&text).unwrap_or_default())
}
