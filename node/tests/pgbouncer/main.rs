//! Compatibility with PgBouncer, through three nodes in front of PostgreSQL: the console with psql
//! and Debian's exporter, pool sizes, and configuration files.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

#[macro_use]
extern crate quorumsql_harness;

mod commands;
mod compare;
mod import;
mod lab;
mod lists;
mod moves;
mod pause;
mod pools;

use quorumsql_harness::runner::main;

/// The parts build on each other.
#[test(flavor = "multi_thread", worker_threads = 1)]
async fn pgbouncers_users_feel_at_home() {
    let lab = &mut lab::Lab::start();
    lists::columns_and_types_are_pgbouncers(lab);
    lists::lists_cover_all_nodes(lab).await;
    lists::debians_exporter_works(lab).await;
    lists::prepared_statements_are_counted(lab).await;
    lists::the_queries_of_prometheus_communitys_exporter_are_answered(lab);
    commands::others_are_refused_by_name(lab);
    commands::reconnect_replaces_the_connections_of_one_database(lab).await;
    commands::wait_close_waits_for_a_server_that_is_replaced(lab).await;
    commands::pause_waits_for_transactions_and_clients_wait_for_resume(lab).await;
    pause::nothing_is_left_in_a_paused_database(lab).await;
    Box::pin(moves::no_write_goes_to_the_old_place(lab)).await;
    commands::a_node_that_was_down_joins_the_pause(lab).await;
    pools::minimum_and_reserve_hold_after_reload(lab).await;
    import::aliases_forced_users_and_lookups_work(lab).await;
    import::a_pause_waits_for_the_end_of_a_pooled_session(lab).await;
    compare::the_import_serves_clients_as_its_pgbouncer_does(lab).await;
}
