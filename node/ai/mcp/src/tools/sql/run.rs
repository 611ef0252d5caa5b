//! The tools that take a caller's SQL.

use quorumsql_ai_sql::connection::{Connection, Family};
use quorumsql_ai_sql::dialect::scan;
use quorumsql_ai_sql::plan::{self, PlanOptions};
use quorumsql_ai_sql::read_only::{Statement, StatementKind, check_read_only, explain_forbidden};
use quorumsql_ai_sql::rows::{ResultOptions, RowSet, json_bytes};
use quorumsql_ai_tool::{ErrorCode, Marker, ToolError};
use serde_json::{Value, json};

use super::connect;
use super::result::{columns, compact, row_set};
use crate::call::Call;
use crate::output::Output;

/// The rows of a result, unless the caller gives `max_rows`.
const DEFAULT_ROWS: usize = 200;

pub(super) async fn run_sql_readonly(call: &Call) -> Result<Output, ToolError> {
    let arguments = &call.arguments;
    let statement = check_read_only(call.target()?, arguments.required_text("sql")?)?;
    let result_options = ResultOptions {
        base64: arguments.text("binary") == Some("base64"),
        full_vectors: arguments.text("vectors") == Some("full"),
        parse_json: arguments.text("json") == Some("parsed"),
        ..result_options(call, arguments.count("max_rows").unwrap_or(DEFAULT_ROWS))
    };
    let mut connection = connect(call).await?;
    let parameters = arguments.list("params");
    let result = execute(call, &mut connection, statement, parameters, result_options).await?;
    let mut output = row_set(
        call,
        &connection,
        result,
        arguments.text("format").unwrap_or("rows"),
    )?;
    if call.rewritten {
        output.value["executed_sql"] = statement.text.into();
    }
    Ok(output)
}

pub(super) async fn explain_sql(call: &Call) -> Result<Output, ToolError> {
    let arguments = &call.arguments;
    let target = call.target()?;
    if !target.allow_explain {
        return Err(explain_forbidden());
    }
    let statement = check_read_only(target, arguments.required_text("sql")?)?;
    if statement.kind != StatementKind::Query {
        return Err(ToolError::argument("sql", "a query, without EXPLAIN"));
    }
    let options = PlanOptions {
        json: arguments.text("format") != Some("text"),
        analyze: arguments.flag("analyze") == Some(true),
    };
    let mut connection = connect(call).await?;
    let parameters = arguments.list("params");
    if options.analyze {
        if !target.allow_analyze || connection.family() != Family::Pgsql {
            let message = "analyze needs a PostgreSQL target with the attribute allow_analyze";
            return Err(ToolError::new(ErrorCode::Forbidden, message));
        }
        check_cost(call, &mut connection, statement, parameters).await?;
    }
    let plan = plan::explain(&mut connection, statement.text, parameters, options).await?;
    if json_bytes(&plan.plan) > call.limits.bytes {
        return Err(
            ToolError::limit_exceeded("bytes of plan", call.limits.bytes)
                .hint("format text is shorter"),
        );
    }
    Ok(Output::data(json!({
        "plan": plan.plan,
        "estimate": compact(json!({"cost": plan.cost, "rows": plan.rows})),
        "warnings": plan.warnings,
    })))
}

/// A statement that the read-only check or the server refuses gives a normal result with
/// `ok: false`, not an error.
pub(super) async fn prepare_query(call: &Call) -> Result<Output, ToolError> {
    let refused =
        |error: ToolError| Output::data(json!({"ok": false, "reason": error.to_string()}));
    let statement = match check_read_only(call.target()?, call.arguments.required_text("sql")?) {
        Ok(statement) => statement,
        Err(error) => return Ok(refused(error)),
    };
    let mut connection = connect(call).await?;
    let described = match connection.describe(statement.text).await {
        Err(error) if error.code == ErrorCode::BackendError => return Ok(refused(error)),
        described => described?,
    };
    let facts = scan(connection.dialect(), statement.text);
    Ok(Output::data(json!({
        "ok": true,
        "parameters": described.parameters,
        "columns": columns(&described),
        "digest": format!("0x{:016X}", facts.digest),
    })))
}

/// The result options for the call's limits, with at most `rows` rows.
pub(super) fn result_options(call: &Call, rows: usize) -> ResultOptions {
    ResultOptions {
        max_rows: rows.min(call.limits.rows),
        max_bytes: call.limits.bytes,
        max_cell_bytes: call.limits.cell_bytes,
        ..ResultOptions::default()
    }
}

/// Runs a statement that a tool has built, with the same checks as a caller's statement.
pub(super) async fn select(
    call: &Call,
    connection: &mut Connection,
    sql: &str,
    rows: usize,
) -> Result<RowSet, ToolError> {
    let statement = check_read_only(call.target()?, sql)?;
    execute(call, connection, statement, &[], result_options(call, rows)).await
}

pub(super) async fn execute(
    call: &Call,
    connection: &mut Connection,
    statement: Statement<'_>,
    parameters: &[Value],
    result_options: ResultOptions,
) -> Result<RowSet, ToolError> {
    check_cost(call, connection, statement, parameters).await?;
    // The id leads a DBA from the server's process list to the audit.
    let sql = format!("{} /* quorumsql:mcp:{} */", statement.text, call.id);
    let result_options = ResultOptions {
        is_explain: statement.kind == StatementKind::Explain,
        ..result_options
    };
    let result = connection.query(&sql, parameters, result_options).await;
    if let Err(error) = &result
        && error.has(Marker::Security)
    {
        call.report_violation(&error.message);
    }
    result
}

async fn check_cost(
    call: &Call,
    connection: &mut Connection,
    statement: Statement<'_>,
    parameters: &[Value],
) -> Result<(), ToolError> {
    match call.limits.cost {
        Some(allowed) if statement.kind == StatementKind::Query => {
            plan::check_cost(connection, statement.text, parameters, allowed).await
        }
        _ => Ok(()),
    }
}
