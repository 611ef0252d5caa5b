//! Retrieval breaks, a client's transaction goes on, and the status says what broke. Then nodes
//! are killed, added and restored.

use std::fs;
use std::process::Command;

use quorumsql_harness::client::rows;
use quorumsql_harness::cluster::{SmallDisk, binary};
use quorumsql_harness::process::{Signal, signal_pid};
use quorumsql_harness::wait::wait_for;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::{Value, json};

use super::control::{ctl, source};
use crate::lab::{Lab, NODES, PATIENCE};

const COPIED: &str = "a store was copied from another member";

#[has_steps]
pub(super) fn check(lab: &mut Lab) {
    step!(a_workload_limit_pauses_indexing(lab));
    add_source(lab, 43, "alerts");
    let leader = lab.leader(1);
    let follower = leader % 3 + 1;
    let connect = |node| {
        lab.runtime
            .block_on(lab.connect(node, 6033, "demo"))
            .unwrap()
    };
    let mut clients = [leader, follower].map(connect);
    let mut ask_both = |sql| {
        let ask = |client| lab.runtime.block_on(rows(client, sql)).expect(sql);
        clients.iter_mut().map(ask).collect::<Vec<_>>().concat()
    };
    ask_both("BEGIN");
    ask_both("SET @kept = 7");

    step!(a_killed_worker_is_reported_and_replaced(lab, leader));
    // The later steps count on a second row, also when they run alone.
    lab.on_mariadb("INSERT IGNORE INTO alerts VALUES (2, 'another alarm')");
    lab.on_mariadb("CREATE TABLE dumps (id INT PRIMARY KEY, body LONGTEXT)");
    lab.load_rag(&source(44, "dumps", "docs", 0));
    step!(a_run_ends_with_its_caller_or_its_worker(lab, leader));
    step!(the_memory_limit_is_named(lab, leader));
    lab.load_rag("DELETE FROM rag_sources WHERE name = 'dumps'");
    lab.on_mariadb("DROP TABLE dumps");
    step!(a_peer_answers_for_a_full_disk(lab, follower));

    assert_eq!(
        ask_both("SELECT @kept, @@in_transaction"),
        [["7", "1"], ["7", "1"]]
    );
    for client in clients {
        lab.runtime.block_on(client.disconnect()).unwrap();
    }
    lab.load_rag("DELETE FROM rag_sources");
}

fn a_workload_limit_pauses_indexing(lab: &Lab) {
    add_source(lab, 141, "limited_my");
    lab.on_postgres(
        "CREATE TABLE limited_pg (id INT PRIMARY KEY, body TEXT); \
         INSERT INTO limited_pg VALUES (1, 'alarm')",
    );
    lab.load_rag(&source(142, "limited_pg", "pg", 1));
    await_docs(lab, 1, "limited_pg", 1);

    // No pass over a table is done with one statement.
    lab.admin(
        1,
        "INSERT INTO workload_limits (protocol, class, max_rps, over_action) \
         VALUES ('mysql', 'rag_ingest', 1, 'reject'), ('pgsql', 'rag_ingest', 1, 'reject'); \
         LOAD WORKLOAD TO RUNTIME",
    );
    for table in ["limited_my", "limited_pg"] {
        let state = format!("SELECT state FROM stats_rag_sources WHERE name = '{table}'");
        lab.await_rows(1, &state, &[&["paused"]]);
    }
    add_row(lab, "limited_my");
    lab.on_postgres("INSERT INTO limited_pg VALUES (2, 'another alarm')");
    lab.admin(
        1,
        "DELETE FROM workload_limits; LOAD WORKLOAD TO RUNTIME FORCE",
    );
    for table in ["limited_my", "limited_pg"] {
        await_docs(lab, 1, table, 2);
    }
    lab.load_rag("DELETE FROM rag_sources");
}

/// A source that is read every second, with one row that all nodes have.
fn add_source(lab: &Lab, id: i64, table: &str) {
    lab.on_mariadb(&format!(
        "CREATE TABLE {table} (id INT AUTO_INCREMENT PRIMARY KEY, body TEXT); \
         INSERT INTO {table} (body) VALUES ('alarm')"
    ));
    lab.load_rag(&source(id, table, "docs", 1));
    NODES
        .into_iter()
        .for_each(|node| await_docs(lab, node, table, 1));
}

fn add_row(lab: &Lab, table: &str) {
    lab.on_mariadb(&format!(
        "INSERT INTO {table} (body) VALUES ('another alarm')"
    ));
}

/// Waits until a node's own index has so many documents, and nothing is broken.
fn await_docs(lab: &Lab, node: usize, table: &str, docs: usize) {
    let sql = format!("SELECT docs, last_error FROM stats_rag_sources WHERE name = '{table}'");
    lab.await_rows(node, &sql, &[&[&docs.to_string(), ""]]);
}

