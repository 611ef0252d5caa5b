//! Tools that read the configuration, or try a change on a private copy. Only an admin can apply a
//! change.

use quorumsql_ai_tool::{Kind, Parameter, ToolError};
use quorumsql_proto::ai;
use quorumsql_wire::sql::quote;

use super::select::{LIMIT, Select, Table, read};
use crate::call::Call;
use crate::output::{OFFSET, Output};
use crate::scope::Scope;
use crate::tool::Tool;

const MODULE: Parameter = Parameter::optional("module", Kind::NAME).about("such as mysql_servers");

pub(crate) const TOOLS: &[Tool] = &[
    Tool::reader(
        Scope::ConfigRead,
        "get_config",
        "The values in force of the proxy's variables. Secrets are masked.",
        &[Parameter::required("name", Kind::NAME).about("a name or a glob, such as mysql-monitor_*"), LIMIT, OFFSET],
        |call| Box::pin(variables(call)),
    ),
    Tool::reader(
        Scope::ConfigRead,
        "list_variables",
        "Pages through all variables of the proxy, with the values in force.",
        &[Parameter::optional("filter", Kind::NAME).about("a part of the name"), LIMIT, OFFSET],
        |call| Box::pin(variables(call)),
    ),
    Tool::reader(
        Scope::ConfigRead,
        "get_status",
        "Each module of the configuration: its revision, its rows that are not loaded or not saved, and who edited it last.",
        &[],
        |call| Box::pin(async { Ok(read(call, "SHOW CONFIG").await?.output(call, "modules")) }),
    ),
    Tool::reader(
        Scope::ConfigRead,
        "config.get_table",
        "The rows in force of a configuration table, such as mysql_servers or pgsql_query_rules, without NULL columns. Secrets are masked. Without a table, the tables' names.",
        &[Parameter::optional("table", Kind::NAME), LIMIT, OFFSET],
        |call| Box::pin(table(call)),
    ),
    Tool::reader(
        Scope::ConfigRead,
        "config.diff",
        "How the edited configuration (MEMORY) differs from the one in force, from the saved one, or from an earlier revision.",
        &[
            MODULE,
            Parameter::optional("against", Kind::Either(&Kind::ID, &Kind::NAME))
                .about("runtime (default), disk, or the number of a revision"),
        ],
        |call| Box::pin(diff(call)),
    ),
    Tool::reader(
        Scope::ConfigRead,
        "config.history",
        "Who changed the configuration and when, newest first. With a revision, what that one changed.",
        &[MODULE, Parameter::optional("revision", Kind::ID), LIMIT.about("default 20")],
        |call| Box::pin(history(call)),
    ),
    Tool::reader(
        Scope::ConfigPropose,
        "config.propose",
        "Tries a change of the proxy's configuration on a private copy, and returns the diff and the SQL for an admin to run. Changes nothing.",
        &[Parameter::required("statements", Kind::Text(65_536))
            .about("INSERT, UPDATE or DELETE of configuration tables, or SET of variables, separated by semicolons; no LOAD")],
        |call| Box::pin(async { propose(call, call.arguments.required_text("statements")?.into()).await }),
    ),
    Tool::reader(
        Scope::ConfigPropose,
        "set_config",
        "Proposes a value for one variable: checks it, and returns the diff and the SQL for an admin to run. Changes nothing.",
        &[Parameter::required("name", Kind::NAME), Parameter::required("value", Kind::Scalar)],
        |call| Box::pin(set_variable(call)),
    ),
];

/// The argument `name`, checked to be a plain word so that it can be pasted into a statement.
/// `signs` are allowed beside letters and digits.
fn word<'a>(call: &'a Call, name: &str, signs: &str) -> Result<Option<&'a str>, ToolError> {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || signs.contains(character);
    match call.arguments.text(name) {
        Some(text)
            if !text.starts_with(char::is_alphabetic)
                || text.contains("--")
                || !text.chars().all(is_plain) =>
        {
            Err(ToolError::argument(
                name,
                format!("a name of letters, digits and {signs}"),
            ))
        }
        text => Ok(text),
    }
}

