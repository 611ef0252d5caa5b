//! `suggest_joins` and `find_reference_candidates`: the relationships of some tables, or of a
//! column, also across schemas.

use quorumsql_ai_sql::connection::Connection;
use quorumsql_ai_sql::schema::{
    Relationship, Schema, TableName, declared_relationships, infer_relationships, read_referrers,
    read_tables,
};
use quorumsql_ai_tool::ToolError;

use super::describe::KEY_PARTS;
use super::lookup::locate;
use super::subject::{open_schema, read_table, unquoted};
use super::{named_schema, other_schemas};
use crate::call::Call;
use crate::output::Output;

pub(super) async fn relationships(call: &Call) -> Result<Output, ToolError> {
    let (mut connection, own) = open_schema(call, KEY_PARTS).await?;
    let mut schemas = vec![own];
    let mut tables = Vec::new();
    let named = call.arguments.texts("tables").into_iter();
    for wanted in named.chain(call.arguments.text("table").filter(|name| !name.is_empty())) {
        tables.push(load(call, &mut connection, &mut schemas, wanted).await?);
    }
    let mut found = Vec::new();
    for schema in &schemas {
        let declared = |table| declared_relationships(&schema.name, table);
        found.extend(schema.tables.iter().flat_map(declared));
        if tables.iter().any(|name| name.schema == schema.name) {
            let referrers = read_referrers(&mut connection, &schema.name, None).await?;
            found.extend(referrers.into_iter().filter(|one| {
                let is_loaded = schemas.iter().any(|it| it.name == one.child_schema);
                !is_loaded && call.rules_admit(&one.child_schema)
            }));
        }
    }
    found.extend(infer_relationships(&schemas));
    let column = call.arguments.text("column").map(unquoted);
    found.retain(|one| is_wanted(one, &tables, column.as_deref()));
    let items = found.iter().map(|one| one.to_json(connection.dialect()));
    let output = Output::list(call, "relationships", items.collect());
    if !tables.is_empty() {
        return Ok(output);
    }
    other_schemas::add_to_list(call, &mut connection, &schemas[0].name, output).await
}

/// Finds the table `wanted`, and adds its schema to `schemas`, which begin with the call's own.
async fn load(
    call: &Call,
    connection: &mut Connection,
    schemas: &mut Vec<Schema>,
    wanted: &str,
) -> Result<TableName, ToolError> {
    let has = |schema: &Schema, name: &str| schema.tables.iter().any(|table| table.name == name);
    if has(&schemas[0], wanted) {
        return Ok(TableName {
            schema: schemas[0].name.clone(),
            table: wanted.into(),
        });
    }
    let name = locate(call, connection, named_schema(call), wanted).await?;
    let at = schemas.iter().position(|it| it.name == name.schema);
    let at = at.unwrap_or(schemas.len());
    if at == schemas.len() {
        schemas.push(read_tables(connection, &name.schema, None, KEY_PARTS).await?);
    }
    // A schema's list leaves out partitions.
    if !has(&schemas[at], &name.table) {
        let partition = read_table(connection, &name.schema, &name.table, KEY_PARTS).await?;
        schemas[at].tables.extend(partition);
    }
    Ok(name)
}

/// Whether a relationship touches one of `tables`, or starts at their `column`. No tables stand for
/// all.
fn is_wanted(one: &Relationship, tables: &[TableName], column: Option<&str>) -> bool {
    let is_named = |schema: &str, table: &str| {
        tables.is_empty()
            || tables
                .iter()
                .any(|it| it.schema == schema && it.table == table)
    };
    let is_child = is_named(&one.child_schema, &one.child_table);
    match column {
        Some(column) => {
            let mut columns = one.child_columns.iter();
            is_child && columns.any(|name| name.eq_ignore_ascii_case(column))
        }
        None => is_child || is_named(&one.parent_schema, &one.parent_table),
    }
}
