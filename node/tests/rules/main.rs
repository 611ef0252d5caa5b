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

use futures::future::LocalBoxFuture;
use lab::Lab;
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres, Server};
use quorumsql_harness::{chosen_parts, depth};

type Feature = (&'static str, fn(&Lab) -> LocalBoxFuture<'_, ()>);

macro_rules! features {
    ($($module:ident),*) => {
        &[$((stringify!($module), |lab| Box::pin($module::check(lab)))),*]
    };
}

/// `attempts` is first: a MySQL server that has run a KILL is suspected of killing each connection
/// that it loses.
const FEATURES: &[Feature] = features![
    attempts, rewrite, flags, hints, cache, logs, replicas, firewall, mirror, traffic, switches
];

/// The modules with timeouts and kills, where MySQL 9 differs from MariaDB. The others run on MySQL 9 with `--long`.
const MYSQL_9_FEATURES: &[Feature] = features![attempts, hints, cache];

/// `QUORUMSQL_FEATURE=rewrite` runs one module only.
async fn check_all(server: Server) {
    let is_short = depth(matches!(server, Server::Mysql9(_)), false);
    let features = if is_short { MYSQL_9_FEATURES } else { FEATURES };
    let features = chosen_parts("QUORUMSQL_FEATURE", features, |(name, _)| name);
    let lab = &lab::start(server, 3).await;
    for (_, check) in features {
        check(lab).await;
    }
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
