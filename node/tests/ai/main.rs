//! The MCP server and retrieval on three nodes, in front of real databases.
//!
//! Each test starts servers and nodes once, and then runs several parts in turn. A part restores
//! the rules, variables and nodes that it changes. `QUORUMSQL_AI_PARTS=a,b` runs only these parts.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

mod catalog;
mod lab;
mod node;
mod oauth;
mod rag;
mod server;
mod sql;

use lab::Lab;
use quorumsql_harness::chosen_parts;
use quorumsql_harness::cluster::PATIENT;

type Part = (&'static str, fn(&mut Lab));

/// The parts that need only MariaDB and PostgreSQL, and without `--long` no SDK.
const BASIC_PARTS: &[Part] = &[
    ("targets", node::targets::check),
    ("tokens", node::tokens::check),
    ("audit", node::audit::check),
    ("catalog", catalog::check),
    ("sql", sql::check),
    ("input", server::input::check),
    ("calls", server::calls::check),
    ("proxy_tools", server::proxy_tools::check),
    ("hosts", server::hosts::check),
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
    let lab = Lab::start(&PATIENT);
    for (node, target) in [(1, "my"), (2, "pg")] {
        assert!(lab.sql(node, target, "DELETE FROM orders").is_err());
        let counted = lab.sql(node, target, "SELECT COUNT(*) FROM orders");
        assert_eq!(counted.unwrap(), serde_json::json!([[1000]]));
    }
}

#[test]
fn agents_query_through_three_nodes() {
    run_parts(BASIC_PARTS, || Lab::start(&PATIENT));
}

#[test]
fn agents_use_sdks() {
    run_parts(SDK_PARTS, || Lab::start(&PATIENT));
}

#[test]
fn the_conformance_suite_passes() {
    server::conformance::check(&mut Lab::start(&PATIENT));
}

#[test]
fn agents_use_mysql_9_and_outlast_faults() {
    run_parts(FURTHER_PARTS, || Lab::start(&[]));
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
