//! Builds of different feature levels in one cluster: the way there and, before `finalize`, back.
//! A cluster that has skipped a level raises itself.

use std::process::{Command, Output};

use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Row};
use quorumsql_harness::cluster::{Demo, binary};
use quorumsql_harness::wait::PATIENCE;
use quorumsql_store::tables::newest_level;

use super::support::{admin, eventually, fingerprint, mysql, one, refusal_of, shows, text};

/// A build with one more level: `raft/store/src/tables/next_level.rs`.
const NEXT: (&str, &str) = ("QUORUMSQL_TEST_NEXT_LEVEL", "1");
/// A build that is two levels beyond [`NEXT`].
const DISTANT: (&str, &str) = ("QUORUMSQL_TEST_NEXT_LEVEL", "3");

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

/// Waits until the cluster has raised itself, and checks that it has stopped at `level`.
pub(crate) async fn await_raise(host: &str, level: u32) {
    let mut conn = admin(host).await;
    eventually("the raise", PATIENCE, async || {
        let history = conn.query::<Row, _>("SHOW CONFIG HISTORY").await;
        let authors = history.iter().flatten().map(|row| row.get::<String, _>(2));
        authors.flatten().any(|author| author == "upgrade")
    })
    .await;
    let expected =
        format!("the cluster has feature level {level}\n`quorumsql ctl upgrade finalize` brings");
    // After a restart, a satellite that is gone counts for a while.
    eventually("a cluster that can be finalized", PATIENCE, async || {
        said(&ctl(host, &["upgrade", "status"])).starts_with(&expected)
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

    a_lost_member_holds_up_the_raise(&mut demo, &hosts[..2]).await;
}

/// Node 3 is down, and the others skip a level.
async fn a_lost_member_holds_up_the_raise(demo: &mut Demo, hosts: &[String]) {
    const CHANGE: &str = "DELETE FROM mysql_test_things";
    for node in 1..=2 {
        restart(demo, node, &[DISTANT]).await;
    }
    let reason = format!(
        "raised itself from feature level {} to {}: node ",
        newest_level() + 1,
        newest_level() + 2
    );
    for host in hosts {
        let mut conn = admin(host).await;
        eventually("the reason", PATIENCE, async || {
            let refusal = refusal_of(&mut conn, CHANGE).await;
            refusal.contains(&reason) && refusal.contains("(node3) is unreachable")
        })
        .await;
    }
    let status = said(&ctl(&hosts[0], &["upgrade", "status"]));
    assert!(status.contains("it takes no changes until"), "{status}");

    let writer = "SELECT @@server_id FOR UPDATE";
    let mut client = mysql(&hosts[0]).await;
    assert_eq!(one(&mut client, writer).await, "1");
    let _may_be_cut = client.query_drop("SHUTDOWN").await;
    eventually("another primary", PATIENCE, async || {
        let id = mysql(&hosts[1]).await.query_first::<u32, _>(writer).await;
        id.is_ok_and(|id| id != Some(1))
    })
    .await;

    let mut conn = admin(&hosts[0]).await;
    let lost = "SELECT node_id FROM stats_cluster_nodes WHERE name = 'node3'";
    let lost = one(&mut conn, lost).await;
    let removed = ctl(&hosts[0], &["remove", &lost]);
    assert!(removed.status.success(), "{}", said(&removed));
    await_raise(&hosts[0], newest_level() + 2).await;
    done(&mut conn, &[CHANGE]).await;
    equal(hosts).await;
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
