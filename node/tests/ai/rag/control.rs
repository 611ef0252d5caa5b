//! The operator's tools, all through a follower: `ctl rag`, the admin tools, the table and metrics.

use std::os::unix::fs::symlink;

use quorumsql_harness::cluster::{Demo, binary};
use quorumsql_harness::process::run;
use quorumsql_harness::wait::wait_for;
use serde_json::{Value, json};

use super::lab::insert;
use crate::lab::{Lab, PATIENCE};

/// The exit code and the output of `ctl rag`.
#[derive(Debug)]
pub(super) struct Printed {
    pub(super) code: i32,
    pub(super) out: String,
    pub(super) error: String,
}

impl Printed {
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|_| panic!("{self:?}"))
    }
}

/// Runs `ctl rag` with these words on a node.
pub(super) fn ctl(demo: &Demo, node: usize, words: &str) -> Printed {
    let mut ctl = demo.ctl(node);
    let output = ctl.arg("rag").args(words.split(' ')).output().unwrap();
    Printed {
        code: output.status.code().unwrap(),
        out: String::from_utf8(output.stdout).unwrap(),
        error: String::from_utf8(output.stderr).unwrap(),
    }
}

/// The INSERT of a source of words over a table with the columns `id` and `body`.
pub(super) fn source(id: i64, table: &str, target: &str, refresh_sec: u32) -> String {
    let row = json!({
        "source_id": id, "name": table, "target_id": target, "table_name": table, "pk_column": "id",
        "doc_map_json": {
            "doc_id": {"format": format!("{table}:{{id}}")},
            "body": {"concat": [{"col": "body"}]},
        },
        "watermark_json": {"mode": "hash"}, "refresh_sec": refresh_sec,
    });
    insert("rag_sources", &row)
}

#[has_steps]
pub(super) fn check(lab: &mut Lab) {
    lab.on_mariadb(
        "CREATE TABLE memos (id INT PRIMARY KEY, body TEXT); INSERT INTO memos VALUES \
         (1, 'The disk is full'), (2, concat('A ', char(27), '[2J printer')), (3, 'Lunch is late')",
    );
    lab.on_postgres("CREATE TABLE wages (id INT PRIMARY KEY, amount INT)");
    let sources = [source(41, "memos", "my", 0), source(42, "wages", "pg", 0)];
    lab.load_rag(&sources.join("; "));
    let follower = lab.leader(1) % 3 + 1;
    stage!(sources_are_read_by_hand(lab, follower));
    step!(the_shell_searches(lab, follower));
    step!(the_status_is_the_same_everywhere(lab, follower));
    step!(agents_see_only_their_targets(lab, follower));
    lab.load_rag("DELETE FROM rag_sources");
}

fn sources_are_read_by_hand(lab: &Lab, node: usize) {
    let ingest = |options: &str, code: i32, counts: [u64; 2]| {
        let words = format!("ingest --source memos --json {options}");
        let printed = ctl(&lab.demo, node, words.trim());
        let run = &printed.json()["counts"];
        let found = (printed.code, json!([run["new"], run["deleted"]]));
        assert_eq!(found, (code, json!(counts)), "{options}: {printed:?}");
    };
    ingest("--dry-run", 0, [3, 0]);
    ingest("--limit 2", 3, [2, 0]);
    ingest("", 0, [1, 0]);
    lab.on_mariadb("DELETE FROM memos WHERE id = 3");
    ingest("--full --no-embed", 0, [0, 1]);

    let all = ctl(&lab.demo, node, "ingest");
    assert_eq!(all.code, 1, "{all:?}");
    for expected in [
        "memos: done: 2 rows read, 2 unchanged\n",
        "wages: failed",
        "body",
    ] {
        assert!(all.out.contains(expected), "{expected} in {all:?}");
    }
    for (words, code, expected) in [
        ("ingest --source none", 1, "no enabled source \"none\""),
        ("ingest --limit 0", 2, "--limit"),
        ("query disk --limit 51", 1, "the limit is 50"),
        (
            "query disk --mode vector --source memos",
            1,
            "by words only",
        ),
        ("status --user nobody", 6, "wrong user or password"),
    ] {
        let printed = ctl(&lab.demo, node, words);
        assert!(
            printed.code == code && printed.error.contains(expected),
            "{words}: {printed:?}"
        );
    }
}

