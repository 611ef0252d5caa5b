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

#[test(flavor = "multi_thread", worker_threads = 1)]
async fn pgbouncers_users_feel_at_home() {
    let lab = &mut lab::Lab::start();
    steps!(lists::check(lab).await);
    step!(commands::others_are_refused_by_name(lab));
    step!(commands::reconnect_replaces_the_connections_of_one_database(lab).await);
    step!(commands::wait_close_waits_for_a_server_that_is_replaced(lab).await);
    step!(commands::pause_waits_for_transactions_and_clients_wait_for_resume(lab).await);
    step!(pause::nothing_is_left_in_a_paused_database(lab).await);
    steps!(moves::check(lab).await);
    step!(commands::a_node_that_was_down_joins_the_pause(lab).await);
    step!(pools::minimum_and_reserve_hold_after_reload(lab).await);
    stage!(import::aliases_forced_users_and_lookups_work(lab).await);
    step!(import::a_pause_waits_for_the_end_of_a_pooled_session(lab).await);
    steps!(compare::check(lab).await);
}
