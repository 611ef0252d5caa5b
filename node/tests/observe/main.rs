//! Metrics and traces in a real Prometheus and an OTLP collector, and the variables of the
//! statistics.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

#[macro_use]
extern crate quorumsql_harness;

mod alerts;
mod chart;
mod collector;
mod decay;
mod lab;
mod metrics;
mod problems;
mod prometheus;
mod traces;
mod variables;

use quorumsql_harness::runner::main;
use quorumsql_harness::servers::{MariaDb, Postgres};

use collector::Collector;
use lab::Lab;
use quorumsql_harness::client::Protocol;

#[test]
async fn statements_are_traced_and_counted_as_configured() {
    let mariadb = MariaDb::start(1, &[]);
    let postgres = Postgres::start(&[]);
    let [mysql, pgsql] = [mariadb.port, postgres.port].map(|port| format!("127.0.0.1:{port}"));
    let collector = Collector::start();
    let servers = ["--mysql", &mysql, "--pgsql", &pgsql];
    let mut lab = Lab::start(1, &servers, &collector.environment());
    for protocol in Protocol::BOTH {
        steps!(traces::statements(&lab, &collector, protocol).await);
        steps!(variables::check(&lab, protocol).await);
    }
    step!(traces::slow_collector(&lab, &collector).await);
    step!(traces::other_settings(&mut lab, &collector).await);
}
