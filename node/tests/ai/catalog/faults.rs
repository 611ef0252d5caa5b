//! Nodes that are down, new or restored.

use std::fs;

use quorumsql_harness::wait::wait_for;
use serde_json::json;

use super::{Agent, each};
use crate::lab::{Lab, NODES, PATIENCE};

/// Enough columns for a batch of several pieces.
const WIDE_TABLES: &str = "CREATE SCHEMA wide; DO $$ BEGIN FOR n IN 1..4 LOOP \
    EXECUTE format('CREATE TABLE wide.t%s (%s)', n, \
        (SELECT string_agg(format('c%s_%s int', n, c), ', ') FROM generate_series(1, 1200) c)); \
    END LOOP; END $$; GRANT USAGE ON SCHEMA wide TO agent; GRANT SELECT ON ALL TABLES IN SCHEMA wide TO agent";

/// Undoes what the steps of `worker` leave behind.
fn switch_on(lab: &Lab) {
    let sql = format!(
        "SET mcp-interfaces = '{}'; SET mcp-use_ssl = true; SET mcp-enabled = true; \
         LOAD MCP VARIABLES TO RUNTIME",
        lab.address(1)
    );
    wait_for("a quorum", PATIENCE, || lab.try_admin(1, &sql).ok());
    NODES.into_iter().for_each(|node| lab.await_service(node));
}

/// A follower misses a harvest and a note, and then the leader dies. Only one disk has both
/// changes.
pub(crate) fn check(lab: &mut Lab) {
    switch_on(lab);
    let leader = lab.leader(1);
    let absent = leader % 3 + 1;
    let survivor = (leader + 1) % 3 + 1;
    Agent::ann(lab, "pg").alter(WIDE_TABLES);
    lab.demo.kill(absent);
    let run = Agent::ann(lab, "pg").harvest(leader);
    Agent::ann(lab, "pg")
        .note(leader, "tintinnabulous")
        .expect("a note");
    lab.demo.kill(leader);

    let search = |lab: &Lab, node| {
        let arguments = json!({"query": "c4_1200", "run_id": run["run_id"]});
        Agent::ann(lab, "pg").call(node, "catalog.search", arguments)
    };
    let found = search(lab, survivor);
    assert_eq!(found["results"][0]["object_key"], "wide.t4");
    let refusal = Agent::ann(lab, "pg")
        .note(survivor, "no quorum")
        .expect_err("no quorum");
    assert!(refusal.starts_with("BUSY"), "{refusal}");

    lab.demo.restart(absent);
    lab.await_service(absent);
    assert_eq!(search(lab, absent), found);
    let ann = Agent::ann(lab, "pg");
    assert_eq!(ann.ask(absent, "tintinnabulous", "kind"), ["note"]);
    ann.alter("DROP SCHEMA wide CASCADE");
    let later = ann.harvest(absent);

    // The old leader comes back with a damaged copy and without batch files.
    fs::remove_dir_all(lab.data_dir(leader).join("feeds")).expect("batch files");
    for file in ["ai/mcp_catalog.db", "ai/mcp_catalog.db-wal"] {
        fs::write(lab.data_dir(leader).join(file), [7; 8192]).expect("a file");
    }
    lab.demo.restart(leader);
    NODES.into_iter().for_each(|node| lab.await_service(node));
    assert_eq!(search(lab, leader), found);
    let listed = Agent::ann(lab, "pg").call(leader, "catalog.list_objects", json!({}));
    assert_eq!(listed["run_id"], later["run_id"]);
}

/// Makes a new cluster of nodes 1 and 2 from a backup, so no step can follow it.
pub(crate) fn restore(lab: &mut Lab) {
    switch_on(lab);
    let ann = Agent::ann(lab, "my");
    ann.harvest(1);
    let summary = json!({"object_key": "demo.customers", "summary": {"grain": "zymoglyphic"}});
    ann.call(1, "llm.summary_upsert", summary);

    lab.demo.create_backup(1);
    for node in NODES {
        lab.demo.kill(node);
        fs::rename(lab.data_dir(node), lab.data_dir(node).with_extension("old")).expect("moved");
    }
    lab.demo.restore_backup(1);
    lab.await_service(1);
    lab.ann = lab.token("ann");

    let ann = Agent::ann(lab, "my");
    assert_eq!(ann.ask(1, "zymoglyphic", "object_key"), ["demo.customers"]);
    let query = json!({"query": "zymoglyphic"});
    ann.refused(
        1,
        "catalog.search",
        query.clone(),
        "STALE_CATALOG: the target has no harvest",
    );
    ann.harvest(1);
    let found = ann.call(1, "catalog.search", query.clone());
    assert_eq!(each(&found["results"], "object_key"), ["demo.customers"]);

    lab.demo.add_member(2, "learner", 1, &[]);
    lab.await_service(2);
    wait_for("a new member to fetch batches unasked", PATIENCE, || {
        fs::read_dir(lab.data_dir(2).join("feeds"))
            .ok()?
            .next()
            .map(drop)
    });
    let ann = Agent::ann(lab, "my");
    assert_eq!(ann.call(2, "catalog.search", query), found);
}
