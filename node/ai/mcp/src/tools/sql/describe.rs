//! The tools that describe schemas. They read no rows.

use quorumsql_ai_sql::dialect::any_glob;
use quorumsql_ai_sql::rows::json_bytes;
use quorumsql_ai_sql::schema::{
    self, Index, Part, Relationship, TABLE_PARTS, Table, declared_relationships, quoted_if_needed,
    read_referrers, sql_names, table_ddl,
};
use quorumsql_ai_tool::{ToolError, count_within, cut};
use quorumsql_wire::sql::Dialect;
use serde_json::{Value, json};

use super::result::{compact, page};
use super::subject::{NamedTable, open_schema};
use super::{connect, other_schemas};
use crate::call::Call;
use crate::output::Output;

/// The parts of a description that DDL and relationships need.
pub(super) const KEY_PARTS: &[Part] = &[Part::Columns, Part::Indexes, Part::ForeignKeys];

/// Comments in lists are cut to this size, so that one item always fits into a page.
const MAX_LISTED_COMMENT_BYTES: usize = 120;

/// The parts of a table's description that may be cut, the least needed first, and how to get each
/// whole.
const LONG_PARTS: [(&str, &str); 6] = [
    ("referenced_by", "suggest_joins lists all"),
    ("definition", "select it from information_schema.views"),
    ("checks", "get_constraints lists all"),
    ("foreign_keys", "get_constraints lists all"),
    ("indexes", "get_constraints lists the unique ones"),
    ("columns", "list_columns lists all"),
];
/// The room for the hints of all [`LONG_PARTS`].
const HINT_BYTES: usize = 400;

pub(super) async fn list_schemas(call: &Call) -> Result<Output, ToolError> {
    let mut connection = connect(call).await?;
    let schemas = schema::list_schemas(&mut connection).await?;
    let items = schemas.iter().map(|schema| {
        compact(json!({
            "name": schema.name,
            "sql_name": quoted_if_needed(connection.dialect(), &[&schema.name]),
            "default": (connection.current_schema() == Some(&schema.name)).then_some(true),
            "charset": schema.charset,
            "collation": schema.collation,
            "comment": brief(schema.comment.as_deref()),
        }))
    });
    Ok(page(call, "schemas", items.collect()))
}

pub(super) async fn list_tables(call: &Call) -> Result<Output, ToolError> {
    let (mut connection, schema) = open_schema(call, &[]).await?;
    let dialect = connection.dialect();
    let filter = call.arguments.text("name_filter").filter(|f| !f.is_empty());
    let pattern = [filter.unwrap_or("*").replace('%', "*")];
    let types = call.arguments.texts("types");
    let tables = schema.tables.iter().filter(|table| {
        any_glob(&pattern, &table.name) && (types.is_empty() || types.contains(&table.kind.name()))
    });
    let items = tables.map(|table| {
        compact(json!({
            "name": table.name,
            "sql_name": quoted_if_needed(dialect, &[&table.name]),
            "type": table.kind.name(),
            "caveat": table.caveat(),
            "engine": table.engine,
            "rows_est": table.rows_est,
            "data_bytes": table.data_bytes,
            "index_bytes": table.index_bytes,
            "comment": brief(table.comment.as_deref()),
            "created": table.created,
            "updated": table.updated,
        }))
    });
    let output = page(call, "tables", items.collect());
    other_schemas::add_to_list(call, &mut connection, &schema.name, output).await
}

pub(super) async fn list_columns(call: &Call) -> Result<Output, ToolError> {
    let subject = NamedTable::open(call, &[Part::Columns, Part::Indexes]).await?;
    let columns = columns(subject.connection.dialect(), &subject.table);
    let mut output = Output::list(call, "columns", columns);
    output.value["schema"] = subject.schema.as_str().into();
    Ok(subject.with_caveat(output))
}

