//! Limits on rows, bytes, time and cost hold, and end the statement on the server.

use quorumsql_harness::own_file;
use quorumsql_harness::wait::wait_for;
use serde_json::{Value, json};

use super::Servers;
use crate::lab::PATIENCE;

/// A million million rows.
const ENDLESS: &str = "FROM sales w, sales x, sales y, sales z";

#[has_steps]
pub(super) fn check(servers: &Servers<'_>, target: &str) {
    step!(rows_and_bytes(servers, target));
    step!(one_huge_value(servers, target));
    step!(time(servers, target));
    step!(wide_table(servers, target));
    step!(many_references(servers, target));
    if target != "pg" {
        step!(a_plan_has_no_row_limit(servers, target));
    }
    step!(limits_of_a_target(servers, target));
}

/// The number of rows, and why there are no more.
fn extent(result: &Value) -> Value {
    let rows = result["rows"].as_array().unwrap().len();
    assert_eq!(result["row_count"], rows);
    assert_eq!(result["truncated"], !result["truncated_reason"].is_null());
    json!([rows, result["truncated_reason"]])
}

fn rows_and_bytes(servers: &Servers<'_>, target: &str) {
    let run = |sql: &str, rows| extent(&servers.run(target, json!({"sql": sql, "max_rows": rows})));
    assert_eq!(run("SELECT * FROM sales", 100_000), json!([200, "rows"]));
    assert_eq!(run("SELECT * FROM buyers", 3), json!([3, null]));
    assert_eq!(run("SELECT * FROM buyers LIMIT 3", 2), json!([2, "rows"]));
    let many = format!("SELECT w.id {ENDLESS} LIMIT 1000000000000");
    assert_eq!(run(&many, 5), json!([5, "rows"]));
    let wide = format!("SELECT repeat('x', 8000) {ENDLESS}");
    let cut = servers.run(target, json!({"sql": wide}));
    assert_eq!(extent(&cut), json!([4, "bytes"]));
    assert!(cut["hint"].as_str().unwrap().contains("OFFSET by 4"));
    await_running(servers, target, 0);
}

fn wide_table(servers: &Servers<'_>, target: &str) {
    let columns: Vec<_> = (1..=500)
        .map(|n| format!("id AS measurement_{n}"))
        .collect();
    let view = format!(
        "CREATE VIEW shop.wide AS SELECT {} FROM shop.sales",
        columns.join(", ")
    );
    servers.root(
        target,
        &format!("{view}; GRANT SELECT ON shop.wide TO agent"),
    );
    let rows = servers.run(target, json!({"sql": "SELECT * FROM wide"}));
    assert!(rows.to_string().len() < 41_000);
    let first = servers.call(target, "list_columns", json!({"table": "wide"}));
    let count = first["columns"].as_array().unwrap().len();
    assert_eq!(
        first["hint"],
        format!("for the rest, call again with offset {count}")
    );
    let rest = servers.call(
        target,
        "list_columns",
        json!({"table": "wide", "offset": count}),
    );
    assert_eq!(rest["columns"][0]["ordinal"], count + 1);
    let described = servers.call(target, "describe_table", json!({"table": "wide"}));
    let hint = described["hint"].as_str().unwrap();
    assert!(hint.ends_with("of 500: list_columns lists all"), "{hint}");
}

fn many_references(servers: &Servers<'_>, target: &str) {
    // A server takes too long for 250 tables, so one table has the references and the limit is low.
    let column = |n| format!("p{n} INT, FOREIGN KEY (p{n}) REFERENCES shop.parents (id)");
    let columns: Vec<_> = (1..=50).map(column).collect();
    let sql = format!(
        "CREATE TABLE shop.parents (id INT PRIMARY KEY); CREATE TABLE shop.children ({}); \
         GRANT SELECT ON shop.parents TO agent; GRANT SELECT ON shop.children TO agent",
        columns.join(", ")
    );
    servers.root(target, &sql);
    servers.add_target("short", target, "agent", "max_bytes = 4000");
    let described = servers.call("short", "describe_table", json!({"table": "parents"}));
    let count = described["referenced_by"].as_array().unwrap().len();
    assert!(count > 10 && described["truncated"] == true, "{described}");
    let hint = format!("referenced_by has {count} of 50: suggest_joins lists all");
    assert_eq!(described["hint"], hint);
    assert_eq!(described["columns"][0]["name"], "id");
    let joins = servers.call(target, "suggest_joins", json!({"tables": ["parents"]}));
    assert_eq!(joins["relationships"].as_array().unwrap().len(), 50);
    servers.root(target, "DROP TABLE shop.children; DROP TABLE shop.parents");
}

