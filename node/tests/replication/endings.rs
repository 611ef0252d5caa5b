//! The events that end a binlog or WAL reader and a `fast_forward` session, and the message of
//! each.

use quorumsql_harness::client::{Client, Form};
use quorumsql_harness::cluster::gone;
use quorumsql_harness::process::Signal;
use quorumsql_harness::wait::eventually;

use crate::lab::{Follow, Lab, PATIENCE};

/// A `fast_forward` session that already has a server connection.
async fn dedicated(lab: &Lab, node: usize) -> Client {
    let mut client = lab.client(node).await;
    assert_eq!(client.values(Form::Text, "SELECT 1").await, "1");
    client
}

/// Waits until the node has ended that session, although it is idle, for `reason`.
async fn has_ended(lab: &Lab, node: usize, mut client: Client, reason: &str) {
    let is_told =
        |line: &str| line.contains("Fast forward connection ends") && line.contains(reason);
    let look = async || lab.demo.logs(node).lines().any(is_told).then_some(());
    eventually(reason, PATIENCE, look).await;
    assert!(client.query("SELECT 1").await.is_err());
}

pub(crate) async fn a_reader_holds_a_connection_until_it_is_killed(lab: &Lab, follow: Follow) {
    let (reader, (id, _)) = lab.begin_stream(2, follow).await;
    // The session holds the server's only connection.
    let limit = "UPDATE {p}_servers SET max_connections = 1";
    lab.load("SERVERS", &[limit]).await;
    lab.set("connect_timeout_server_max", "300").await;
    follow(&lab.address(2)).ends_with("Max connect timeout");
    lab.set("connect_timeout_server_max", "10000").await;
    lab.load("SERVERS", &[&limit.replace("= 1", "= 1000")])
        .await;
    lab.admin(2, &format!("KILL CONNECTION {id}")).await;
    reader.ends_with("the session was killed");
}

pub(crate) async fn the_firewall_ends_readers_and_sessions(lab: &Lab, follow: Follow) {
    const PROTECTED: &str = "the firewall protects this user";
    let (reader, _) = lab.begin_stream(2, follow).await;
    let client = dedicated(lab, 3).await;
    lab.set("firewall_whitelist_enabled", "true").await;
    reader.ends_with(PROTECTED);
    has_ended(lab, 3, client, PROTECTED).await;
    let blocked = lab.client(3).await.query("SELECT 1").await.unwrap_err();
    assert_eq!(blocked.message, "Firewall blocked this query");
    if lab.pick(false, true) {
        follow(&lab.address(2)).ends_with(PROTECTED);
    } else {
        crate::binlog::check_refusal(&lab.address(2), PROTECTED);
    }
    lab.set("firewall_whitelist_enabled", "false").await;
}

pub(crate) async fn a_switchover_ends_readers_and_sessions(
    lab: &Lab,
    follow: Follow,
    switch_over: impl FnOnce(),
) {
    const CHANGED: &str = "the writer of hostgroup 10 changed";
    let (reader, (_, old)) = lab.begin_stream(2, follow).await;
    let client = dedicated(lab, 3).await;
    switch_over();
    reader.ends_with(CHANGED);
    has_ended(lab, 3, client, CHANGED).await;
    let (_reader, (_, new)) = lab.begin_stream(2, follow).await;
    assert_ne!(new, old);
}

/// Ends nodes 2 and 3.
pub(crate) async fn a_drain_and_a_fence_end_readers(lab: &mut Lab, follow: Follow) {
    let (drained, _) = lab.begin_stream(3, follow).await;
    let mut busy = dedicated(lab, 3).await;
    busy.query("BEGIN").await.unwrap();
    let (fenced, _) = lab.begin_stream(1, follow).await;
    let idle = dedicated(lab, 1).await;
    let pid = lab.demo.pid(3);
    lab.demo.signal(3, Signal::TERM);
    drained.ends_with("this node shuts down or restarts");
    busy.query("COMMIT").await.unwrap();
    eventually("the drain to end", PATIENCE, async || gone(pid)).await;

    let set = "SET failover-default_minority_policy = 'fence_writes'";
    lab.admin(1, set).await;
    lab.admin(1, "LOAD FAILOVER VARIABLES TO RUNTIME").await;
    lab.demo.kill(2);
    fenced.ends_with("fenced on this node");
    has_ended(lab, 1, idle, "fenced on this node").await;
    follow(&lab.address(1)).ends_with("fenced on this node");
}
