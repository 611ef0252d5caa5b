//! The official SDKs use every tool, resource and prompt: one on MariaDB, the other on PostgreSQL.
//! Both also speak the older era, and both eras through `quorumsql mcp-stdio`.

use std::collections::BTreeSet;
use std::process::Command;

use quorumsql_harness::cluster::binary;
use quorumsql_harness::own_file;
use serde_json::{Value, json};

use super::{output_of, variable};
use crate::lab::Lab;

/// Tool, arguments, and a part of the result. `TARGET` and `SCHEMA` are filled in.
#[rustfmt::skip]
const CALLS: &[(&str, &str, &str)] = &[
    ("list_targets", r#"{}"#, r#""healthy":true"#),
    ("list_schemas", r#"{TARGET}"#, "SCHEMA"),
    ("list_tables", r#"{TARGET}"#, "recent_orders"),
    ("list_columns", r#"{TARGET, "table": "orders"}"#, "serial_no"),
    ("describe_table", r#"{TARGET}"#, "customer_id"),
    ("get_constraints", r#"{TARGET, "table": "orders"}"#, "customers"),
    ("suggest_joins", r#"{TARGET, "tables": ["orders", "customers"]}"#, "customer_id"),
    ("find_reference_candidates", r#"{TARGET, "table": "orders", "column": "customer_id"}"#, "customers"),
    ("run_sql_readonly", r#"{TARGET, "sql": "SELECT total, serial_no, note FROM orders WHERE id = 1"}"#,
        r#"[["12345678901234567890.0123456789","9223372036854775807",null]]"#),
    ("prepare_query", r#"{TARGET, "sql": "SELECT serial_no FROM orders"}"#, "serial_no"),
    ("explain_sql", r#"{TARGET, "sql": "SELECT * FROM orders WHERE note = 'x'"}"#, "orders"),
    ("sample_rows", r#"{TARGET, "table": "customers"}"#, "Çem"),
    ("sample_distinct", r#"{TARGET, "table": "orders", "column": "note"}"#, "999"),
    ("table_profile", r#"{TARGET, "table": "orders", "mode": "full"}"#, "1000"),
    ("column_profile", r#"{TARGET, "table": "orders", "column": "note"}"#, "drop table"),
    ("discovery_run_static", r#"{TARGET}"#, r#""status":"finished""#),
    ("catalog_init", r#"{}"#, r#""ready":true"#),
    ("catalog_search", r#"{TARGET, "query": "orders"}"#, "SCHEMA.orders"),
    ("catalog_get_object", r#"{TARGET, "object_key": "SCHEMA.orders"}"#, "serial_no"),
    ("catalog_list_objects", r#"{TARGET}"#, "customers"),
    ("catalog_get_relationships", r#"{TARGET}"#, "customer_id"),
    ("agent_run_start", r#"{TARGET, "model_name": "test"}"#, "agent_run_id"),
    ("agent_event_append", r#"{"agent_run_id": "$agent_run_id", "event_type": "step"}"#, "event_id"),
    ("llm_summary_upsert", r#"{TARGET, "object_key": "SCHEMA.recent_orders", "summary": {"grain": "a parcel"}}"#, "version"),
    ("llm_summary_get", r#"{TARGET, "object_key": "SCHEMA.recent_orders"}"#, "a parcel"),
    ("llm_delete", r#"{TARGET, "id": "$id"}"#, "{"),
    ("llm_relationship_upsert", r#"{TARGET, "child_object_id": "SCHEMA.recent_orders", "child_column": "id",
        "parent_object_id": "SCHEMA.orders", "parent_column": "id", "confidence": 0.9}"#, "version"),
    ("llm_domain_upsert", r#"{TARGET, "domain_key": "shipping"}"#, "version"),
    ("llm_domain_set_members", r#"{TARGET, "domain_key": "shipping", "members": [{"object_id": "SCHEMA.orders"}]}"#, "version"),
    ("llm_metric_upsert", r#"{TARGET, "metric_key": "parcels", "title": "Parcels"}"#, "version"),
    ("llm_note_add", r#"{TARGET, "scope": "global", "body": "Dates are in UTC"}"#, "version"),
    ("llm_question_template_add", r#"{TARGET, "title": "Backlog", "question_nl": "How many parcels wait?",
        "template": {"sql": "SELECT count(*) FROM recent_orders"}}"#, "version"),
    ("llm_get", r#"{TARGET, "id": "$id"}"#, "FROM recent_orders"),
    ("llm_search", r#"{TARGET, "query": "waiting parcel", "kinds": ["question"]}"#, "Backlog"),
    ("agent_run_finish", r#"{"agent_run_id": "$agent_run_id", "status": "success"}"#, "finished_at"),
    ("show_status", r#"{DB_TYPE, "variable_name": "question?"}"#, "Questions"),
    ("show_processlist", r#"{DB_TYPE}"#, r#""sessions":["#),
    ("show_queries", r#"{DB_TYPE, "sort_by": "avg_time", "min_count": 1}"#, "digest_text"),
    ("show_commands", r#"{DB_TYPE, "command": "select"}"#, "Total_cnt"),
    ("show_connections", r#"{DB_TYPE, "hostgroup": 10, "server": "127.0.0.1"}"#, "ONLINE"),
    ("show_errors", r#"{DB_TYPE, "sort_by": "last_seen"}"#, r#""errors":["#),
    ("show_users", r#"{DB_TYPE, "username": "demo"}"#, "normal"),
    ("show_query_rules", r#"{DB_TYPE, "rule_id": 2}"#, "hits"),
    ("show_prepared_statements", r#"{DB_TYPE}"#, r#""statements":["#),
    ("show_gtid", r#"{}"#, r#""servers":["#),
    ("show_cluster", r#"{}"#, r#""role":"leader""#),
    ("show_failovers", r#"{}"#, "127.0.0.1:"),
    ("explain_rules", r#"{DB_TYPE, "sql": "SELECT 'it''s \\\\' FOR UPDATE", "username": "demo"}"#, "hostgroup 10"),
    ("stats_get_tool_usage", r#"{}"#, "list_targets"),
    ("admin_list_users", r#"{DB_TYPE}"#, r#""username":"demo""#),
    ("admin_show_processes", r#"{DB_TYPE}"#, r#""sessions":["#),
    ("get_cache_stats", r#"{DB_TYPE}"#, "Query_Cache_Entries"),
    ("get_cache_entries", r#"{DB_TYPE}"#, r#""entries":["#),
    ("get_config", r#"{"name": "mysql-monitor_ping_interval"}"#, r#""value":"1000""#),
    ("list_variables", r#"{"filter": "mcp-enab"}"#, r#""value":"true""#),
    ("get_status", r#"{}"#, "revision"),
    ("config_get_table", r#"{"table": "pgsql_query_rules"}"#, "^SELECT"),
    ("config_diff", r#"{"module": "mcp_users", "against": "disk"}"#, r#""diff":["#),
    ("config_history", r#"{"limit": 3}"#, "LOAD"),
    ("config_propose", r#"{"statements": "UPDATE mysql_servers SET weight = 7"}"#, "LOAD MYSQL SERVERS"),
    ("set_config", r#"{"name": "mcp-timeout_ms", "value": 9000}"#, "9000"),
];

/// URI or template, and a part of the content.
const RESOURCES: &[(&str, &str)] = &[
    ("quorumsql://targets", "healthy"),
    ("quorumsql://cluster/status", "leader"),
    (
        "quorumsql://target/{target_id}/schema/{schema}",
        "serial_no",
    ),
    (
        "quorumsql://target/{target_id}/object/{schema}/{name}",
        "serial_no",
    ),
    ("quorumsql://target/{target_id}/templates", "Backlog"),
];

/// Prompt, arguments, and a part of the text.
#[rustfmt::skip]
const PROMPTS: &[(&str, &str, &str)] = &[
    ("answer_question", r#"{TARGET, "question": "Who orders most?"}"#, "Who orders most?"),
    ("explore_schema", r#"{TARGET}"#, "discovery_run_static"),
    ("incident_review", r#"{"since": "02:30"}"#, "02:30"),
    ("tune_query", r#"{TARGET, "sql": "SELECT 17"}"#, "SELECT 17"),
];

#[has_steps]
pub(crate) fn check(lab: &mut Lab) {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ai/sdk");
    let mut python = Command::new(variable("QUORUMSQL_PYTHON"));
    python.arg(format!("{folder}/client.py"));
    step!(python = use_everything(lab, &mut python, ["my", "demo", "mysql"]));

    let mut node = Command::new("node");
    node.arg(format!("{folder}/client.js"))
        .env("NODE_PATH", variable("QUORUMSQL_MCP") + "/sdk/node_modules")
        .env("NODE_EXTRA_CA_CERTS", lab.ca_file());
    step!(typescript = use_everything(lab, &mut node, ["pg", "public", "pgsql"]));
}

/// Each step, with a part of the expected result.
fn steps([target, schema, db_type]: [&str; 3]) -> Vec<(Value, String)> {
    let fill = |text: &str| {
        text.replace("TARGET", &format!(r#""target_id": "{target}""#))
            .replace("DB_TYPE", &format!(r#""db_type": "{db_type}""#))
            .replace("SCHEMA", schema)
    };
    let step = |kind: &str, (name, arguments, part): &(&str, &str, &str)| {
        let arguments: Value = serde_json::from_str(&fill(arguments)).expect(name);
        (json!({kind: name, "arguments": arguments}), fill(part))
    };
    let read = |(template, part): &(&str, &str)| {
        let uri = template
            .replace("{target_id}", target)
            .replace("{schema}", schema);
        (
            json!({"resource": uri.replace("{name}", "orders")}),
            fill(part),
        )
    };
    let calls = CALLS.iter().map(|call| step("tool", call));
    let prompts = PROMPTS.iter().map(|prompt| step("prompt", prompt));
    calls
        .chain(RESOURCES.iter().map(read))
        .chain(prompts)
        .collect()
}

fn use_everything(lab: &Lab, client: &mut Command, names: [&str; 3]) {
    let token_file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&token_file, format!("\u{feff}{}\r\n", lab.ann)).expect("a file");
    let url = format!("https://{}/mcp", lab.address(lab.last));
    let ca = lab.ca_file();
    let marked_ca = tempfile::NamedTempFile::new().expect("a file");
    let pem = own_file::read_to_string(&ca).expect("the authority");
    std::fs::write(&marked_ca, format!("\u{feff}{pem}")).expect("a file");
    let http = json!({"url": url, "ca": ca, "token": lab.ann});
    let args = json!([
        "mcp-stdio",
        "--url",
        url,
        "--ca",
        marked_ca.path(),
        "--token-file",
        token_file.path()
    ]);
    let stdio = json!({"command": binary(), "args": args});
    let all = steps(names);
    let is_short = |step: &Value| {
        step["tool"] == "run_sql_readonly"
            || step["prompt"] == "tune_query"
            || step["resource"] == "quorumsql://targets"
    };
    let few: Vec<_> = all
        .iter()
        .filter(|(step, _)| is_short(step))
        .cloned()
        .collect();
    let sessions = [
        (&http, "auto", "2026-07-28", &all),
        (&http, "legacy", "2025-11-25", &few),
        (&stdio, "auto", "2026-07-28", &few),
        (&stdio, "legacy", "2025-11-25", &few),
    ];
    let plan = sessions.map(|(transport, mode, _, steps)| {
        let mut session = transport.clone();
        session["mode"] = mode.into();
        session["steps"] = steps.iter().map(|(step, _)| step.clone()).collect();
        session
    });
    let seen: Value =
        serde_json::from_str(&output_of(client, &json!(plan).to_string())).expect("JSON");

    let mut failures = Vec::new();
    for (at, (_, _, version, steps)) in sessions.into_iter().enumerate() {
        let seen = &seen[at];
        assert_eq!(seen["version"], version, "session {at}");
        let listed = |kind: &str| -> BTreeSet<&str> {
            seen[kind]
                .as_array()
                .expect(kind)
                .iter()
                .filter_map(Value::as_str)
                .collect()
        };
        assert_eq!(listed("tools"), CALLS.iter().map(|call| call.0).collect());
        assert_eq!(
            listed("resources"),
            RESOURCES.iter().map(|resource| resource.0).collect()
        );
        assert_eq!(
            listed("prompts"),
            PROMPTS.iter().map(|prompt| prompt.0).collect()
        );
        for (index, (step, part)) in steps.iter().enumerate() {
            let result = &seen["results"][index];
            let shown = result
                .get("structuredContent")
                .unwrap_or(result)
                .to_string();
            if result["isError"] == true || !shown.contains(part) {
                failures.push(format!("session {at}, {step}: no {part} in {shown:.1500}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
