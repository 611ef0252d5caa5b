//! Reads single rows by their keys, under the limits of a call.

use quorumsql_ai_sql::connection::Connection;
use quorumsql_ai_sql::key::{Column, Key};
use quorumsql_ai_sql::raw::ValueKind;
use quorumsql_ai_sql::read_only::check_read_only;
use quorumsql_ai_sql::rows::{Field, ResultOptions, json_bytes};
use quorumsql_ai_tool::ToolError;
use serde_json::{Map, Value, json};

use super::connect;
use super::result::compact;
use super::run::{execute, result_options};
use crate::call::Call;

/// Some columns of a table that has a unique key. The names are unquoted.
pub(crate) struct KeyedTable<'a> {
    /// `None` for the target's default schema.
    pub schema: Option<&'a str>,
    /// The table or view.
    pub name: &'a str,
    pub key_columns: &'a [String],
    /// A further SQL condition that a row must meet.
    pub condition: Option<&'a str>,
    /// The columns to read.
    pub columns: Vec<&'a str>,
}

/// A connection to a call's target, with the rows and bytes that the call's result may still take.
pub(crate) struct RowReader<'a> {
    call: &'a Call,
    connection: Connection,
    rows_left: usize,
    bytes_left: usize,
    is_full: bool,
}

impl<'a> RowReader<'a> {
    /// Connects. The reader returns at most `rows` and `bytes`, or less if the call's own limits
    /// are lower.
    ///
    /// # Errors
    /// The errors of [`Connection::open`].
    pub(crate) async fn open(call: &'a Call, rows: usize, bytes: usize) -> Result<Self, ToolError> {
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
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Reads the row with `key`, in the form that the index stores, as `{row, truncated_columns}`.
    /// Returns `None` if there is no such row or a limit is reached.
    ///
    /// # Errors
    /// The server's error, or that of the read-only check.
    pub(crate) async fn read(
        &mut self,
        table: &KeyedTable<'_>,
        key: &str,
    ) -> Result<Option<Value>, ToolError> {
        self.is_full |= self.rows_left == 0;
        if self.is_full {
            return Ok(None);
        }
        let sql = self.statement(table, key).await?;
        let statement = check_read_only(self.call.target()?, &sql)?;
        let limits = ResultOptions {
            max_bytes: self.bytes_left,
            ..result_options(self.call, 1)
        };
        let mut result = execute(self.call, &mut self.connection, statement, &[], limits).await?;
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

    async fn statement(&mut self, table: &KeyedTable<'_>, key: &str) -> Result<String, ToolError> {
        let syntax = self.connection.syntax();
        let from = syntax.table(table.schema, table.name);
        let names: Vec<_> = table.key_columns.iter().map(|it| syntax.name(it)).collect();
        let sql = format!("SELECT {} FROM {from}", names.join(", "));
        let fields = self.connection.describe(&sql).await?.fields;
        let column = |(at, name): (usize, String)| {
            Column::new(
                syntax,
                name,
                fields.get(at).map_or(ValueKind::Text, Field::value_kind),
            )
        };
        let has_key = Key(names.into_iter().enumerate().map(column).collect()).among(&[key.into()]);
        // The line break ends a comment in the condition.
        let condition = table.condition.map(|sql| format!(" AND ({sql}\n)"));
        let columns: Vec<_> = table.columns.iter().map(|it| syntax.name(it)).collect();
        let columns = columns.join(", ");
        let condition = condition.unwrap_or_default();
        Ok(format!(
            "SELECT {columns} FROM {from} WHERE {has_key}{condition} LIMIT 1"
        ))
    }
}
