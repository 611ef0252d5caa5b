//! Changes through REST: parameters, revisions, history, streams and sizes.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use quorumsql_harness::cluster::Demo;
use serde_json::{Value, json};

use crate::client::{Rest, api};

const HOSTILE: &str = r#"x'); DELETE FROM mysql_users; -- \' "?" <img src=x>"#;

#[has_steps]
pub(crate) fn check(demo: &Demo) {
    // Through a follower, unless there was an election.
    let rest = Rest::new(demo, 2, "admin");
    step!(a_change_is_bound_watched_and_rolled_back(demo, &rest));
    step!(an_admin_may_send_a_large_document(&rest));
    step!(a_stats_account_only_reads(demo));
}

fn a_change_is_bound_watched_and_rolled_back(demo: &Demo, rest: &Rest) {
    let before = rest.get("/config").ok()["revision"].as_u64().unwrap();
    let mut watcher = Command::new("curl")
        .args(["-sN", "--noproxy", "*", "-m", "60", "-u", "admin:admin"])
        .arg(format!(
            "{}/config/watch?after_revision={before}",
            api(demo, 3)
        ))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();

    let change = "BEGIN; INSERT INTO mysql_query_rules (rule_id, comment) VALUES (?, ?);
                  LOAD MYSQL QUERY RULES TO RUNTIME COMMENT ?; COMMIT";
    rest.sql(change, &["7", HOSTILE])
        .is_refused(400, "have 3 `?`");
    rest.sql(change, &["7", HOSTILE, HOSTILE]).ok();
    let stored = demo.admin(1, "SELECT comment FROM mysql_query_rules WHERE rule_id = 7");
    assert_eq!(stored, [[HOSTILE]]);
    let explained = rest.sql(
        "EXPLAIN RULES ? USER ?",
        &["SELECT 1 -- ' USER 'x \\", "demo"],
    );
    assert!(
        explained
            .ok()
            .to_string()
            .contains("destination_hostgroup=20")
    );

    let mut line = String::new();
    let mut lines = BufReader::new(watcher.stdout.take().unwrap());
    lines.read_line(&mut line).unwrap();
    watcher.kill().unwrap();
    watcher.wait().unwrap();
    let revision: Value = serde_json::from_str(&line).unwrap();
    assert_eq!(
        ["revision", "actor", "channel", "comment"].map(|name| &revision[name]),
        [
            &json!(before + 1),
            &json!("admin"),
            &json!("web"),
            &json!(HOSTILE)
        ]
    );

    let roll_back = |expected: u64| {
        let options = json!({ "expected_revision": expected });
        rest.post(
            "/config/rollback",
            &json!({ "to": before, "options": options }),
        )
    };
    roll_back(before).is_refused(409, "CONFLICT");
    assert_eq!(roll_back(before + 1).ok()["revision"], before + 2);
}

fn an_admin_may_send_a_large_document(rest: &Rest) {
    // Far more than a client without an account may send.
    let document = rest.get("/config").ok()["document"]
        .as_str()
        .unwrap()
        .to_owned();
    let document = document + &"# a long comment\n".repeat(20_000);
    let applied = rest.post("/config/apply", &json!({ "document": document }));
    assert_eq!(applied.ok()["committed"], false);
}

fn a_stats_account_only_reads(demo: &Demo) {
    let stats = Rest::new(demo, 2, "stats");
    stats
        .sql("DELETE FROM mysql_users", &[])
        .is_refused(400, "readonly");
    stats
        .sql("SELECT * FROM mysql_users", &[])
        .is_refused(400, "no such table");
    stats
        .sql("KILL CONNECTION 1", &[])
        .is_refused(400, "syntax error");
    let nodes = stats.sql(
        "SELECT count(*) FROM stats_cluster_nodes WHERE name <> ?",
        &[HOSTILE],
    );
    assert_eq!(
        nodes.ok()["results"][0]["rows"][0]["values"][0]["text"],
        "3"
    );
}
