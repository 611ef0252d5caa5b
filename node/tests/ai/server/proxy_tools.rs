//! The tools on statistics and the configuration show no secret and no client's value, and change
//! nothing.

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::wait::wait_for;
use serde_json::{Value, json};

use super::with_variables;
use crate::lab::{Lab, PATIENCE};

#[has_steps]
pub(crate) fn check(lab: &mut Lab) {
    step!(values_of_clients(lab));
    step!(cache(lab));
    step!(secrets(lab));
    step!(proposals(lab));
}

fn call(lab: &Lab, tool: &str, arguments: Value) -> Value {
    let result = lab.call(1, &lab.ann, tool, arguments);
    result.unwrap_or_else(|error| panic!("{tool}: {error}"))
}

/// Waits until a tool's result holds `part`.
fn showing(lab: &Lab, tool: &str, arguments: &Value, part: &str) -> String {
    wait_for(&format!("{part} from {tool}"), PATIENCE, || {
        Some(call(lab, tool, arguments.clone()).to_string()).filter(|text| text.contains(part))
    })
}

fn values_of_clients(lab: &Lab) {
    let mut client = lab
        .runtime
        .block_on(lab.connect(1, 6033, "demo"))
        .expect("a client");
    lab.runtime.block_on(async {
        client
            .prep("SELECT 'hush' AS prepared")
            .await
            .expect("a statement");
        client
            .query_drop("SELECT 'hush' AS counted")
            .await
            .expect("a row");
        client
            .query_drop("SET sql_mode = 'hush'")
            .await
            .expect_err("an error");
        // The statement goes on after the client has stopped waiting.
        let waiting = client.query_drop("SELECT 'hush' AS waiting, SLEEP(60)");
        tokio::select! {
            ended = waiting => panic!("{ended:?}"),
            () = tokio::task::yield_now() => {}
        }
    });
    let cases = [
        (
            "show_queries",
            json!({"match_digest_text": "COUNTED"}),
            "? AS counted",
        ),
        ("show_prepared_statements", json!({}), "? AS prepared"),
        ("show_errors", json!({"errno": 1231}), "1231"),
        (
            "show_processlist",
            json!({"username": "demo"}),
            "? AS waiting",
        ),
    ];
    for (tool, arguments, part) in &cases {
        let shown = showing(lab, tool, arguments, part);
        assert!(!shown.contains("hush"), "{shown}");
    }
    with_variables(
        lab,
        &[("stats_enable_debug_tools", "true", "false")],
        || {
            showing(lab, "show_errors", &json!({}), "hush");
            let load = "LOAD MCP QUERY RULES TO RUNTIME FORCE WAIT ALL";
            let close = "INSERT INTO mcp_query_rules (rule_id, active, target_id, error_msg) \
                         VALUES (77, 1, 'my', 'closed')";
            lab.admin(1, &format!("{close}; {load}"));
            let shown = call(lab, "show_errors", json!({})).to_string();
            assert!(!shown.contains("hush"), "{shown}");
            lab.admin(
                1,
                &format!("DELETE FROM mcp_query_rules WHERE rule_id = 77; {load}"),
            );
        },
    );
    let session = &call(lab, "show_processlist", json!({"username": "demo"}))["sessions"][0];
    lab.admin(1, &format!("KILL CONNECTION {}", session["session_id"]));
    lab.runtime.block_on(async { drop(client) });

    let quoted = call(lab, "show_users", json!({"username": "' OR 1 --"}));
    assert_eq!(quoted["users"], json!([]));
    let page = call(lab, "list_variables", json!({"limit": 2, "offset": 1}));
    assert_eq!(
        (
            page["variables"].as_array().map(Vec::len),
            &page["truncated"]
        ),
        (Some(2), &json!(true))
    );
}

