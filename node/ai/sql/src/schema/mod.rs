//! Reads descriptions of schemas from a target, with one statement for each kind of fact.

mod ddl;
mod names;
mod queries;
mod quoting;
mod relationships;
mod types;

use std::collections::BTreeMap;

use quorumsql_ai_tool::ToolError;
use quorumsql_errors::ServerErrorKind;
use quorumsql_wire::sql::Dialect;
use serde_json::Value;

pub use self::ddl::{one_line, table_ddl};
pub use self::names::{TableName, find_names, list_names};
pub use self::queries::Part;
use self::queries::Query;
pub use self::quoting::{quoted_if_needed, sql_name, sql_names};
pub use self::relationships::declared_relationships;
pub use self::relationships::{Relationship, infer_relationships};
pub use self::types::{
    Check, Column, ForeignKey, Index, IndexColumn, Routine, Schema, Table, TableKind,
};
use crate::connection::{Connection, Family, Texts};
use crate::dialect::{is_dictionary, is_schema_allowed};

/// All parts of a table's description.
pub const TABLE_PARTS: &[Part] = &[
    Part::Columns,
    Part::Indexes,
    Part::ForeignKeys,
    Part::Checks,
    Part::Definitions,
];

/// The schemas that the target allows, sorted by name and without their contents.
///
/// # Errors
/// The connection's error.
pub async fn list_schemas(connection: &mut Connection) -> Result<Vec<Schema>, ToolError> {
    let sql = queries::schemas(connection.family());
    let rows = connection.texts(sql, &[]).await?;
    let target = connection.target();
    let mut schemas: Vec<_> = rows
        .iter()
        .map(|row| Schema {
            name: row.text(0),
            charset: row.optional(1),
            collation: row.optional(2),
            comment: row.optional(3),
            ..Schema::default()
        })
        .filter(|one| is_schema_allowed(target, &one.name) && !is_dictionary(target, &one.name))
        .collect();
    schemas.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(schemas)
}

/// Reads all that the account can see of the schemas whose names `wanted` accepts.
///
/// # Errors
/// The connection's error, or `LIMIT_EXCEEDED` beyond about 90,000 columns.
pub async fn read_schemas(
    connection: &mut Connection,
    wanted: impl Fn(&str) -> bool,
) -> Result<Vec<Schema>, ToolError> {
    let mut schemas = list_schemas(connection).await?;
    schemas.retain(|schema| wanted(&schema.name));
    let parts = [TABLE_PARTS, &[Part::Dependencies, Part::Routines]].concat();
    if !schemas.is_empty() {
        fill(connection, &mut schemas, None, &parts).await?;
    }
    Ok(schemas)
}

/// The tables of `schema`, or only `table`, with `parts`.
pub async fn read_tables(
    connection: &mut Connection,
    schema: &str,
    table: Option<&str>,
    parts: &[Part],
) -> Result<Schema, ToolError> {
    let mut schemas = [Schema {
        name: schema.into(),
        ..Schema::default()
    }];
    fill(connection, &mut schemas, table, parts).await?;
    let [schema] = schemas;
    Ok(schema)
}

/// The foreign keys whose parent is `table`, or any table of `schema`.
pub async fn read_referrers(
    connection: &mut Connection,
    schema: &str,
    table: Option<&str>,
) -> Result<Vec<Relationship>, ToolError> {
    let query = queries::referrers(connection.family());
    let mut children: BTreeMap<_, Table> = BTreeMap::new();
    for row in run(connection, query, &[schema.into()], table).await? {
        let is_parent = row.text(4) == schema && table.is_none_or(|name| row.text(5) == name);
        if is_parent && is_schema_allowed(connection.target(), &row.text(0)) {
            let child = children.entry((row.text(0), row.text(1))).or_default();
            child.name = row.text(1);
            add_key_column(child, &row);
        }
    }
    let keys = children.iter();
    let keys = keys.flat_map(|((schema, _), child)| declared_relationships(schema, child));
    Ok(keys.collect())
}

async fn fill(
    connection: &mut Connection,
    schemas: &mut [Schema],
    only: Option<&str>,
    parts: &[Part],
) -> Result<(), ToolError> {
    let family = connection.family();
    let names: Vec<Value> = schemas.iter().map(|one| one.name.as_str().into()).collect();
    let mut tables = BTreeMap::new();
    for row in run(
        connection,
        queries::query(family, Part::Tables),
        &names,
        only,
    )
    .await?
    {
        tables.insert((row.text(0), row.text(1)), table(&row));
    }
    for part in parts {
        if tables.is_empty() && *part != Part::Routines {
            continue;
        }
        for row in run(connection, queries::query(family, *part), &names, only).await? {
            let key = (row.text(0), row.text(1));
            if *part == Part::Routines {
                let schema = schemas.iter_mut().find(|schema| schema.name == key.0);
                schema
                    .into_iter()
                    .for_each(|one| one.routines.push(routine(&row)));
            } else if let Some(table) = tables.get_mut(&key) {
                add(table, *part, &row, family);
            }
        }
    }
    // A server may have compared the names without regard to case.
    for ((name, _), table) in tables {
        if let Some(schema) = schemas.iter_mut().find(|schema| schema.name == name) {
            schema.tables.push(table);
        }
    }
    Ok(())
}

