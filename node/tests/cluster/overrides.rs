//! `SET LOCAL OVERRIDE`: an operator repairs one node that has no quorum.

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::own_file;
use quorumsql_harness::wait::PATIENCE;

use super::support::{MYSQL, admin, eventually, execute, mysql, one, text, try_mysql};

const WRITER: &str = "SELECT @@server_id FOR UPDATE";
const COUNT: &str = "SELECT count(*) FROM local_overrides";

async fn refusal(conn: &mut Conn, sql: &str) -> String {
    conn.query_drop(sql)
        .await
        .err()
        .map(|error| error.to_string())
        .unwrap_or_default()
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn overrides_hold_on_a_node_without_quorum_until_it_returns() {
    let mut demo = Demo::start(3, &[]);
    let backends: serde_json::Value = serde_json::from_slice(
        &own_file::read(demo.node_dir(1).with_file_name("backends.json")).expect("a file"),
    )
    .expect("JSON");
    let server = |id: usize| backends["mysql"][id - 1].as_str().expect("an address");
    let host = demo.host(3);
    let mut operator = admin(&host).await;
    let mut client = mysql(&host).await;
    let fence = "INSERT INTO failover_domains (protocol, writer_hostgroup, minority_policy) VALUES ('mysql', 10, 'fence_writes')";
    execute(&mut operator, &[fence, "LOAD FAILOVER TO RUNTIME"]).await;
    let writer = format!("SET LOCAL OVERRIDE WRITER OF HOSTGROUP 10 '{}'", server(2));
    assert!(
        refusal(&mut operator, &writer)
            .await
            .contains("has a quorum")
    );
    demo.kill(1);
    demo.kill(2);
    eventually("the fence", PATIENCE, async || {
        refusal(&mut client, WRITER).await.contains("fenced")
    })
    .await;
    eventually(
        "the loss of the quorum to be noticed",
        PATIENCE,
        async || operator.query_drop(&writer).await.is_ok(),
    )
    .await;
    assert!(text(&mut operator, "SHOW WARNINGS").await[0][2].contains("on this node only"));
    eventually("the named writer", PATIENCE, async || {
        client.query_first(WRITER).await.ok().flatten() == Some(2)
    })
    .await;
    let status = text(&mut operator, "SHOW FAILOVER STATUS HOSTGROUP 10")
        .await
        .concat()
        .join(" ");
    assert!(
        status.contains(&format!(
            "this node writes to {}, by a local override",
            server(2)
        )),
        "{status}"
    );
    execute(
        &mut operator,
        &[&format!(
            "set local override server '{}' status offline_hard for 600",
            server(3)
        )],
    )
    .await;
    for _ in 0..20 {
        assert_eq!(one(&mut client, "SELECT @@server_id").await, "2");
    }
    step!(a_variable_holds_for_its_time(&mut operator, &host).await);
    step!(mistakes_are_refused(&mut operator, server(2)).await);

    demo.kill(3);
    demo.restart(3);
    let degraded = Some((200, "degraded: local overrides are in force\n".into()));
    eventually("the node", PATIENCE, async || {
        demo.http(3, "/readyz") == degraded
    })
    .await;
    let mut operator = admin(&host).await;
    let mut client = mysql(&host).await;
    assert_eq!(one(&mut client, WRITER).await, "2");
    assert!(
        demo.http(3, "/metrics")
            .expect("metrics")
            .1
            .contains("quorumsql_config_local_overrides 2")
    );
    execute(&mut operator, &["RESET LOCAL OVERRIDES"]).await;
    assert_eq!(one(&mut operator, COUNT).await, "0");
    eventually("another override", PATIENCE, async || {
        operator.query_drop(&writer).await.is_ok()
    })
    .await;

    demo.restart(1);
    eventually("the cluster's writer", PATIENCE, async || {
        client.query_first(WRITER).await.ok().flatten() == Some(1)
    })
    .await;
    assert_eq!(one(&mut operator, COUNT).await, "0");
    assert!(demo.logs(3).contains("is dropped: the quorum is back"));
}

async fn a_variable_holds_for_its_time(operator: &mut Conn, host: &str) {
    let lets_in = async || try_mysql(host, MYSQL, "demo", "demo", None).await.is_ok();
    execute(operator, &["SET LOCAL OVERRIDE mysql-max_connections = 1"]).await;
    assert_eq!(one(operator, "SELECT @@mysql-max_connections").await, "1");
    assert!(!lets_in().await);
    execute(
        operator,
        &["SET LOCAL OVERRIDE mysql-max_connections = '1' FOR 1"],
    )
    .await;
    eventually("its time to be over", PATIENCE, lets_in).await;
}

async fn mistakes_are_refused(operator: &mut Conn, server: &str) {
    for (rest, expected) in [
        ("mysql-max_connections = many".into(), "expected an integer"),
        (
            "mysql-max_connections = 5 FOR 86401".into(),
            "FOR 1 to 86400",
        ),
        (
            "admin-admin_credentials = 'a:b'".into(),
            "cannot be overridden",
        ),
        ("SERVER 'nowhere:1' STATUS ONLINE".into(), "is in neither"),
        (
            format!("SERVER '{server}' STATUS UP"),
            "the status is ONLINE",
        ),
        (
            format!("WRITER OF HOSTGROUP 20 '{server}'"),
            "no server of a writer hostgroup 20",
        ),
    ] {
        let refusal = refusal(operator, &format!("SET LOCAL OVERRIDE {rest}")).await;
        assert!(refusal.contains(expected), "{rest}: {refusal}");
    }
}
