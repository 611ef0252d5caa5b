//! Three real nodes in front of the demo's embedded database. This is the one end-to-end test that
//! needs neither root nor an installed program, so a plain `cargo test` runs it.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

use quorumsql_harness::client::{Client, FORMS, Protocol};
use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::nodes::Nodes;
use quorumsql_harness::wait::{PATIENCE, eventually, wait_for};

const NODES: [usize; 3] = [1, 2, 3];

#[tokio::test]
async fn three_nodes_serve_both_protocols_share_a_rule_and_outlive_their_leader() {
    let mut demo = Demo::start_with(NODES.len(), &[], &PATIENT);
    let mut clients = Vec::new();
    for protocol in Protocol::BOTH {
        for node in NODES {
            clients.push((node, Nodes::of(&demo, protocol).client(node).await));
        }
    }
    clients[0]
        .1
        .query("CREATE TABLE visits (node INT)")
        .await
        .unwrap();
    write_and_read(&mut clients, "6").await;

    let first_leader = leader_among(&demo, &NODES);
    let followers = Vec::from_iter(NODES.into_iter().filter(|node| *node != first_leader));
    all_obey_a_rule(&demo, followers[0], &mut clients, "41").await;

    // A busy machine may have caused an election meanwhile.
    let leader = leader_among(&demo, &NODES);
    let survivors = Vec::from_iter(NODES.into_iter().filter(|node| *node != leader));
    demo.kill(leader);
    clients.retain(|(node, _)| *node != leader);
    write_and_read(&mut clients, "10").await;
    let successor = leader_among(&demo, &survivors);
    all_obey_a_rule(&demo, successor, &mut clients, "42").await;
}

/// Each client adds a row, and then finds `total` rows.
async fn write_and_read(clients: &mut [(usize, Client)], total: &str) {
    for (node, client) in &mut *clients {
        let insert = format!("INSERT INTO visits VALUES ({node})");
        client.query(&insert).await.unwrap();
    }
    for (_, client) in clients {
        for form in FORMS {
            assert_eq!(
                client.values(form, "SELECT count(*) FROM visits").await,
                total
            );
        }
    }
}

/// Loads a rule on `node` that rewrites a query, until every client gets `answer`.
async fn all_obey_a_rule(demo: &Demo, node: usize, clients: &mut [(usize, Client)], answer: &str) {
    let script = format!(
        "REPLACE INTO {{p}}_query_rules (rule_id, active, match_pattern, replace_pattern) \
         VALUES (0, 1, '1234', '{answer}'); LOAD {{p}} QUERY RULES TO RUNTIME"
    );
    for protocol in Protocol::BOTH {
        let nodes = Nodes::of(demo, protocol);
        eventually("a commit", PATIENCE, async || {
            nodes.try_admin(node, &script).await
        })
        .await;
    }
    for (_, client) in clients {
        client.await_values("SELECT 1234", answer).await;
    }
}

fn leader_among(demo: &Demo, nodes: &[usize]) -> usize {
    wait_for("a leader", PATIENCE, || {
        demo.leader(nodes[0])
            .filter(|leader| nodes.contains(leader))
    })
}
