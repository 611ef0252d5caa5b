//! The console in Chromium, after a failover of MySQL.

use std::process::Command;

use quorumsql_harness::process::try_output;
use quorumsql_harness::servers::Product;

use super::lab::Lab;

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn the_console_follows_mysql_to_its_new_primary() {
    let mut lab = Lab::start(Product::Mysql, 1, 3).await;
    lab.manage("min_copies = 2").await;
    let console = [
        "SET admin-web_enabled = true",
        "LOAD ADMIN VARIABLES TO RUNTIME",
    ];
    lab.cluster.execute(&console).await;
    let replicas = lab.replicas();
    let old = lab.writer;
    lab.servers[old].kill();
    lab.wait_writer(&replicas).await;

    let insert = "INSERT INTO ledger VALUES (-9, 0)";
    let mut holder = lab.client(1).await;
    holder.query("BEGIN").await;
    holder.query(insert).await;
    let mut waiter = lab.client(1).await;
    waiter.query("SET innodb_lock_wait_timeout = 600").await;
    tokio::spawn(async move { waiter.try_query(insert).await });

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/web/browser/mysql.js");
    let modules = std::env::var("QUORUMSQL_BROWSER_MODULES").expect("run ./deploy/test");
    let mut browser = Command::new("node");
    browser
        .args([script, &lab.cluster.demo.net])
        .env("NODE_PATH", modules);
    try_output(&mut browser).unwrap_or_else(|output| panic!("{output}"));
}
