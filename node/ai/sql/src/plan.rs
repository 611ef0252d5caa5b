//! A statement's plan, with the planner's estimates and warnings about large scans.

use quorumsql_ai_tool::{ErrorCode, ToolError};
use serde_json::Value;

use crate::connection::{Connection, Family};
use crate::rows::ResultOptions;

/// A scan of a whole table gets a warning from this many rows on.
const LARGE_SCAN_ROWS: f64 = 100_000.0;

/// Largest plan that is read.
const MAX_PLAN_BYTES: usize = 1 << 20;

/// The options of an EXPLAIN.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlanOptions {
    /// Asks for the plan as JSON instead of text.
    pub json: bool,
    /// Whether the statement is run; PostgreSQL only.
    pub analyze: bool,
}

/// The planner's answer. Only a plan in JSON has estimates and warnings.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Plan {
    /// The server's JSON, or its text.
    pub plan: Value,
    /// The planner's estimate of the cost.
    pub cost: Option<f64>,
    /// The planner's estimate of the number of rows.
    pub rows: Option<f64>,
    /// One warning for each full scan of a large table.
    pub warnings: Vec<String>,
}

/// Asks for the plan of `query`, which has passed the read-only check.
pub async fn explain(
    connection: &mut Connection,
    query: &str,
    parameters: &[Value],
    options: PlanOptions,
) -> Result<Plan, ToolError> {
    let family = connection.family();
    let result_options = ResultOptions {
        max_rows: usize::MAX,
        max_bytes: MAX_PLAN_BYTES,
        max_cell_bytes: MAX_PLAN_BYTES,
        all_text: true,
        ..ResultOptions::default()
    };
    let sql = format!("{} {query}", prefix(family, options));
    let result = connection.query(&sql, parameters, result_options).await?;
    if result.truncation.is_some() {
        return Err(ToolError::limit_exceeded("bytes of plan", MAX_PLAN_BYTES));
    }
    let line = |row: &Vec<Value>| {
        let cells = row.iter().map(|cell| cell.as_str().unwrap_or("NULL"));
        cells.collect::<Vec<_>>().join("\t")
    };
    let mut lines: Vec<_> = result.rows.iter().map(line).collect();
    if result.fields.len() > 1 {
        let names: Vec<_> = result.fields.iter().map(|field| &*field.name).collect();
        lines.insert(0, names.join("\t"));
    }
    let text = lines.join("\n");
    let parsed = serde_json::from_str(&text).ok().filter(|_| options.json);
    let mut plan = of_json(parsed.unwrap_or_else(|| text.into()));
    // MariaDB's plans have a cost only from version 11 on.
    if options.json && plan.cost.is_none() && family == Family::Mariadb {
        let status = "SHOW SESSION STATUS LIKE 'Last_query_cost'";
        let rows = connection.texts(status, &[]).await?;
        plan.cost = rows.first().and_then(|row| row.number(1));
    }
    Ok(plan)
}

/// Refuses `query` if the planner's estimate is above `allowed`.
pub async fn check_cost(
    connection: &mut Connection,
    query: &str,
    parameters: &[Value],
    allowed: u64,
) -> Result<(), ToolError> {
    let options = PlanOptions {
        json: true,
        analyze: false,
    };
    match explain(connection, query, parameters, options).await?.cost {
        Some(cost) if cost > allowed as f64 => Err(ToolError::new(
            ErrorCode::CostExceeded,
            format!("the planner's estimate is {cost:.0}, and {allowed} is allowed"),
        )
        .hint("filter on an indexed column")
        .detail("estimate", cost)
        .detail("allowed", allowed)),
        _ => Ok(()),
    }
}

fn prefix(family: Family, PlanOptions { json, analyze }: PlanOptions) -> String {
    match family {
        Family::Pgsql => {
            let format = if json { "JSON" } else { "TEXT" };
            format!("EXPLAIN (FORMAT {format}, ANALYZE {analyze})")
        }
        Family::Sqlite => "EXPLAIN QUERY PLAN".into(),
        Family::Mysql | Family::Mariadb if json => "EXPLAIN FORMAT=JSON".into(),
        Family::Mysql => "EXPLAIN FORMAT=TREE".into(),
        Family::Mariadb => "EXPLAIN".into(),
    }
}

fn of_json(mut plan: Value) -> Plan {
    // PostgreSQL puts the plan into a list.
    if let Some([only]) = plan.as_array_mut().map(Vec::as_mut_slice) {
        plan = only.take();
    }
    let first = |pointers: &[&str]| pointers.iter().find_map(|at| number(plan.pointer(at)?));
    let cost = first(&[
        "/Plan/Total Cost",
        "/query_plan/estimated_total_cost",
        "/estimated_total_cost",
        "/query_block/cost_info/query_cost",
        "/query_block/cost",
    ]);
    let rows = first(&[
        "/Plan/Plan Rows",
        "/query_plan/estimated_rows",
        "/estimated_rows",
    ]);
    let mut warnings = Vec::new();
    find_scans(&plan, &mut warnings);
    Plan {
        plan,
        cost,
        rows,
        warnings,
    }
}

/// Walks a plan. `serde_json` has bounded its depth.
fn find_scans(node: &Value, warnings: &mut Vec<String>) {
    let first = |keys: &[&str]| keys.iter().find_map(|key| node.get(key));
    let access = first(&["Node Type", "access_type"]).and_then(Value::as_str);
    let table = first(&["Relation Name", "table_name"]).and_then(Value::as_str);
    let rows = first(&["rows_examined_per_scan", "estimated_rows", "rows"]).and_then(number);
    // PostgreSQL estimates only the rows that pass the filter. The scanned rows are derived from
    // the cost instead: reading a row costs about 0.01.
    let rows = rows.or_else(|| Some(number(node.get("Total Cost")?)? * 50.0));
    if let (Some("Seq Scan" | "ALL" | "table"), Some(table), Some(rows)) = (access, table, rows)
        && rows >= LARGE_SCAN_ROWS
    {
        warnings.push(format!("full scan of the large table {table}"));
    }
    match node {
        Value::Array(items) => items.iter().for_each(|item| find_scans(item, warnings)),
        Value::Object(members) => members.values().for_each(|item| find_scans(item, warnings)),
        _ => {}
    }
}

/// MySQL writes some numbers as strings.
fn number(value: &Value) -> Option<f64> {
    value.as_f64().or_else(|| value.as_str()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn large_scans_get_a_warning_in_each_servers_form() {
        let mysql = json!({"query_block": {
            "cost_info": {"query_cost": "20.5"},
            "nested_loop": [
                {"table": {"table_name": "a", "access_type": "ALL", "rows_examined_per_scan": 2e6}},
                {"table": {"table_name": "b", "access_type": "ALL", "rows_examined_per_scan": 9}},
                {"table": {"table_name": "c", "access_type": "ref", "rows_examined_per_scan": 2e6}},
            ],
        }});
        let pgsql = json!([{"Plan": {"Total Cost": 20.5, "Plans": [
            {"Node Type": "Seq Scan", "Relation Name": "a", "Total Cost": 4e4, "Plan Rows": 1},
        ]}}]);
        for plan in [mysql, pgsql].map(of_json) {
            assert_eq!(plan.cost, Some(20.5));
            assert_eq!(plan.warnings, ["full scan of the large table a"]);
        }
    }
}
