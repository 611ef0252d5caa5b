//! A copy of a member's data directory runs beside the member, and then in its place.

use std::fs;

use quorumsql_harness::cluster::Demo;

use super::{LIMIT, fourth, ready, voters};
use crate::support::{admin, eventually, shows};

const USERS: &str = "SELECT count(*) FROM mysql_users WHERE username = 'later'";

async fn is_unready(demo: &Demo, node: usize, why: &str) {
    eventually(why, LIMIT, async || {
        demo.http(node, "/readyz")
            .is_some_and(|(code, body)| code == 503 && body.contains(why))
    })
    .await;
}

async fn lists(demo: &Demo, node: usize, kind: &str) {
    let sql = format!(
        "SELECT count(*) FROM stats_problems WHERE kind = '{kind}' AND summary LIKE '%node3%'"
    );
    shows(&mut admin(&demo.host(node)).await, &sql, "1").await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_is_unready_and_reported_until_it_is_alone_and_refilled() {
    let mut demo = Demo::bare(3, &[], &[]);
    let [original, copy] =
        [3, 4].map(|node| demo.node_dir(node).join("data").display().to_string());
    fourth(&demo);
    demo.kill(3);
    let _output = quorumsql_harness::process::run(&["cp", "-a", &original, &copy]);
    demo.restart(3);
    ready(&demo, 3).await;
    let change = "REPLACE INTO mysql_users (username, password) VALUES ('later', 'p')";
    eventually("a change", LIMIT, async || {
        demo.try_admin(3, change).is_ok()
    })
    .await;

    demo.restart(4);
    is_unready(&demo, 4, "another process is this member").await;
    lists(&demo, 1, "node_cloned").await;
    ready(&demo, 3).await;

    // The leader calls the recorded address, so it cannot refill the copy yet.
    demo.kill(4);
    demo.kill(3);
    demo.restart(4);
    is_unready(&demo, 4, "went back in time").await;
    lists(&demo, 4, "node_trouble").await;
    lists(&demo, 1, "bootstrap_ignored").await;
    let own_listener = format!(
        "SELECT count(*) FROM node_overrides WHERE variable_name = 'mysql-interfaces' AND variable_value LIKE '{}:%'",
        demo.host(3)
    );
    shows(&mut admin(&demo.host(1)).await, &own_listener, "1").await;

    demo.kill(4);
    fs::remove_dir_all(&original).expect("the member's directory");
    fs::rename(&copy, &original).expect("the copy");
    demo.restart(3);
    ready(&demo, 3).await;
    shows(&mut admin(&demo.host(3)).await, USERS, "1").await;
    voters(&demo, 1, &[1, 2, 3]).await;
}
