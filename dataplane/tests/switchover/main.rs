//! Sessions while the writer moves, stalls or is fenced. The tests make the placements that the
//! cluster would decide.
//!
//! All cases run on each kind of server, one after the other on one pair. The two servers do not replicate, so a row shows where it was written.

#[macro_use]
extern crate quorumsql_harness;

mod acks;
mod client;
mod connects;
mod database;
mod fences;
#[path = "../fixtures/mod.rs"]
mod fixtures;
mod kills;
mod moves;
mod proofs;
mod proxy;
mod relay;
mod silence;

use database::{Database, Flavour};
use quorumsql_harness::runner::main;

#[has_steps]
async fn cases(flavour: Flavour) {
    let mut old = Database::start(flavour);
    let new = Database::start(flavour);
    step!(moves::a_refused_write_asks_for_a_probe_and_runs_on_the_next_writer(&old, &new).await);
    step!(moves::a_pinned_connection_ends_with_its_writer(&old, &new).await);
    step!(moves::a_planned_switchover_drains(&old, &new).await);
    step!(moves::sessions_without_work_outlive_the_cut_after_a_drain(&old, &new).await);
    step!(moves::what_hangs_on_a_frozen_writer_ends_at_the_decision(&old, &new).await);
    step!(moves::settings_do_not_wait_for_a_writer(&old, &new).await);
    step!(silence::new_work_waits_for_the_next_writer(&old, &new).await);
    step!(silence::so_does_a_deferred_begin(&old, &new).await);
    step!(silence::a_session_in_session_mode_pings_its_connection(&old, &new).await);
    step!(silence::a_write_that_fails_during_its_ping_is_never_sent(&old).await);
    step!(silence::a_write_follows_a_switchover_during_its_ping(&old, &new).await);
    step!(silence::a_write_that_is_held_back_uses_up_no_retry(&old, &new).await);
    step!(silence::only_work_that_could_not_run_again_pings(&old).await);
    step!(fences::fence_writes_refuses_all_but_reads(&old).await);
    step!(fences::a_lease_that_ends_during_the_wait_for_a_connection_counts(&old).await);
    step!(fences::a_write_that_ends_after_the_lease_is_not_acknowledged(&old).await);
    step!(fences::fence_all_refuses_reads_too(&old).await);
    step!(proofs::writes_and_commits_wait_unsent_for_the_proof(&old, &new).await);
    step!(proofs::a_write_without_proof_fails_unsent(&old).await);
    step!(proofs::the_first_read_of_a_database_needs_no_proof(&old).await);
    step!(proofs::a_transaction_that_has_only_read_commits_without_proof(&old).await);
    step!(proofs::a_success_counts_only_with_a_proof_for_its_server(&old, &new).await);
    step!(proofs::a_strong_read_waits_for_the_proof(&old, &new).await);
    step!(acks::a_rules_timeout_ends_reads_and_writes(&old).await);
    if flavour == Flavour::Postgres {
        step!(fences::a_copy_that_outlasts_the_lease_is_not_committed(&old).await);
        step!(silence::a_pause_holds_a_write_whose_ping_is_answered(&old, &new).await);
    } else {
        step!(silence::work_after_a_call_waits_for_the_next_writer(&old, &new).await);
        step!(silence::no_ping_replaces_a_row_count_that_a_write_reads(&old).await);
        step!(moves::a_transaction_on_a_read_only_writer_is_rolled_back(&old).await);
    }
    if flavour != Flavour::Mysql9 {
        step!(moves::statements_that_were_not_sent_wait_for_the_next_writer(&old, &new).await);
        step!(connects::connect_errors_shun_a_server_on_this_node_only(&new).await);
        step!(connects::the_only_server_is_never_shunned(&new).await);
    }
    step!(acks::stalls_are_told_with_their_cause(&old).await);
    step!(acks::a_commit_that_waits_for_its_replica_is_not_cancelled(&old).await);
    if flavour == Flavour::Postgres {
        step!(acks::a_cancelled_wait_is_noticed_although_warnings_are_off(&old).await);
        step!(acks::a_request_that_turns_warnings_off_is_confirmed(&old).await);
        step!(acks::a_default_without_warnings_counts_on_an_older_connection(&old).await);
        step!(acks::a_commit_is_not_cancelled_unless_it_is_known_not_to_wait(&old).await);
        step!(acks::a_server_that_does_not_say_counts_as_synchronous(&old).await);
    }
    step!(moves::transactions_on_a_killed_writer(&mut old, &new).await);
}

#[test]
async fn sessions_follow_the_writer_on_mariadb() {
    steps!(cases(Flavour::MariaDb).await);
}

#[test]
async fn sessions_follow_the_writer_on_mysql_9() {
    steps!(cases(Flavour::Mysql9).await);
}

#[test]
async fn sessions_follow_the_writer_on_postgresql() {
    steps!(cases(Flavour::Postgres).await);
}