pub(super) async fn describe_table(call: &Call) -> Result<Output, ToolError> {
    if call.arguments.text("table").is_none_or(str::is_empty) {
        return describe_schema(call).await;
    }
    let NamedTable {
        mut connection,
        schema,
        table,
    } = NamedTable::open(call, TABLE_PARTS).await?;
    let referrers = read_referrers(&mut connection, &schema, Some(&table.name)).await?;
    let dialect = connection.dialect();
    let related =
        |all: &[Relationship]| all.iter().map(|it| it.to_json(dialect)).collect::<Value>();
    let checks = table.checks.iter().map(|check| &*check.condition);
    let mut value = compact(json!({
        "schema": schema,
        "table": table.name,
        "sql_name": quoted_if_needed(dialect, &[&schema, &table.name]),
        "type": table.kind.name(),
        "caveat": table.caveat(),
        "comment": table.comment,
        "rows_est": table.rows_est,
        "definition": table.definition,
        "checks": checks.collect::<Value>(),
    }));
    value["columns"] = columns(dialect, &table).into();
    value["primary_key"] = table.primary_key().into();
    value["indexes"] = table.indexes.iter().map(index).collect();
    value["foreign_keys"] = related(&declared_relationships(&schema, &table));
    value["referenced_by"] = related(&referrers);
    let is_cut = shorten(&mut value, call.limits.bytes);
    if json_bytes(&value) > call.limits.bytes {
        let error = ToolError::limit_exceeded("bytes of description", call.limits.bytes);
        return Err(error.hint("list_columns and get_constraints give its parts"));
    }
    Ok(Output::data(value).rows(0, is_cut))
}

/// Cuts the long parts of a table's `description` until it has at most `max_bytes`, and says in it
/// what is missing. Returns whether anything was cut.
fn shorten(description: &mut Value, max_bytes: usize) -> bool {
    if json_bytes(description) <= max_bytes {
        return false;
    }
    let mut hints = Vec::new();
    for (part, hint) in LONG_PARTS {
        let excess = (json_bytes(description) + HINT_BYTES).saturating_sub(max_bytes);
        let Some(value) = description.get_mut(part).filter(|_| excess > 0) else {
            continue;
        };
        // Each part keeps its beginning, however long the later parts are.
        let room = json_bytes(value).saturating_sub(excess).max(max_bytes / 8);
        match value {
            Value::Array(items) => {
                let count = count_within(items.iter().map(|item| json_bytes(item) + 1), room);
                if count < items.len() {
                    hints.push(format!("{part} has {count} of {}: {hint}", items.len()));
                    items.truncate(count);
                }
            }
            Value::String(text) if text.len() > room => {
                hints.push(format!("{part} is cut: {hint}"));
                text.truncate(cut(text, room).len());
            }
            _ => {}
        }
    }
    description["truncated"] = true.into();
    description["hint"] = hints.join("; ").into();
    true
}

/// The schema as DDL, in pages that end between tables. The first page of the default schema also
/// names the tables of the others.
async fn describe_schema(call: &Call) -> Result<Output, ToolError> {
    let (mut connection, mut schema) = open_schema(call, KEY_PARTS).await?;
    // The others may take a quarter of the page, or all of a page without tables.
    let share = call.limits.bytes / if schema.tables.is_empty() { 1 } else { 4 };
    let others = other_schemas::comments(call, &mut connection, &schema.name, share).await?;
    let taken: usize = others.iter().map(|line| line.len() + 2).sum();
    let room = call.limits.bytes.saturating_sub(taken);
    let after = call.arguments.text("page_token");
    schema.tables.retain(|table| Some(&*table.name) > after);
    let line = |table| table_ddl(connection.dialect(), &schema.name, table);
    let mut lines: Vec<_> = schema.tables.iter().map(line).collect();
    let count = count_within(lines.iter().map(|line| line.len() + 2), room).max(1);
    if let Some(first) = lines
        .first_mut()
        .filter(|line| line.len() > call.limits.bytes)
    {
        *first = format!("{} -- cut", cut(first, call.limits.bytes));
    }
    let mut value = compact(json!({"schema": Some(&schema.name).filter(|name| !name.is_empty())}));
    let is_cut = count < lines.len();
    if is_cut {
        let token = json!(schema.tables[count - 1].name);
        let more = lines.len() - count;
        lines.truncate(count);
        lines.push(format!(
            "-- {more} more tables: describe_table with page_token {token}"
        ));
        value["next_page_token"] = token;
    }
    lines.extend(others);
    let ddl = lines.join("\n");
    value["ddl"] = ddl.as_str().into();
    let tables = count.min(schema.tables.len());
    Ok(Output::data(value).text(ddl).rows(tables, is_cut))
}

