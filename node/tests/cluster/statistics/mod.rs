//! Statistics of real traffic on three nodes, read by operators and by monitoring tools.

mod counters;
mod dumps;
mod processes;
mod rights;
mod tools;

use std::time::Duration;

use mysql_async::Conn;
use quorumsql_harness::cluster::{Demo, SLOW_TIMINGS};
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_harness::wait::{Polling, equal, eventually};

use super::support::{admin, execute, text};
use crate::support::joined;

const PATIENCE: Duration = Duration::from_secs(30);

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn statistics_tell_what_clients_did() {
    let mariadb = MariaDb::start(1, &["--log-bin"]);
    let postgres = Postgres::start(&[]);
    // Each arena of the C library would add 64 MiB to the core file.
    let mut demo = Demo::bare(
        3,
        &[
            ("mysql", &mariadb.address()),
            ("pgsql", &postgres.address()),
        ],
        &[&SLOW_TIMINGS[..], &[("MALLOC_ARENA_MAX", "1")]].concat(),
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
}

/// Waits until the [`joined`] rows of `sql` are `expected`.
async fn shows(conn: &mut Conn, sql: &str, expected: &str) {
    let check = async || equal(joined(&text(conn, sql).await), expected);
    eventually(sql, Polling::every_ms(50, PATIENCE), check).await;
}

/// Changes the configuration by way of node 2, whose traffic the tests look at: it is in force there on return.
async fn configure(demo: &Demo, statements: &[&str]) {
    execute(&mut admin(&demo.host(2)).await, statements).await;
}
