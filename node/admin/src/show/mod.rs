//! Answers `SHOW` commands.

mod tables;

use std::collections::BTreeMap;

use quorumsql_sql::engine::EngineError;
use quorumsql_sql::{Face, Rows};
use quorumsql_store::tables::is_secret_variable;
use quorumsql_wire::sql::quote;
use rusqlite::Connection;
use rusqlite::types::Value;

use self::tables::{create_table, databases, fields, table_status, tables};
use super::context::Context;
use super::parse::{ShowCommand, ShowFilter};
use super::read::{Audience, Query, execute};
use super::tables::collations;
use super::variables::{
    Layered, client_variable, client_variable_names, effective, is_read_only, staged,
    value_or_default,
};

/// The columns of SHOW VARIABLES and SHOW STATUS. As in ProxySQL, a condition may call the value `variable_value`.
const NAME_AND_VALUE: [&str; 2] = ["Variable_name", "Value"];

/// Answers `command` with the rights and identity in `template`. The session itself answers SHOW WARNINGS.
pub(crate) fn show(
    context: &Context,
    connection: &mut Connection,
    command: &ShowCommand,
    template: &Query,
) -> Result<Rows, EngineError> {
    let audience = template.audience;
    let stored = context.consensus.schema();
    match command {
        ShowCommand::Tables { schema, filter } => {
            tables(stored, schema, audience).filtered(context, connection, template, filter)
        }
        ShowCommand::CreateTable { schema, table } => {
            create_table(connection, stored, schema.as_deref(), table, audience)
        }
        ShowCommand::Processes(sql) => run(context, connection, template, (*sql).into()),
        ShowCommand::Metrics => Ok(Rows::text(
            &["Data"],
            vec![vec![Value::Text(context.facts.metrics())]],
        )),
        ShowCommand::Databases => Ok(databases(audience)),
        ShowCommand::Variables { prefix, filter } => {
            variables(context, connection, prefix, filter, template)
        }
        ShowCommand::Status { table, filter } => {
            let source = format!(
                "SELECT Variable_Name, Variable_Value FROM stats.{table} ORDER BY Variable_Name"
            );
            Listing {
                columns: &NAME_AND_VALUE,
                source,
                params: Vec::new(),
            }
            .filtered(context, connection, template, filter)
        }
        ShowCommand::Charset => Ok(charsets()),
        ShowCommand::Collation => Ok(Rows::text(
            &["Id", "Collation", "Charset", "Default"],
            collations(),
        )),
        ShowCommand::Fields(table) => fields(context, connection, template, table),
        ShowCommand::TableStatus(filter) => {
            table_status(stored, audience).filtered(context, connection, template, filter)
        }
        ShowCommand::Nothing
        | ShowCommand::Errors
        | ShowCommand::Warnings
        | ShowCommand::Rows { .. } => Ok(Rows::text(&["Level", "Code", "Message"], Vec::new())),
        ShowCommand::WarningCount => Ok(Rows::text(
            &["@@session.warning_count"],
            vec![texts(&["0"])],
        )),
        ShowCommand::Parameter(name) => parameter(context, connection, name, template.face),
    }
}

fn run(
    context: &Context,
    connection: &mut Connection,
    template: &Query,
    sql: String,
) -> Result<Rows, EngineError> {
    execute(
        context,
        connection,
        &Query {
            sql,
            params: Vec::new(),
            ..template.clone()
        },
    )
    .map(|shown| shown.rows)
}

fn texts(values: &[&str]) -> Vec<Value> {
    values
        .iter()
        .map(|value| Value::Text((*value).into()))
        .collect()
}

/// The rows that the LIKE or WHERE of a SHOW filters. LIKE applies to the first column.
struct Listing<'a> {
    columns: &'a [&'a str],
    /// A SELECT that returns the rows.
    source: String,
    params: Vec<Value>,
}

impl<'a> Listing<'a> {
    fn of(columns: &'a [&'a str], rows: Vec<Vec<Value>>) -> Self {
        let marks = format!("({})", vec!["?"; columns.len()].join(", "));
        let source = match rows.len() {
            0 => format!("SELECT {} WHERE 0", vec!["NULL"; columns.len()].join(", ")),
            count => format!("VALUES {}", vec![marks; count].join(", ")),
        };
        Self {
            columns,
            source,
            params: rows.into_iter().flatten().collect(),
        }
    }

    /// Applies `filter`. The condition is the client's SQL, and so runs with that client's rights and limits.
    fn filtered(
        self,
        context: &Context,
        connection: &mut Connection,
        template: &Query,
        filter: &ShowFilter,
    ) -> Result<Rows, EngineError> {
        let Self {
            columns,
            source,
            params,
        } = self;
        let condition = match filter {
            ShowFilter::None => String::new(),
            ShowFilter::Like(pattern) => format!(
                "WHERE {} LIKE {} ESCAPE '\\'",
                quote::pgsql_identifier(columns[0]),
                quote::string(pattern)
            ),
            ShowFilter::Where(condition) => format!("WHERE {condition}"),
        };
        let list = columns
            .iter()
            .map(|name| quote::pgsql_identifier(name))
            .collect::<Vec<_>>()
            .join(", ");
        let alias = if columns == NAME_AND_VALUE {
            ", Value AS variable_value"
        } else {
            ""
        };
        let sql = format!(
            "WITH shown ({list}) AS ({source}) SELECT {list} FROM (SELECT *{alias} FROM shown) {condition}"
        );
        execute(
            context,
            connection,
            &Query {
                sql,
                params,
                ..template.clone()
            },
        )
        .map(|shown| shown.rows)
    }
}

