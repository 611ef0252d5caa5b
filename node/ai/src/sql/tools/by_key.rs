//! Single rows by their keys, under the limits of a call.

use quorumsql_wire::sql::Dialect;
use serde_json::{Map, Value, json};

use super::connect;
use super::result::compact;
use super::run::{execute, reading};
use crate::mcp::{Call, ToolError};
use crate::sql::connection::Connection;
use crate::sql::dialect::quote;
use crate::sql::read_only::check_read_only;
use crate::sql::rows::{Encoding, Reading, json_bytes};

/// Some columns of a table that has a unique key. The names are unquoted.
pub struct KeyedTable<'a> {
    /// Absent for the target's default.
    pub schema: Option<&'a str>,
    /// The table or view.
    pub name: &'a str,
    /// The key.
    pub key_column: &'a str,
    /// What a row must also meet, in SQL.
    pub condition: Option<&'a str>,
    /// The columns to read.
    pub columns: Vec<&'a str>,
}

/// A connection to a call's target, and the room that is left in its result.
pub struct RowReader<'a> {
    call: &'a Call,
    connection: Connection,
    rows_left: usize,
    bytes_left: usize,
    is_full: bool,
}

impl<'a> RowReader<'a> {
    /// Connects, for at most so many rows and bytes within the call's own limits.
    ///
    /// # Errors
    /// Those of [`Connection::open`].
    pub async fn open(call: &'a Call, rows: usize, bytes: usize) -> Result<Self, ToolError> {
        Ok(Self {
            call,
            connection: connect(call).await?,
            rows_left: rows.min(call.limits.rows),
            bytes_left: bytes.min(call.limits.bytes),
            is_full: false,
        })
    }

    /// Whether a limit has kept a row from being read.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// `{row, truncated_columns}`, unless there is no such row or no room. A binary key is given
    /// in hexadecimal digits.
    ///
    /// # Errors
    /// The server's, or those of the read-only check.
    pub async fn read(
        &mut self,
        table: &KeyedTable<'_>,
        key: &str,
    ) -> Result<Option<Value>, ToolError> {
        self.is_full |= self.rows_left == 0;
        if self.is_full {
            return Ok(None);
        }
        let sql = self.statement(table).await?;
        let statement = check_read_only(self.call.target()?, &sql)?;
        let limits = Reading {
            max_bytes: self.bytes_left,
            ..reading(self.call, 1)
        };
        let key = [key.into()];
        let mut result = execute(self.call, &mut self.connection, statement, &key, limits).await?;
        self.is_full = result.truncation.is_some();
        let Some(values) = result.rows.pop() else {
            return Ok(None);
        };
        let names = table.columns.iter().map(|name| (*name).to_owned());
        let cut: Vec<_> = result
            .cut_columns
            .iter()
            .map(|at| table.columns[*at])
            .collect();
        let row: Map<_, _> = names.zip(values).collect();
        let row = compact(json!({"row": row, "truncated_columns": cut}));
        self.rows_left -= 1;
        self.bytes_left = self.bytes_left.saturating_sub(json_bytes(&row));
        Ok(Some(row))
    }

    async fn statement(&mut self, table: &KeyedTable<'_>) -> Result<String, ToolError> {
        let dialect = self.connection.dialect();
        let quoted = |names: &[&str], separator| {
            let names: Vec<_> = names.iter().map(|name| quote(dialect, name)).collect();
            names.join(separator)
        };
        let path: Vec<_> = table.schema.into_iter().chain([table.name]).collect();
        let (from, key) = (quoted(&path, "."), quote(dialect, table.key_column));
        let described = self
            .connection
            .describe(&format!("SELECT {key} FROM {from}"))
            .await?;
        let field = described.fields.first();
        let kind = field.map(|it| (it.encoding, it.type_name.starts_with("decimal")));
        let value = match (dialect, kind) {
            (Dialect::Pgsql, _) => "$1",
            (_, Some((Encoding::Binary, _))) => "UNHEX(?)",
            // MySQL would compare a text as a double, to which neighbouring keys are equal.
            (_, Some((Encoding::Integer, _) | (_, true))) => "CAST(? AS DECIMAL(65, 30))",
            _ => "?",
        };
        // The line break ends a comment in the condition.
        let condition = table.condition.map(|sql| format!(" AND ({sql}\n)"));
        let (columns, condition) = (quoted(&table.columns, ", "), condition.unwrap_or_default());
        Ok(format!(
            "SELECT {columns} FROM {from} WHERE {key} = {value}{condition} LIMIT 1"
        ))
    }
}
