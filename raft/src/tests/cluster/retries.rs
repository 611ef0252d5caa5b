//! Tests that a request's outcome can be looked up, and that nothing is executed twice.

use quorumsql_proto::peer::outcome_response::Result as RequestHistory;

use super::*;

async fn ask(node: &Node, leader: u64, address: &str, id: RequestId) -> RequestHistory {
    let core = node.on().core().clone();
    let address = address.to_owned();
    let question = pb::OutcomeRequest {
        client_id: id.client.to_vec().into(),
        seq: id.seq,
    };
    let answer = async move {
        core.peers
            .internal(leader, &address)
            .unwrap()
            .outcome(question)
            .await
            .unwrap()
            .into_inner()
    };
    node.on().run(answer).await.result.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_leader_knows_what_became_of_a_request() {
    let mut nodes = cluster(2, LogStoreKind::Sqlite).await;
    let leader = leader_of(&nodes).await;
    let address = nodes[leader].options.advertise.clone();
    let follower = 1 - leader;
    let first = nodes[follower].insert("10.0.0.1").await;
    let second = nodes[follower].insert("10.0.0.2").await;
    assert!(first.index < second.index);
    let client = [nodes[follower].options.name.as_bytes()[1]; 16];
    for (client, seq, expected) in [
        (client, 2, format!("committed at {}", second.index)),
        (client, 1, "rejected: ProxySQL Admin Error: request 1 is older than request 2 of the same connection".to_owned()),
        (client, 3, "not applied".to_owned()),
        ([0; 16], 1, "not applied".to_owned()),
    ] {
        let known = match ask(&nodes[follower], nodes[leader].on().identity().node_id, &address, RequestId { client, seq }).await {
            RequestHistory::Committed(committed) => format!("committed at {}", committed.index),
            RequestHistory::Rejected(rejection) => format!("rejected: {}", rejection.message),
            RequestHistory::NotApplied(_) => "not applied".to_owned(),
            RequestHistory::NotLeader(not_leader) => format!("not leader: {}", not_leader.reason),
        };
        assert_eq!(known, expected, "{seq}");
    }
    // A repeated request gets the stored result and has no second effect.
    nodes[follower].next_seq = 2;
    assert_eq!(nodes[follower].insert("10.0.0.2").await.index, second.index);
    assert_eq!(nodes[leader].hosts(), ["10.0.0.1", "10.0.0.2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_write_whose_quorum_dies_is_unknown_after_the_time_that_was_really_waited() {
    let mut nodes = cluster(2, LogStoreKind::Sqlite).await;
    let leader = leader_of(&nodes).await;
    let mut leader = nodes.remove(leader);
    nodes[0].kill();
    // The leader's lease still holds, so the entry is appended but never replicated.
    let begin = Instant::now();
    let unknown = match leader
        .submit("INSERT INTO mysql_servers (hostgroup_id, hostname) VALUES (1, 'h')".into())
        .await
    {
        Outcome::Unknown(unknown) => unknown,
        decided => panic!("{decided:?}"),
    };
    let waited = begin.elapsed().as_millis();
    assert_eq!((unknown.mysql_code, &*unknown.pgsql_state), (1105, "08007"));
    let client: String = "31".repeat(16);
    let client = if leader.options.name == "n1" {
        client
    } else {
        "32".repeat(16)
    };
    let text = unknown.message.strip_prefix("no answer within ").unwrap();
    let (ms, rest) = text
        .split_once(" ms; the change may still be applied (request ")
        .unwrap();
    assert_eq!(rest, format!("{client}:{})", leader.next_seq - 1));
    let named: u128 = ms.parse().unwrap();
    assert!(
        named <= waited && waited - named < 1_000,
        "{named} of {waited} ms"
    );
}

/// Blocks the only thread of a node's consensus until the result is dropped. The node's connections
/// stay open.
async fn freeze(node: &Node) -> std::sync::mpsc::SyncSender<()> {
    let (thaw, thawed) = std::sync::mpsc::sync_channel(0);
    let (freezing, frozen) = tokio::sync::oneshot::channel();
    node.on()
        .run(async move {
            drop(tokio::spawn(
                async move { (freezing.send(()), thawed.recv()) },
            ))
        })
        .await;
    frozen.await.unwrap();
    thaw
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_read_that_waits_for_a_frozen_leader_turns_to_its_successor() {
    // The limit is shorter than a connection needs to detect a silent peer.
    const LIMIT: Duration = Duration::from_millis(2500);
    let nodes = cluster(3, LogStoreKind::Sqlite).await;
    // On a busy machine an election may exceed the limit, but not every time.
    for _ in 0..10 {
        let is_led_by = |leader, node: &Node| {
            let status = node.on().status();
            status.leader_id == Some(leader) && status.read_only_reason.is_none()
        };
        let is_agreed = |leader| nodes.iter().all(|node| is_led_by(leader, node));
        let status = nodes[0]
            .await_status("led like the others", |status| {
                status.leader_id.is_some_and(is_agreed)
            })
            .await;
        let leader = position_of(&nodes, status.leader_id.unwrap());
        let follower = &nodes[(leader + 1) % 3];
        let _thaw = freeze(&nodes[leader]).await;
        if follower
            .on()
            .barrier(ReadLevel::Linearizable, LIMIT)
            .await
            .is_ok()
        {
            return;
        }
    }
    panic!("every read waited for the frozen leader until its time was over");
}
