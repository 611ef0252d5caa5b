//! Variables that turn one behaviour on or off.

use quorumsql_harness::client::Form;
use quorumsql_harness::wait::{PATIENCE, equal, eventually};

use crate::lab::Lab;

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    lab.rules(&[]).await;
    step!(errors_and_warnings_are_logged_without_values(lab).await);
    step!(a_throttled_client_gets_its_answer_whole_and_holds_up_nobody(lab).await);
    let mut owner = lab.client(1).await;
    for sql in [
        "CREATE TABLE outlived (a int primary key)",
        "INSERT INTO outlived VALUES (1)",
    ] {
        owner.query(sql).await.unwrap();
    }
    step!(a_statement_may_outlive_its_client(lab).await);
    if lab.is_pgsql() {
        step!(a_client_may_end_with_the_server_of_its_transaction(lab).await);
    }
}

async fn errors_and_warnings_are_logged_without_values(lab: &Lab) {
    let logged = async |part: &str| {
        eventually(part, PATIENCE, async || lab.demo.logs(1).contains(part)).await
    };
    let mut client = lab.client(1).await;
    lab.set("verbose_query_error", "true").await;
    client
        .query("SELECT 'hush' FROM nowhere")
        .await
        .unwrap_err();
    logged(lab.pick(
        "a statement failed with 1146",
        "a statement failed with 42P01",
    ))
    .await;
    lab.set("verbose_query_error", "false").await;
    if !lab.is_pgsql() {
        lab.set("log_mysql_warnings_enabled", "true").await;
        client.query("SELECT 'hush' + 1").await.unwrap();
        logged("a statement ended with 1 warnings").await;
        lab.set("log_mysql_warnings_enabled", "false").await;
    }
    let log = lab.demo.logs(1);
    assert!(log.contains("SELECT ? FROM nowhere") && !log.contains("hush"));
}

async fn a_throttled_client_gets_its_answer_whole_and_holds_up_nobody(lab: &Lab) {
    const LARGE: &str = "SELECT repeat('x', 300000)";
    const VARIABLE: &str = "throttle_max_bytes_per_second_to_client";
    lab.set(VARIABLE, "1000000").await;
    assert_eq!(
        lab.client(1).await.values(Form::Text, LARGE).await.len(),
        300_000
    );
    // At this rate the transfer would take an hour.
    lab.set(VARIABLE, "80").await;
    let mut slow = lab.client(1).await;
    lab.set(VARIABLE, "0").await;
    let others = async {
        let mut fast = lab.client(1).await;
        for _ in 0..10 {
            assert_eq!(fast.values(Form::Text, LARGE).await.len(), 300_000);
        }
    };
    tokio::select! {
        biased;
        answer = slow.query(LARGE) => panic!("not throttled: {:?}", answer.err()),
        () = others => {}
    }
}

async fn a_statement_may_outlive_its_client(lab: &Lab) {
    const VARIABLE: &str = "kill_backend_connection_when_disconnect";
    let mut holder = lab.client(1).await;
    for sql in ["BEGIN", "UPDATE outlived SET a = 2"] {
        holder.query(sql).await.unwrap();
    }
    lab.set(VARIABLE, "false").await;
    let mut client = tokio::process::Command::new(lab.pick("mariadb", "psql"));
    let host = lab.demo.host(1);
    let sql = "UPDATE outlived SET a = a + 10";
    client
        .args(["-h", &host])
        .env("PGPASSWORD", "demo")
        .kill_on_drop(true);
    client.args(lab.pick(
        ["-P6033", "-udemo", "-pdemo", "demo", "-e", sql],
        ["-p6133", "-Udemo", "-X", "demo", "-c", sql],
    ));
    let mut client = client.spawn().unwrap();
    let waiting = lab.pick(
        "SELECT count(*) FROM information_schema.processlist WHERE info LIKE 'UPDATE outlived SET a = a%'",
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'",
    );
    eventually("the update waits", PATIENCE, async || {
        equal(lab.root(waiting), "1")
    })
    .await;
    client.kill().await.unwrap();
    let sessions =
        "SELECT 1 FROM stats_{p}_processlist WHERE info LIKE 'UPDATE outlived SET a = a%'";
    eventually("its session ends", PATIENCE, async || {
        lab.admin(1, sessions).await.is_empty()
    })
    .await;
    holder.query("COMMIT").await.unwrap();
    eventually("the update ends", PATIENCE, async || {
        equal(lab.root("SELECT a FROM outlived"), "12")
    })
    .await;
    lab.set(VARIABLE, "true").await;
}

async fn a_client_may_end_with_the_server_of_its_transaction(lab: &Lab) {
    for (value, survives) in [("false", false), ("true", true)] {
        lab.set("preserve_client_on_broken_backend_in_tx", value)
            .await;
        let mut client = lab.client(1).await;
        client.query("BEGIN").await.unwrap();
        client.query("UPDATE outlived SET a = 3").await.unwrap();
        lab.root("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE state = 'idle in transaction'");
        client.query("SELECT 1").await.unwrap_err();
        assert_eq!(client.query("ROLLBACK").await.is_ok(), survives);
    }
}
