//! Rules, statistics and the audit, from an operator's view.

use std::fs;
use std::path::Path;

use quorumsql_harness::client::rows;
use quorumsql_harness::own_file;
use quorumsql_harness::wait::{equal, wait_for};
use serde_json::json;

use crate::lab::{Lab, NODES, PATIENCE, answer};

#[has_steps]
pub(crate) fn check(lab: &mut Lab) {
    step!(rules_are_checked_explained_and_counted(lab));
    step!(a_refused_write_counts_as_blocked(lab));
    step!(no_secret_is_kept(lab));
    step!(an_operator_can_end_a_call(lab));
    step!(no_call_runs_without_its_audit(lab));
}

fn rules_are_checked_explained_and_counted(lab: &Lab) {
    let bad = "INSERT INTO mcp_query_rules (rule_id, active, match_pattern, error_msg) \
               VALUES (900, 1, '(', 'private'); LOAD MCP QUERY RULES TO RUNTIME";
    let refusal = lab.try_admin(2, bad).unwrap_err();
    assert!(
        refusal.contains("mcp_query_rules rule_id 900: match_pattern"),
        "{refusal}"
    );
    lab.admin(
        2,
        "UPDATE mcp_query_rules SET match_pattern = 'salary'; LOAD MCP QUERY RULES TO RUNTIME",
    );
    let steps = lab.admin(
        2,
        "EXPLAIN MCP RULES 'SELECT salary FROM customers' USER 'bob' TARGET 'my'",
    );
    let results: Vec<_> = steps.iter().map(|step| [&step[0], &step[1]]).collect();
    assert_eq!(results, [["900", "matched"], ["NULL", "block"]]);

    let blocked = lab.sql(2, "my", "SELECT salary FROM customers");
    assert_eq!(blocked, Err("BLOCKED_BY_RULE: private".into()));
    lab.await_rows(
        2,
        "SELECT rule_id, hits FROM stats_mcp_query_rules",
        &[&["900", "1"]],
    );
    let audited = "SELECT username, tool, verdict, digest_text LIKE '%salary%' FROM stats_mcp_audit WHERE rules = '900'";
    assert_eq!(
        lab.admin(2, audited),
        [["ann", "run_sql_readonly", "block", "1"]]
    );
    let (_, metrics) = lab.demo.http(2, "/metrics").unwrap();
    assert!(metrics.contains(r#"target="my",verdict="block",outcome="BLOCKED_BY_RULE"}"#));
    lab.admin(
        2,
        "DELETE FROM mcp_query_rules; LOAD MCP QUERY RULES TO RUNTIME FORCE WAIT ALL",
    );
}

fn a_refused_write_counts_as_blocked(lab: &Lab) {
    let blocked = "SELECT coalesce(sum(blocked), 0) FROM stats_mcp_users WHERE name = 'ann'";
    let before: u64 = lab.admin(3, blocked)[0][0].parse().unwrap();
    let refusal = lab.sql(3, "my", "DROP TABLE audited").unwrap_err();
    assert!(refusal.starts_with("NOT_READ_ONLY"), "{refusal}");
    let audited = "SELECT verdict FROM stats_mcp_audit \
                   WHERE digest_text = 'DROP TABLE audited' AND phase = 'end'";
    lab.await_rows(3, audited, &[&["block"]]);
    assert_eq!(lab.admin(3, blocked), [[(before + 1).to_string()]]);
}

/// Whether a file under `path` has `text`.
fn holds(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| holds(&entry.path(), text)),
        Err(_) => {
            own_file::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text))
        }
    }
}

fn no_secret_is_kept(lab: &Lab) {
    lab.sql(1, "pg", "SELECT 'a literal' AS by_default")
        .unwrap();
    lab.admin(
        1,
        "SET mcp-audit_arguments = 'full'; LOAD MCP VARIABLES TO RUNTIME",
    );
    lab.sql(1, "pg", &format!("SELECT '{}' AS in_full", lab.ann))
        .unwrap();
    lab.admin(
        1,
        "SET mcp-audit_arguments = 'digest'; LOAD MCP VARIABLES TO RUNTIME",
    );
    let file = lab.data_dir(1).join("mcp_audit.log.00000001");
    let masked = format!("{}***", &lab.ann[..18]);
    wait_for("the audit", PATIENCE, || holds(&file, &masked));
    assert!(holds(&file, "by_default") && !holds(&file, "a literal"));
    for node in NODES {
        assert!(
            !holds(&lab.demo.node_dir(node), &lab.ann[18..]),
            "node {node} has a token"
        );
    }
    let with_arguments = "SELECT count(*) > 0 FROM stats_mcp_audit WHERE args <> ''";
    assert_eq!(lab.admin(1, with_arguments), [["1"]]);
    let seen = lab
        .runtime
        .block_on(async { rows(&mut lab.connect(1, 6032, "stats").await?, with_arguments).await });
    assert_eq!(seen.unwrap(), [["0"]], "a stats account reads no literals");
}

fn an_operator_can_end_a_call(lab: &Lab) {
    let endless =
        "SELECT sum(a.id + b.id + c.id + d.id) FROM orders a, orders b, orders c, orders d";
    let params = json!({"name": "run_sql_readonly", "arguments": {"sql": endless}});
    let call = lab.send(3, &lab.bob, "tools/call", &params);
    let id = wait_for("the call", PATIENCE, || {
        lab.admin(
            3,
            "SELECT call_id FROM stats_mcp_calls WHERE username = 'bob'",
        )
        .pop()
    });
    lab.admin(3, &format!("MCP KILL CALL '{}'", id[0]));
    let ended = answer(call).body;
    assert_eq!(
        ended["result"]["structuredContent"]["error"]["code"], "CANCELLED",
        "{ended}"
    );
    wait_for("the server to stop", PATIENCE, || {
        let running = "SELECT count(*) FROM information_schema.processlist WHERE user = 'agent' AND info LIKE '%orders d%'";
        equal(lab.mariadb.root(running).trim(), "0")
    });
}

fn no_call_runs_without_its_audit(lab: &Lab) {
    let move_to = |name: &str| {
        let set = format!("SET mcp-audit_filename = '{name}'");
        lab.admin(
            1,
            &format!("{set}; LOAD MCP VARIABLES TO RUNTIME WAIT ALL; SHOW WARNINGS"),
        )
    };
    let warnings = move_to("later/audit");
    assert!(
        warnings[0][2].contains("cannot write the audit"),
        "{warnings:?}"
    );
    assert!(
        lab.sql(1, "my", "SELECT 1")
            .unwrap_err()
            .starts_with("HTTP 503")
    );
    fs::create_dir(lab.data_dir(1).join("later")).unwrap();
    lab.await_service(1);
    assert_eq!(lab.sql(1, "my", "SELECT 1"), Ok(json!([[1]])));
    move_to("mcp_audit.log");
}
