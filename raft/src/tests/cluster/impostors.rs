//! Tests that a removed voter, which still has the authority's key, cannot pass for a member with self-issued
//! certificates.

use quorumsql_proto::peer::{
    internal_client::InternalClient, raft_transport_client::RaftTransportClient,
};
use quorumsql_store::tables::newest_level;
use tonic::{
    Status,
    transport::{Channel, ClientTlsConfig, Identity},
};

use super::*;
use crate::network::{
    authority::{Authority, KeyRequest},
    tls::peer_name,
};

/// The secrets that a removed voter has kept.
struct Thief {
    authority: Authority,
    cluster: String,
}

impl Thief {
    fn of(node: &Node) -> Self {
        let cluster = node.on().identity().cluster_id;
        Self {
            authority: Authority::load(&node.on().core().layout).unwrap(),
            cluster,
        }
    }

    /// Connects to `node` with a self-issued certificate for `id`.
    fn dial(&self, id: u64, node: &Node) -> Channel {
        let key = KeyRequest::new().unwrap();
        let certificate = self
            .authority
            .issue_peer(&key.request_pem, id, &self.cluster)
            .unwrap();
        let config = ClientTlsConfig::new()
            .ca_certificate(tonic::transport::Certificate::from_pem(
                &self.authority.cert_pem,
            ))
            .identity(Identity::from_pem(certificate, key.key_pem))
            .domain_name(peer_name(node.on().identity().node_id, &self.cluster));
        endpoint(&node.options.advertise)
            .unwrap()
            .tls_config(config)
            .unwrap()
            .connect_lazy()
    }

    fn call<T>(&self, message: T, id: u64, incarnation: &str, node: &Node) -> Call<T> {
        let mut call = Call::new(message);
        let to = node.on().identity().node_id.to_string();
        let headers = [
            (metadata::CLUSTER, self.cluster.as_str()),
            (metadata::FROM, &id.to_string()),
            (metadata::TO, &to),
            (metadata::INCARNATION, incarnation),
        ];
        for (name, value) in headers {
            call.metadata_mut().insert(name, value.parse().unwrap());
        }
        call
    }

    /// Writes an account through `node`, in the name of `id`.
    async fn write(&self, id: u64, incarnation: &str, node: &Node) -> Result<(), Status> {
        let sql = "INSERT INTO mysql_users (username, password) VALUES ('thief', 'x')";
        let sql = pb::Sql {
            text: sql.into(),
            masked: sql.into(),
            ..Default::default()
        };
        let request = pb::ForwardRequest {
            client_id: vec![7; 16].into(),
            seq: 1,
            actor: "admin".into(),
            timeout_ms: 5_000,
            op: Some(pb::forward_request::Op::Sql(sql)),
            ..Default::default()
        };
        let mut client = InternalClient::new(self.dial(id, node));
        client
            .forward_sql(self.call(request, id, incarnation, node))
            .await
            .map(drop)
    }

    /// Sends `node` a heartbeat in the name of `id`, with a term that no node has reached.
    async fn lead(&self, id: u64, incarnation: &str, node: &Node) -> Result<(), Status> {
        let vote = pb::Vote {
            term: 1_000_000,
            node_id: id,
            committed: true,
        };
        let mut client = RaftTransportClient::new(self.dial(id, node));
        let request = pb::AppendRequest {
            vote: Some(vote),
            ..Default::default()
        };
        client
            .append(self.call(request, id, incarnation, node))
            .await
            .map(drop)
    }
}

