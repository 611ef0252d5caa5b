//! A configuration that cannot be put in force leaves the last good one serving, and is tried again.

use std::time::Duration;

use quorumsql_harness::cluster::Demo;

use super::support::{admin, eventually, execute, mysql, one, run};

const PATIENCE: Duration = Duration::from_secs(60);

#[test]
fn a_node_whose_configuration_fails_stays_ready_and_recovers_by_itself() {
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
    run(async {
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
        let reason = "degraded: the committed configuration cannot be put in force: rule_id 801";
        eventually("the node to say why", PATIENCE, async || is_ready(reason)).await;
        assert_eq!(
            one(&mut mysql(&demo.host(1)).await, "SELECT 40 + 2").await,
            "42"
        );

        // Other changes are accepted meanwhile.
        execute(&mut conn, &["UPDATE mysql_servers SET comment = 'edited'"]).await;
        state
            .execute_batch("DELETE FROM base_runtime_mysql_query_rules WHERE rule_id = 801")
            .expect("the rule is removed");
        eventually("the node to recover", PATIENCE, async || is_ready("ok")).await;
        assert_eq!(mysql(&demo.host(1)).await.server_version(), (8, 4, 1));
    });
}
