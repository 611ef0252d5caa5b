//! Leads from a result about the default schema to the other schemas, so that a model does not take
//! a part of the database for the whole.

use quorumsql_ai_sql::connection::Connection;
use quorumsql_ai_sql::schema::{list_names, list_schemas, one_line, sql_names};
use quorumsql_ai_tool::{ToolError, count_within};
use serde_json::json;

use super::named_schema;
use crate::call::Call;
use crate::output::Output;

/// Most schemas that a list names, and whose tables the DDL names.
const MAX_SCHEMAS: usize = 50;

/// Most tables of one schema that the DDL names.
const MAX_TABLES: usize = 100;

const HEADING: &str =
    "-- Other schemas. SQL must write schema.table; describe_table with schema gives their DDL.";

/// Adds `other_schemas` to a list about the schema `own`.
pub(super) async fn add_to_list(
    call: &Call,
    connection: &mut Connection,
    own: &str,
    mut output: Output,
) -> Result<Output, ToolError> {
    let mut names = other_schemas(call, connection, own).await?;
    if names.len() > MAX_SCHEMAS {
        output.value["other_schemas_total"] = names.len().into();
        names.truncate(MAX_SCHEMAS);
    }
    if !names.is_empty() {
        output.value["other_schemas"] = names.into();
    }
    Ok(output)
}

/// Comments for the DDL of the schema `own`, which name the other schemas and their tables in about
/// `room` bytes.
pub(super) async fn comments(
    call: &Call,
    connection: &mut Connection,
    own: &str,
    room: usize,
) -> Result<Vec<String>, ToolError> {
    let mut schemas = Vec::new();
    for (at, name) in other_schemas(call, connection, own)
        .await?
        .iter()
        .enumerate()
    {
        let mut tables = Vec::new();
        if at < MAX_SCHEMAS {
            let names = list_names(connection, name, MAX_TABLES + 1).await?;
            if names.is_empty() {
                continue;
            }
            let qualified = |table| sql_names(connection.dialect(), &[name, table], ".");
            tables = names.iter().map(qualified).collect();
        }
        schemas.push((name.clone(), tables));
    }
    Ok(lines(&schemas, room))
}

/// The schemas but `own` that the call could have named. A call that names a schema or asks for a
/// later page gets none.
async fn other_schemas(
    call: &Call,
    connection: &mut Connection,
    own: &str,
) -> Result<Vec<String>, ToolError> {
    let page_token = call.arguments.text("page_token").unwrap_or_default();
    if named_schema(call).is_some() || !page_token.is_empty() {
        return Ok(Vec::new());
    }
    let names = list_schemas(connection)
        .await?
        .into_iter()
        .map(|it| it.name);
    let others = names.filter(|name| name != own && call.rules_admit(name));
    Ok(others.collect())
}

/// A line for each schema. Short of `room`, the lines name fewer tables, and then fewer schemas.
fn lines(schemas: &[(String, Vec<String>)], room: usize) -> Vec<String> {
    if schemas.is_empty() {
        return Vec::new();
    }
    let mut most = MAX_TABLES;
    let mut lines = Vec::new();
    loop {
        lines.extend(
            schemas
                .iter()
                .map(|(name, tables)| line(name, tables, most)),
        );
        let fitting = count_within(lines.iter().map(|line| line.len() + 2), room);
        if fitting == lines.len() {
            break;
        }
        if most == 0 {
            lines.truncate(fitting);
            let more = schemas.len() - fitting;
            lines.push(format!("-- {more} more schemas: list_schemas"));
            break;
        }
        most /= 2;
        lines.clear();
    }
    lines.insert(0, HEADING.into());
    lines
}

/// The line of a schema, with at most `most` of its tables.
fn line(schema: &str, tables: &[String], most: usize) -> String {
    let mut shown: Vec<_> = tables.iter().take(most).map(String::as_str).collect();
    if tables.is_empty() || tables.len() > most {
        shown.push("…");
    }
    one_line(&format!(
        "-- schema {}: {}",
        json!(schema),
        shown.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_of_room_tables_go_before_schemas() {
        let schema = |name: &str| (name.to_owned(), vec![format!("{name}.orders"); 2]);
        let schemas = [schema("a"), schema("b")];
        let last = |room| lines(&schemas, room).pop().unwrap();
        assert_eq!(last(100), r#"-- schema "b": b.orders, b.orders"#);
        assert_eq!(last(65), r#"-- schema "b": b.orders, …"#);
        assert_eq!(last(45), r#"-- schema "b": …"#);
        assert_eq!(last(25), "-- 1 more schemas: list_schemas");
    }
}
