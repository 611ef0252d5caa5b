//! Curated tools on both databases.

use serde_json::{Value, json};

use super::issuer::Issuer;
use super::{insert_tool, load_users, tools};
use crate::lab::Lab;

/// Each target, with the statement of the tool `TARGET_orders`.
const TARGETS: [(&str, &str); 2] = [
    (
        "my",
        "SELECT o.id FROM orders o JOIN customers c ON c.id = o.customer_id \
         WHERE CONVERT(c.name USING utf8mb4) = CAST(? AS BINARY) \
         AND o.id <= ? AND o.note = coalesce(?, o.note) ORDER BY 1",
    ),
    (
        "pg",
        "SELECT o.id FROM orders o JOIN customers c ON c.id = o.customer_id \
         WHERE c.name = $1 AND o.id <= $2 AND o.note = coalesce($3, o.note) ORDER BY 1",
    ),
];

#[has_steps]
pub(super) fn check(lab: &Lab, issuer: &Issuer) {
    step!(load_refuses_wrong_rows(lab));
    let parameters = json!([
        {"name": "owner", "type": "string", "claim": "name"},
        {"name": "max_rows", "type": "integer", "description": "the last id"},
        {"name": "sql", "type": "string", "required": false},
    ]);
    let cast = |to| format!("SELECT id FROM customers WHERE CAST(name AS {to}) = 1");
    let inserts = [
        insert_tool("my_orders", "my", TARGETS[0].1, &parameters),
        insert_tool("pg_orders", "pg", TARGETS[1].1, &parameters),
        insert_tool("my_cast", "my", &cast("SIGNED"), &json!([])),
        insert_tool("pg_cast", "pg", &cast("int"), &json!([])),
    ];
    lab.admin(1, &(inserts.join("; ") + "; LOAD MCP PROFILES TO RUNTIME"));
    let ann = issuer.token(json!({"name": "Ann"}));
    for (target, _) in TARGETS {
        let tool = format!("{target}_orders");
        step!(callers_get_their_own_rows(lab, issuer, &tool));
        step!(rules_and_limits_hold(lab, &ann, target, &tool));
    }
    step!(servers_quote_no_other_rows(lab, &ann));
    step!(scope_targets_and_lists_choose(lab, &ann));
}

fn rows(lab: &Lab, token: &str, tool: &str, arguments: Value) -> Result<Value, String> {
    let result = lab.call(1, token, tool, arguments);
    result.map(|mut result| result["rows"].take())
}

fn load_refuses_wrong_rows(lab: &Lab) {
    let none = json!([]);
    let one = json!([{"name": "a", "type": "string", "claim": "sub"}]);
    let misspelt = json!([{"name": "a", "type": "string", "claims": "sub"}]);
    let nested = "WITH d AS (DELETE FROM orders RETURNING id) SELECT id FROM d";
    for (name, target, statement, parameters, expected) in [
        ("t", "my", "DELETE FROM orders", &none, "read-only"),
        ("t", "my", "SELECT 1; DROP TABLE orders", &none, "read-only"),
        ("t", "pg", nested, &none, "read-only"),
        ("t", "pg", "SELECT id FROM orders", &one, "$1 for the first"),
        ("t", "my", "SELECT '?', $1", &one, "one ? for each"),
        ("t", "my", "SELECT ?", &misspelt, "unknown field"),
        ("t", "other", "SELECT 1", &none, "target_id other"),
        ("catalog_search", "my", "SELECT 1", &none, "built-in"),
    ] {
        let insert = insert_tool(name, target, statement, parameters);
        let refusal = lab.try_admin(
            1,
            &format!("BEGIN; {insert}; LOAD MCP PROFILES TO RUNTIME; COMMIT"),
        );
        let refusal = refusal.unwrap_err();
        assert!(refusal.contains(expected), "{statement}: {refusal}");
    }
    assert_eq!(
        lab.admin(1, "SELECT count(*) FROM runtime_mcp_tools"),
        [["0"]]
    );
}