pub(super) async fn get_constraints(call: &Call) -> Result<Output, ToolError> {
    let parts = [Part::Indexes, Part::ForeignKeys, Part::Checks];
    let list = |dialect, tables: &[Table]| {
        let all = tables.iter().flat_map(|table| constraints(dialect, table));
        Output::list(call, "constraints", all.collect())
    };
    if call.arguments.text("table").is_none_or(str::is_empty) {
        let (mut connection, schema) = open_schema(call, &parts).await?;
        let output = list(connection.dialect(), &schema.tables);
        return other_schemas::add_to_list(call, &mut connection, &schema.name, output).await;
    }
    let subject = NamedTable::open(call, &parts).await?;
    Ok(list(subject.connection.dialect(), &[subject.table]))
}

/// The beginning of a comment, for a list.
fn brief(comment: Option<&str>) -> Option<&str> {
    comment.map(|text| cut(text, MAX_LISTED_COMMENT_BYTES))
}

/// The columns of `table`. A flag that begins with `is_` is left out where it is false.
fn columns(dialect: Dialect, table: &Table) -> Vec<Value> {
    let key = table.primary_key();
    let flag = |is_set: bool| is_set.then_some(true);
    let columns = (1..).zip(&table.columns).map(|(ordinal, column)| {
        compact(json!({
            "name": column.name,
            "sql_name": quoted_if_needed(dialect, &[&column.name]),
            "ordinal": ordinal,
            "type": column.column_type,
            "base_type": column.base_type,
            "domain_of": column.domain_of,
            "enum_labels": column.enum_labels,
            "nullable": column.nullable,
            "default": column.default,
            "extra": column.extra,
            "comment": column.comment,
            "charset": column.charset,
            "collation": column.collation,
            "is_pk": flag(key.contains(&column.name.as_str())),
            "is_unique": flag(table.is_unique(&column.name)),
            "is_indexed": flag(table.is_indexed(&column.name)),
            "is_time": flag(column.is_time()),
            "is_id_like": flag(column.is_id_like()),
        }))
    });
    columns.collect()
}

fn index(index: &Index) -> Value {
    let columns = index.columns.iter().map(|column| {
        let order = column.descending.then_some("desc");
        compact(json!({"name": column.name, "prefix": column.prefix, "order": order}))
    });
    compact(json!({
        "name": index.name,
        "unique": index.unique,
        "type": index.method,
        "columns": columns.collect::<Value>(),
        "partial": index.predicate,
    }))
}

fn constraints(dialect: Dialect, table: &Table) -> Vec<Value> {
    let entry = |name: &str, kind: &str, columns: Value, definition: Option<String>| {
        compact(json!({
            "table": table.name,
            "name": name,
            "type": kind,
            "columns": columns,
            "definition": definition,
        }))
    };
    let unique = table.indexes.iter().filter(|one| one.unique).map(|one| {
        let kind = if one.primary { "PRIMARY KEY" } else { "UNIQUE" };
        let predicate = one.predicate.as_ref().map(|text| format!("WHERE {text}"));
        entry(&one.name, kind, one.column_names().into(), predicate)
    });
    let foreign = table.foreign_keys.iter().map(|key| {
        let parent = sql_names(dialect, &[&key.parent_schema, &key.parent_table], ".");
        let columns = sql_names(dialect, &key.parent_columns, ", ");
        let mut text = format!("REFERENCES {parent}({columns})");
        for (event, action) in [("UPDATE", &key.on_update), ("DELETE", &key.on_delete)] {
            if let Some(action) = action.as_ref().filter(|action| *action != "NO ACTION") {
                text += &format!(" ON {event} {action}");
            }
        }
        entry(&key.name, "FOREIGN KEY", json!(key.columns), Some(text))
    });
    let checks = table.checks.iter();
    let checks =
        checks.map(|one| entry(&one.name, "CHECK", Value::Null, Some(one.condition.clone())));
    unique.chain(foreign).chain(checks).collect()
}
