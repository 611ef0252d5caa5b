//! The MCP server and retrieval on nodes in front of real databases.
//!
//! Each test starts servers and nodes once, and then runs several parts in turn. A part restores
//! the rules, variables and nodes that it changes. `QUORUMSQL_AI_PARTS=a,b` runs only these parts.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

#[macro_use]
extern crate quorumsql_harness;

mod catalog;
mod lab;
mod node;
mod oauth;
mod rag;
mod server;
mod sql;

use lab::Lab;
use quorumsql_harness::cluster::PATIENT;
use quorumsql_harness::runner::main;
use quorumsql_harness::{chosen_parts, depth};

type Part = (&'static str, fn(&mut Lab));

/// The parts that need only MariaDB and PostgreSQL, and without `--long` no SDK.
const BASIC_PARTS: &[Part] = &[
    ("sql", sql::check),
    ("input", server::input::check),
    ("calls", server::calls::check),
    ("proxy_tools", server::proxy_tools::check),
    ("hosts", server::hosts::check),
];

/// The parts about what the nodes share.
const CLUSTER_PARTS: &[Part] = &[
    ("targets", node::targets::check),
    ("tokens", node::tokens::check),
    ("audit", node::audit::check),
    ("catalog", catalog::check),
    // After the parts that look for refusals in the audit, which takes only so many a minute.
    ("oauth", oauth::check),
];

const SDK_PARTS: &[Part] = &[
    ("sdks", server::sdks::check),
    ("oauth_flow", oauth::flow::check),
];

const FURTHER_PARTS: &[Part] = &[
    ("sql_mysql_9", sql::check_mysql_9),
    // This part restarts nodes, and switches MCP off.
    ("worker", node::worker::check),
    // Not before "worker", which needs a node that was never killed.
    ("feeds", catalog::faults::check),
    // This part must be last, because it leaves a different cluster.
    ("restore", catalog::faults::restore),
];

#[test]
fn an_agent_reads_both_databases_and_changes_neither() {
    let lab = Lab::start(1, &PATIENT);
    for target in ["my", "pg"] {
        assert!(lab.sql(1, target, "DELETE FROM orders").is_err());
        let counted = lab.sql(1, target, "SELECT COUNT(*) FROM orders");
        assert_eq!(counted.unwrap(), serde_json::json!([[1000]]));
    }
}

#[test]
fn three_nodes_share_tokens_rules_and_the_catalog() {
    run_parts(CLUSTER_PARTS, || Lab::start(3, &PATIENT));
}

#[test]
fn agents_query_both_databases() {
    run_parts(BASIC_PARTS, || Lab::start(depth(1, 3), &PATIENT));
}

#[test]
fn agents_use_sdks() {
    run_parts(SDK_PARTS, || Lab::start(depth(1, 3), &PATIENT));
}

#[test]
fn the_conformance_suite_passes() {
    server::conformance::check(&mut Lab::start(depth(1, 3), &PATIENT));
}

#[test]
fn agents_use_mysql_9_and_outlast_faults() {
    run_parts(FURTHER_PARTS, || Lab::start(3, &[]));
}

fn run_parts(parts: &[Part], start: fn() -> Lab) {
    let parts = chosen_parts("QUORUMSQL_AI_PARTS", parts, |(name, _)| name);
    let lab = &mut start();
    for (name, check) in parts {
        let started = std::time::Instant::now();
        println!("part {name}");
        check(lab);
        println!("part {name} took {:.1?}", started.elapsed());
    }
}
