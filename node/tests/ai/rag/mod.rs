//! Retrieval on nodes in front of MariaDB with a binary log, and PostgreSQL.
//!
//! Each part has separate tables, sources and endpoints, and removes its sources at the end.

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

use crate::{Part, run_parts};

const BASIC_PARTS: &[Part] = &[
    ("rag_module", module::check),
    ("rag_tools", tools::check),
    ("rag_control", control::check),
];

const DATABASE_PARTS: &[Part] = &[
    ("rag_binlog", binlog::check),
    ("rag_sink", sink::check),
    ("rag_distance", distance::check),
    ("rag_deletions", ingest::deletions::check),
    ("rag_access", ingest::access::check),
];

const FURTHER_PARTS: &[Part] = &[
    ("rag_types", ingest::types::check),
    ("rag_refusals", ingest::refusals::check),
    #[cfg(feature = "local-model")]
    ("rag_models", ingest::models::check),
    ("rag_endpoints", ingest::endpoints::check),
    ("rag_changes", ingest::changes::check),
    #[cfg(feature = "local-model")]
    ("rag_demo", control::demo),
    ("rag_faults", faults::check),
    // This part must be last, because it leaves a different cluster.
    ("rag_members", faults::members),
];

const CLUSTER_PARTS: &[Part] = &[
    ("rag_status", ingest::status::check),
    ("rag_convergence", ingest::convergence::check),
];

#[test]
fn indexes_converge_and_failures_are_shown() {
    // Only the long form has elections.
    run_parts(CLUSTER_PARTS, || lab::start(3, depth(&PATIENT[..], &[])));
}

#[test]
fn rows_are_found_through_three_nodes() {
    run_parts(BASIC_PARTS, || lab::start(3, &PATIENT));
}

#[test]
fn binlogs_sinks_distance_and_access_checks_work() {
    run_parts(DATABASE_PARTS, || lab::start(depth(1, 3), &PATIENT));
}

#[test]
fn indexes_follow_changes_and_outlast_faults() {
    run_parts(FURTHER_PARTS, || lab::start(3, &[]));
}
