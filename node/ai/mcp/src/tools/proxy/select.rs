//! Reads the node's admin tables, and turns their rows into a result. Arguments are bound as
//! parameters, never pasted into SQL.

use quorumsql_ai_tool::{Kind, Parameter, ToolError, cut};
use quorumsql_proto::ai;
use quorumsql_proto::ai::value::Kind as Cell;
use serde_json::{Map, Value, json};

use crate::call::Call;
use crate::output::{OFFSET, Output};

pub(super) const DB_TYPE: Parameter =
    Parameter::optional("db_type", Kind::Choice(&["mysql", "pgsql"])).about("default mysql");
pub(super) const LIMIT: Parameter = Parameter::optional("limit", Kind::Integer(1, 1_000));

/// The rows of a result if the caller gives no `limit`.
const DEFAULT_LIMIT: usize = 100;

/// The call's `db_type`: `mysql` or `pgsql`, as in the names of the admin tables.
pub(super) fn db_type(call: &Call) -> &str {
    call.arguments.text(DB_TYPE.name).unwrap_or("mysql")
}

/// The column that names a session's schema or database.
pub(super) fn schema_column(call: &Call) -> &'static str {
    if db_type(call) == "pgsql" {
        "database"
    } else {
        "schemaname"
    }
}

/// Builds a SELECT whose conditions come from the call's arguments.
pub(super) struct Select<'a> {
    call: &'a Call,
    sql: String,
    parameters: Vec<ai::Value>,
    limit: usize,
}

impl<'a> Select<'a> {
    /// `SELECT columns FROM table`; `{}` in the table's name stands for the call's `db_type`.
    pub(super) fn new(call: &'a Call, columns: &str, table: &str) -> Self {
        let limit = call.arguments.count(LIMIT.name).unwrap_or(DEFAULT_LIMIT);
        Self {
            call,
            sql: format!(
                "SELECT {columns} FROM {} WHERE true",
                table.replace("{}", db_type(call))
            ),
            parameters: Vec::new(),
            limit: limit.min(call.limits.rows),
        }
    }

    /// Adds a fixed condition.
    pub(super) fn and(mut self, condition: &str) -> Self {
        self.sql = format!("{} AND ({condition})", self.sql);
        self
    }

    /// Adds `condition`, whose `?` is the argument `name`, if the call has that argument.
    pub(super) fn filter(mut self, name: &str, condition: &str) -> Self {
        let arguments = &self.call.arguments;
        let text = || arguments.text(name).map(|text| Cell::Text(text.into()));
        let Some(cell) = arguments.integer(name).map(Cell::Integer).or_else(text) else {
            return self;
        };
        self.parameters.push(ai::Value { kind: Some(cell) });
        self.and(condition)
    }

    /// Lowers the limit on rows.
    pub(super) fn at_most(mut self, rows: u32) -> Self {
        self.limit = self.limit.min(rows as usize);
        self
    }

    /// Reads one page; `order` is the ORDER BY clause, after a GROUP BY if there is one.
    pub(super) async fn read(self, order: &str) -> Result<Table, ToolError> {
        let offset = self.call.arguments.count(OFFSET.name).unwrap_or(0);
        let sql = format!(
            "{} {order} LIMIT {} OFFSET {offset}",
            self.sql,
            self.limit + 1
        );
        let mut table = read_bound(self.call, sql, self.parameters).await?;
        table.truncated = table.rows.len() > self.limit;
        table.rows.truncate(self.limit);
        Ok(table)
    }
}

/// Runs a statement of the admin interface that only reads.
pub(super) async fn read(call: &Call, sql: impl Into<String>) -> Result<Table, ToolError> {
    read_bound(call, sql.into(), Vec::new()).await
}

async fn read_bound(
    call: &Call,
    sql: String,
    parameters: Vec<ai::Value>,
) -> Result<Table, ToolError> {
    let user = call.user.name().into();
    let mut node = call.services.node.clone();
    let request = ai::ReadRequest {
        user,
        sql,
        parameters,
    };
    let rows = node.read(request).await?;
    Ok(rows.into_inner().into())
}

/// The rows of an admin statement, each as a JSON object.
#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) rows: Vec<Map<String, Value>>,
    pub(super) warnings: Vec<String>,
    truncated: bool,
}

impl From<ai::Rows> for Table {
    fn from(
        ai::Rows {
            columns,
            rows,
            warnings,
        }: ai::Rows,
    ) -> Self {
        let cell = |value: ai::Value| match value.kind {
            None => Value::Null,
            Some(Cell::Integer(number)) => number.into(),
            Some(Cell::Real(number)) => number.into(),
            Some(Cell::Text(text)) => text.into(),
        };
        let row = |row: ai::Row| {
            columns
                .iter()
                .cloned()
                .zip(row.values.into_iter().map(cell))
                .collect()
        };
        Self {
            rows: rows.into_iter().map(row).collect(),
            warnings,
            truncated: false,
        }
    }
}

impl Table {
    /// A result with these rows under `key`.
    pub(super) fn output(self, call: &Call, key: &str) -> Output {
        output(call, [(key, self)])
    }
}

/// Builds a result from several tables, within the call's limits. The result names the node,
/// because a load balancer may have chosen the node and most statistics are per node.
pub(super) fn output<const N: usize>(call: &Call, tables: [(&str, Table); N]) -> Output {
    let mut result = json!({ "node": call.config.node.node_name });
    let mut room = call.limits.bytes;
    let mut count = 0;
    let mut truncated = false;
    let mut warnings = Vec::new();
    for (key, mut table) in tables {
        let mut kept = Vec::new();
        for mut row in table.rows {
            for value in row.values_mut() {
                if let Value::String(text) = value
                    && text.len() > call.limits.cell_bytes
                {
                    *text = cut(text, call.limits.cell_bytes).into();
                    truncated = true;
                }
            }
            let row = Value::Object(row);
            let left = room.checked_sub(row.to_string().len());
            let Some(left) = left.filter(|_| kept.len() < call.limits.rows) else {
                truncated = true;
                break;
            };
            room = left;
            kept.push(row);
        }
        count += kept.len();
        truncated |= table.truncated;
        warnings.append(&mut table.warnings);
        result[key] = kept.into();
    }
    result["truncated"] = truncated.into();
    warnings.dedup();
    if !warnings.is_empty() {
        result["warnings"] = warnings.into();
    }
    // The result is untrusted: applications choose their statements, user names and schemas.
    Output::data(result).rows(count, truncated)
}