/// The hits of a node, with scores.
fn hits(lab: &Lab, node: usize) -> Vec<Value> {
    let printed = ctl(&lab.demo, node, "query alarm --mode fts --limit 50 --json");
    printed.json()["results"].as_array().unwrap().clone()
}

fn replace_worker(lab: &Lab, node: usize) {
    let old = lab.worker(node).unwrap();
    signal_pid(old, Signal::KILL);
    wait_for("a new worker", PATIENCE, || {
        lab.worker(node).filter(|pid| *pid != old)
    });
}

fn a_killed_worker_is_reported_and_replaced(lab: &Lab, leader: usize) {
    let worker = lab.worker(leader).unwrap();
    signal_pid(worker, Signal::STOP);
    add_row(lab, "alerts");
    let sql =
        "SELECT state, docs, last_error LIKE 'the leader cannot be asked%' FROM stats_rag_sources";
    lab.await_rows(leader % 3 + 1, sql, &[&["unknown", "1", "1"]]);
    assert_eq!(hits(lab, leader % 3 + 1).len(), 1);
    assert_eq!(lab.demo.http(leader, "/metrics").unwrap().0, 200);

    // Killed again and again, so that the status is read in a pause between two workers.
    let sql = "SELECT state, docs, last_error, worker_last_end FROM stats_rag_sources";
    let row = wait_for("the status of a dead worker", PATIENCE, || {
        lab.worker(leader)
            .inspect(|pid| signal_pid(*pid, Signal::KILL));
        let row = lab.admin(leader, sql).remove(0);
        row[2].starts_with("ai-worker has ended").then_some(row)
    });
    assert!(
        row[0] == "unknown" && row[1] != "NULL" && row[3].contains("SIGKILL"),
        "{row:?}"
    );
    await_docs(lab, leader, "alerts", 2);
}

/// Starts a run that waits for a locked table, and returns its exit code after `disturb`, which
/// gets the process id of `ctl`.
fn disturbed_run(lab: &Lab, node: usize, disturb: impl Fn(u32)) -> Option<i32> {
    let await_readers = |is_any: bool| {
        let sql = "SELECT info FROM information_schema.processlist WHERE user = 'indexer'";
        let is_so = || lab.mariadb.root(sql).contains("dumps") == is_any;
        wait_for("the readers of a table", PATIENCE, is_so);
    };
    await_readers(false);
    let mut holder = lab
        .runtime
        .block_on(lab.connect(node, 6033, "demo"))
        .unwrap();
    let mut hold = |sql| lab.runtime.block_on(rows(&mut holder, sql)).expect(sql);
    hold("LOCK TABLES demo.dumps WRITE");
    let endpoint = format!("--endpoint={}:6034", lab.demo.host(node));
    let words = ["ctl", &endpoint, "rag", "ingest", "--source=dumps"];
    let mut ingest = Command::new(binary()).args(words).spawn().unwrap();
    await_readers(true);
    disturb(ingest.id());
    let code = ingest.wait().unwrap().code();
    hold("UNLOCK TABLES");
    lab.runtime.block_on(holder.disconnect()).unwrap();
    code
}

fn a_run_ends_with_its_caller_or_its_worker(lab: &Lab, leader: usize) {
    let follower = leader % 3 + 1;
    let code = disturbed_run(lab, follower, |ctl| signal_pid(ctl, Signal::INT));
    assert_eq!(code, Some(130));
    let code = disturbed_run(lab, follower, |_| replace_worker(lab, leader));
    assert_eq!(code, Some(5));
    await_docs(lab, leader, "alerts", 2);
}

/// The limit is lowered under the running worker: filling the least `genai-memory_mb` takes long.
fn the_memory_limit_is_named(lab: &Lab, leader: usize) {
    lab.on_mariadb("INSERT INTO dumps SELECT seq, repeat('lorem ipsum ', 300000) FROM seq_1_to_8");
    // A worker that has freed much memory could do the run without mapping more.
    replace_worker(lab, leader);
    await_docs(lab, leader, "alerts", 2);
    let current = Some(1 << 20);
    let maximum = Some(1 << 20);
    let limited = wait_for("the worker's end", PATIENCE, || {
        let worker = lab.worker(leader)?;
        let pid = Pid::from_raw(worker.cast_signed());
        prlimit(pid, Resource::Data, Rlimit { current, maximum }).ok()?;
        ctl(&lab.demo, leader % 3 + 1, "ingest --source dumps --dry-run");
        let status = ctl(&lab.demo, leader, "status").out;
        let end = ": it ran out of memory; genai-memory_mb is 1024";
        status.contains(end).then_some(worker)
    });
    // The process that ended may have been the previous worker.
    if lab.worker(leader) == Some(limited) {
        signal_pid(limited, Signal::KILL);
    }
}

