//! Targets whose logins fail and an endpoint that answers with zeros are shown as failing, and
//! their work is caught up afterwards.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use quorumsql_harness::wait::wait_for;
use serde_json::{Value, json};

use super::super::lab::insert;
use super::super::watch::await_equal;
use super::{CLEAR, add_targets, remove_targets, source};
use crate::lab::{Lab, PATIENCE};

const TABLE: &str = "CREATE TABLE slips (id INT PRIMARY KEY, body TEXT, team TEXT); \
    INSERT INTO slips VALUES (1, 'first', 'dba')";
const TARGETS: [&str; 2] = ["teller_my", "teller_pg"];
const SOURCES: &str = "SELECT DISTINCT docs, embedded, last_error FROM stats_rag_sources";

#[has_steps]
pub(in super::super) fn check(lab: &mut Lab) {
    lab.on_mariadb(&format!(
        "{TABLE}; CREATE USER teller IDENTIFIED BY 'teller'; GRANT SELECT ON demo.* TO teller"
    ));
    lab.on_postgres(&format!(
        "{TABLE}; CREATE ROLE teller LOGIN PASSWORD 'teller'; GRANT SELECT ON slips TO teller"
    ));
    add_targets(lab, "teller");
    let is_wedged = Arc::new(AtomicBool::new(false));
    let row = json!({"endpoint_id": "m", "base_url": start_model(&is_wedged), "max_rps": 10_000});
    let columns = json!({
        "doc_map_json": {"body": {"concat": [{"col": "body"}]}, "metadata": {"pick": ["team"]}},
        "embedding_json": {"endpoint": "m", "dim": 2},
    });
    let statements = [
        insert("genai_endpoints", &row),
        source(191, TARGETS[0], "slips", &columns),
        source(192, TARGETS[1], "slips", &columns),
    ];
    lab.load_rag(&statements.join("; "));
    let leader = lab.leader(1);
    let follower = leader % 3 + 1;
    lab.await_rows(follower, SOURCES, &[&["1", "1", ""]]);
    step!(a_filter_on_a_missing_field_names_the_fields(lab));
    stage!(zeros_are_a_failure(lab, &is_wedged, leader, follower));
    stage!(logins_fail_and_work_again(lab, leader, follower));
    step!(the_work_is_caught_up(lab, follower));
    lab.load_rag(CLEAR);
    remove_targets(lab, "teller");
}

/// The leader finds the zeros by a new row, and another node by a search.
fn zeros_are_a_failure(lab: &Lab, is_wedged: &AtomicBool, leader: usize, follower: usize) {
    is_wedged.store(true, Ordering::SeqCst);
    let arguments = json!({"query_text": "anything"});
    let refusal = lab.call(follower, &lab.ann, "rag.search_vector", arguments);
    assert!(refusal.is_err_and(|error| error.contains("zeros")));
    on_both(lab, "INSERT INTO slips VALUES (2, 'the second', 'dba')");
    let sql = "SELECT DISTINCT docs, embedded, last_error LIKE '%zeros%' FROM stats_rag_sources";
    lab.await_rows(leader, sql, &[&["2", "1", "1"]]);
    let sql =
        "SELECT subject, nodes LIKE '%,%' FROM stats_problems WHERE kind = 'endpoint_failing'";
    lab.await_rows(leader, sql, &[&["Endpoint m", "1"]]);
    is_wedged.store(false, Ordering::SeqCst);
}

fn the_work_is_caught_up(lab: &Lab, follower: usize) {
    lab.await_rows(follower, SOURCES, &[&["3", "3", ""]]);
    let sql =
        "SELECT kind FROM stats_problems WHERE kind IN ('endpoint_failing', 'target_failing')";
    lab.await_rows(follower, sql, &[]);
}

fn on_both(lab: &Lab, sql: &str) {
    lab.on_mariadb(sql);
    lab.on_postgres(sql);
}