fn cache(lab: &Lab) {
    let rule = "INSERT INTO mysql_query_rules (rule_id, active, match_digest, destination_hostgroup, cache_ttl, apply) \
                VALUES (0, 1, 'AS cached', 20, 600000, 1)";
    lab.admin(1, &format!("{rule}; LOAD MYSQL QUERY RULES TO RUNTIME"));
    // Nothing is cached until the node has read the stored code.
    wait_for("an entry of the cache", PATIENCE, || {
        lab.runtime.block_on(async {
            let mut client = lab.connect(1, 6033, "demo").await.expect("a client");
            for _ in 0..3 {
                client
                    .query_drop("SELECT name AS cached FROM customers")
                    .await
                    .expect("rows");
            }
            client.disconnect().await.expect("an end");
        });
        let entries = call(lab, "get_cache_entries", json!({}));
        entries.to_string().contains("AS cached")
    });
    let shown = showing(
        lab,
        "get_cache_stats",
        &json!({}),
        r#"{"name":"Query_Cache_Entries","value":1}"#,
    );
    assert!(shown.contains(r#""cache_ttl":600000"#), "{shown}");
    lab.admin(
        1,
        "DELETE FROM mysql_query_rules WHERE rule_id = 0; LOAD MYSQL QUERY RULES TO RUNTIME",
    );
}

fn secrets(lab: &Lab) {
    lab.admin(
        1,
        "INSERT INTO mysql_users (username, password) VALUES ('kept', 'hush'); LOAD MYSQL USERS TO RUNTIME; \
         INSERT INTO mcp_auth_profiles (auth_profile_id, db_username, db_password) VALUES ('kept', 'kept', 'hush'); \
         LOAD MCP PROFILES TO RUNTIME",
    );
    with_variables(lab, &[("stats_endpoint_auth", "hush", "")], || {
        let tables = call(lab, "config.get_table", json!({}));
        let tables = tables["tables"].as_array().expect("names");
        assert!(
            tables.contains(&json!({"name": "mcp_auth_profiles"})),
            "{tables:?}"
        );
        let reads = tables.iter().map(|table| {
            (
                "config.get_table",
                json!({"table": table["name"], "limit": 1000}),
            )
        });
        for (tool, arguments) in reads.chain([
            ("get_config", json!({"name": "*_*a*t*", "limit": 1000})),
            ("config.diff", json!({"against": "disk"})),
            ("config.history", json!({})),
            ("admin_list_users", json!({})),
        ]) {
            let shown = call(lab, tool, arguments).to_string();
            assert!(
                !shown.contains("hush") && !shown.contains("admin:admin"),
                "{tool}: {shown}"
            );
        }
    });
    lab.admin(
        1,
        "DELETE FROM mysql_users WHERE username = 'kept'; LOAD MYSQL USERS TO RUNTIME; \
         DELETE FROM mcp_auth_profiles WHERE auth_profile_id = 'kept'; LOAD MCP PROFILES TO RUNTIME",
    );
    lab.await_service(1);
}

fn proposals(lab: &Lab) {
    let weights = "SELECT (SELECT max(weight) FROM mysql_servers), (SELECT max(weight) FROM runtime_mysql_servers)";
    let propose = |weight: u32| {
        let statements = format!("UPDATE mysql_servers SET weight = {weight}");
        call(lab, "config.propose", json!({"statements": statements}))
    };
    let proposal = propose(7);
    assert!(
        proposal["diff"].to_string().contains("weight"),
        "{proposal}"
    );
    assert_eq!(lab.admin(1, weights), [["1", "1"]]);
    lab.admin(1, proposal["sql_for_admin"].as_str().expect("SQL"));
    assert_eq!(lab.admin(1, weights), [["7", "7"]]);
    lab.admin(1, propose(1)["sql_for_admin"].as_str().expect("SQL"));

    for (tool, arguments) in [
        ("set_config", json!({"name": "mcp-timeout_ms", "value": 1})),
        (
            "set_config",
            json!({"name": "a = 1; DELETE FROM mysql_servers", "value": 1}),
        ),
        ("config.propose", json!({"statements": "PROXYSQL SHUTDOWN"})),
        (
            "config.get_table",
            json!({"table": "mysql_users, mysql_users"}),
        ),
        ("config.get_table", json!({"table": "nothing"})),
    ] {
        let told = lab
            .call(1, &lab.ann, tool, arguments)
            .expect_err("a refusal");
        assert!(
            told.starts_with("INVALID_ARGUMENT") || told.starts_with("FORBIDDEN"),
            "{tool}: {told}"
        );
    }
}
