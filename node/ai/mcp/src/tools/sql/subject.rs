//! Finds the schema or table that a call names. A caller's names are looked up in the server's own
//! lists, and only names from those lists go into a statement, quoted.

use std::sync::LazyLock;

use quorumsql_ai_sql::connection::Connection;
use quorumsql_ai_sql::dialect::{is_schema_allowed, quote};
use quorumsql_ai_sql::read_only::schema_forbidden;
use quorumsql_ai_sql::schema::{Column, Part, Schema, Table, list_schemas, read_tables};
use quorumsql_ai_tool::{ErrorCode, ToolError};
use regex::Regex;

use super::named_schema;
use crate::call::Call;

/// Most names that an error proposes.
const MAX_SIMILAR: usize = 10;

/// MySQL's errors for a database that does not exist, or that the account may not use.
const UNKNOWN_DATABASE: [u64; 2] = [1044, 1049];

/// The errors after which a name is tried again as `schema.table`: the table is not in the default
/// schema, there is no default, or the target forbids that schema.
const NO_SUCH_TABLE: [ErrorCode; 3] = [
    ErrorCode::NotFound,
    ErrorCode::InvalidArgument,
    ErrorCode::Forbidden,
];

/// A table that a call has named, with the connection on which it was found.
pub(super) struct NamedTable {
    pub(super) connection: Connection,
    pub(super) schema: String,
    pub(super) table: Table,
}

/// Reads the tables of the call's schema, with `parts`.
pub(super) async fn open_schema(
    call: &Call,
    parts: &[Part],
) -> Result<(Connection, Schema), ToolError> {
    let (mut connection, name) = connect_to_schema(call, named_schema(call)).await?;
    let schema = read_tables(&mut connection, &name, None, parts).await?;
    if schema.tables.is_empty() {
        check_schema(&mut connection, &name).await?;
    }
    Ok((connection, schema))
}

impl NamedTable {
    /// Reads the call's table, with `parts`. A table that is named `a.b` takes precedence over the
    /// table `b` in the schema `a`.
    pub(super) async fn open(call: &Call, parts: &[Part]) -> Result<Self, ToolError> {
        let (named, wanted) = (named_schema(call), call.arguments.required_text("table")?);
        match (
            Self::find(call, named, wanted, parts).await,
            parse_name(wanted),
        ) {
            (Err(error), Some((schema, table))) if NO_SUCH_TABLE.contains(&error.code) => {
                let schema = schema.as_deref().or(named);
                call.check_other_spelling(schema, &table)?;
                Self::find(call, schema, &table, parts).await
            }
            (found, _) => found,
        }
    }

    /// Looks in the schema `named`, or else along the session's path.
    async fn find(
        call: &Call,
        named: Option<&str>,
        wanted: &str,
        parts: &[Part],
    ) -> Result<Self, ToolError> {
        let (mut connection, first) = connect_to_schema(call, named).await?;
        let mut found = read_tables(&mut connection, &first, Some(wanted), parts).await?;
        let further = connection.path().iter().skip(1).filter(|_| named.is_none());
        let mut further = Vec::from_iter(further.cloned()).into_iter();
        while let Some(schema) = further.next().filter(|_| found.tables.is_empty()) {
            found = read_tables(&mut connection, &schema, Some(wanted), parts).await?;
        }
        if found.tables.is_empty() {
            check_schema(&mut connection, &first).await?;
            let all = read_tables(&mut connection, &first, None, &[]).await?;
            let table = find("table", wanted, &all.tables, |table| &table.name)?;
            found = read_tables(&mut connection, &first, Some(&table.name), parts).await?;
        } else if found.name != first {
            call.check_other_spelling(Some(&found.name), wanted)?;
        }
        let table = find("table", wanted, &found.tables, |table| &table.name)?.clone();
        Ok(Self {
            connection,
            schema: found.name,
            table,
        })
    }

    pub(super) fn column(&self, name: &str) -> Result<&Column, ToolError> {
        find("column", name, &self.table.columns, |column| &column.name)
    }

    /// The column's quoted name.
    pub(super) fn quoted(&self, column: &Column) -> String {
        quote(self.connection.dialect(), &column.name)
    }

    /// The table's quoted name, with its schema.
    pub(super) fn quoted_table(&self) -> String {
        let [schema, table] = [&self.schema, &self.table.name];
        let dialect = self.connection.dialect();
        format!("{}.{}", quote(dialect, schema), quote(dialect, table))
    }
}

/// The table of `schema` that is called `wanted`, with or without that schema's name.
pub(super) fn find_table<'a>(schema: &'a Schema, wanted: &str) -> Result<&'a Table, ToolError> {
    let by_name = |name: &str| find("table", name, &schema.tables, |table| &table.name);
    by_name(wanted).or_else(|error| match parse_name(wanted) {
        Some((of, table)) if of.as_ref().is_none_or(|of| *of == schema.name) => by_name(&table),
        _ => Err(error),
    })
}

/// The schema and the table of a name that is qualified or quoted, as in a statement.
fn parse_name(text: &str) -> Option<(Option<String>, String)> {
    static NAME: LazyLock<Regex> = LazyLock::new(|| {
        let part = r#"((?:"[^"]*")+|(?:`[^`]*`)+|[^."`]+)"#;
        Regex::new(&format!(r"^(?:{part}\.)?{part}$")).expect("a constant pattern")
    });
    let unquoted = |part: &str| match part.get(..1) {
        Some(quote @ ("\"" | "`")) => part[1..part.len() - 1].replace(&quote.repeat(2), quote),
        _ => part.to_owned(),
    };
    let parts = NAME.captures(text)?;
    let (schema, table) = (
        parts.get(1).map(|it| unquoted(it.as_str())),
        unquoted(&parts[2]),
    );
    (table != text).then_some((schema, table))
}

/// The item named `wanted`, or else the only item whose name differs from `wanted` in case alone.
fn find<'a, T>(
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

async fn connect_to_schema(
    call: &Call,
    named: Option<&str>,
) -> Result<(Connection, String), ToolError> {
    let opened = Connection::open(call.target()?, named, call.limits.time).await;
    let connection = opened.map_err(|error| match (named, error.errno()) {
        (Some(name), Some(errno)) if UNKNOWN_DATABASE.contains(&errno) => {
            not_found("schema", name, std::iter::empty())
        }
        _ => error,
    })?;
    let name = named.or(connection.current_schema()).map(str::to_owned);
    let name = name.ok_or_else(|| ToolError::argument("schema", "given: there is no default"))?;
    if !is_schema_allowed(connection.target(), &name) {
        return Err(schema_forbidden(&name));
    }
    Ok((connection, name))
}

/// Fails with `NOT_FOUND` if the schema does not exist, to tell that apart from a schema without
/// the wanted tables.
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