fn a_peer_answers_for_a_full_disk(lab: &Lab, node: usize) {
    let folder = lab.data_dir(node).join("ai/rag");
    let disk = SmallDisk::mount(folder.clone(), 4);
    replace_worker(lab, node);
    await_docs(lab, node, "alerts", 2);
    fs::write(folder.join("filling"), vec![1; 5 << 20]).unwrap_err();
    add_row(lab, "alerts");
    let sql = "SELECT state, docs, last_error FROM stats_rag_sources";
    let error = "this node's index is behind: database or disk is full";
    lab.await_rows(node, sql, &[&["behind", "2", error]]);
    assert_eq!(hits(lab, node).len(), 3);

    fs::remove_file(folder.join("filling")).unwrap();
    await_docs(lab, node, "alerts", 3);
    drop(disk);
    replace_worker(lab, node);
    await_docs(lab, node, "alerts", 3);
}

/// Leaves a different cluster, and so must come last.
#[has_steps]
pub(super) fn members(lab: &mut Lab) {
    let survivor = stage!(late_and_new_members_copy_the_index(lab));
    step!(a_restored_cluster_indexes_anew(lab, survivor));
}

/// Returns a node that was never killed.
fn late_and_new_members_copy_the_index(lab: &mut Lab) -> usize {
    lab.admin(
        1,
        "SET genai-rag_keep_batches = 1; LOAD GENAI VARIABLES TO RUNTIME WAIT ALL",
    );
    add_sources_on_postgres(lab);
    add_source(lab, 45, "sheets");
    lab.await_error("denied", "the documents are hidden");
    lab.postgres.kill_all();
    let leader = lab.leader(1);
    let survivor = leader % 3 + 1;
    lab.demo.kill(leader);
    // More batches than the feed keeps.
    for docs in 2..=4 {
        add_row(lab, "sheets");
        await_docs(lab, survivor, "sheets", docs);
    }
    let expected = hits(lab, survivor);
    lab.demo.restart(leader);
    lab.demo.add_member(4, "learner", survivor, &[]);
    for node in [leader, 4] {
        await_docs(lab, node, "sheets", 4);
        assert!(
            lab.demo.logs(node).contains(COPIED),
            "{}",
            lab.demo.logs(node)
        );
        assert_eq!(hits(lab, node), expected);
        // With PostgreSQL down, the new leader can only keep the verdicts.
        let found = ctl(&lab.demo, node, "query wages --mode fts --json").json();
        assert_eq!(found["stats"]["k_returned"], 1, "{found}");
        assert_eq!(found["hidden_sources"], json!(["denied"]));
        assert_eq!(found["unchecked_sources"], json!(["unchecked"]));
    }
    let refused = ctl(&lab.demo, survivor, "query bonus --mode fts");
    let reason = "the hits of the source checked cannot be checked against the database";
    assert!(refused.error.contains(reason), "{refused:?}");
    // A copied index goes on from the batch at which the copy was made.
    add_row(lab, "sheets");
    await_docs(lab, 4, "sheets", 5);
    survivor
}

fn add_sources_on_postgres(lab: &Lab) {
    let tables = [
        (46, "denied", "wages"),
        (47, "unchecked", "wages"),
        (48, "checked", "bonus"),
    ];
    let sources = tables.map(|(id, table, body)| {
        lab.on_postgres(&format!(
            "CREATE TABLE {table} AS SELECT 1 AS id, '{body}' AS body"
        ));
        source(id, table, "pg", 1)
    });
    lab.load_rag(&format!(
        "{}; UPDATE rag_sources SET watermark_json = \
         json_set(watermark_json, '$.serve_unchecked', json('true')) WHERE source_id IN (46, 47)",
        sources.join("; ")
    ));
    for (_, table, _) in tables {
        await_docs(lab, 1, table, 1);
    }
    lab.on_postgres("REVOKE SELECT ON denied FROM agent");
    // A run by hand checks the account at once.
    ctl(&lab.demo, 1, "ingest --source denied");
}

fn a_restored_cluster_indexes_anew(lab: &mut Lab, node: usize) {
    let expected = hits(lab, node);
    let directory = lab.demo.node_dir(node);
    lab.demo.create_backup(node);
    (1..=4).for_each(|member| lab.demo.kill(member));
    fs::rename(lab.data_dir(node), directory.join("old")).unwrap();
    lab.demo.restore_backup(node);
    await_docs(lab, node, "sheets", 5);
    assert_eq!(hits(lab, node), expected);
}
