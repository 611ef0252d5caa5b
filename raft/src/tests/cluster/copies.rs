//! Nodes that start from a copy of a data directory, or with other bootstrap values than they joined with.

use super::*;
use crate::Abstention;

/// A stopped node with the files and the advertised address of `node`, and a port of its own.
async fn copy_of(node: &mut Node) -> Node {
    node.on().release().await;
    node.kill();
    let mut copy = Node::new(&node.options.name, node.options.log_store);
    copy.options.advertise.clone_from(&node.options.advertise);
    let [from, to] = [&*node, &copy].map(|node| node.options.data_dir.display().to_string());
    let _output = quorumsql_harness::process::run(&["cp", "-aT", &from, &to]);
    node.start().await;
    copy
}

/// Commits a change through the first node, and waits until all have applied it.
async fn change_everywhere(nodes: &mut [Node], host: &str) {
    let sql = format!("REPLACE INTO mysql_servers (hostname) VALUES ('{host}')");
    let index = eventually("a change", PATIENCE, async || {
        match nodes[0].submit(sql.clone()).await {
            Outcome::Committed(committed) => Ok(committed.index),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    for node in &nodes[1..] {
        eventually("the change to arrive", PATIENCE, async || {
            node.on().status().applied_index >= index
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_clone_is_refused_and_reported_while_the_member_gets_every_change() {
    let mut nodes = cluster_of(2, |name| {
        let mut node = Node::new(name, LogStoreKind::Sqlite);
        node.options.advertise = node.options.advertise.replace("127.0.0.1", "localhost");
        node
    })
    .await;
    let mut clone = copy_of(&mut nodes[1]).await;
    change_everywhere(&mut nodes, "before").await;
    clone.start().await;
    clone
        .await_status("refused", |status| {
            status.abstention == Some(Abstention::SecondProcess)
        })
        .await;
    nodes[0]
        .await_status("aware of the clone", |status| {
            status.members[1].second_process.is_some()
        })
        .await;
    change_everywhere(&mut nodes, "beside").await;
    assert!(clone.hosts().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_others_know_the_ignored_values_of_a_member_that_they_cannot_call() {
    let mut nodes = cluster(2, LogStoreKind::Sqlite).await;
    let address = format!("127.0.0.1:{}", free_port());
    let moved = &mut nodes[1];
    moved.on().shutdown().await;
    moved.options.name = "renamed".into();
    moved.options.advertise.clone_from(&address);
    moved.options.peer_listen.clone_from(&address);
    moved.start().await;
    let status = nodes[0]
        .await_status("told", |status| status.members[1].ignored_addr.is_some())
        .await;
    let ignored = status
        .members
        .into_iter()
        .map(|member| (member.ignored_name, member.ignored_addr));
    assert_eq!(
        Vec::from_iter(ignored),
        [(None, None), (Some("renamed".into()), Some(address))]
    );
}
