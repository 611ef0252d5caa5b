//! `SHOW` commands about schemas, tables and columns.

use quorumsql_sql::Rows;
use quorumsql_sql::engine::EngineError;
use quorumsql_store::tables::Schema;
use quorumsql_wire::sql::quote;
use rusqlite::Connection;
use rusqlite::types::Value;

use crate::context::Context;
use crate::read::{Audience, Query};
use crate::tables::{TableSchema, VirtualTable, virtual_tables};

use super::{Listing, run, texts};

/// Names of the tables of a schema, in order.
fn table_names(stored: &'static Schema, schema: &str, audience: Audience) -> Vec<String> {
    let made = |place: TableSchema| {
        virtual_tables(stored)
            .into_iter()
            .filter(move |table| table.place == place)
            .map(|table| table.name)
    };
    let mut names: Vec<String> = match (schema, audience) {
        ("main" | "stats", Audience::Stats) | ("stats", Audience::Admin) => {
            made(TableSchema::Stats).collect()
        }
        ("main" | "admin", Audience::Admin) => stored
            .tables
            .iter()
            .map(|table| table.name)
            .chain(stored.state_tables().iter().copied())
            .map(String::from)
            .chain(made(TableSchema::Temp))
            .collect(),
        ("disk", Audience::Admin) => made(TableSchema::Disk).collect(),
        ("stats_history", _) => made(TableSchema::History).collect(),
        ("monitor", _) => made(TableSchema::Monitor).collect(),
        _ => Vec::new(),
    };
    names.sort();
    names
}

pub(super) fn tables(
    stored: &'static Schema,
    schema: &str,
    audience: Audience,
) -> Listing<'static> {
    Listing::of(
        &["tables"],
        table_names(stored, schema, audience)
            .iter()
            .map(|name| texts(&[name]))
            .collect(),
    )
}

fn find_made(
    stored: &'static Schema,
    schema: Option<&str>,
    table: &str,
    audience: Audience,
) -> Option<VirtualTable> {
    let place = match schema {
        None => None,
        Some("disk") => Some(TableSchema::Disk),
        Some("stats") => Some(TableSchema::Stats),
        Some("stats_history") => Some(TableSchema::History),
        Some("monitor") => Some(TableSchema::Monitor),
        Some(_) => Some(TableSchema::Temp),
    };
    let fits = |found: &VirtualTable| {
        let by_place = place.map_or(found.place != TableSchema::Disk, |place| {
            found.place == place
        });
        found.name == table
            && by_place
            && (audience == Audience::Admin || found.place.is_for_stats())
    };
    virtual_tables(stored).into_iter().find(fits)
}

pub(super) fn create_table(
    connection: &Connection,
    stored: &'static Schema,
    schema: Option<&str>,
    table: &str,
    audience: Audience,
) -> Result<Rows, EngineError> {
    let is_main = matches!(schema, None | Some("main" | "admin")) && audience == Audience::Admin;
    let text = match stored.table(table).filter(|_| is_main) {
        Some(found) => Some(found.show_create(found.name)),
        None if is_main && stored.state_tables().contains(&table) => Some(connection.query_row(
            "SELECT sql FROM main.sqlite_schema WHERE name = ?1",
            [table],
            |row| row.get(0),
        )?),
        None => find_made(stored, schema, table, audience).map(|made| made.show_create()),
    };
    let text = text.ok_or_else(|| EngineError::Sql(format!("no such table: {table}")))?;
    Ok(Rows::text(
        &["table", "Create Table"],
        vec![texts(&[table, &text])],
    ))
}

pub(super) fn databases(audience: Audience) -> Rows {
    let names: &[(&str, &str)] = match audience {
        Audience::Admin => &[
            ("0", "main"),
            ("2", "disk"),
            ("3", "stats"),
            ("4", "monitor"),
            ("5", "stats_history"),
        ],
        Audience::Stats => &[("0", "main"), ("2", "monitor"), ("3", "stats_history")],
    };
    Rows::text(
        &["seq", "name", "file"],
        names
            .iter()
            .map(|(seq, name)| texts(&[seq, name, ""]))
            .collect(),
    )
}

pub(super) fn fields(
    context: &Context,
    connection: &mut Connection,
    template: &Query,
    table: &str,
) -> Result<Rows, EngineError> {
    let stored = context.consensus.schema();
    let is_stored = (stored.table(table).is_some() || stored.state_tables().contains(&table))
        && template.audience == Audience::Admin;
    if !is_stored && find_made(stored, None, table, template.audience).is_none() {
        return Err(EngineError::Sql("Table does not exist".into()));
    }
    let sql = format!(
        "SELECT name, 'varchar(255)', iif(\"notnull\", 'NO', 'YES'), iif(pk, 'PRI', ''), dflt_value, '' FROM pragma_table_info({})",
        quote::string(table)
    );
    let found = run(context, connection, template, sql)?;
    Ok(Rows::text(
        &["Field", "Type", "Null", "Key", "Default", "Extra"],
        found.rows,
    ))
}

const STATUS_COLUMNS: [&str; 18] = [
    "Name",
    "Engine",
    "Version",
    "Row_format",
    "Rows",
    "Avg_row_length",
    "Data_length",
    "Max_data_length",
    "Index_length",
    "Data_free",
    "Auto_increment",
    "Create_time",
    "Update_time",
    "Check_time",
    "Collation",
    "Checksum",
    "Create_options",
    "Comment",
];

pub(super) fn table_status(stored: &'static Schema, audience: Audience) -> Listing<'static> {
    let row = |name: &String| {
        let mut row = texts(&[name, "SQLite", "10", "Dynamic"]);
        row.push(Value::Null);
        row.extend(texts(&["0", "0", "0", "0", "0"]));
        row.extend([Value::Null, Value::Null, Value::Null, Value::Null]);
        row.push(Value::Text("utf8_bin".into()));
        row.push(Value::Null);
        row.extend(texts(&["", ""]));
        row
    };
    Listing::of(
        &STATUS_COLUMNS,
        table_names(stored, "main", audience)
            .iter()
            .map(row)
            .collect(),
    )
}
