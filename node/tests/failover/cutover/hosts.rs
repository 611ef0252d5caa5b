//! `quorumsql rejoin-service` on a host of the side that does not serve.

use quorumsql_harness::servers::{ManagedServer, RejoinService, SideOptions};
use quorumsql_harness::wait::contains;

use super::lab::{Lab, manage};
use crate::support::{LIMIT, eventually};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn the_former_primary_is_left_running_and_starts_unchanged_after_a_crash() {
    let options = SideOptions {
        standbys: 1,
        ..SideOptions::default()
    };
    let lab = Lab::start(1, options).await;
    manage(&lab.cluster).await;
    lab.wait_ready(&lab.new).await;
    // The alert gives way once the leader has found the follower.
    let is_known = |status: &str| status.starts_with("pgsql") && !status.contains("wrong_cluster");
    lab.cluster
        .wait_node(1, "SHOW FAILOVER STATUS", "a follower", is_known)
        .await;
    for server in lab.new.servers() {
        let rebuild = format!("FAILOVER REBUILD '{}'", server.address());
        let answer = lab.cluster.ask(&rebuild).await;
        assert!(answer.contains("follows the primary"), "{answer}");
    }
    lab.cutover(&lab.new, "").await;

    lab.cluster.execute(&RejoinService::ACCOUNT).await;
    let mut former = ManagedServer::Postgres(lab.old.primary);
    let nodes = [lab.cluster.demo.host(1)];
    let mut service = RejoinService::start(&former, &former.address(), &nodes, "");
    let verdict = "the server runs; it belongs to another cluster";
    eventually(verdict, LIMIT, async || {
        contains(service.process.output(), verdict)
    })
    .await;

    former.kill();
    service.boot(&mut former);
    let ManagedServer::Postgres(former) = &former else {
        unreachable!()
    };
    assert_eq!(former.root("postgres", "SELECT pg_is_in_recovery()"), "f\n");
}
