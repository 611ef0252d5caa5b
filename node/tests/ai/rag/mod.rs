//! Retrieval on nodes in front of MariaDB with a binary log, and PostgreSQL.
//!
//! Each module has separate tables, sources and endpoints, and removes its sources at the end.

mod binlog;
mod control;
mod distance;
mod faults;
mod ingest;
mod lab;
#[cfg(feature = "local-model")]
mod local;
mod module;
mod sink;
mod tools;
mod watch;

use quorumsql_harness::cluster::PATIENT;
use quorumsql_harness::depth;

#[test]
fn indexes_converge_and_failures_are_shown() {
    // Only the long form has elections.
    let lab = &mut lab::start(3, depth(&PATIENT[..], &[]));
    steps!(status = ingest::status::check(lab));
    steps!(convergence = ingest::convergence::check(lab));
}

#[test]
fn rows_are_found_through_three_nodes() {
    let lab = &mut lab::start(3, &PATIENT);
    steps!(module::check(lab));
    steps!(tools::check(lab));
    steps!(control::check(lab));
}

#[test]
fn binlogs_sinks_distance_and_access_checks_work() {
    let lab = &mut lab::start(depth(1, 3), &PATIENT);
    steps!(binlog::check(lab));
    steps!(sink::check(lab));
    steps!(distance::check(lab));
    steps!(deletions = ingest::deletions::check(lab));
    steps!(checks = ingest::checks::check(lab));
    steps!(access = ingest::access::check(lab));
}

#[test]
fn indexes_follow_changes_and_outlast_faults() {
    let lab = &mut lab::start(3, &[]);
    steps!(types = ingest::types::check(lab));
    steps!(refusals = ingest::refusals::check(lab));
    #[cfg(feature = "local-model")]
    {
        step!(models = ingest::models::check(lab));
    }
    steps!(endpoints = ingest::endpoints::check(lab));
    step!(changes = ingest::changes::check(lab));
    #[cfg(feature = "local-model")]
    {
        step!(demo = control::demo(lab));
    }
    steps!(faults::check(lab));
    // These steps must be last, because they leave a different cluster.
    steps!(members = faults::members(lab));
}
