//! The node has no route lease.

use std::pin::pin;
use std::time::Duration;

use futures::SinkExt as _;
use quorumsql_config::Protocol;
use quorumsql_harness::wait::eventually;
use quorumsql_servers::fence::FenceScope;

use crate::client::{Client, LIMIT, POLLING, answered};
use crate::database::Database;
use crate::moves::unknown;
use crate::proxy::Proxy;

pub(crate) fn fenced(server: &Database) -> String {
    format!(
        "{} writes to hostgroup 10 are fenced on this node: no contact with the cluster for ",
        server.pick("1290", "25006")
    )
}

pub(crate) async fn let_the_lease_end(proxy: &Proxy, scope: FenceScope) {
    proxy.lease(scope, Duration::from_millis(20));
    eventually("the end of the lease", POLLING, async || {
        proxy.plane.fences()[0].remaining().is_zero()
    })
    .await;
}

pub(crate) async fn fence_writes_refuses_all_but_reads(server: &Database) {
    server.root(server.pick(
        "CREATE FUNCTION adds() RETURNS INT DETERMINISTIC RETURN 1",
        "CREATE FUNCTION adds() RETURNS INT LANGUAGE sql AS 'INSERT INTO t VALUES (109) RETURNING id'",
    ));
    server.root(server.pick(
        "\nDELIMITER //\nCREATE FUNCTION draws() RETURNS INT DETERMINISTIC \
         BEGIN INSERT INTO t VALUES (108); RETURN 1; END //",
        "CREATE FUNCTION draws() RETURNS INT LANGUAGE sql AS 'SELECT adds()'",
    ));
    server.root("CREATE VIEW ticket AS SELECT draws()");
    let proxy = Proxy::start(server);
    let fenced = fenced(server);
    proxy.lease(FenceScope::Writes, LIMIT);
    let mut client = proxy
        .client(&[
            "INSERT INTO t VALUES (100)",
            "SELECT adds()",
            "DELETE FROM t WHERE id = 109",
        ])
        .await;
    let mut committing = proxy
        .client(&["BEGIN", "INSERT INTO t VALUES (101)", "SELECT 1"])
        .await;
    let mut going_on = proxy
        .client(&[
            server.pick("SET autocommit = 0", "BEGIN"),
            "INSERT INTO t VALUES (102)",
        ])
        .await;
    let mut giving_up = proxy.client(&["BEGIN", "INSERT INTO t VALUES (103)"]).await;
    let mut beginning = proxy.client(&[]).await;
    let_the_lease_end(&proxy, FenceScope::Writes).await;

    beginning.gets("BEGIN", &fenced).await;
    // Writes may be pipelined behind the BEGIN, and could arrive after the lease is back.
    beginning.gets("SELECT 1", "closed").await;
    for sql in [
        "DELETE FROM t",
        "DROP TABLE t",
        "SELECT id FROM t FOR UPDATE",
        "SELECT adds()",
        "SELECT * FROM ticket",
        "SELECT 1; DELETE FROM t",
        "CALL p()",
    ] {
        client.gets(sql, &fenced).await;
    }
    client
        .gets(
            server.pick("SET PASSWORD = 'other'", "ALTER ROLE demo PASSWORD 'other'"),
            &fenced,
        )
        .await;
    assert!(client.execute("DELETE FROM t").await.starts_with(&fenced));
    assert_eq!(client.execute("SELECT id FROM t").await, "ok");
    proxy
        .client(&[
            "SELECT id FROM t",
            "START TRANSACTION READ ONLY",
            "SELECT id FROM t",
            "COMMIT",
        ])
        .await;
    committing.gets("COMMIT", &fenced).await;
    going_on.gets("SELECT 1", &fenced).await;
    giving_up.run(&["ROLLBACK", "SELECT 1"]).await;

    proxy.lease(FenceScope::Writes, LIMIT);
    going_on.gets("COMMIT", server.pick("1213", "25006")).await;
    going_on
        .run(&["INSERT INTO t VALUES (104)", "COMMIT"])
        .await;
    committing.run(&["INSERT INTO t VALUES (105)"]).await;
    assert_eq!(server.ids(100), "100 104 105");
}

pub(crate) async fn a_lease_that_ends_during_the_wait_for_a_connection_counts(server: &Database) {
    let proxy = Proxy::start(server);
    let waiting = proxy.client(&[]).await;
    let mut later = proxy.client(&[]).await;
    proxy.place(&[], None);
    let waiting = waiting.will_get("INSERT INTO t VALUES (110)", &fenced(server));
    proxy.received(1).await;
    let_the_lease_end(&proxy, FenceScope::Writes).await;
    later
        .gets("INSERT INTO t VALUES (111)", &fenced(server))
        .await;
    proxy.place(&[server.port()], None);
    answered(waiting).await;
    assert_eq!(server.ids(110), "");
}

pub(crate) async fn a_write_that_ends_after_the_lease_is_not_acknowledged(server: &Database) {
    let proxy = Proxy::start(server);
    let mut lock = server.lock(130).await;
    let writer = proxy
        .client(&[])
        .await
        .will_get("INSERT INTO t VALUES (130)", unknown(server));
    proxy.sent(1).await;
    let_the_lease_end(&proxy, FenceScope::Writes).await;
    lock.run(&["ROLLBACK"]).await;
    answered(writer).await.gets("SELECT 1", "closed").await;
    assert_eq!(server.ids(130), "130");
}

pub(crate) async fn fence_all_refuses_reads_too(server: &Database) {
    const TEXT: &str = "traffic to hostgroup 10 is fenced on this node";
    let proxy = Proxy::start(server);
    let mut client = proxy.client(&[]).await;
    let_the_lease_end(&proxy, FenceScope::All).await;
    client
        .gets(
            "SELECT id FROM t",
            &format!("{} {TEXT}", server.pick("1290", "25006")),
        )
        .await;
    match Client::connect(server.protocol(), proxy.port).await {
        Ok(_) => assert_eq!(server.protocol(), Protocol::Mysql),
        Err(error) => assert!(error.starts_with(&format!("57P03 {TEXT}")), "{error}"),
    }
    proxy.plane.set_fences(Vec::new());
    client.run(&["SELECT id FROM t"]).await;
}

pub(crate) async fn a_copy_that_outlasts_the_lease_is_not_committed(server: &Database) {
    let proxy = Proxy::start(server);
    let Client::Pgsql(client) = proxy.client(&[]).await else {
        panic!("COPY is PostgreSQL's")
    };
    let mut copy = pin!(
        client
            .copy_in("COPY t FROM STDIN")
            .await
            .expect("the COPY begins")
    );
    copy.send(&b"120\n"[..]).await.expect("data are taken");
    let_the_lease_end(&proxy, FenceScope::Writes).await;
    assert!(copy.finish().await.is_err());
    assert_eq!(server.ids(120), "");
}
