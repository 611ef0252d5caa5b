//! The MCP server and retrieval on nodes in front of real databases.
//!
//! Each test starts servers and nodes once for all its steps. A step restores the rules, variables
//! and nodes that it changes.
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
use quorumsql_harness::depth;
use quorumsql_harness::runner::main;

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
    let lab = &mut Lab::start(3, &PATIENT);
    steps!(targets = node::targets::check(lab));
    step!(tokens = node::tokens::check(lab));
    steps!(audit = node::audit::check(lab));
    steps!(catalog::check(lab));
    // After the steps that look for refusals in the audit, which takes only so many a minute.
    steps!(oauth::check(lab));
}

/// Needs only MariaDB and PostgreSQL, and without `--long` no SDK.
#[test]
fn agents_query_both_databases() {
    let lab = &mut Lab::start(depth(1, 3), &PATIENT);
    steps!(sql::check(lab));
    steps!(input = server::input::check(lab));
    steps!(calls = server::calls::check(lab));
    steps!(proxy_tools = server::proxy_tools::check(lab));
    steps!(hosts = server::hosts::check(lab));
}

#[test]
fn agents_use_sdks() {
    let lab = &mut Lab::start(depth(1, 3), &PATIENT);
    steps!(everything = server::sdks::check(lab));
    step!(oauth_flow = oauth::flow::check(lab));
}

#[test]
fn the_conformance_suite_passes() {
    server::conformance::check(&mut Lab::start(depth(1, 3), &PATIENT));
}

#[test]
fn agents_use_mysql_9_and_outlast_faults() {
    let lab = &mut Lab::start(3, &[]);
    steps!(sql = sql::check_mysql_9(lab));
    // These steps restart nodes, and switch MCP off.
    steps!(worker = node::worker::check(lab));
    // Not before `worker`, which needs a node that was never killed.
    step!(feeds = catalog::faults::check(lab));
    // This step must be last, because it leaves a different cluster.
    step!(restore = catalog::faults::restore(lab));
}
