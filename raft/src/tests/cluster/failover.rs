//! Tests when a node may act as the holder of the failover locks.

use quorumsql_store::failover::ProposalError;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_is_not_confirmed_once_it_begins_to_hand_over() {
    let (nodes, term, refusal) = loop {
        let mut nodes = cluster(3, LogStoreKind::Sqlite).await;
        let leader = nodes[0]
            .await_status("led", |status| status.leader_id.is_some())
            .await
            .leader_id;
        nodes.sort_by_key(|node| Some(node.on().identity().node_id) != leader);
        let term = nodes[0]
            .await_status("confirmed", |status| {
                nodes[0].on().confirmed_leader(status.term).is_some()
            })
            .await
            .term;
        assert_eq!(nodes[1].on().confirmed_leader(term), None);
        assert_eq!(
            nodes[1].on().acquire_locks(0).await,
            Err(ProposalError::NotLeader),
            "entries of failover are never forwarded"
        );

        // The successor never takes over, so only the start of the transfer can have ended the confirmation.
        let heir = nodes[2].on().identity().node_id;
        nodes[2].kill();
        let refusal = nodes[0]
            .on()
            .transfer_leadership(Some(heir), Duration::ZERO)
            .await
            .unwrap_err();
        // A leader that already knows the successor to be down starts no transfer, so the test begins again.
        if !refusal.message.contains("does not answer") {
            break (nodes, term, refusal);
        }
    };
    assert!(refusal.message.contains("did not take over"), "{refusal:?}");
    assert_eq!(nodes[0].on().confirmed_leader(term), None);

    let confirmed = |term| {
        nodes[..2]
            .iter()
            .any(|node| node.on().confirmed_leader(term).is_some())
    };
    nodes[0]
        .await_status("led again after the failed transfer", |status| {
            confirmed(status.term)
        })
        .await;
}