fn for_module(call: &Call) -> Result<String, ToolError> {
    Ok(word(call, MODULE.name, "_")?
        .map(|module| format!(" FOR {module}"))
        .unwrap_or_default())
}

async fn variables(call: &Call) -> Result<Output, ToolError> {
    let select = Select::new(
        call,
        "variable_name AS name, variable_value AS value",
        "runtime_global_variables",
    )
    .filter("name", "lower(variable_name) GLOB lower(?)")
    .filter("filter", "instr(lower(variable_name), lower(?))");
    Ok(select.read("ORDER BY 1").await?.output(call, "variables"))
}

async fn table(call: &Call) -> Result<Output, ToolError> {
    let Some(name) = word(call, "table", "_")? else {
        let mut tables = read(call, "SHOW TABLES").await?;
        tables.rows.retain_mut(|row| {
            let name = row
                .values()
                .find_map(|name| name.as_str()?.strip_prefix("runtime_"));
            let named = name.map(|name| ("name".to_owned(), name.into()));
            *row = named.into_iter().collect();
            !row.is_empty()
        });
        return Ok(tables.output(call, "tables"));
    };
    let name = format!("runtime_{}", name.trim_start_matches("runtime_"));
    let mut table = Select::new(call, "*", &name).read("ORDER BY 1, 2").await?;
    for row in &mut table.rows {
        row.retain(|_, value| !value.is_null());
    }
    Ok(table.output(call, "rows"))
}

async fn diff(call: &Call) -> Result<Output, ToolError> {
    let text = call.arguments.text("against").unwrap_or("runtime");
    let revision = call.arguments.count("against").or(text.parse().ok());
    let against = match (revision, text) {
        (Some(revision), _) => format!("REVISION {revision}"),
        (None, "runtime" | "disk") => text.into(),
        (None, _) => {
            return Err(ToolError::argument(
                "against",
                "runtime, disk or a revision",
            ));
        }
    };
    let sql = format!("SHOW CONFIG DIFF{} AGAINST {against}", for_module(call)?);
    Ok(read(call, sql).await?.output(call, "diff"))
}

async fn history(call: &Call) -> Result<Output, ToolError> {
    if let Some(revision) = call.arguments.integer("revision") {
        return Ok(read(call, format!("SHOW CONFIG REVISION {revision}"))
            .await?
            .output(call, "diff"));
    }
    let limit = call.arguments.count(LIMIT.name).unwrap_or(20);
    let sql = format!("SHOW CONFIG HISTORY{} LIMIT {limit}", for_module(call)?);
    Ok(read(call, sql).await?.output(call, "revisions"))
}

async fn set_variable(call: &Call) -> Result<Output, ToolError> {
    let name = word(call, "name", "_-")?.unwrap_or_default();
    let value = match call.arguments.text("value") {
        Some(text) => text.to_owned(),
        None => call
            .arguments
            .value("value")
            .map(ToString::to_string)
            .unwrap_or_default(),
    };
    propose(call, format!("SET {name} = {}", quote::string(&value))).await
}

async fn propose(call: &Call, sql: String) -> Result<Output, ToolError> {
    let user = call.user.name().into();
    let mut node = call.services.node.clone();
    let proposal = node
        .propose(ai::ProposeRequest { user, sql })
        .await?
        .into_inner();
    let mut diff = Table::from(proposal.diff.unwrap_or_default());
    diff.warnings.extend(proposal.warnings);
    let mut output = diff.output(call, "diff");
    output.value["applied"] = false.into();
    output.value["revision"] = proposal.revision.into();
    output.value["sql_for_admin"] = proposal.sql.into();
    Ok(output)
}
