//! The effects of query rules, through nodes in front of MariaDB, MySQL 9 and PostgreSQL.
//!
//! Each test starts one [`Lab`], on which several features' modules run. A module loads the
//! necessary rules, and restores changed variables and users.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

#[macro_use]
extern crate quorumsql_harness;

mod attempts;
mod cache;
mod combinations;
mod firewall;
mod flags;
mod hints;
mod lab;
mod logs;
mod mirror;
mod relay;
mod replicas;
mod rewrite;
mod switches;
mod traffic;

use futures::future::LocalBoxFuture;
use lab::Lab;
use quorumsql_harness::chosen_parts;
use quorumsql_harness::runner::main;
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres, Server};

type Feature = (&'static str, fn(&Lab) -> LocalBoxFuture<'_, ()>);

macro_rules! features {
    ($($module:ident),*) => {
        &[$((stringify!($module), |lab| Box::pin($module::check(lab)))),*]
    };
}

/// `attempts` is first: a MySQL server that has run a KILL is suspected of killing each connection
/// that it loses.
const FEATURES: &[Feature] = features![
    attempts, rewrite, flags, hints, logs, replicas, mirror, switches
];

/// The features in which nodes work together.
const CLUSTER_FEATURES: &[Feature] = features![cache, firewall, traffic];

/// `QUORUMSQL_FEATURE=rewrite` runs one module only.
async fn check_all(features: &[Feature], nodes: usize, server: Server) {
    let features = chosen_parts("QUORUMSQL_FEATURE", features, |(name, _)| name);
    let lab = &lab::start(server, nodes).await;
    for (_, check) in features {
        check(lab).await;
    }
}

#[test]
async fn rules_have_their_effect_on_mariadb() {
    check_all(FEATURES, 1, Server::MariaDb(MariaDb::start(1, &[]))).await;
}

#[test]
async fn rules_have_their_effect_on_mysql_9() {
    check_all(FEATURES, 1, Server::Mysql9(Mysql9::start(1, &[]))).await;
}

#[test]
async fn rules_have_their_effect_on_postgresql() {
    check_all(FEATURES, 1, Server::Postgres(Postgres::start(&[]))).await;
}

#[test]
async fn three_nodes_share_cache_flushes_firewall_and_traffic_on_mariadb() {
    check_all(CLUSTER_FEATURES, 3, Server::MariaDb(MariaDb::start(1, &[]))).await;
}

#[test]
async fn three_nodes_share_cache_flushes_firewall_and_traffic_on_mysql_9() {
    check_all(CLUSTER_FEATURES, 3, Server::Mysql9(Mysql9::start(1, &[]))).await;
}

#[test]
async fn three_nodes_share_cache_flushes_firewall_and_traffic_on_postgresql() {
    check_all(CLUSTER_FEATURES, 3, Server::Postgres(Postgres::start(&[]))).await;
}
