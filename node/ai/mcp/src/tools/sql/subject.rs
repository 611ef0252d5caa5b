//! Opens the schema or table that a call names. A caller's names are looked up in the server's own
//! lists, and only names from those lists go into a statement, quoted.

use quorumsql_ai_sql::connection::Connection;
use quorumsql_ai_sql::dialect::is_schema_allowed;
use quorumsql_ai_sql::schema::{Column, Part, Schema, Table, read_tables};
use quorumsql_ai_tool::{ErrorCode, ToolError};
use quorumsql_errors::ServerErrorKind;
use quorumsql_wire::sql::quote;

use super::lookup::{check_schema, locate, not_found, parse_name};
use super::named_schema;
use crate::call::Call;
use crate::output::Output;

/// A table that a call has named, with a connection in its schema.
pub(super) struct NamedTable {
    pub(super) connection: Connection,
    pub(super) schema: String,
    pub(super) table: Table,
}

/// Reads the tables of the call's schema, with `parts`. The schema has no name and no tables if the
/// call names none and the target allows no default.
pub(super) async fn open_schema(
    call: &Call,
    parts: &[Part],
) -> Result<(Connection, Schema), ToolError> {
    let mut connection = connect_to(call, named_schema(call)).await?;
    let Some(name) = own_schema(&connection, named_schema(call)) else {
        return Ok((connection, Schema::default()));
    };
    let schema = read_tables(&mut connection, &name, None, parts).await?;
    if schema.tables.is_empty() {
        check_schema(&mut connection, &name).await?;
    }
    Ok((connection, schema))
}

impl NamedTable {
    /// Reads the call's table, with `parts`.
    pub(super) async fn open(call: &Call, parts: &[Part]) -> Result<Self, ToolError> {
        let mut named = named_schema(call);
        let wanted = call.arguments.required_text("table")?;
        let is_qualified = matches!(parse_name(wanted), Some((Some(_), _)));
        let mut connection = match connect_to(call, named).await {
            // The schema in a table's name overrides the argument `schema`.
            Err(error)
                if is_qualified
                    && matches!(error.code, ErrorCode::NotFound | ErrorCode::Forbidden) =>
            {
                named = None;
                connect_to(call, None).await?
            }
            opened => opened?,
        };
        let own = own_schema(&connection, named);
        if let Some(schema) = own.clone()
            && let Some(table) = read_table(&mut connection, &schema, wanted, parts).await?
        {
            return Ok(Self {
                connection,
                schema,
                table,
            });
        }
        let name = locate(call, &mut connection, named, wanted).await?;
        if own.as_ref() != Some(&name.schema) {
            // The argument `where` may name other tables of the same schema.
            drop(connection);
            connection = connect_to(call, Some(&name.schema)).await?;
        }
        let table = read_table(&mut connection, &name.schema, &name.table, parts).await?;
        Ok(Self {
            table: table.ok_or_else(|| not_found("table", wanted, []))?,
            connection,
            schema: name.schema,
        })
    }

    /// The column `name`, or else the only column whose name differs from it in quotes or case.
    pub(super) fn column(&self, name: &str) -> Result<&Column, ToolError> {
        let columns = || self.table.columns.iter();
        let plain = unquoted(name);
        let exact = |name: &str| columns().find(|column| column.name == name);
        let mut alike = columns().filter(|column| column.name.eq_ignore_ascii_case(&plain));
        let only_alike = alike.next().filter(|_| alike.next().is_none());
        let found = exact(name).or_else(|| exact(&plain)).or(only_alike);
        found.ok_or_else(|| not_found("column", name, columns().map(|it| it.name.as_str())))
    }

    /// The column's quoted name.
    pub(super) fn quoted(&self, column: &Column) -> String {
        quote::identifier(self.connection.dialect(), &column.name)
    }

    /// The table's quoted name, with its schema.
    pub(super) fn quoted_table(&self) -> String {
        let [schema, table] = [&self.schema, &self.table.name];
        let dialect = self.connection.dialect();
        format!(
            "{}.{}",
            quote::identifier(dialect, schema),
            quote::identifier(dialect, table)
        )
    }

    /// Adds the table's caveat to a result about the table.
    pub(super) fn with_caveat(&self, mut output: Output) -> Output {
        if let Some(caveat) = self.table.caveat() {
            output.value["caveat"] = caveat.into();
        }
        output
    }
}

/// A column's name without the quotes that a statement would have.
pub(super) fn unquoted(name: &str) -> String {
    match parse_name(name) {
        Some((None, plain)) => plain,
        _ => name.to_owned(),
    }
}

/// The table of exactly this name, if the account can read it.
pub(super) async fn read_table(
    connection: &mut Connection,
    schema: &str,
    name: &str,
    parts: &[Part],
) -> Result<Option<Table>, ToolError> {
    let found = read_tables(connection, schema, Some(name), parts).await?;
    Ok(found.tables.into_iter().find(|table| table.name == name))
}

/// The schema `named`, or else the session's default if the target allows it.
fn own_schema(connection: &Connection, named: Option<&str>) -> Option<String> {
    let name = named.or(connection.current_schema())?;
    is_schema_allowed(connection.target(), name).then(|| name.to_owned())
}

async fn connect_to(call: &Call, schema: Option<&str>) -> Result<Connection, ToolError> {
    let opened = Connection::open(call.target()?, schema, call.limits.time).await;
    opened.map_err(|error| match (schema, error.server_kind()) {
        // On PostgreSQL, the missing database would be the target's, not the schema.
        (Some(name), Some(ServerErrorKind::UnknownDatabase | ServerErrorKind::DatabaseDenied))
            if error.errno().is_some() =>
        {
            not_found("schema", name, [])
        }
        _ => error,
    })
}
