//! Rights, budgets and caps.

use quorumsql_harness::wait::wait_for;
use serde_json::{Value, json};

use super::{Agent, NOTHING};
use crate::lab::{Lab, NODES, PATIENCE};

#[has_steps]
pub(super) fn check(lab: &Lab) {
    lab.admin(
        1,
        "BEGIN; INSERT INTO mcp_users (name, targets, max_rps, scopes) \
             VALUES ('scribe', 'my', 100000, 'query:meta catalog:write'); \
         LOAD MCP USERS TO RUNTIME; COMMIT",
    );
    let token = lab.token("scribe");
    let ann = Agent::ann(lab, "my");
    let scribe = Agent {
        token: &token,
        ..ann
    };
    step!(other_targets_are_out_of_reach(scribe));
    step!(only_reviewers_touch_reviewed_entries(ann, scribe));
    step!(an_agent_run_keeps_to_its_budget(ann, scribe));
    step!(settings_of_the_target_hold_at_once(ann));
    step!(a_full_catalog_refuses_entries_but_not_harvests(ann));
    step!(old_runs_and_those_of_deleted_targets_go(ann));
    lab.admin(
        1,
        "DELETE FROM mcp_users WHERE name = 'scribe'; LOAD MCP USERS TO RUNTIME",
    );
}

fn other_targets_are_out_of_reach(scribe: Agent<'_>) {
    let owner = Agent::ann(scribe.lab, "pg");
    let id = &owner.note(1, "quillwort").expect("a note")["id"];
    let run_id = &owner.call(1, "catalog.list_objects", json!({}))["run_id"];
    assert_eq!(scribe.ask(2, "quillwort", "id"), NOTHING);
    scribe.refused(2, "llm.get", json!({"id": id}), "NOT_FOUND");
    scribe.refused(2, "llm.delete", json!({"id": id}), "NOT_FOUND");
    scribe.refused(
        2,
        "catalog.list_objects",
        json!({"run_id": run_id}),
        "NOT_FOUND",
    );
    scribe.refused(
        2,
        "discovery.run_static",
        json!({"run_id": run_id}),
        "NOT_FOUND",
    );
    let elsewhere = Agent {
        target: "pg",
        ..scribe
    };
    elsewhere.refused(2, "llm.get", json!({"id": id}), "UNKNOWN_TARGET");
    let bob = Agent {
        token: &scribe.lab.bob,
        ..scribe
    };
    assert!(
        bob.note(2, "x")
            .expect_err("no scope")
            .contains("Unknown tool")
    );
}

fn only_reviewers_touch_reviewed_entries(ann: Agent<'_>, scribe: Agent<'_>) {
    let metric = |more: Value| {
        let mut metric =
            json!({"metric_key": "takings", "title": "Takings", "sql_template": "sum(total)"});
        metric
            .as_object_mut()
            .expect("an object")
            .extend(more.as_object().cloned().expect("an object"));
        metric
    };
    let tool = "llm.metric_upsert";
    let first = scribe.call(1, tool, metric(json!({"expected_revision": 0})));
    assert_eq!(
        scribe.call(2, tool, metric(json!({}))),
        first,
        "an equal call changes nothing"
    );
    scribe.refused(3, tool, metric(json!({"expected_revision": 0})), "CONFLICT");
    scribe.refused(3, tool, metric(json!({"status": "reviewed"})), "FORBIDDEN");
    let reviewed = ann.call(
        1,
        tool,
        metric(json!({"status": "reviewed", "expected_revision": 1})),
    );
    assert_eq!(reviewed, json!({"id": first["id"], "version": 2}));
    scribe.refused(2, tool, metric(json!({"unit": "EUR"})), "FORBIDDEN");
    scribe.refused(3, "llm.delete", json!({"id": first["id"]}), "FORBIDDEN");
    assert_eq!(scribe.ask(2, "takings", "author"), ["ann"]);
}

