//! The tools that read a target's schemas and rows. Their descriptions are short, because they cost
//! a model tokens in every conversation.

mod by_key;
pub(crate) mod curated;
mod describe;
mod joins;
mod lookup;
mod other_schemas;
mod profile;
mod result;
mod run;
mod sample;
mod subject;

use quorumsql_ai_sql::connection::Connection;
use quorumsql_ai_sql::read_only::MAX_STATEMENT_BYTES;
use quorumsql_ai_tool::{Kind, Parameter, ToolError};

pub(crate) use self::by_key::{KeyedTable, RowReader};
pub(crate) use self::lookup::parse_name;
use crate::call::Call;
use crate::output::OFFSET;
use crate::scope::Scope;
use crate::tool::{Handler, Resource, TargetUse, Tool};

const SCHEMA: Parameter = Parameter::optional("schema", Kind::NAME);
const TABLE: Parameter = Parameter::required("table", Kind::NAME);
const ANY_TABLE: Parameter = Parameter::optional("table", Kind::NAME);
const COLUMN: Parameter = Parameter::required("column", Kind::NAME);
const NAMES: Kind = Kind::List(&Kind::NAME, 512);
const PAGE_SIZE: Parameter = Parameter::optional("page_size", Kind::Integer(1, 500));
const PAGE_TOKEN: Parameter = Parameter::optional("page_token", Kind::NAME);
const SQL: Parameter = Parameter::required("sql", Kind::Text(MAX_STATEMENT_BYTES));
const PARAMS: Parameter = Parameter::optional("params", Kind::List(&Kind::Scalar, 256));
const WHERE: Parameter = Parameter::optional("where", Kind::Text(8192));

#[rustfmt::skip]
const TABLE_TYPES: Kind =
    Kind::Choice(&["table", "view", "materialized_view", "foreign", "partitioned"]);

const fn tool(
    name: &'static str,
    scope: Scope,
    description: &'static str,
    parameters: &'static [Parameter],
    run: Handler,
) -> Tool {
    Tool {
        target: TargetUse::Connection,
        ..Tool::reader(scope, name, description, parameters, run)
    }
}

