//! Statements that need exclusive use of a PostgreSQL database, while every node has pooled
//! connections there.

use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::servers::Postgres;
use tokio_postgres::error::SqlState;

use super::support::{PGSQL, pgsql, try_pgsql};

/// Leaves a pooled connection to `database` on each node.
async fn visit(demo: &Demo, database: &str) {
    for node in 1..=3 {
        let client = try_pgsql(&demo.host(node), PGSQL, "demo", database)
            .await
            .expect("a login");
        // This client's connection needs a reset when the client leaves, and so returns to the pool
        // late.
        client
            .batch_execute("CREATE TEMP TABLE visit ()")
            .await
            .expect("the database exists");
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn pooled_connections_of_all_nodes_make_way() {
    let server = Postgres::start(&[]);
    let demo = Demo::bare(3, &[("pgsql", &server.address())], &PATIENT);
    let owner = pgsql(&demo.host(1)).await;
    visit(&demo, "sbtest").await;
    owner
        .batch_execute("CREATE DATABASE copy TEMPLATE sbtest")
        .await
        .expect("the template is free");
    visit(&demo, "copy").await;
    owner
        .execute("ALTER DATABASE copy RENAME TO \"Last\"", &[])
        .await
        .expect("by the extended protocol, too");

    let stays = try_pgsql(&demo.host(2), PGSQL, "demo", "Last")
        .await
        .expect("a login");
    stays
        .batch_execute("CREATE TABLE needed ()")
        .await
        .expect("the database exists");
    let refused = owner
        .batch_execute("DROP DATABASE \"Last\"")
        .await
        .expect_err("a client is connected");
    assert_eq!(refused.code(), Some(&SqlState::OBJECT_IN_USE));
    drop(stays);

    visit(&demo, "Last").await;
    owner
        .batch_execute("DROP DATABASE \"Last\"")
        .await
        .expect("only pools have connections");
    let gone = try_pgsql(&demo.host(1), PGSQL, "demo", "Last")
        .await
        .expect_err("it was dropped");
    assert_eq!(gone.code(), Some(&SqlState::INVALID_CATALOG_NAME));
}
