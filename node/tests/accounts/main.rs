//! Logins without passwords in clear, users that are not in the tables, mapped names and referenced
//! passwords: through nodes in front of PostgreSQL, MySQL 9 and MariaDB.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

#[macro_use]
extern crate quorumsql_harness;

mod auth_query;
mod hashes;
#[path = "../rules/lab.rs"]
mod lab;
mod looked_up;
mod mapping;
mod pass_through;
mod raw;
mod references;
mod rotation;
mod tokens;

use lab::Lab;
use quorumsql_harness::client::Form;
use quorumsql_harness::runner::main;
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres, Server};

const NODES: [usize; 3] = [1, 2, 3];

/// The account and database in which the server runs a login's statements, as `user/database`; or
/// the error's code.
async fn seen(lab: &Lab, node: usize, account: (&str, &str), database: &str) -> String {
    let sql = lab.pick(
        "SELECT CONCAT(SUBSTRING_INDEX(CURRENT_USER(), '@', 1), '/', DATABASE())",
        "SELECT current_user || '/' || current_database()",
    );
    let answer = match lab.login(node, account, database).await {
        Ok(mut client) => client.run(Form::Text, sql).await,
        Err(error) => return format!("login {}", error.code),
    };
    answer.map_or_else(
        |error| format!("statement {}", error.code),
        |rows| rows.concat().concat(),
    )
}

/// The result of [`seen`] for a wrong password.
fn denied(lab: &Lab) -> &'static str {
    lab.pick("login 1045", "login 28P01")
}

/// Creates an account on the server.
fn create(lab: &Lab, name: &str, password: &str) {
    lab.root(&lab.pick(
        format!("CREATE USER {name} IDENTIFIED BY '{password}'; GRANT ALL ON demo.* TO {name}"),
        format!("CREATE ROLE {name} LOGIN PASSWORD '{password}'"),
    ));
}

#[test]
async fn accounts_on_postgresql() {
    let lab = &lab::start(Server::Postgres(Postgres::start(&[])), NODES.len()).await;
    steps!(rotation::check(lab).await);
    steps!(hashes = hashes::on_postgresql(lab).await);
    steps!(mapping::check(lab).await);
    steps!(auth_query::check(lab).await);
}

#[test]
async fn the_monitor_s_login_may_take_longer_than_a_check() {
    let lab = Lab::start(Server::Postgres(Postgres::start(&[])));
    lab.set("monitor_ping_interval", "100").await;
    lab.set("monitor_ping_timeout", "500").await;
    lab.set("monitor_read_only_timeout", "500").await;
    lab.root("ALTER SYSTEM SET post_auth_delay = 1");
    lab.root("SELECT pg_reload_conf()");
    // The monitor logs in anew every ten rounds.
    let recovered = "WITH checks AS (\
           SELECT time_start_us AS t, error FROM monitor.pgsql_server_read_only_log \
           UNION ALL SELECT time_start_us, ping_error FROM monitor.pgsql_server_ping_log) \
         SELECT count(*) > 0 FROM checks WHERE error IS NULL \
           AND t > (SELECT min(t) FROM checks WHERE error LIKE 'timeout%')";
    lab.await_admin(1, recovered, "1").await;
}

#[test]
async fn accounts_on_mysql_9() {
    let lab = &mut lab::start(Server::Mysql9(Mysql9::start(1, &[])), NODES.len()).await;
    steps!(rotation::check(lab).await);
    hashes::add_sha2_user(lab).await;
    step!(hashes::sha2_needs_no_tls(lab).await);
    steps!(mapping::check(lab).await);
    steps!(pass_through::check(lab).await);
    step!(hashes::the_key_can_be_the_servers(lab).await);
}

#[test]
async fn accounts_on_mariadb() {
    let lab = &lab::start(Server::MariaDb(MariaDb::start(1, &[])), NODES.len()).await;
    steps!(rotation::check(lab).await);
    steps!(pass_through::check(lab).await);
}

#[test]
async fn references_and_tokens_on_postgresql() {
    let site = references::Site::start(Server::Postgres(Postgres::start(&[]))).await;
    steps!(references::check(&site).await);
    steps!(tokens = tokens::on_postgresql(&site.lab).await);
}

#[test]
async fn references_and_tokens_on_mariadb() {
    let site = references::Site::start(Server::MariaDb(MariaDb::start(1, &[]))).await;
    steps!(references::check(&site).await);
    step!(tokens = tokens::on_mariadb(&site.lab).await);
}
