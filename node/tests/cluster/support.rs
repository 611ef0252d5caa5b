//! Connections to nodes through the plain drivers, and queries that many tests share.

use std::future::Future;

use mysql_async::Conn;
use mysql_async::prelude::Queryable;
pub(crate) use quorumsql_basics::random::SeededRandom;
pub(crate) use quorumsql_harness::admin::admin;
use quorumsql_harness::admin::connect;
use quorumsql_harness::client::{Rows, mysql_login, pgsql_login, rows};
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::process;
use quorumsql_harness::process::python_program;
pub(crate) use quorumsql_harness::wait::eventually;
use quorumsql_harness::wait::{PATIENCE, equal};

pub(crate) const MYSQL: u16 = 6033;
pub(crate) const PGSQL: u16 = 6133;
pub(crate) const ADMIN_MYSQL: u16 = 6032;
pub(crate) const ADMIN_PGSQL: u16 = 6132;

/// Runs an async step of a blocking test, on a runtime of its own.
pub(crate) fn run<F: Future>(test: F) -> F::Output {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(test)
}

pub(crate) async fn try_mysql(
    host: &str,
    port: u16,
    user: &str,
    password: &str,
    database: Option<&str>,
) -> mysql_async::Result<Conn> {
    Conn::new(mysql_login((host, port), (user, password)).db_name(database)).await
}

/// A client on a node's MySQL port.
pub(crate) async fn mysql(host: &str) -> Conn {
    try_mysql(host, MYSQL, "demo", "demo", Some("demo"))
        .await
        .expect("a login on the MySQL port")
}

pub(crate) async fn try_pgsql(
    host: &str,
    port: u16,
    user: &str,
    database: &str,
) -> Result<tokio_postgres::Client, tokio_postgres::Error> {
    let settings = format!(
        "host={host} port={port} user={user} password={user} dbname={database} connect_timeout=10"
    );
    pgsql_login(&settings).await
}

/// A client on a node's PostgreSQL port.
pub(crate) async fn pgsql(host: &str) -> tokio_postgres::Client {
    try_pgsql(host, PGSQL, "demo", "demo")
        .await
        .expect("a login on the PostgreSQL port")
}

/// First column of the first row as text; empty where there is no row.
pub(crate) async fn one(conn: &mut Conn, sql: &str) -> String {
    text(conn, sql)
        .await
        .into_iter()
        .next()
        .and_then(|row| row.into_iter().next())
        .unwrap_or_default()
}

/// Waits until [`one`] returns `expected` for `sql`.
pub(crate) async fn shows(conn: &mut Conn, sql: &str, expected: &str) {
    eventually(sql, PATIENCE, async || {
        equal(one(conn, sql).await, expected)
    })
    .await;
}

/// The rows of a query that must succeed.
pub(crate) async fn text(conn: &mut Conn, sql: &str) -> Rows {
    rows(conn, sql).await.expect(sql)
}

/// Rows on one line: blanks separate values, and `; ` rows.
pub(crate) fn joined(rows: &Rows) -> String {
    Vec::from_iter(rows.iter().map(|row| row.join(" "))).join("; ")
}

pub(crate) async fn execute(conn: &mut Conn, statements: &[&str]) {
    for sql in statements {
        conn.query_drop(*sql)
            .await
            .unwrap_or_else(|error| panic!("{sql}: {error}"));
    }
}

/// The text of the error that a statement must get.
pub(crate) async fn refusal_of(conn: &mut Conn, sql: &str) -> String {
    conn.query_drop(sql).await.expect_err(sql).to_string()
}

/// Runs a script in the Python of `deploy/test`, which has the client libraries; returns its output.
pub(crate) fn python(script: &str, arguments: &[&str]) -> String {
    let python = python_program();
    process::run(&[&[&*python, "-c", script], arguments].concat())
}

/// First column of the first row of a simple query.
pub(crate) async fn pg_one(client: &tokio_postgres::Client, sql: &str) -> String {
    let messages = client
        .simple_query(sql)
        .await
        .unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    let row = messages.iter().find_map(|message| match message {
        tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    });
    row.unwrap_or_default()
}

/// The slot of the leader, according to the first of `nodes` that knows a leader.
pub(crate) async fn leader(demo: &Demo, nodes: &[usize]) -> Option<usize> {
    for &node in nodes {
        let Ok(mut conn) = connect(&demo.host(node)).await else {
            continue;
        };
        if let Ok(Some(slot)) = conn
            .query_first::<String, _>("SELECT slot FROM stats_cluster_nodes WHERE role = 'leader'")
            .await
        {
            return slot.parse().ok();
        }
    }
    None
}

/// The state that must be equal on all nodes at the same applied index: hashes of every table, the
/// revision, and the rows of the admin tables.
pub(crate) async fn fingerprint(host: &str) -> Rows {
    let mut conn = admin(host).await;
    let own = "SELECT module, layer, revision, hash FROM stats_cluster_config \
        WHERE node_id = (SELECT node_id FROM stats_cluster_nodes WHERE contact_ms IS NULL) ORDER BY module, layer";
    let mut all = text(&mut conn, own).await;
    for table in [
        "mysql_servers",
        "mysql_users",
        "mysql_query_rules",
        "mysql_replication_hostgroups",
        "pgsql_servers",
        "pgsql_query_rules",
        "global_variables",
    ] {
        for layer in ["main", "disk"] {
            all.extend(
                text(
                    &mut conn,
                    &format!("SELECT * FROM {layer}.{table} ORDER BY 1, 2"),
                )
                .await,
            );
        }
    }
    all
}

/// Percentile of milliseconds, for the printed figures.
pub(crate) fn percentile(sorted: &[f64], share: f64) -> f64 {
    let last = sorted.len().saturating_sub(1);
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        clippy::cast_precision_loss,
        reason = "an index of a short list"
    )]
    sorted
        .get(((last as f64) * share).round() as usize)
        .copied()
        .unwrap_or_default()
}

/// The seed of a random test, which it prints; a failing one is run again with the environment variable `QUORUMSQL_SEED`.
pub(crate) fn seed() -> u64 {
    let seed = std::env::var("QUORUMSQL_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or_else(|| std::process::id().into());
    println!("QUORUMSQL_SEED={seed}");
    seed
}