fn variables(
    context: &Context,
    connection: &mut Connection,
    prefix: &str,
    filter: &ShowFilter,
    query: &Query,
) -> Result<Rows, EngineError> {
    let audience = query.audience;
    let all = query
        .secrets
        .of_variables(effective(context, connection, Layered::Memory)?);
    let mut rows: Vec<Vec<Value>> = Vec::new();
    if audience == Audience::Admin {
        rows.extend(
            all.iter()
                .filter(|(name, _)| name.starts_with(prefix))
                .map(|(name, value)| texts(&[name, value])),
        );
    }
    rows.extend(asked_by_clients(context, &all, filter));
    let mut shown =
        Listing::of(&NAME_AND_VALUE, rows).filtered(context, connection, query, filter)?;
    if audience == Audience::Admin {
        shown.notices = not_in_force(&shown, &staged(connection)?);
    }
    Ok(shown)
}

/// Warns of each shown variable that SET has staged and LOAD has not yet put in force.
fn not_in_force(shown: &Rows, staged: &BTreeMap<String, String>) -> Vec<String> {
    let name = |row: &Vec<Value>| {
        row.first().and_then(|name| {
            if let Value::Text(name) = name {
                Some(name.clone())
            } else {
                None
            }
        })
    };
    let marked = shown
        .rows
        .iter()
        .filter_map(name)
        .filter_map(|name| staged.get(&name).map(|value| (name, value)));
    marked
        .map(|(name, value)| {
            let module = name
                .split('-')
                .next()
                .unwrap_or_default()
                .to_ascii_uppercase();
            let value = if is_secret_variable(&name) {
                "***"
            } else {
                value
            };
            format!(
                "{name} is staged: '{value}' is in force until LOAD {module} VARIABLES TO RUNTIME"
            )
        })
        .collect()
}

/// Variables of a MySQL server, listed only if the condition names them.
fn asked_by_clients(
    context: &Context,
    values: &BTreeMap<String, String>,
    filter: &ShowFilter,
) -> Vec<Vec<Value>> {
    let text = match filter {
        ShowFilter::None => return Vec::new(),
        ShowFilter::Like(text) | ShowFilter::Where(text) => {
            text.to_ascii_lowercase().replace("\\_", "_")
        }
    };
    let named = |name: &str| match filter {
        ShowFilter::Like(_) => text == name,
        _ => text
            .split(|c: char| !c.is_alphanumeric() && c != '_')
            .any(|word| word == name),
    };
    let value = |name: &str| match name {
        "read_only" => Some(if is_read_only(values) { "ON" } else { "OFF" }.to_owned()),
        other => client_variable(context, values, other),
    };
    client_variable_names()
        .filter(|name| named(name))
        .filter_map(|name| value(name).map(|value| texts(&[name, &value])))
        .collect()
}

/// Answers `SHOW name` for the PostgreSQL parameters that drivers ask for.
fn parameter(
    context: &Context,
    connection: &Connection,
    name: &str,
    face: Face,
) -> Result<Rows, EngineError> {
    let fixed = match name {
        "transaction_isolation" | "default_transaction_isolation" => {
            Some("read committed".to_owned())
        }
        "standard_conforming_strings" | "is_superuser" | "integer_datetimes" => {
            Some("on".to_owned())
        }
        "client_encoding" | "server_encoding" => Some("UTF8".to_owned()),
        "timezone" => Some("UTC".to_owned()),
        "datestyle" => Some("ISO, MDY".to_owned()),
        "search_path" => Some("main".to_owned()),
        "server_version" => Some(
            value_or_default(
                &effective(context, connection, Layered::Runtime)?,
                "pgsql-server_version",
            )
            .to_owned(),
        ),
        _ => None,
    };
    match fixed.filter(|_| face == Face::Pgsql) {
        Some(value) => Ok(Rows::text(&[name], vec![texts(&[&value])])),
        None => Err(EngineError::Sql("near \"SHOW\": syntax error".into())),
    }
}

fn charsets() -> Rows {
    let defaults = collations()
        .into_iter()
        .filter(|row| row[3] == Value::Text("Yes".into()));
    Rows::text(
        &["Charset", "Default collation"],
        defaults
            .map(|row| vec![row[2].clone(), row[1].clone()])
            .collect(),
    )
}