pub(crate) const TOOLS: &[Tool] = &[
    tool(
        "list_schemas",
        Scope::QueryMeta,
        "Schemas, and the default one.",
        &[PAGE_SIZE, PAGE_TOKEN],
        |call| Box::pin(describe::list_schemas(call)),
    ),
    tool(
        "list_tables",
        Scope::QueryMeta,
        "Tables and views, with sizes.",
        &[
            SCHEMA,
            Parameter::optional("name_filter", Kind::NAME).about("like order*"),
            Parameter::optional("types", Kind::List(&TABLE_TYPES, 5)),
            PAGE_SIZE,
            PAGE_TOKEN,
        ],
        |call| Box::pin(describe::list_tables(call)),
    ),
    tool(
        "list_columns",
        Scope::QueryMeta,
        "Columns of a table.",
        &[SCHEMA, TABLE, OFFSET],
        |call| Box::pin(describe::list_columns(call)),
    ),
    tool(
        "describe_table",
        Scope::QueryMeta,
        "A table's columns, indexes and keys. Without table, the schema as DDL: start here.",
        &[SCHEMA, ANY_TABLE, PAGE_TOKEN],
        |call| Box::pin(describe::describe_table(call)),
    ),
    tool(
        "get_constraints",
        Scope::QueryMeta,
        "Keys and checks of a table or schema.",
        &[SCHEMA, ANY_TABLE, OFFSET],
        |call| Box::pin(describe::get_constraints(call)),
    ),
    tool(
        "suggest_joins",
        Scope::QueryMeta,
        "Join columns of tables.",
        &[SCHEMA, Parameter::optional("tables", NAMES), OFFSET],
        |call| Box::pin(joins::relationships(call)),
    ),
    tool(
        "find_reference_candidates",
        Scope::QueryMeta,
        "Tables that a column may refer to.",
        &[SCHEMA, ANY_TABLE, COLUMN],
        |call| Box::pin(joins::relationships(call)),
    ),
    tool(
        "run_sql_readonly",
        Scope::QuerySql,
        "Runs one SELECT or SHOW. params fill ? (MySQL) or $1 (PostgreSQL).",
        &[
            SQL,
            SCHEMA,
            PARAMS,
            Parameter::optional("max_rows", Kind::Integer(1, 100_000)),
            Parameter::optional("timeout_sec", Kind::Number(0.01, 300.0)),
            Parameter::optional("format", Kind::Choice(&["rows", "objects", "csv"])),
            Parameter::optional("binary", Kind::Choice(&["summary", "base64"])),
            Parameter::optional("vectors", Kind::Choice(&["summary", "full"])),
            Parameter::optional("json", Kind::Choice(&["string", "parsed"])),
            Parameter::optional("intent", Kind::Text(500)).about("for the audit"),
        ],
        |call| Box::pin(run::run_sql_readonly(call)),
    ),
    tool(
        "explain_sql",
        Scope::QuerySql,
        "Plan and cost of a SELECT.",
        &[
            SQL,
            SCHEMA,
            PARAMS,
            Parameter::optional("format", Kind::Choice(&["json", "text"])),
            Parameter::optional("analyze", Kind::Flag).about("run it, if allowed"),
        ],
        |call| Box::pin(run::explain_sql(call)),
    ),
    tool(
        "prepare_query",
        Scope::QuerySql,
        "Checks a statement without running it.",
        &[SQL, SCHEMA],
        |call| Box::pin(run::prepare_query(call)),
    ),
    tool(
        "sample_rows",
        Scope::QuerySql,
        "Up to 100 rows.",
        &[
            SCHEMA,
            TABLE,
            Parameter::optional("columns", NAMES),
            WHERE,
            Parameter::optional("order_by", Kind::Text(1024)),
            Parameter::optional("limit", Kind::Integer(1, 100)),
            Parameter::optional("method", Kind::Choice(&["first", "random"])),
        ],
        |call| Box::pin(sample::sample_rows(call)),
    ),
    tool(
        "sample_distinct",
        Scope::QuerySql,
        "A column's top values in a sample.",
        &[
            SCHEMA,
            TABLE,
            COLUMN,
            WHERE,
            Parameter::optional("limit", Kind::Integer(1, 500)),
        ],
        |call| Box::pin(sample::sample_distinct(call)),
    ),
    tool(
        "table_profile",
        Scope::QuerySql,
        "Column statistics. full scans the table.",
        &[
            SCHEMA,
            TABLE,
            Parameter::optional("mode", Kind::Choice(&["quick", "full"])),
            OFFSET,
        ],
        |call| Box::pin(profile::table_profile(call)),
    ),
    tool(
        "column_profile",
        Scope::QuerySql,
        "A column's nulls, range and top values in a sample.",
        &[
            SCHEMA,
            TABLE,
            COLUMN,
            Parameter::optional("max_top_values", Kind::Integer(1, 100)),
        ],
        |call| Box::pin(profile::column_profile(call)),
    ),
];

/// The resources that are read from a target.
pub(crate) const RESOURCES: &[Resource] = &[Resource {
    uri: "quorumsql://target/{target_id}/schema/{schema}",
    mime_type: "text/plain",
    tool: tool(
        "describe_table",
        Scope::QueryMeta,
        "A schema's tables and views as compact DDL.",
        &[SCHEMA],
        |call| Box::pin(describe::describe_table(call)),
    ),
}];

/// Opens the call's connection, in the schema that it names.
async fn connect(call: &Call) -> Result<Connection, ToolError> {
    Connection::open(call.target()?, named_schema(call), call.limits.time).await
}

fn named_schema(call: &Call) -> Option<&str> {
    call.arguments
        .text("schema")
        .filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_list_costs_half_of_what_a_default_user_may_be_sent() {
        let entry = |tool: &Tool| json!([tool.name, tool.description, tool.input_schema()]);
        let bytes = json!(TOOLS.iter().map(entry).collect::<Vec<_>>())
            .to_string()
            .len();
        assert!(bytes <= 6000, "{bytes}");
    }
}
