//! Finds the table that a caller means, in any schema that the call may use. An error says that a
//! table does not exist only if no such schema has it.

use std::sync::LazyLock;

use quorumsql_ai_sql::connection::Connection;
use quorumsql_ai_sql::dialect::is_schema_allowed;
use quorumsql_ai_sql::read_only::schema_forbidden;
use quorumsql_ai_sql::schema::{TableName, find_names, list_names, list_schemas, sql_names};
use quorumsql_ai_tool::{ErrorCode, Marker, ToolError};
use quorumsql_wire::sql::Dialect;
use regex::Regex;

use crate::call::Call;

/// Most names that an error proposes.
const MAX_PROPOSED: usize = 10;

/// Most names of a schema among which similar ones are sought.
const MAX_COMPARED: usize = 10_000;

/// The table that `wanted` means. A table that is named `a.b` takes precedence over the table `b`
/// in the schema `a`. A name without a schema is looked up in the schema `named`, or else along the
/// session's path and then in all other schemas.
pub(super) async fn locate(
    call: &Call,
    connection: &mut Connection,
    named: Option<&str>,
    wanted: &str,
) -> Result<TableName, ToolError> {
    let dialect = connection.dialect();
    let mut path = match named {
        Some(schema) => vec![schema.to_owned()],
        None => connection.path().to_vec(),
    };
    path.retain(|schema| is_schema_allowed(connection.target(), schema));
    let own = path.first().cloned();
    let mut found = along(connection, &path, wanted).await?;
    let mut given_schema = named.map(str::to_owned);
    let mut table = wanted.to_owned();
    if found.is_empty()
        && let Some((qualifier, plain)) = parse_in_database(connection, wanted)
    {
        if let Some(schema) = qualifier {
            if !is_schema_allowed(connection.target(), &schema) {
                return Err(schema_forbidden(&schema));
            }
            (path, given_schema) = (vec![schema.clone()], Some(schema));
        }
        table = plain;
        call.check_other_spelling(given_schema.as_deref(), &table)?;
        found = along(connection, &path, &table).await?;
    }
    if found.is_empty() {
        found = find_names(connection, None, &table).await?;
        found.retain(|name| call.rules_admit(&name.schema));
        if found.is_empty() {
            return Err(missing(connection, path.first(), &table).await?);
        }
    }
    let name = choose(dialect, found, given_schema.as_deref(), &table)?;
    if given_schema.or(own).as_ref() != Some(&name.schema) {
        let candidates = written(dialect, std::slice::from_ref(&name));
        call.check_other_spelling(Some(&name.schema), &name.table)
            .map_err(|error| error.mark(Marker::Candidates, candidates))?;
    }
    Ok(name)
}

/// The tables called `table` in the first schema of `path` that has it in this case of letters, or
/// else in the first that has it in any case.
async fn along(
    connection: &mut Connection,
    path: &[String],
    table: &str,
) -> Result<Vec<TableName>, ToolError> {
    let mut alike = Vec::new();
    for schema in path {
        let found = find_names(connection, Some(schema), table).await?;
        if found.iter().any(|name| name.table == table) {
            return Ok(found);
        }
        if alike.is_empty() {
            alike = found;
        }
    }
    Ok(alike)
}

/// The one name of `found` that fits `schema` and `table`. Another case of letters fits if no name
/// has the same case.
fn choose(
    dialect: Dialect,
    mut found: Vec<TableName>,
    schema: Option<&str>,
    table: &str,
) -> Result<TableName, ToolError> {
    let error = |code, problem: String, names: &[TableName]| {
        let names = written(dialect, names);
        ToolError::new(code, format!("{problem}: {}", names.join(", ")))
            .mark(Marker::Candidates, names)
    };
    if let Some(schema) = schema {
        let is_in_schema = |name: &TableName| name.schema.eq_ignore_ascii_case(schema);
        if !found.iter().any(is_in_schema) {
            let problem = format!("{table} is in another schema than {schema}");
            return Err(error(ErrorCode::NotFound, problem, &found));
        }
        found.retain(is_in_schema);
    }
    if found.iter().any(|name| name.table == table) {
        found.retain(|name| name.table == table);
    }
    match <[TableName; 1]>::try_from(found) {
        Ok([only]) => Ok(only),
        Err(several) => {
            let problem = format!("{} tables are called {table}; name one", several.len());
            Err(error(ErrorCode::InvalidArgument, problem, &several))
        }
    }
}

/// The first `names`, as a statement must write them.
fn written(dialect: Dialect, names: &[TableName]) -> Vec<String> {
    let qualified = |name: &TableName| sql_names(dialect, &[&name.schema, &name.table], ".");
    names.iter().take(MAX_PROPOSED).map(qualified).collect()
}

/// The error for a table that no schema has, with the similar names of `schema`.
async fn missing(
    connection: &mut Connection,
    schema: Option<&String>,
    table: &str,
) -> Result<ToolError, ToolError> {
    let mut names = Vec::new();
    if let Some(schema) = schema {
        names = list_names(connection, schema, MAX_COMPARED).await?;
        if names.is_empty() {
            check_schema(connection, schema).await?;
        }
    }
    Ok(not_found("table", table, names.iter().map(String::as_str)))
}

/// Like [`parse_name`], but also takes PostgreSQL's `database.schema.table`.
fn parse_in_database(connection: &Connection, text: &str) -> Option<(Option<String>, String)> {
    parse_name(text).or_else(|| {
        let database = &connection.target().default_schema;
        let rest = text.strip_prefix(database.as_str())?.strip_prefix('.')?;
        parse_name(rest).filter(|_| connection.dialect() == Dialect::Pgsql)
    })
}

/// The schema and the table of a name that is qualified or quoted, as in a statement.
pub(crate) fn parse_name(text: &str) -> Option<(Option<String>, String)> {
    static NAME: LazyLock<Regex> = LazyLock::new(|| {
        let part = r#"((?:"[^"]*")+|(?:`[^`]*`)+|[^."`]+)"#;
        Regex::new(&format!(r"^(?:{part}\.)?{part}$")).expect("a constant pattern")
    });
    let unquoted = |part: &str| match part.get(..1) {
        Some(quote @ ("\"" | "`")) => part[1..part.len() - 1].replace(&quote.repeat(2), quote),
        _ => part.to_owned(),
    };
    let parts = NAME.captures(text)?;
    let schema = parts.get(1).map(|it| unquoted(it.as_str()));
    let table = unquoted(&parts[2]);
    (table != text).then_some((schema, table))
}

/// Fails with `NOT_FOUND` if the schema does not exist, to tell that apart from a schema without
/// the wanted tables.
pub(super) async fn check_schema(connection: &mut Connection, name: &str) -> Result<(), ToolError> {
    let schemas = list_schemas(connection).await?;
    let names = || schemas.iter().map(|schema| schema.name.as_str());
    if names().any(|known| known == name) {
        return Ok(());
    }
    Err(not_found("schema", name, names()))
}

/// The error for an unknown name, with the most similar of the `known` names.
pub(super) fn not_found<'a>(
    what: &str,
    wanted: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> ToolError {
    let lower = wanted.to_lowercase();
    let mut similar = Vec::from_iter(known);
    similar.sort_by_cached_key(|name| {
        let name = name.to_lowercase();
        let same = name.chars().zip(lower.chars()).take_while(|(a, b)| a == b);
        std::cmp::Reverse((name.contains(&lower), same.count()))
    });
    similar.truncate(MAX_PROPOSED);
    let message = format!("there is no {what} {wanted} that this target can read");
    ToolError::new(ErrorCode::NotFound, message).detail("similar", similar)
}
