//! The pools of three nodes with the shipped split: what keeps no connection, and the command that empties them all.

use std::process::Command;
use std::time::Duration;

use mysql_async::Conn;
use quorumsql_harness::client::Protocol;
use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::nodes::Nodes;
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_harness::wait::equal;

use super::support::{MYSQL, admin, eventually, execute, mysql, one, pg_one, pgsql, text};

const PATIENCE: Duration = Duration::from_secs(30);

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn drivers_keep_no_connection_and_one_command_empties_all_pools() {
    let [writer, reader] = MariaDb::replicated();
    let postgres = Postgres::start(&[]);
    let servers = format!("{},{}", writer.address(), reader.address());
    let mut demo = Demo::bare(
        3,
        &[("mysql", &servers), ("pgsql", &postgres.address())],
        &PATIENT,
    );
    for node in 1..=3 {
        for protocol in Protocol::BOTH {
            Nodes::of(&demo, protocol).await_verdict(node, 10).await;
        }
        stage!(opening_statements_leave_no_pin(&demo.host(node)).await);
        pg_one(&pgsql(&demo.host(node)).await, "SELECT 1").await;
    }
    let mut operator = admin(&demo.host(2)).await;
    step!(a_flush_empties_the_pools_of_its_protocol(&demo, &mut operator).await);
    step!(a_flush_warns_of_a_dead_member(&mut demo, &mut operator).await);
}

async fn a_flush_empties_the_pools_of_its_protocol(demo: &Demo, operator: &mut Conn) {
    for (protocol, other) in [("MYSQL", Some("PGSQL")), ("PGSQL", None)] {
        execute(operator, &[&format!("PROXYSQL FLUSH {protocol} POOL")]).await;
        assert_eq!(operator.get_warnings(), 0);
        for node in 1..=3 {
            let mut there = admin(&demo.host(node)).await;
            assert_eq!(
                idle(&mut there, protocol).await,
                "0",
                "{protocol} of {node}"
            );
            if let Some(other) = other {
                assert_ne!(idle(&mut there, other).await, "0", "{other} of {node}");
            }
        }
    }
}

async fn a_flush_warns_of_a_dead_member(demo: &mut Demo, operator: &mut Conn) {
    demo.kill(3);
    execute(operator, &["PROXYSQL FLUSH POOL"]).await;
    let warnings = format!("{:?}", text(operator, "SHOW WARNINGS").await);
    assert!(
        warnings.contains("may keep its server connections"),
        "{warnings}"
    );
}

async fn idle(operator: &mut Conn, protocol: &str) -> String {
    let table = format!("stats_{}_connection_pool", protocol.to_ascii_lowercase());
    one(operator, &format!("SELECT SUM(ConnFree) FROM {table}")).await
}

/// A session that was pinned by a SET would read on the writer, whose id is 1.
async fn opening_statements_leave_no_pin(host: &str) {
    const PERL: &str = r#"use DBI;
        my $db = DBI->connect("DBI:MariaDB:demo;host=$ARGV[0];port=$ARGV[1]", "demo", "demo", {RaiseError => 1});
        print join " ", $db->selectrow_array('SELECT @@server_id, @@collation_server');"#;
    let mut client = mysql(host).await;
    eventually("reads on the reader", PATIENCE, async || {
        equal(one(&mut client, "SELECT @@server_id").await, "2")
    })
    .await;
    // Sequelize sends these statements over mysql2.
    execute(
        &mut client,
        &["SET time_zone = '+00:00'", "SELECT VERSION() as `version`"],
    )
    .await;
    let seen = text(&mut client, "SELECT @@server_id, @@time_zone").await;
    assert_eq!(seen, [["2", "+00:00"]]);
    let perl = Command::new("perl")
        .args(["-e", PERL, host, &MYSQL.to_string()])
        .output()
        .expect("perl is installed");
    let seen = String::from_utf8_lossy(&perl.stdout);
    let errors = String::from_utf8_lossy(&perl.stderr);
    assert_eq!(seen, "2 utf8mb4_unicode_ci", "{errors}");
}
