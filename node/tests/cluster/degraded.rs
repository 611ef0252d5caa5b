//! A module that a running node cannot build keeps its last good rows and is tried again. Other modules take effect.

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::wait::PATIENCE;

use super::support::{admin, eventually, execute, mysql, one, refusal_of};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_configuration_fails_stays_ready_and_recovers_by_itself() {
    let demo = Demo::start(1, &[]);
    let state =
        rusqlite::Connection::open(demo.node_dir(1).join("data/state.db")).expect("state.db opens");
    state.busy_timeout(PATIENCE).expect("a timeout");
    // The node waits only briefly for a lock.
    state
        .pragma_update(None, "synchronous", "OFF")
        .expect("no fsync");
    let is_ready = |start: &str| {
        demo.http(1, "/readyz")
            .is_some_and(|(code, text)| code == 200 && text.starts_with(start))
    };
    // LOAD refuses such a row, so it is written into the file. The other index makes the node read the rules again.
    let damage = "INSERT INTO base_runtime_mysql_query_rules (rule_id, active, match_digest) VALUES (801, 1, '(');
            UPDATE module_state SET runtime_index = 0 WHERE module = 'MYSQL QUERY RULES'";
    state.execute_batch(damage).expect("the rule is written");
    let mut conn = admin(&demo.host(1)).await;
    execute(
        &mut conn,
        &[
            "SET mysql-server_version = '8.4.1'",
            "LOAD MYSQL VARIABLES TO RUNTIME",
        ],
    )
    .await;
    let reason = "degraded: MYSQL QUERY RULES cannot be built: mysql_query_rules rule_id 801";
    eventually("the node to say why", PATIENCE, async || is_ready(reason)).await;
    assert_eq!(
        one(&mut mysql(&demo.host(1)).await, "SELECT 40 + 2").await,
        "42"
    );

    assert_eq!(mysql(&demo.host(1)).await.server_version(), (8, 4, 1));

    // A LOAD of that module is committed, and the answer says that the LOAD has no effect.
    execute(
        &mut conn,
        &["UPDATE mysql_query_rules SET comment = 'edited'"],
    )
    .await;
    let answer = refusal_of(&mut conn, "LOAD MYSQL QUERY RULES TO RUNTIME").await;
    assert!(
        answer.contains("committed (revision") && answer.contains("rule_id 801"),
        "{answer}"
    );
    execute(&mut conn, &["LOAD ALL TO RUNTIME WAIT ALL 50"]).await;
    assert!(conn.info().contains("not confirmed"), "{}", conn.info());
    execute(&mut conn, &["LOAD MYSQL USERS TO RUNTIME WAIT ALL"]).await;
    assert!(conn.info().contains("live on all nodes"), "{}", conn.info());
    state
        .execute_batch("DELETE FROM base_runtime_mysql_query_rules WHERE rule_id = 801")
        .expect("the rule is removed");
    eventually("the node to recover", PATIENCE, async || is_ready("ok")).await;
}