fn callers_get_their_own_rows(lab: &Lab, issuer: &Issuer, tool: &str) {
    let call = |name: Value, arguments| {
        let token = issuer.token(json!({"sub": tool, "name": name}));
        rows(lab, &token, tool, arguments)
    };
    let few = || json!({"max_rows": 6.0});
    assert_eq!(call(json!("Ann"), few()), Ok(json!([[3], [6]])));
    assert_eq!(call(json!("Bo"), few()), Ok(json!([[4]])));
    assert_eq!(call(json!("Çem"), few()), Ok(json!([[2], [5]])));
    for other in ["ann", "Ann ", "Cem", "' OR ''='"] {
        assert_eq!(call(json!(other), few()), Ok(json!([])), "{other}");
    }
    for (note, expected) in [
        ("drop table", json!([[4]])),
        ("x') OR ('1' = '1", json!([])),
        ("\\') OR 1 = 1 -- ", json!([])),
    ] {
        let arguments = json!({"max_rows": 6, "sql": note});
        assert_eq!(call(json!("Bo"), arguments), Ok(expected), "{note}");
    }
    for (name, arguments, expected) in [
        (json!(null), few(), "FORBIDDEN"),
        (json!(0), few(), "FORBIDDEN"),
        (json!(["Ann"]), few(), "FORBIDDEN"),
        (
            json!(null),
            json!({"max_rows": 6, "owner": "Ann"}),
            "INVALID",
        ),
        (
            json!("Bo"),
            json!({"max_rows": 6, "owner": "Ann"}),
            "INVALID",
        ),
        (
            json!("Bo"),
            json!({"max_rows": 6, "params": ["Ann"]}),
            "INVALID",
        ),
        (json!("Bo"), json!({"max_rows": "6 OR 1"}), "INVALID"),
        (json!("Bo"), json!({}), "INVALID"),
    ] {
        let refusal = call(name, arguments.clone()).unwrap_err();
        assert!(refusal.starts_with(expected), "{arguments}: {refusal}");
    }
    let audited = format!(
        "SELECT DISTINCT username, tool, digest_text LIKE 'SELECT o.id FROM orders%', args \
         FROM stats_mcp_audit WHERE subject = '{tool}' AND phase = 'end'"
    );
    lab.await_rows(1, &audited, &[&["o-support", tool, "1", ""]]);
}

fn rules_and_limits_hold(lab: &Lab, ann: &str, target: &str, tool: &str) {
    let call = || lab.call(1, ann, tool, json!({"max_rows": 1000}));
    let cut = call().unwrap();
    assert!(cut["row_count"] == 200 && cut["truncated"] == true, "{cut}");
    assert!(!cut["hint"].as_str().unwrap().contains("OFFSET"), "{cut}");
    let load = |change: &str| {
        lab.admin(
            1,
            &format!("{change}; LOAD MCP QUERY RULES TO RUNTIME FORCE"),
        )
    };
    load(&format!(
        "INSERT INTO mcp_query_rules (rule_id, active, username, target_id, tool_name, match_pattern, error_msg) \
         VALUES (1, 1, 'o-support', '{target}', '{tool}', 'JOIN customers', 'closed')"
    ));
    assert_eq!(call().unwrap_err(), "BLOCKED_BY_RULE: closed");
    load("DELETE FROM mcp_query_rules WHERE rule_id = 1");
}

/// The servers quote the name that is no number: MariaDB in a warning, PostgreSQL in an error.
fn servers_quote_no_other_rows(lab: &Lab, token: &str) {
    let warned = lab.call(1, token, "my_cast", json!({})).unwrap();
    assert!(warned["warnings"][0].is_string(), "{warned}");
    assert!(!warned.to_string().contains("Ann"), "{warned}");
    let failed = lab.call(1, token, "pg_cast", json!({})).unwrap_err();
    assert!(
        failed.contains("22P02") && !failed.contains("Ann"),
        "{failed}"
    );
    let for_admins =
        "SELECT count(*) > 0 FROM stats_pgsql_errors WHERE last_error LIKE '%\"Ann\"%'";
    lab.await_rows(1, for_admins, &[&["1"]]);
}

fn scope_targets_and_lists_choose(lab: &Lab, ann: &str) {
    let names = |token| Value::from_iter(tools(lab, token).iter().map(|tool| tool["name"].clone()));
    let change = |assignments: &str| {
        load_users(
            lab,
            &format!("UPDATE mcp_users SET {assignments} WHERE name = 'o-support'"),
        )
    };
    assert_eq!(
        names(ann),
        json!(["my_cast", "my_orders", "pg_cast", "pg_orders"])
    );
    let schema = &tools(lab, ann)[1]["inputSchema"];
    assert_eq!(schema["required"], json!(["max_rows"]));
    assert_eq!(
        schema["properties"]["max_rows"]["description"],
        "the last id"
    );
    assert!(!schema.to_string().contains("owner"), "{schema}");
    let own_token = rows(
        lab,
        &lab.token("o-support"),
        "my_orders",
        json!({"max_rows": 6}),
    );
    assert!(own_token.unwrap_err().starts_with("FORBIDDEN"));

    let warns =
        |warnings: Vec<Vec<String>>| warnings.concat().concat().contains("pg_orders limits");
    assert!(!warns(change("targets = 'pg', tool_allow = '*_orders'")));
    assert_eq!(names(ann), json!(["pg_orders"]));
    let free = json!({"sql": "SELECT 1"});
    for (token, tool) in [
        (ann, "my_orders"),
        (ann, "pg_cast"),
        (ann, "curated"),
        (ann, "run_sql_readonly"),
        (lab.ann.as_str(), "pg_orders"),
    ] {
        let refusal = rows(lab, token, tool, free.clone()).unwrap_err();
        assert!(refusal.contains("Unknown tool"), "{tool}: {refusal}");
    }
    assert!(warns(change(
        "tool_allow = '', scopes = 'query:named query:sql'"
    )));
    change("targets = '*', scopes = 'query:named'");
}
