//! The schema or table that a call is about. Callers' names are looked up in the server's own
//! lists, and only what is found there goes into a statement, quoted.

use super::connect;
use crate::mcp::{Call, ErrorCode, ToolError};
use crate::sql::connection::Connection;
use crate::sql::dialect::{is_schema_allowed, quote};
use crate::sql::read_only::schema_forbidden;
use crate::sql::schema::{Column, Part, Schema, Table, list_schemas, read_tables};

/// Most names that an error proposes.
const MAX_SIMILAR: usize = 10;

/// MySQL's errors for a database that does not exist, or that the account may not use.
const UNKNOWN_DATABASE: [u16; 2] = [1044, 1049];

/// A table that a call has named, with the connection on which it was found.
pub(super) struct Subject {
    pub(super) connection: Connection,
    pub(super) schema: String,
    pub(super) table: Table,
}

/// Reads the tables of the call's schema, with `parts`.
pub(super) async fn open_schema(
    call: &Call,
    parts: &[Part],
) -> Result<(Connection, Schema), ToolError> {
    let (mut connection, name) = connect_to_schema(call).await?;
    let schema = read_tables(&mut connection, &name, None, parts).await?;
    if schema.tables.is_empty() {
        check_schema(&mut connection, &name).await?;
    }
    Ok((connection, schema))
}

impl Subject {
    /// Reads the call's table, with `parts`.
    pub(super) async fn open(call: &Call, parts: &[Part]) -> Result<Self, ToolError> {
        let wanted = call.arguments.required_text("table")?;
        let (mut connection, schema) = connect_to_schema(call).await?;
        let mut found = read_tables(&mut connection, &schema, Some(wanted), parts).await?;
        if found.tables.is_empty() {
            check_schema(&mut connection, &schema).await?;
            let all = read_tables(&mut connection, &schema, None, &[]).await?;
            let table = find("table", wanted, &all.tables, |table| &table.name)?;
            found = read_tables(&mut connection, &schema, Some(&table.name), parts).await?;
        }
        let table = find("table", wanted, &found.tables, |table| &table.name)?.clone();
        Ok(Self {
            connection,
            schema,
            table,
        })
    }

    pub(super) fn column(&self, name: &str) -> Result<&Column, ToolError> {
        find("column", name, &self.table.columns, |column| &column.name)
    }

    /// The column's name for a statement.
    pub(super) fn quoted(&self, column: &Column) -> String {
        quote(self.connection.dialect(), &column.name)
    }

    /// The table's name for a statement.
    pub(super) fn quoted_table(&self) -> String {
        let [schema, table] = [&self.schema, &self.table.name];
        let dialect = self.connection.dialect();
        format!("{}.{}", quote(dialect, schema), quote(dialect, table))
    }
}

/// The item called `wanted`, or the only one whose name differs from that just in case.
pub(super) fn find<'a, T>(
    what: &str,
    wanted: &str,
    items: &'a [T],
    name: impl Fn(&T) -> &String,
) -> Result<&'a T, ToolError> {
    if let Some(item) = items.iter().find(|item| name(item) == wanted) {
        return Ok(item);
    }
    let mut alike = items
        .iter()
        .filter(|item| name(item).eq_ignore_ascii_case(wanted));
    match (alike.next(), alike.next()) {
        (Some(item), None) => Ok(item),
        _ => Err(not_found(
            what,
            wanted,
            items.iter().map(|item| name(item).as_str()),
        )),
    }
}

async fn connect_to_schema(call: &Call) -> Result<(Connection, String), ToolError> {
    let named = call
        .arguments
        .text("schema")
        .filter(|name| !name.is_empty());
    let connection = connect(call).await.map_err(|error| {
        let errno = error.details.get("errno");
        match named {
            Some(name)
                if UNKNOWN_DATABASE
                    .iter()
                    .any(|code| errno == Some(&(*code).into())) =>
            {
                not_found("schema", name, std::iter::empty())
            }
            _ => error,
        }
    })?;
    let name = named.or(connection.current_schema()).map(str::to_owned);
    let name = name.ok_or_else(|| ToolError::argument("schema", "given: there is no default"))?;
    if !is_schema_allowed(connection.target(), &name) {
        return Err(schema_forbidden(&name));
    }
    Ok((connection, name))
}

/// Tells a schema that does not exist from one that has no such tables.
async fn check_schema(connection: &mut Connection, name: &str) -> Result<(), ToolError> {
    let schemas = list_schemas(connection).await?;
    let names = || schemas.iter().map(|schema| schema.name.as_str());
    if names().any(|known| known == name) {
        return Ok(());
    }
    Err(not_found("schema", name, names()))
}

fn not_found<'a>(what: &str, wanted: &str, known: impl Iterator<Item = &'a str>) -> ToolError {
    let lower = wanted.to_lowercase();
    let mut similar: Vec<_> = known.collect();
    similar.sort_by_cached_key(|name| {
        let name = name.to_lowercase();
        let same = name.chars().zip(lower.chars()).take_while(|(a, b)| a == b);
        std::cmp::Reverse((name.contains(&lower), same.count()))
    });
    similar.truncate(MAX_SIMILAR);
    let message = format!("there is no {what} {wanted} that this target can read");
    ToolError::new(ErrorCode::NotFound, message).detail("similar", similar)
}
