//! The effects of query rules, through nodes in front of MariaDB, MySQL 9 and PostgreSQL.
//!
//! Each test starts one [`lab::Lab`], on which several features' modules run. A module loads
//! the necessary rules, and restores changed variables and users.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

#[macro_use]
extern crate quorumsql_harness;

mod attempts;
mod cache;
mod combinations;
mod definitions;
mod firewall;
mod flags;
mod hints;
mod lab;
mod logs;
mod mirror;
mod pipelining;
mod plans;
mod relay;
mod replicas;
mod rewrite;
mod switches;
mod traffic;

use quorumsql_harness::runner::main;
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres, Server};

#[has_steps]
async fn features(server: Server) {
    let lab = &lab::start(server, 1).await;
    // `attempts` is first: a MySQL server that has run a KILL is suspected of killing each
    // connection that it loses.
    steps!(attempts::check(lab).await);
    steps!(rewrite::check(lab).await);
    steps!(flags::check(lab).await);
    steps!(hints::check(lab).await);
    steps!(logs::check(lab).await);
    steps!(replicas::check(lab).await);
    steps!(mirror::check(lab).await);
    steps!(switches::check(lab).await);
    steps!(pipelining::check(lab).await);
    if lab.is_pgsql() {
        steps!(plans::check(lab).await);
    }
}

/// The features in which nodes work together.
#[has_steps]
async fn cluster_features(server: Server) {
    let lab = &lab::start(server, 3).await;
    steps!(cache::check(lab).await);
    steps!(firewall::check(lab).await);
    steps!(traffic::check(lab).await);
    steps!(definitions::check(lab).await);
}

#[test]
async fn rules_have_their_effect_on_mariadb() {
    steps!(features(Server::MariaDb(MariaDb::start(1, &[]))).await);
}

#[test]
async fn rules_have_their_effect_on_mysql_9() {
    steps!(features(Server::Mysql9(Mysql9::start(1, &[]))).await);
}

#[test]
async fn rules_have_their_effect_on_postgresql() {
    steps!(features(Server::Postgres(Postgres::start(&[]))).await);
}

#[test]
async fn three_nodes_share_cache_flushes_firewall_and_traffic_on_mariadb() {
    steps!(features = cluster_features(Server::MariaDb(MariaDb::start(1, &[]))).await);
}

#[test]
async fn three_nodes_share_cache_flushes_firewall_and_traffic_on_mysql_9() {
    steps!(features = cluster_features(Server::Mysql9(Mysql9::start(1, &[]))).await);
}

#[test]
async fn three_nodes_share_cache_flushes_firewall_and_traffic_on_postgresql() {
    steps!(features = cluster_features(Server::Postgres(Postgres::start(&[]))).await);
}