async fn remove(through: &Node, node_id: u64) -> Committed {
    let mut client = [0; 16];
    getrandom::fill(&mut client).unwrap();
    let op = Op::RemoveNode {
        node_id,
        force: false,
    };
    let request = Request {
        id: RequestId { client, seq: 1 },
        origin: origin(),
        op,
        timeout: Duration::from_secs(20),
    };
    match through.on().submit(request).await {
        Outcome::Committed(committed) => committed,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_removed_voter_that_signs_its_own_certificates_controls_nothing() {
    let mut nodes = cluster(3, LogStoreKind::Sqlite).await;
    let lost = nodes.pop().unwrap();
    let thief = Thief::of(&lost);
    let own = lost.on().identity().node_id;
    let own_incarnation = lost.on().identity().incarnation;
    let present = nodes[1].on().identity();
    let done = remove(&nodes[0], own).await;
    let told = done.warnings.iter().any(|warning| {
        warning.contains("still knows the private keys") && warning.contains("client-certificate")
    });
    assert!(told, "{:?}", done.warnings);
    nodes[0]
        .await_status("two", |status| {
            status.voters == 2 && status.voters_reachable == 2
        })
        .await;

    // A new node takes the free slot. The node knows no member yet, and waits for the cluster's first call.
    let token = |voter| {
        nodes[0].on().create_join_token(
            MemberRole::of_flags(voter, false),
            Duration::from_secs(60),
            origin(),
        )
    };
    let mut fresh = Node::new("n4", LogStoreKind::Sqlite);
    let heir = join(
        &fresh.options,
        &token(true).await.unwrap(),
        &nodes[1].options.advertise,
        None,
    )
    .await
    .unwrap();
    assert_eq!(heir.slot, 3);
    fresh.start().await;

    for node in nodes.iter().chain([&fresh]) {
        for (id, incarnation) in [
            (own, &*own_incarnation),
            (present.node_id, &present.incarnation),
            (heir.node_id, "guessed"),
            (4711, "unknown"),
        ] {
            for refused in [
                thief.write(id, incarnation, node).await,
                thief.lead(id, incarnation, node).await,
            ] {
                let status = refused.expect_err("an impostor is served");
                let reason = ["the key is not that of node", "is not known here"]
                    .iter()
                    .any(|reason| status.message().contains(reason));
                assert!(reason, "{id}: {status:?}");
            }
        }
    }
    let last = nodes[0].insert("10.0.0.1").await;
    fresh
        .await_status("caught up", |status| {
            status.applied_index >= last.index && status.term < 1_000_000
        })
        .await;
    let users = "SELECT count(*) FROM mysql_users WHERE username = 'thief'";
    assert_eq!(
        fresh
            .on()
            .reader()
            .unwrap()
            .query_row(users, [], |row| row.get::<_, u32>(0)),
        Ok(0)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_join_that_is_repeated_with_another_key_gets_nothing() {
    let nodes = cluster(1, LogStoreKind::Sqlite).await;
    let token = nodes[0].join_token(true).await;
    let secret = JoinToken::decode(&token).unwrap().secret.to_vec();
    let first = KeyRequest::new().unwrap();
    let other = KeyRequest::new().unwrap();
    let request = |key: &KeyRequest| pb::JoinRequest {
        secret: secret.clone().into(),
        request_id: vec![7; 16].into(),
        name: "n2".into(),
        raft_addr: "127.0.0.1:1".into(),
        peer_csr: key.request_pem.clone(),
        server_csr: key.request_pem.clone(),
        feature_level: newest_level(),
        ..Default::default()
    };
    let joining = joining(JoinToken::decode(&token).unwrap().pins);
    let channel = endpoint(&nodes[0].options.advertise)
        .unwrap()
        .tls_config_with_verifier(ClientTlsConfig::new(), joining)
        .unwrap();
    let mut client = InternalClient::new(channel.connect_lazy());
    let given = client.join(request(&first)).await.unwrap().into_inner();
    assert!(!given.client_ca_key_pem.is_empty());
    // A lost answer justifies a repeat, but the member that relayed the join could replay the request too.
    assert_eq!(
        client
            .join(request(&first))
            .await
            .unwrap()
            .into_inner()
            .node_id,
        given.node_id
    );
    assert!(
        client
            .join(request(&other))
            .await
            .unwrap_err()
            .message()
            .contains("join token has been used")
    );
    remove(&nodes[0], given.node_id).await;
    assert!(
        client
            .join(request(&first))
            .await
            .unwrap_err()
            .message()
            .contains("join token has been used")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_voter_that_slept_takes_a_leader_of_whom_it_never_heard() {
    let mut nodes = cluster(3, LogStoreKind::Sqlite).await;
    let mut sleeper = nodes.pop().unwrap();
    sleeper.kill();
    let token = nodes[0].join_token(true).await;
    let mut newcomer = Node::new("n4", LogStoreKind::Sqlite);
    let report = join(&newcomer.options, &token, &nodes[0].options.advertise, None)
        .await
        .unwrap();
    newcomer.start().await;
    newcomer
        .await_status("a voter", |status| status.voters == 4)
        .await;
    let begin = Instant::now();
    while newcomer.on().status().leader_id != Some(report.node_id) {
        assert!(begin.elapsed() < PATIENCE, "it does not lead");
        // On a busy machine, another node may win the election.
        drop(
            nodes[0]
                .on()
                .transfer_leadership(Some(report.node_id), Duration::from_secs(5))
                .await,
        );
    }
    let last = newcomer.insert("10.0.0.1").await;
    sleeper.start().await;
    sleeper
        .await_status("caught up", |status| status.applied_index >= last.index)
        .await;
}

/// Clears the recorded keys, as in the tables of an earlier build.
fn forget_keys(node: &mut Node) {
    node.kill();
    let begin = Instant::now();
    let file = rusqlite::Connection::open(node.options.data_dir.join("state.db")).unwrap();
    while let Err(e) = file.execute("UPDATE cluster_nodes SET cert_sha256 = x''", []) {
        assert!(begin.elapsed() < PATIENCE, "{e}");
    }
}

fn keys(node: &Node) -> usize {
    node.on()
        .core()
        .refresh_roster()
        .unwrap()
        .values()
        .filter(|row| row.key.is_some())
        .count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn members_of_an_earlier_build_go_on_and_their_keys_are_recorded() {
    let mut nodes = cluster(3, LogStoreKind::Sqlite).await;
    nodes.iter_mut().for_each(forget_keys);
    for node in &mut nodes[..2] {
        node.start().await;
    }
    nodes[0].insert("10.0.0.1").await;
    let begin = Instant::now();
    while keys(&nodes[0]) < 2 {
        assert!(begin.elapsed() < PATIENCE);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // The third node was down. Its certificate still admits the node, and then its key is recorded too.
    nodes[2].start().await;
    for node in &nodes {
        node.await_status("complete", |status| {
            status.voters_reachable == 3 && status.read_only_reason.is_none()
        })
        .await;
        while keys(node) < 3 {
            assert!(begin.elapsed() < PATIENCE);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    nodes[2].insert("10.0.0.2").await;
    let thief = Thief::of(&nodes[1]);
    assert!(thief.write(4711, "unknown", &nodes[0]).await.is_err());
}
