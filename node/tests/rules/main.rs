//! The effects of query rules, through three nodes in front of MariaDB, MySQL 9 and PostgreSQL.
//!
//! Each test starts one [`Lab`], on which every feature's module runs. A module loads the necessary
//! rules, and restores changed variables and users.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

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

use lab::Lab;
use quorumsql_harness::depth;
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres, Server};

/// The modules with timeouts and kills, where MySQL 9 differs from MariaDB. The others run on MySQL 9 with `--long`.
const MYSQL_9_FEATURES: [&str; 3] = ["attempts", "hints", "cache"];

/// `QUORUMSQL_FEATURE=rewrite` runs one module only.
async fn check_all(server: Server) {
    let runs_all = depth(!matches!(server, Server::Mysql9(_)), true);
    let lab = &Lab::start(server).await;
    let only = std::env::var("QUORUMSQL_FEATURE").ok();
    let is_wanted = |feature: &str| match only.as_deref() {
        Some(only) => only == feature,
        None => runs_all || MYSQL_9_FEATURES.contains(&feature),
    };
    macro_rules! check {
        ($feature:ident) => {
            if is_wanted(stringify!($feature)) {
                Box::pin($feature::check(lab)).await;
            }
        };
    }
    // First: a MySQL server that has run a KILL is suspected of killing each connection that it loses.
    check!(attempts);
    check!(rewrite);
    check!(flags);
    check!(hints);
    check!(cache);
    check!(logs);
    check!(replicas);
    check!(firewall);
    check!(mirror);
    check!(traffic);
    check!(switches);
}

#[tokio::test]
async fn rules_have_their_effect_on_mariadb() {
    check_all(Server::MariaDb(MariaDb::start(1, &[]))).await;
}

#[tokio::test]
async fn rules_have_their_effect_on_mysql_9() {
    check_all(Server::Mysql9(Mysql9::start(1, &[]))).await;
}

#[tokio::test]
async fn rules_have_their_effect_on_postgresql() {
    check_all(Server::Postgres(Postgres::start(&[]))).await;
}
