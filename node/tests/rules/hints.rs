//! Comment hints that act on one server. `dataplane/tests/*/split.rs` test the hints about
//! replicas.

use quorumsql_harness::client::{FORMS, Form};
use quorumsql_harness::servers::Server;

use crate::lab::Lab;

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    step!(a_hint_sets_what_a_rule_sets(lab).await);
    step!(a_new_connection_is_opened(lab).await);
    step!(a_rule_may_write_a_hint(lab).await);
}

async fn a_hint_sets_what_a_rule_sets(lab: &Lab) {
    lab.rules(&["match_digest = 'AS ruled', delay = 7"]).await;
    for (order, sql, expected) in [
        ("1", "SELECT 1 AS ruled", Some(7)),
        ("1", "SELECT 1", Some(9)),
        ("0", "SELECT 1", None),
        ("2", "SELECT 1 AS ruled", Some(9)),
    ] {
        lab.set("query_processor_first_comment_parsing", order)
            .await;
        let steps = lab.explain(&format!("/* query_delay=9 */ {sql}")).await;
        let delay = [7, 9]
            .into_iter()
            .find(|delay| steps.contains(&format!("waits {delay} ms")));
        assert_eq!(delay, expected, "{order} {sql}: {steps}");
    }
    let all = "/* cache_ttl=5;mirror=30;query_retries=2;query_timeout=3;max_lag_ms=4;other=1 */";
    let steps = lab.explain(&format!("{all} SELECT 1")).await;
    let columns = "timeout=3, read_consistency=strong, cache_ttl=5, retries=2, mirror_hostgroup=30, \
                   max_lag_ms=4";
    assert!(
        steps.contains(columns) && steps.contains("unknown name or value: other"),
        "{steps}"
    );
    let sleeps = lab.pick("SELECT SLEEP(60)", "SELECT 1 FROM pg_sleep(60)");
    let mut client = lab.client(1).await;
    for form in FORMS {
        let late = client
            .run(form, &format!("/* query_timeout=1 */ {sleeps}"))
            .await;
        assert!(late.unwrap_err().message.contains("query_timeout exceeded"));
    }
    // MySQL 9 answers an interrupted SLEEP() with a row.
    if !matches!(lab.server, Server::Mysql9(_)) {
        let second = format!("/* query_timeout=200 */ BEGIN; {sleeps}");
        let error = client.query(&second).await.unwrap_err();
        assert!(
            error.message.contains("query_timeout exceeded"),
            "{error:?}"
        );
    }
}

async fn a_new_connection_is_opened(lab: &Lab) {
    let opened = async || {
        let sum = "SELECT SUM(ConnOK) FROM stats_{p}_connection_pool";
        lab.admin(1, sum).await[0][0].parse::<u32>().unwrap()
    };
    let mut client = lab.client(1).await;
    let statement = client
        .prepare("/* create_new_connection=1 */ SELECT 1")
        .await
        .unwrap();
    let before = opened().await;
    for _ in 0..3 {
        client
            .values(Form::Text, "/* create_new_connection=1 */ SELECT 1")
            .await;
        client.execute(&statement, &[]).await.unwrap();
    }
    assert!(opened().await - before >= 6);
    // A transaction stays on one connection.
    for sql in [
        "BEGIN",
        "SAVEPOINT mine",
        "/* create_new_connection=1 */ ROLLBACK TO SAVEPOINT mine",
    ] {
        client.values(Form::Text, sql).await;
    }
}

async fn a_rule_may_write_a_hint(lab: &Lab) {
    lab.rules(&["match_pattern = '^', replace_pattern = '/* query_delay=9 */ '"])
        .await;
    for (order, counts) in [("3", true), ("2", false)] {
        lab.set("query_processor_first_comment_parsing", order)
            .await;
        assert_eq!(lab.explain("SELECT 1").await.contains("waits 9 ms"), counts);
    }
}
