//! Members that cannot be reached, or only slowly.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::{Readiness, Shortfall};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_join_is_refused_until_the_address_leads_to_the_node() {
    let nodes = cluster(1, LogStoreKind::Sqlite).await;
    let token = nodes[0].join_token(true).await;
    let peer = &nodes[0].options.advertise;
    let newcomer = Node::new("n2", LogStoreKind::Sqlite);
    for (advertise, reason) in [
        (format!("127.0.0.1:{}", free_port()), "Connection refused"),
        (peer.clone(), "another program or node"),
    ] {
        let options = RaftOptions {
            advertise,
            ..newcomer.options.clone()
        };
        let refused = refusal(join(&options, &token, peer, None).await);
        assert!(
            refused.contains(&format!("back at {}: {reason}", options.advertise)),
            "{refused}"
        );
        assert!(empty(newcomer.directory.path()));
        assert_eq!(nodes[0].on().status().members.len(), 1);
    }
    join(&newcomer.options, &token, peer, None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn every_member_knows_why_a_voter_or_a_learner_is_lost() {
    let mut nodes = cluster(3, LogStoreKind::Sqlite).await;
    let mut learner = nodes[0].add_learner("n4").await;
    learner.kill();
    nodes[2].kill();
    let refusing = |status: &ClusterStatus| {
        let members = status.members.iter();
        members
            .filter(|member| member.last_error.contains("Connection refused"))
            .count()
    };
    for node in &nodes[..2] {
        node.await_status("told why", |status| refusing(status) == 2)
            .await;
    }
    learner.start().await;
    nodes[1]
        .await_status("answered", |status| refusing(status) == 1)
        .await;
}

async fn await_readiness(node: &Node, expected: Readiness) {
    let what = format!("{} to be {expected:?}", node.options.name);
    eventually(&what, Polling::every_ms(10, PATIENCE), async || {
        quorumsql_harness::wait::equal(node.on().readiness(), expected)
    })
    .await;
}

/// Restarts a node on another port. The address that the node advertises leads nowhere from then on.
async fn relocate(node: &mut Node) {
    node.on().shutdown().await;
    node.options.peer_listen = format!("127.0.0.1:{}", free_port());
    node.start().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_rolling_restart_keeps_the_quorum_although_no_name_follows() {
    let mut nodes = cluster_of(3, |name| {
        let mut node = Node::new(name, LogStoreKind::Sqlite);
        node.options.advertise = node.options.advertise.replace("127.0.0.1", "localhost");
        node
    })
    .await;
    // The second node finds the first by a stored or relayed address, and the third has only stored ones.
    for node in &mut nodes {
        relocate(node).await;
        await_readiness(node, Readiness::Counts).await;
    }
    nodes[0].on().shutdown().await;
    let sql = "REPLACE INTO mysql_servers (hostgroup_id, hostname) VALUES (10, '10.0.0.1')";
    eventually("a write without the first node", PATIENCE, async || {
        matches!(nodes[1].submit(sql.into()).await, Outcome::Committed(_))
    })
    .await;

    // The last node keeps serving without a quorum. A node that starts without one waits.
    nodes[1].kill();
    await_readiness(&nodes[2], Readiness::Degraded(Shortfall::NoLeader)).await;
    relocate(&mut nodes[2]).await;
    assert_eq!(
        nodes[2].on().readiness(),
        Readiness::Unready(Shortfall::NoLeader)
    );
}

/// A node that advertises an IP address announces no other, so the leader cannot find it.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_is_unready_until_the_leader_reaches_it() {
    let mut nodes = cluster(3, LogStoreKind::Sqlite).await;
    let node = &mut nodes[2];
    relocate(node).await;
    await_readiness(node, Readiness::Unready(Shortfall::Unreached)).await;
    node.on().shutdown().await;
    node.options.peer_listen = node.options.advertise.clone();
    node.start().await;
    await_readiness(node, Readiness::Counts).await;
}

/// Forwards each connection to `target`, limited to `rate` bytes a second in that direction.
async fn slow_link(listener: TcpListener, target: String, rate: usize) {
    while let Ok((near, _)) = listener.accept().await {
        let Ok(far) = TcpStream::connect(&target).await else {
            continue;
        };
        let (mut from_near, mut to_near) = near.into_split();
        let (mut from_far, mut to_far) = far.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_far, &mut to_near).await });
        tokio::spawn(async move {
            let mut buffer = vec![0; rate / 20];
            while let Ok(read @ 1..) = from_near.read(&mut buffer).await
                && to_far.write_all(&buffer[..read]).await.is_ok()
            {
                tokio::time::sleep(Duration::from_micros((read * 1_000_000 / rate) as u64)).await;
            }
        });
    }
}

/// The snapshot outlasts a ping's timeout, and with `--long` also the stall timeout. The entry
/// outlasts the timeout of the first attempt.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_member_behind_a_slow_link_gets_the_snapshot_and_a_large_entry() {
    let mut nodes = cluster(1, LogStoreKind::Sqlite).await;
    nodes[0].snapshot_and_purge().await;
    let snapshot = nodes[0].on().core().snapshots.current().unwrap();
    let rate = usize::try_from(snapshot.snapshot.size).unwrap() / quorumsql_harness::depth(5, 40);

    let mut learner = Node::new("n2", LogStoreKind::Sqlite);
    let link = TcpListener::bind("127.0.0.1:0").await.unwrap();
    learner.options.advertise = link.local_addr().unwrap().to_string();
    tokio::spawn(slow_link(link, learner.options.peer_listen.clone(), rate));
    let token = nodes[0].join_token(false).await;
    join(&learner.options, &token, &nodes[0].options.advertise, None)
        .await
        .unwrap();
    learner.start().await;
    learner
        .await_status("sent the snapshot", |status| status.applied_index > 0)
        .await;

    let rows = 10;
    let each = rate / 4;
    let large = format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) \
         INSERT INTO mysql_users (username, comment) SELECT 'u' || i, hex(randomblob({each} / 2)) FROM n"
    );
    let Outcome::Committed(large) = nodes[0].submit(large).await else {
        panic!("not committed");
    };
    learner
        .await_status("sent the entry", |status| {
            status.applied_index >= large.index
        })
        .await;
}
