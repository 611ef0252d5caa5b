//! Builds of different feature levels in one cluster: the way there and, before `finalize`, back.

use std::process::{Command, Output};

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::cluster::{Demo, binary};
use quorumsql_harness::wait::PATIENCE;

use super::support::{admin, eventually, fingerprint, one, text};
use crate::support::shows;

/// A build with one more level: `raft/store/src/tables/next_level.rs`.
pub(crate) const NEXT: (&str, &str) = ("QUORUMSQL_TEST_NEXT_LEVEL", "1");

pub(crate) fn ctl(host: &str, arguments: &[&str]) -> Output {
    Command::new(binary())
        .args(["ctl", "--endpoint", &format!("{host}:6034")])
        .args(arguments)
        .output()
        .expect("it runs")
}

/// Repeats the upgrade command until the cluster accepts.
pub(crate) async fn finalize(host: &str) {
    eventually("the upgrade", PATIENCE, async || {
        ctl(host, &["upgrade", "finalize"]).status.success()
    })
    .await;
}

pub(crate) fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_get_one_more_level_one_by_one_and_can_go_back_until_it_is_finalized() {
    let mut demo = Demo::start(3, &[]);
    let hosts: Vec<String> = (1..=3).map(|node| demo.host(node)).collect();
    assert!(
        said(&ctl(&hosts[0], &["upgrade", "status"])).contains("nothing to finalize"),
        "a new cluster has the newest level"
    );
    restart(&mut demo, 1, &[NEXT]).await;
    mixed(&hosts, 1).await;
    let refused = ctl(&hosts[0], &["upgrade", "finalize"]);
    assert!(
        !refused.status.success() && said(&refused).contains("(node2) runs build "),
        "{}",
        said(&refused)
    );

    restart(&mut demo, 1, &[]).await;
    mixed(&hosts, 2).await;
    for node in 1..=3 {
        restart(&mut demo, node, &[NEXT]).await;
    }
    mixed(&hosts, 3).await;
    let mut conn = admin(&hosts[0]).await;
    finalize(&hosts[0]).await;
    done(
        &mut conn,
        &[
            "REPLACE INTO mysql_test_things (id) VALUES (1)",
            "SET mysql-test_next = 8",
            "LOAD ALL TO RUNTIME",
        ],
    )
    .await;
    assert_eq!(
        one(
            &mut conn,
            "SELECT DISTINCT test_note FROM runtime_mysql_query_rules"
        )
        .await,
        "none"
    );
    equal(&hosts).await;
    for host in &hosts {
        let mut conn = admin(host).await;
        let things = "SELECT (SELECT id FROM runtime_mysql_test_things) || @@mysql-test_next";
        shows(&mut conn, things, "18").await;
    }

    demo.kill(3);
    demo.launch(3, &[], &[]);
    assert_eq!(demo.exit_code(3, PATIENCE), Some(78), "no way leads back");
    let log = demo.logs(3);
    assert!(
        log.contains("run the build with which the upgrade was finalized, or a newer one"),
        "{log}"
    );
}

/// Restarts a node with another environment.
async fn restart(demo: &mut Demo, node: usize, environment: &[(&str, &str)]) {
    demo.kill(node);
    demo.restart_with(node, environment);
    eventually("the node to be back", PATIENCE, async || {
        demo.http(node, "/readyz")
            .is_some_and(|(code, _)| code == 200)
    })
    .await;
}

/// Every node takes and shows changes, nothing new can be used, and all have equal tables.
async fn mixed(hosts: &[String], round: usize) {
    for (host, node) in hosts.iter().zip(1..) {
        let rule = 700 + 10 * round + node;
        let mut conn = admin(host).await;
        done(
            &mut conn,
            &[&format!(
                "REPLACE INTO mysql_query_rules (rule_id, active) VALUES ({rule}, 1)"
            )],
        )
        .await;
        done(&mut conn, &["LOAD ALL TO RUNTIME", "SAVE ALL TO DISK"]).await;
        let shown =
            format!("SELECT count(*) FROM runtime_mysql_query_rules WHERE rule_id = {rule}");
        assert_eq!(one(&mut conn, &shown).await, "1");
        let refused = conn.query_drop("SELECT * FROM mysql_test_things").await;
        assert!(refused.is_err_and(|error| error.to_string().contains("mysql_test_things")));
        assert!(
            !text(&mut conn, "SHOW TABLES")
                .await
                .concat()
                .contains(&"mysql_test_things".to_owned())
        );
    }
    equal(hosts).await;
}

/// Repeats each statement until a leader has executed the statement.
pub(crate) async fn done(conn: &mut Conn, statements: &[&str]) {
    for sql in statements {
        eventually(sql, PATIENCE, async || conn.query_drop(*sql).await.is_ok()).await;
    }
}

async fn equal(hosts: &[String]) {
    let first = fingerprint(&hosts[0]).await;
    for host in &hosts[1..] {
        eventually("equal tables", PATIENCE, async || {
            fingerprint(host).await == first
        })
        .await;
    }
}
