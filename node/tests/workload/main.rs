//! Classes, routes, limits and breakers on nodes in front of real servers.
//!
//! Each test starts servers and nodes once. Each part runs for both protocols, starts with empty
//! `workload_*` tables and without rules, and restores changed variables and servers.
//! `QUORUMSQL_WORKLOAD_PARTS=a,b` runs only these parts.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

#[macro_use]
extern crate quorumsql_harness;

mod adaptive;
mod breakers;
mod consistency;
mod drivers;
mod lab;
mod leaks;
mod limits;
mod module;
mod routes;
mod searches;
mod tenants;
mod transactions;
mod waits;

use std::panic::AssertUnwindSafe;
use std::time::Instant;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use lab::{Cluster, Lab, NODES};
use quorumsql_harness::chosen_parts;
use quorumsql_harness::runner::main;

type Part = (
    &'static str,
    for<'a> fn(&'a Lab<'a>) -> LocalBoxFuture<'a, ()>,
);

macro_rules! parts {
    ($($module:ident),*) => {
        &[$((stringify!($module), |lab| Box::pin($module::check(lab)))),*]
    };
}

#[test]
async fn workloads_are_kept_apart_on_one_node() {
    check_all(
        1,
        parts![
            routes,
            consistency,
            tenants,
            adaptive,
            transactions,
            searches,
            waits
        ],
    )
    .await;
}

#[test]
async fn workloads_are_kept_apart_on_three_nodes() {
    check_all(NODES.len(), parts![module, limits, breakers, leaks]).await;
}

async fn check_all(nodes: usize, parts: &[Part]) {
    let parts = chosen_parts("QUORUMSQL_WORKLOAD_PARTS", parts, |(name, _)| name);
    let cluster = Cluster::start(nodes).await;
    let mut failed = Vec::new();
    for (part, check) in parts {
        for lab in &cluster.labs() {
            let name = format!("{part} on {}", lab.protocol.name());
            let started = Instant::now();
            lab.reset().await;
            // A part that fails does not hide the others.
            let has_passed = AssertUnwindSafe(check(lab)).catch_unwind().await.is_ok();
            println!("{name} took {:.1?}", started.elapsed());
            failed.extend((!has_passed).then_some(name));
        }
    }
    assert!(failed.is_empty(), "failed: {failed:?}");
}