fn the_shell_searches(lab: &Lab, node: usize) {
    let hits = ctl(&lab.demo, node, "query printers --source memos");
    assert!(
        hits.out.contains("memos:2#0") && !hits.out.contains('\u{1b}'),
        "{hits:?}"
    );
    assert!(hits.error.contains("only words were used"), "{hits:?}");

    let link = lab.demo.node_dir(node).join("rag_ingest");
    symlink(binary(), &link).unwrap();
    let link = link.to_str().unwrap();
    let endpoint = format!("--endpoint={}:6034", lab.demo.host(node));
    let hits = run(&[
        link,
        "query",
        "--text",
        "disk",
        "--source-id",
        "41",
        "--json",
        &endpoint,
    ]);
    let hits: Value = serde_json::from_str(&hits).unwrap();
    assert_eq!(hits["results"][0]["doc_id"], "memos:1");
    let hits = run(&[link, "query", "-t", "disk", "-s41", "-l1", &endpoint]);
    assert!(hits.contains("memos:1#0"), "{hits}");
    let as_in_proxysql = std::process::Command::new(link)
        .args(["ingest", "-h", "db1"])
        .output();
    assert_eq!(as_in_proxysql.unwrap().status.code(), Some(2));

    let accounts =
        |list| format!("SET admin-stats_credentials = '{list}'; LOAD ADMIN VARIABLES TO RUNTIME");
    lab.admin(node, &accounts("watcher:admin"));
    let as_watcher = |words| ctl(&lab.demo, node, &format!("{words} --user watcher")).code;
    assert_eq!(
        ["status", "query disk", "ingest"].map(as_watcher),
        [0, 6, 6]
    );
    lab.admin(node, &accounts(""));
}

fn the_status_is_the_same_everywhere(lab: &Lab, node: usize) {
    let sql = "SELECT name, state, docs, lag_ms IS NOT NULL, last_error LIKE '%body%', worker FROM stats_rag_sources";
    let memos = ["memos", "idle", "2", "1", "0", "running"];
    lab.await_rows(
        node,
        sql,
        &[&memos, &["wages", "failed", "0", "0", "1", "running"]],
    );
    let status = ctl(&lab.demo, node, "status --exit-code");
    assert!(
        status.code == 8 && status.out.contains("\nwages: the table cannot be read"),
        "{status:?}"
    );
    let series = [
        "quorumsql_rag_up 1\n",
        "quorumsql_rag_docs{source=\"memos\"} 2\n",
        "quorumsql_rag_lag_seconds{source=\"memos\"} ",
        "quorumsql_rag_source_error{source=\"memos\"} 0\n",
        "quorumsql_rag_source_error{source=\"wages\"} 1\n",
    ];
    wait_for("the metrics", PATIENCE, || {
        let (_, page) = lab.demo.http(node, "/metrics")?;
        series.iter().all(|one| page.contains(one)).then_some(())
    });
}

fn agents_see_only_their_targets(lab: &Lab, node: usize) {
    let sync = |token: &str, arguments| lab.call(node, token, "rag.admin.sync", arguments);
    let stats = || lab.call(node, &lab.bob, "rag.admin.stats", json!({}));
    assert!(stats().is_err(), "bob lacks the scope");
    let scopes = |value| {
        let sql = format!("UPDATE mcp_users SET scopes = {value} WHERE name = 'bob'");
        lab.admin(node, &format!("{sql}; LOAD MCP USERS TO RUNTIME WAIT ALL"));
    };
    scopes("scopes || ' rag:admin'");

    lab.on_mariadb("INSERT INTO memos VALUES (4, 'The lift is stuck')");
    let mut run = sync(&lab.bob, json!({"name": "memos"})).unwrap();
    while run["state"] == "running" {
        run = sync(&lab.bob, json!({"run_id": run["run_id"]})).unwrap();
    }
    assert_eq!(
        json!([run["state"], run["counts"]["new"]]),
        json!(["done", 1])
    );
    let shown = wait_for("the new row", PATIENCE, || {
        stats().ok().filter(|it| it["sources"][0]["docs"] == 3)
    });
    assert_eq!(shown["sources"].as_array().unwrap().len(), 1, "{shown}");

    let refusal = |arguments| sync(&lab.bob, arguments).unwrap_err();
    assert_eq!(
        refusal(json!({"source_id": 42})),
        refusal(json!({"source_id": 43}))
    );
    let of_ann = sync(&lab.ann, json!({"source_id": 42, "mode": "dry_run"})).unwrap();
    assert!(refusal(json!({"run_id": of_ann["run_id"]})).starts_with("NOT_FOUND"));
    scopes("replace(scopes, ' rag:admin', '')");
}

/// Starts a separate demo, with the embedded database.
#[cfg(feature = "local-model")]
pub(super) fn demo(_: &mut Lab) {
    let model = format!(
        "file:{}",
        quorumsql_harness::servers::Embeddings::folder().display()
    );
    let demo = Demo::start_with(
        1,
        &["--model", &model],
        &[("QUORUMSQL_DEMO_NO_MCP", "false")],
    );
    wait_for(
        "a runbook that shares no word with the query",
        PATIENCE,
        || {
            let hits = ctl(&demo, 1, "query storage --limit 1");
            hits.out.contains("Disk full")
        },
    );
}
