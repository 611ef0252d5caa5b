//! Lists and finds tables by name alone, which is cheap even across all schemas.

use quorumsql_ai_tool::ToolError;
use serde_json::Value;

use super::{placeholder, queries};
use crate::connection::{Connection, Family};
use crate::dialect::{is_dictionary, is_schema_allowed};

/// The name of a table or view, as the server spells it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TableName {
    /// The table's schema.
    pub schema: String,
    /// The name within the schema.
    pub table: String,
}

/// The names of the first `limit` tables of `schema`.
///
/// # Errors
/// The connection's error.
pub async fn list_names(
    connection: &mut Connection,
    schema: &str,
    limit: usize,
) -> Result<Vec<String>, ToolError> {
    let query = queries::names(connection.family());
    let mark = placeholder(connection.dialect(), 1);
    let filter = format!("{} = {mark}{}", query.schema, query.listed);
    let sql = query.text.replace("{filter}", &filter) + &format!(" ORDER BY 2 LIMIT {limit}");
    let rows = connection.texts(&sql, &[schema.into()]).await?;
    Ok(rows.iter().map(|row| row.text(1)).collect())
}

/// The tables that are called `table` in any case of letters, sorted. Looks in `schema`, or else in
/// every schema that the target allows.
///
/// # Errors
/// The connection's error.
pub async fn find_names(
    connection: &mut Connection,
    schema: Option<&str>,
    table: &str,
) -> Result<Vec<TableName>, ToolError> {
    let family = connection.family();
    let dialect = connection.dialect();
    let query = queries::names(family);
    // Both sides must be of one type, or PostgreSQL lowers them by different collations.
    let cast = if family == Family::Pgsql {
        "::name"
    } else {
        ""
    };
    let mark = placeholder(dialect, 1);
    let mut filter = format!("lower({}) = lower({mark}{cast})", query.table);
    let mut parameters = vec![Value::from(table)];
    if let Some(schema) = schema {
        filter += &format!(" AND {} = {}", query.schema, placeholder(dialect, 2));
        parameters.push(schema.into());
    }
    let sql = query.text.replace("{filter}", &filter);
    let rows = connection.texts(&sql, &parameters).await?;
    let target = connection.target();
    // PostgreSQL looks in `pg_catalog` for any name without a schema.
    let is_searched =
        |name: &str| schema.is_some() || name == "pg_catalog" || !is_dictionary(target, name);
    let mut names: Vec<_> = rows
        .iter()
        .map(|row| TableName {
            schema: row.text(0),
            table: row.text(1),
        })
        .filter(|name| is_schema_allowed(target, &name.schema) && is_searched(&name.schema))
        .collect();
    names.sort();
    Ok(names)
}
