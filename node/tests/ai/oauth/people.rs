//! Two people who act as the same MCP user have nothing of each other's.

use quorumsql_harness::wait::wait_for;
use serde_json::json;

use super::issuer::Issuer;
use super::{insert_tool, load_users};
use crate::lab::{Lab, PATIENCE, answer};

const RUNNING: &str = "SELECT subject FROM stats_mcp_calls WHERE tool = 'endless' ORDER BY 1";

#[has_steps]
pub(super) fn check(lab: &Lab, issuer: &Issuer) {
    let [one, other] = ["one", "other"].map(|subject| issuer.token(json!({"sub": subject})));
    let endless =
        "SELECT sum(a.id + b.id + c.id + d.id) FROM orders a, orders b, orders c, orders d";
    let insert = insert_tool("endless", "my", endless, &json!([]));
    lab.admin(1, &format!("{insert}; LOAD MCP PROFILES TO RUNTIME"));
    change_user(lab, "scopes = 'query:named catalog:write'");

    step!(agent_runs_are_private(lab, &one, &other));
    change_user(lab, "max_concurrency = 2");
    step!(a_limit_is_shared(lab, &one, &other));
    step!(a_cancel_ends_only_the_own_call(lab, &one, &other));
}

fn change_user(lab: &Lab, assignment: &str) {
    let update = format!("UPDATE mcp_users SET {assignment} WHERE name = 'o-support'");
    load_users(lab, &update);
}

fn agent_runs_are_private(lab: &Lab, one: &str, other: &str) {
    let harvest = json!({"target_id": "my"});
    lab.call(1, one, "discovery_run_static", harvest).unwrap();
    let start = json!({"target_id": "my", "model_name": "test"});
    let run = wait_for("the harvest", PATIENCE, || {
        lab.call(1, one, "agent_run_start", start.clone()).ok()
    });
    let finish = json!({"agent_run_id": run["agent_run_id"], "status": "success"});
    let refusal = lab.call(1, other, "agent_run_finish", finish.clone());
    assert!(refusal.unwrap_err().starts_with("NOT_FOUND"));
    lab.call(1, one, "agent_run_finish", finish).unwrap();
}

fn a_cancel_ends_only_the_own_call(lab: &Lab, one: &str, other: &str) {
    // The two calls have the same request id and address.
    let calls = [one, other].map(|it| lab.send(1, it, "tools/call", &json!({"name": "endless"})));
    lab.await_rows(1, RUNNING, &[&["one"], &["other"]]);
    let cancel =
        json!({"jsonrpc": "2.0", "method": "notifications/cancelled", "params": {"requestId": 1}});
    assert_eq!(answer(lab.post(1, one, &cancel)).status, 202);
    lab.await_rows(1, RUNNING, &[&["other"]]);
    change_user(lab, "claims = ''");
    let [_, of_other] = calls.map(answer);
    let why = &of_other.body["result"]["structuredContent"]["error"]["message"];
    assert!(why.to_string().contains("revoked"), "{of_other:?}");
    change_user(lab, r#"claims = '{"groups": "support"}'"#);
}

/// One person has both slots. The other's call outwaits a further call of the first.
fn a_limit_is_shared(lab: &Lab, one: &str, other: &str) {
    let start = |token: &str| lab.send(1, token, "tools/call", &json!({"name": "endless"}));
    let first = start(one);
    let second = start(one);
    lab.await_rows(1, RUNNING, &[&["one"], &["one"]]);
    let waiting = start(other);
    let refusal = lab.call(1, one, "endless", json!({})).unwrap_err();
    assert!(refusal.starts_with("BUSY"), "{refusal}");
    drop(first);
    lab.await_rows(1, RUNNING, &[&["one"], &["other"]]);
    drop((second, waiting));
    lab.await_rows(1, RUNNING, &[]);
}