fn an_agent_run_keeps_to_its_budget(ann: Agent<'_>, scribe: Agent<'_>) {
    let lab = ann.lab;
    let start = json!({"model_name": "m", "budget": {"max_objects": 1, "max_calls": 2}});
    let id = &scribe.call(1, "agent.run_start", start)["agent_run_id"];
    let domain =
        |key: &str, title: &str| json!({"domain_key": key, "title": title, "agent_run_id": id});
    let tool = "llm.domain_upsert";
    let spent = "LIMIT_EXCEEDED: the agent run has used up its";
    ann.refused(2, tool, domain("a", "1"), "NOT_FOUND");
    scribe.call(2, tool, domain("a", "1"));
    scribe.refused(3, tool, domain("b", "1"), &format!("{spent} max_objects"));
    scribe.call(3, tool, domain("a", "2"));
    scribe.refused(1, tool, domain("a", "3"), &format!("{spent} max_calls"));

    let event = json!({"agent_run_id": id, "event_type": "step", "payload": {"saw": "xylotomous"}});
    lab.call(2, scribe.token, "agent.event_append", event.clone())
        .expect("an event");
    wait_for("the event in the audit", PATIENCE, || {
        let audit = lab.admin(
            2,
            "SELECT * FROM stats_mcp_audit WHERE tool = 'agent.event_append'",
        );
        format!("{audit:?}").contains("xylotomous")
    });
    let end = json!({"agent_run_id": id, "status": "success"});
    lab.call(3, scribe.token, "agent.run_finish", end)
        .expect("an end");
    let late = lab.call(1, scribe.token, "agent.event_append", event);
    assert!(late.expect_err("finished").starts_with("INVALID_ARGUMENT"));
}

fn settings_of_the_target_hold_at_once(ann: Agent<'_>) {
    let set = |columns: &str| {
        let sql = format!("UPDATE mcp_target_profiles SET {columns} WHERE target_id = 'my'");
        ann.lab
            .admin(1, &format!("{sql}; LOAD MCP PROFILES TO RUNTIME"));
    };
    let summary = json!({"object_key": "demo.orders", "summary": {"grain": "a patron's order"}});
    ann.call(1, "llm.summary_upsert", summary);
    set("schemas_deny = 'demo', allow_discovery = 0");
    assert_eq!(
        ann.call(1, "catalog.list_objects", json!({"schema_name": "demo"}))["total"],
        0
    );
    assert_eq!(ann.ask(1, "patron", "id"), NOTHING);
    ann.refused(1, "discovery.run_static", json!({}), "FORBIDDEN");
    set("schemas_deny = '', allow_discovery = 1");
    NODES
        .into_iter()
        .for_each(|node| ann.lab.await_service(node));
    assert_eq!(ann.ask(1, "patron", "kind"), ["summary"]);
}

/// The real cap is reached in the tests of `raft`, and here with `--long`.
fn a_full_catalog_refuses_entries_but_not_harvests(ann: Agent<'_>) {
    let large = json!({"object_key": "demo.orders", "summary": {"grain": "x".repeat(65_500)}});
    ann.refused(
        2,
        "llm.summary_upsert",
        large,
        "LIMIT_EXCEEDED: there would be",
    );
    let mut ids = Vec::new();
    let mut is_full = false;
    let most = quorumsql_harness::depth(3, 2000);
    while ids.len() < most && !is_full {
        match ann.note(
            ids.len() % 3 + 1,
            &format!("{}{}", ids.len(), "x".repeat(16_000)),
        ) {
            Ok(mut note) => ids.push(note["id"].take()),
            Err(error) => {
                assert!(error.contains("bytes in all curated rows"), "{error}");
                is_full = true;
            }
        }
    }
    assert_eq!(is_full, most > 1024, "after {} notes", ids.len());
    ann.harvest(3);
    for (count, id) in ids.iter().enumerate() {
        ann.call(count % 3 + 1, "llm.delete", json!({"id": id}));
    }
    ann.note(1, &"y".repeat(16_000)).expect("room again");
}

fn old_runs_and_those_of_deleted_targets_go(ann: Agent<'_>) {
    let profiles = |sql: &str| {
        ann.lab
            .admin(1, &format!("{sql}; LOAD MCP PROFILES TO RUNTIME"))
    };
    profiles(
        "INSERT INTO mcp_target_profiles (target_id, protocol, hostgroup_id, auth_profile_id) \
         VALUES ('gone', 'mysql', 20, 'agent')",
    );
    Agent::ann(ann.lab, "gone").harvest(1);
    profiles("DELETE FROM mcp_target_profiles WHERE target_id = 'gone'");
    let keep = |runs| {
        let sql = format!("SET genai-catalog_keep_runs = {runs}; LOAD GENAI VARIABLES TO RUNTIME");
        ann.lab.admin(1, &sql);
    };
    let old = ann.call(1, "catalog.list_objects", json!({}))["run_id"].take();
    keep(1);
    ann.harvest(1);
    keep(5);
    ann.refused(
        2,
        "catalog.list_objects",
        json!({"run_id": old}),
        "NOT_FOUND",
    );
    for node in NODES {
        let file = rusqlite::Connection::open(ann.lab.data_dir(node).join("ai/mcp_catalog.db"))
            .expect("opens");
        let sql = "SELECT count(DISTINCT run_id) FROM columns JOIN runs USING (run_id) WHERE target_id IN ('my', 'gone')";
        wait_for("one run in the file", PATIENCE, || {
            file.query_row(sql, [], |row| row.get(0)) == Ok(1)
        });
    }
}