fn a_filter_on_a_missing_field_names_the_fields(lab: &Lab) {
    for filters in [
        json!({"metadata": {"taem": "dba"}}),
        json!({"tags_any": ["dba"]}),
        json!({"post_type_ids": [1]}),
        json!({"created_before": "2030-01-01T00:00:00Z"}),
    ] {
        let arguments = json!({"query": "first", "filters": filters});
        let error = (lab.call(1, &lab.ann, "rag.search_fts", arguments)).unwrap_err();
        let is_named = error.starts_with("INVALID_ARGUMENT") && error.ends_with("fields are team");
        assert!(is_named, "{error}");
    }
}

/// The leader finds the refusal by indexing, and another node by an agent's call.
fn logins_fail_and_work_again(lab: &Lab, leader: usize, follower: usize) {
    let set_password = |password: &str| {
        lab.on_mariadb(&format!("ALTER USER teller IDENTIFIED BY '{password}'"));
        lab.on_postgres(&format!("ALTER ROLE teller PASSWORD '{password}'"));
    };
    let await_health = |is_healthy: bool| {
        let sql = "SELECT DISTINCT skip_reason FROM runtime_mcp_target_profiles \
                   WHERE auth_profile_id = 'teller'";
        for node in [leader, follower] {
            lab.await_rows(
                node,
                sql,
                &[&[if is_healthy { "" } else { "cannot connect" }]],
            );
        }
        await_equal("list_targets", &vec![json!(is_healthy); 2], || {
            let listed = lab.call(follower, &lab.ann, "list_targets", json!({}));
            let targets = listed.unwrap()["targets"].as_array().unwrap().clone();
            let own = targets
                .iter()
                .filter(|it| TARGETS.iter().any(|id| it["target_id"] == *id));
            own.map(|it| it["healthy"].clone()).collect()
        });
    };
    await_health(true);
    set_password("rotated");
    on_both(
        lab,
        "INSERT INTO slips VALUES (3, 'and then the third', 'dba')",
    );
    // A login that was under way may outlast the first kill.
    wait_for("the end of the account's sessions", PATIENCE, || {
        let pids =
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'teller'";
        let ids = "SELECT id FROM information_schema.processlist WHERE user = 'teller'";
        let left = lab.postgres.root("demo", pids) + &lab.mariadb.root(ids);
        lab.on_mariadb("KILL SOFT USER teller");
        left.is_empty()
    });
    for target in TARGETS {
        wait_for("a refused login", PATIENCE, || {
            let error = lab.sql(follower, target, "SELECT 1").err();
            error.filter(|it| it.contains("password"))
        });
    }
    await_health(false);
    let sql = "SELECT subject FROM stats_problems WHERE kind = 'target_failing' \
               AND consequences LIKE '%refuses logins%' ORDER BY 1";
    lab.await_rows(
        follower,
        sql,
        &[&["Target teller_my"], &["Target teller_pg"]],
    );
    set_password("teller");
    await_health(true);
}

/// Starts an endpoint whose vector is a text's length and 1, or zeros. Returns its `base_url`.
fn start_model(is_wedged: &Arc<AtomicBool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let is_wedged = is_wedged.clone();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let _client_has_left = answer(&client, is_wedged.load(Ordering::SeqCst));
        }
    });
    format!("http://{address}/v1")
}

fn answer(mut client: &TcpStream, is_wedged: bool) -> std::io::Result<()> {
    let mut reader = BufReader::new(client);
    let mut length = 0;
    for line in reader.by_ref().lines() {
        match line?.to_lowercase().split_once(": ") {
            Some(("content-length", value)) => length = value.parse().unwrap(),
            Some(_) => {}
            None if length > 0 => break,
            None => {}
        }
    }
    let request: Value = serde_json::from_reader(reader.take(length))?;
    let item = |text: &Value| match is_wedged {
        true => json!({"embedding": [0, 0]}),
        false => json!({"embedding": [text.to_string().len(), 1]}),
    };
    let texts = request["input"].as_array().unwrap();
    let body = json!({"data": Vec::from_iter(texts.iter().map(item))}).to_string();
    let length = body.len();
    write!(
        client,
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    )
}
