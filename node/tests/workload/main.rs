//! Classes, routes, limits and breakers on nodes in front of real servers.
//!
//! Each test starts servers and nodes once. Each module runs for both protocols, starts with empty
//! `workload_*` tables and without rules, and restores changed variables and servers.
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

use lab::{Cluster, NODES};
use quorumsql_harness::runner::main;

#[test]
async fn workloads_are_kept_apart_on_one_node() {
    let cluster = Cluster::start(1).await;
    let labs = cluster.labs();
    for lab in &labs {
        steps!(routes::check(lab.emptied().await).await);
    }
    for lab in &labs {
        steps!(consistency::check(lab.emptied().await).await);
    }
    for lab in &labs {
        steps!(tenants::check(lab.emptied().await).await);
    }
    for lab in &labs {
        step!(adaptive::check(lab.emptied().await).await);
    }
    for lab in &labs {
        steps!(transactions::check(lab.emptied().await).await);
    }
    for lab in &labs {
        steps!(searches::check(lab.emptied().await).await);
    }
    for lab in &labs {
        steps!(waits::check(lab.emptied().await).await);
    }
}

#[test]
async fn workloads_are_kept_apart_on_three_nodes() {
    let cluster = Cluster::start(NODES.len()).await;
    let labs = cluster.labs();
    for lab in &labs {
        steps!(module::check(lab.emptied().await).await);
    }
    for lab in &labs {
        steps!(limits::check(lab.emptied().await).await);
    }
    for lab in &labs {
        steps!(breakers::check(lab.emptied().await).await);
    }
    for lab in &labs {
        steps!(leaks::check(lab.emptied().await).await);
    }
}
