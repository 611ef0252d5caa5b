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
    // Later steps expect the exact counts that the stages leave.
    stage!(counters::of_mysql(&demo).await);
    stage!(counters::of_pgsql(&demo).await);
    stage!(counters::resets_leave_metrics_alone(&demo).await);
    step!(counters::of_mysql_by_kind(&demo).await);
    stage!(processes::of_mysql(&demo).await);
    step!(processes::of_pgsql(&demo).await);
    step!(tools::dolphie(&demo).await);
    step!(tools::collectors(&demo).await);
    step!(tools::proxysql_status(&demo));
    step!(tools::dashboards(&demo).await);
    step!(counters::history(&demo).await);
    step!(counters::of_lost_servers(&demo).await);
    step!(dumps::a_memory_profile_has_what_was_allocated_meanwhile(&demo).await);
    step!(dumps::gdb_reads_the_core_file(&demo).await);
    step!(rights::changed_accounts_hold_on_all_nodes(&demo).await);
    stage!(processes::a_silent_member_is_named(&mut demo).await);
    step!(counters::history_outlives_the_process(&mut demo).await);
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