/// With a low LIMIT, MySQL and MariaDB would read this index instead of sorting the table.
fn a_plan_has_no_row_limit(servers: &Servers<'_>, target: &str) {
    let sql = "EXPLAIN SELECT * FROM sales ORDER BY city, created_at";
    let plan = servers.run(target, json!({"sql": sql, "max_rows": 5}))["rows"].to_string();
    assert!(plan.to_lowercase().contains("sort"), "{plan}");
}

fn one_huge_value(servers: &Servers<'_>, target: &str) {
    let worker = servers.lab.worker(1).unwrap();
    let peak_kib = || -> u64 {
        let status = own_file::read_to_string(format!("/proc/{worker}/status")).unwrap();
        let line = status
            .lines()
            .find(|line| line.starts_with("VmHWM"))
            .unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    // Beyond 16 MiB, MySQL sends a row in several packets. MariaDB makes no longer value.
    let bytes = if target == "my" {
        16_000_000
    } else {
        40_000_000
    };
    let value = format!("repeat(repeat('é', 1000), {})", bytes / 2000);
    let before = peak_kib();
    let result = servers.run(
        target,
        json!({"sql": format!("SELECT {value} AS long_text, 7")}),
    );
    assert_eq!(result["rows"], json!([["é".repeat(4096), 7]]));
    assert_eq!(result["truncated_columns"], json!(["long_text"]));
    assert!(result.get("lossy_columns").is_none());
    // The kernel's figure is approximate, and may even fall.
    assert!(peak_kib() < before + 8000, "the worker has held the value");
}

fn time(servers: &Servers<'_>, target: &str) {
    let sql = format!("SELECT sum(w.id % 7 + x.id % 5 + y.id % 3 + z.id % 2) {ENDLESS}");
    let brief = json!({"sql": sql, "timeout_sec": 0.2});
    servers.assert_refused(target, "run_sql_readonly", brief, "TIMEOUT");
    await_running(servers, target, 0);

    // The server's own timer would let this one run for five minutes.
    let lab = servers.lab;
    lab.admin(
        1,
        "SET mcp-timeout_ms = 300000; LOAD MCP VARIABLES TO RUNTIME",
    );
    servers.add_target("patient", target, "agent", "timeout_ms = 300000");
    let arguments = json!({"target_id": "patient", "schema": "shop", "sql": sql});
    let call = json!({"name": "run_sql_readonly", "arguments": arguments});
    let client = lab.send(1, &lab.ann, "tools/call", &call);
    await_running(servers, target, 1);
    drop(client);
    await_running(servers, target, 0);
    lab.admin(
        1,
        "SET mcp-timeout_ms = 30000; LOAD MCP VARIABLES TO RUNTIME",
    );
}

fn limits_of_a_target(servers: &Servers<'_>, target: &str) {
    let limits = "max_cost = 5000, allow_explain = 0, schemas_allow = 'sh*'";
    servers.add_target("tight", target, "agent", limits);
    assert_eq!(
        servers.rows("tight", "SELECT count(*) FROM shop.buyers b"),
        json!([[3]])
    );
    let other = if target == "pg" { "public" } else { "demo" };
    for (tool, arguments, expected) in [
        (
            "run_sql_readonly",
            json!({"sql": format!("SELECT sum(w.id) {ENDLESS}")}),
            "COST_EXCEEDED",
        ),
        ("explain_sql", json!({"sql": "SELECT 1"}), "FORBIDDEN"),
        (
            "run_sql_readonly",
            json!({"sql": format!("SELECT 1 FROM {other}.orders")}),
            "FORBIDDEN",
        ),
        ("list_tables", json!({"schema": other}), "FORBIDDEN"),
    ] {
        servers.assert_refused("tight", tool, arguments, expected);
    }
}

/// Waits until the server runs so many statements of calls.
fn await_running(servers: &Servers<'_>, target: &str, count: u8) {
    let sql = if target == "pg" {
        "SELECT count(*) FROM pg_stat_activity \
         WHERE usename = 'agent' AND state = 'active' AND query LIKE '%quorumsql:mcp:%'"
    } else {
        "SELECT count(*) FROM information_schema.processlist \
         WHERE user = 'agent' AND info LIKE '%quorumsql:mcp:%'"
    };
    let what = format!("{count} running statements on {target}");
    wait_for(&what, PATIENCE, || {
        servers.root(target, sql) == count.to_string()
    });
}
