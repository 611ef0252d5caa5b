//! Domains with `executor = 'managed'`, in which the nodes promote a replica.
//!
//! Each case starts and ends with a protected domain, unless stated otherwise, and checks every
//! write that was acknowledged since the start of the test.

mod blockers;
mod console;
mod consumers;
mod copies;
mod defects;
mod delayed;
mod dropped;
mod evidence;
mod features;
mod holders;
mod host_setup;
mod lab;
mod losses;
mod passwords;
mod ranking;
mod refusals;
mod rehearsal;
mod reports;
mod restores;
mod returns;
mod rewinds;
mod service;
mod slots;
mod storage;
mod strong_reads;
mod switchovers;
mod takeovers;
mod upgrades;
mod zones;

use quorumsql_harness::depth;
use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::Product;

use self::holders::Step;
use self::lab::Lab;
use crate::history::assert_one_history;

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_postgresql_standby_is_promoted() {
    let mut lab = Lab::start(Product::Postgres, 3, 3).await;
    step!(refusals::without_the_setting_no_server_is_touched(&mut lab).await);
    lab.manage("min_copies = 2").await;
    step!(features::features_go_on_after_a_switchover(&mut lab).await);
    step!(reports::rejoin_needs_the_new_primarys_checkpoint(&mut lab).await);
    if depth(false, true) {
        step!(switchovers::abort_goes_back(&mut lab).await);
        step!(the_holder_is_lost = holders::all(&mut lab).await);
    }
    assert_one_history(&lab.cluster).await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mariadb_switchover_outlasts_its_holder() {
    let mut lab = Lab::start(Product::MariaDb, 3, 3).await;
    if depth(false, true) {
        step!(refusals::without_the_setting_no_server_is_touched(&mut lab).await);
    }
    stage!(passwords::mariadb_logs_the_password_only_with_an_alert(&lab).await);
    step!(features::features_go_on_after_a_switchover(&mut lab).await);
    step!(switchovers::abort_goes_back(&mut lab).await);
    if depth(false, true) {
        step!(the_holder_is_lost = holders::all(&mut lab).await);
    } else {
        step!(
            the_holder_is_lost =
                holders::the_holder_is_lost(&mut lab, Step::Revoke, Signal::STOP).await
        );
        step!(
            the_holder_is_lost =
                holders::the_holder_is_lost(&mut lab, Step::Promote, Signal::KILL).await
        );
    }
    assert_one_history(&lab.cluster).await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_failovers_lose_nothing_or_are_refused() {
    let mut lab = Lab::start(Product::Postgres, depth(1, 3), 3).await;
    lab.manage("min_copies = 2").await;
    step!(reports::the_replica_that_has_received_most_wins(&mut lab).await);
    step!(refusals::a_missing_acker_is_waited_for(&mut lab).await);
    step!(losses::a_stall_before_the_death_needs_no_force(&mut lab).await);
    if depth(false, true) {
        step!(reports::a_waiting_commit_holds_up_no_failover(&mut lab).await);
        step!(refusals::a_frozen_domain_promotes_only_for_an_operator(&mut lab).await);
    }
    step!(refusals::force_accepts_the_loss(&mut lab).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_failovers_lose_nothing_or_are_refused() {
    let mut lab = Lab::start(Product::MariaDb, depth(1, 3), 3).await;
    lab.manage("min_copies = 2").await;
    step!(reports::a_stopped_sql_thread_keeps_its_relay_log(&mut lab).await);
    step!(reports::upkeep_empties_no_relay_log(&mut lab).await);
    step!(reports::the_repair_of_an_sql_thread_keeps_its_relay_log(&mut lab).await);
    step!(reports::a_waiting_commit_holds_up_no_failover(&mut lab).await);
    step!(returns::a_former_primary_gets_its_own_dropped_commit_back(&mut lab).await);
    step!(refusals::forked_ackers_are_not_chosen_from(&mut lab).await);
    step!(refusals::a_frozen_domain_promotes_only_for_an_operator(&mut lab).await);
    step!(refusals::an_unprotected_writer_is_not_replaced(&mut lab).await);
    if depth(false, true) {
        step!(reports::the_replica_that_has_received_most_wins(&mut lab).await);
        step!(returns::a_writer_that_may_have_dropped_commits_is_replaced(&mut lab).await);
        step!(switchovers::a_writer_that_dies_in_a_switchover_is_replaced(&mut lab).await);
    }
    step!(refusals::force_accepts_the_loss(&mut lab).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn two_servers_need_min_copies_1() {
    for &product in depth(
        &[Product::MariaDb][..],
        &[Product::MariaDb, Product::Postgres],
    ) {
        let mut lab = Lab::start(product, 1, 2).await;
        lab.manage("min_copies = 2").await;
        stage!(refusals::a_target_without_an_acker_needs_min_copies_1(&mut lab).await);
        step!(returns::with_min_copies_1_commits_outlast_the_replica(&mut lab).await);
        if product == Product::MariaDb {
            step!(returns::a_restarted_writer_goes_back(&mut lab).await);
            step!(features::retrieval_follows_the_new_writer(&mut lab).await);
        }
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mysql_replica_is_promoted() {
    let mut lab = Lab::start(Product::Mysql, 1, 3).await;
    lab.manage("min_copies = 2").await;
    step!(switchovers::no_client_gets_an_error(&mut lab).await);
    step!(returns::a_former_primary_without_extra_commits_is_attached(&mut lab).await);
    step!(reports::a_stopped_sql_thread_keeps_its_relay_log(&mut lab).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_writes_outlast_reports_archives_and_restarts() {
    let mut lab = Lab::start(Product::Postgres, 1, 3).await;
    lab.manage("min_copies = 2").await;
    step!(blockers::reports_on_standbys_are_ended(&mut lab).await);
    step!(blockers::a_slow_archive_holds_up_no_failover(&mut lab).await);
    step!(losses::a_restart_is_no_failover(&mut lab).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_writes_outlast_locks_on_replicas() {
    for &product in depth(&[Product::MariaDb][..], &[Product::MariaDb, Product::Mysql]) {
        let mut lab = Lab::start(product, 1, 3).await;
        lab.manage("min_copies = 2").await;
        step!(blockers::locks_on_replicas_are_ended(&mut lab).await);
    }
    if depth(false, true) {
        let mut lab = Lab::start(Product::Mysql, 1, 3).await;
        lab.manage("min_copies = 2").await;
        step!(blockers::a_read_lock_on_the_target_is_ended(&mut lab).await);
    }
}

#[has_steps]
async fn writes_outlast_a_full_disk(product: Product) {
    let mut lab = Lab::start(product, 1, 3).await;
    let (_disk, ballast) = losses::move_to_small_disk(&mut lab).await;
    lab.manage("min_copies = 2").await;
    stage!(losses::a_clients_error_deposes_no_writer(&lab).await);
    step!(losses::a_writer_with_a_full_disk_is_replaced(&mut lab, ballast).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_writes_outlast_a_full_disk() {
    for &product in depth(&[Product::MariaDb][..], &[Product::MariaDb, Product::Mysql]) {
        steps!(cases = writes_outlast_a_full_disk(product).await);
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_writes_outlast_a_full_disk() {
    steps!(cases = writes_outlast_a_full_disk(Product::Postgres).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_outlast_a_hung_disk() {
    let all = [Product::MariaDb, Product::Postgres, Product::Mysql];
    for &product in depth(&all[..1], &all) {
        let mut lab = Lab::start(product, 1, 3).await;
        let volume = storage::Volume::for_writer(&mut lab).await;
        storage::show_sessions(&lab);
        lab.manage("min_copies = 2").await;
        stage!(storage::a_switchover_names_a_long_statement(&mut lab).await);
        stage!(storage::a_lock_and_a_slow_replica_are_no_hung_disk(&mut lab).await);
        step!(storage::a_writer_whose_disk_hangs_is_replaced(&mut lab, &volume).await);
        drop((lab, volume));
        if depth(false, true) {
            let mut lab = Lab::start(product, 1, 3).await;
            let volume = storage::Volume::for_writer(&mut lab).await;
            storage::show_sessions(&lab);
            lab.manage("min_copies = 2").await;
            step!(storage::a_busy_disk_keeps_its_writer(&mut lab, &volume).await);
            step!(storage::a_switchover_meets_a_new_hang(&mut lab, &volume).await);
        }
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_outlast_the_target_and_a_partition() {
    let all = [Product::Postgres, Product::MariaDb];
    for &product in depth(&all[..1], &all) {
        let mut lab = Lab::start(product, 1, 4).await;
        lab.manage("min_copies = 2").await;
        step!(losses::a_target_that_dies_is_replaced(&mut lab).await);
        drop(lab);
        if depth(false, true) {
            let mut lab = Lab::start(product, 3, 3).await;
            lab.manage("min_copies = 2").await;
            step!(losses::a_writer_that_only_one_node_reaches_is_replaced(&mut lab).await);
        }
    }
}
