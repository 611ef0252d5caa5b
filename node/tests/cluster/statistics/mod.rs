//! Statistics of real traffic on three nodes, as operators and their tools read them.

mod counters;
mod dumps;
mod processes;
mod rights;
mod tools;

use std::time::{Duration, Instant};

use mysql_async::Conn;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::servers::{MariaDb, Postgres};

use super::support::{admin, execute, run, text};

const PATIENCE: Duration = Duration::from_secs(30);

#[test]
fn statistics_tell_what_clients_did() {
    run(async {
        let (mariadb, postgres) = (MariaDb::start(1, &["--log-bin"]), Postgres::start(&[]));
        // Each arena of the C library would add 64 MiB to the core file.
        let mut demo = Demo::start_with(
            3,
            &[
                "--mysql",
                &mariadb.address(),
                "--pgsql",
                &postgres.address(),
            ],
            &[("MALLOC_ARENA_MAX", "1")],
        );
        counters::of_mysql(&demo).await;
        counters::of_pgsql(&demo).await;
        counters::resets_leave_metrics_alone(&demo).await;
        counters::of_mysql_by_kind(&demo).await;
        processes::of_mysql(&demo).await;
        processes::of_pgsql(&demo).await;
        tools::dolphie(&demo).await;
        tools::collectors(&demo).await;
        tools::proxysql_status(&demo);
        tools::dashboards(&demo).await;
        counters::history(&demo).await;
        counters::of_lost_servers(&demo).await;
        dumps::a_memory_profile_has_what_was_allocated_meanwhile(&demo).await;
        dumps::gdb_reads_the_core_file(&demo).await;
        rights::changed_accounts_hold_on_all_nodes(&demo).await;
        processes::a_silent_member_is_named(&mut demo).await;
        counters::history_outlives_the_process(&mut demo).await;
    });
}

/// Waits until `sql` yields `expected`: values parted by blanks, rows by `; `.
async fn shows(conn: &mut Conn, sql: &str, expected: &str) {
    let end = Instant::now() + PATIENCE;
    loop {
        let found = text(conn, sql)
            .await
            .iter()
            .map(|row| row.join(" "))
            .collect::<Vec<_>>()
            .join("; ");
        if found == expected {
            return;
        }
        assert!(
            Instant::now() < end,
            "{sql}\nexpected: {expected}\n   found: {found}"
        );
        tokio::time::sleep(Duration::from_millis(50)).await; // the pause between two looks
    }
}

/// Changes the configuration by way of node 2, whose traffic the tests look at: it is in force there on return.
async fn configure(demo: &Demo, statements: &[&str]) {
    execute(&mut admin(&demo.host(2)).await, statements).await;
}