/// Runs `query` for `schemas`, and for one table or all. Names travel as parameters.
async fn run(
    connection: &mut Connection,
    query: Option<Query>,
    schemas: &[Value],
    table: Option<&str>,
) -> Result<Vec<Texts>, ToolError> {
    let Some(query) = query else {
        return Ok(Vec::new());
    };
    let mark = |number| placeholder(connection.dialect(), number);
    let marks: Vec<_> = (1..=schemas.len()).map(mark).collect();
    let mut filter = match &marks[..] {
        // Only this form keeps MariaDB from opening the tables of all schemas.
        [one] => format!("{} = {one}", query.schema),
        _ => format!("{} IN ({})", query.schema, marks.join(", ")),
    };
    let mut parameters = schemas.to_vec();
    if let Some(table) = table {
        parameters.push(table.into());
        filter += &format!(" AND {} = {}", query.table, mark(parameters.len()));
    }
    if table.is_none() || query.is_by_parent {
        filter += query.listed;
    }
    let sql = query.text.replace("{filter}", &filter);
    match connection.texts(&sql, &parameters).await {
        Err(error) if error.server_kind() == Some(ServerErrorKind::UnknownSystemTable) => {
            Ok(Vec::new())
        }
        rows => rows,
    }
}

/// The mark for a statement's parameter, counted from 1.
fn placeholder(dialect: Dialect, number: usize) -> String {
    match dialect {
        Dialect::Mysql => "?".to_owned(),
        Dialect::Pgsql => format!("${number}"),
    }
}

fn table(row: &Texts) -> Table {
    let kind = match row.text(2).as_str() {
        "v" => TableKind::View,
        "m" => TableKind::MaterializedView,
        "f" => TableKind::Foreign,
        "p" => TableKind::Partitioned,
        _ => TableKind::Table,
    };
    let size = |at| row.number(at).filter(|_| kind != TableKind::View);
    Table {
        name: row.text(1),
        kind,
        engine: row.optional(3),
        rows_est: size(4),
        data_bytes: size(5),
        index_bytes: size(6),
        created: row.optional(7),
        updated: row.optional(8),
        comment: row.optional(9),
        has_row_security: row.flag(10),
        ..Table::default()
    }
}

fn routine(row: &Texts) -> Routine {
    Routine {
        name: row.text(1),
        kind: row.text(2),
        signature: row.text(3),
        comment: row.optional(4),
        definition: row.optional(5),
    }
}

fn add(table: &mut Table, part: Part, row: &Texts, family: Family) {
    match part {
        Part::Columns => table.columns.push(column(row, family)),
        Part::Indexes => add_index_column(table, row),
        Part::ForeignKeys => add_key_column(table, row),
        Part::Checks => table.checks.push(Check {
            name: row.text(2),
            condition: row.text(3),
        }),
        Part::Definitions => table.definition = row.optional(2),
        Part::Dependencies => table.depends_on.push((row.text(2), row.text(3))),
        Part::Tables | Part::Routines => {}
    }
}

fn column(row: &Texts, family: Family) -> Column {
    // MariaDB prints a default as an expression, and a missing default as `NULL`.
    let is_absent = |default: &String| family == Family::Mariadb && default == "NULL";
    Column {
        name: row.text(2),
        column_type: row.text(3),
        base_type: row.text(4).to_lowercase(),
        domain_of: row.optional(12),
        nullable: row.flag(5),
        default: row.nullable(6).filter(|default| !is_absent(default)),
        extra: row.optional(7),
        charset: row.optional(8),
        collation: row.optional(9),
        comment: row.optional(10),
        enum_labels: serde_json::from_str(&row.text(11)).unwrap_or_default(),
    }
}

fn add_index_column(table: &mut Table, row: &Texts) {
    let name = row.text(2);
    let index = table.indexes.pop_if(|last| last.name == name);
    let index = index.unwrap_or_else(|| Index {
        name,
        unique: row.flag(3),
        primary: row.flag(4),
        method: row.text(5).to_lowercase(),
        predicate: row.optional(7),
        ..Index::default()
    });
    let mut columns = index.columns;
    columns.push(IndexColumn {
        name: row.optional(8).unwrap_or_else(|| "(expression)".into()),
        prefix: row.number(9),
        descending: row.flag(10),
    });
    table.indexes.push(Index {
        cardinality: row.number(6),
        columns,
        ..index
    });
}

fn add_key_column(table: &mut Table, row: &Texts) {
    let name = row.text(2);
    let key = table.foreign_keys.pop_if(|last| last.name == name);
    let mut key = key.unwrap_or_else(|| ForeignKey {
        name,
        parent_schema: row.text(4),
        parent_table: row.text(5),
        on_update: row.optional(7).map(action),
        on_delete: row.optional(8).map(action),
        ..ForeignKey::default()
    });
    key.columns.push(row.text(3));
    key.parent_columns.push(row.text(6));
    table.foreign_keys.push(key);
}

/// PostgreSQL has a letter for each action of a foreign key.
fn action(text: String) -> String {
    match text.as_str() {
        "a" => "NO ACTION".into(),
        "r" => "RESTRICT".into(),
        "c" => "CASCADE".into(),
        "n" => "SET NULL".into(),
        "d" => "SET DEFAULT".into(),
        _ => text,
    }
}
