//! `FAILOVER CUTOVER` between two PostgreSQL clusters.

mod checks;
mod commands;
mod drivers;
mod hosts;
mod lab;
mod manual;
mod schema;
mod sessions;
mod skipped;
mod steps;

use quorumsql_harness::servers::SideOptions;

use self::lab::Lab;

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_domain_moves_to_its_follower_and_back() {
    let lab = Lab::start(1, SideOptions::default()).await;
    for target in [&lab.new, &lab.old] {
        let ledger = lab.start_ledger().await;
        lab.wait_ready(target).await;
        lab.cutover(target, "").await;
        lab.check(ledger, target).await;
    }
}
