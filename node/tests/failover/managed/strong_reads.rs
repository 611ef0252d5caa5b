//! `strong` reads and writes on a node that is cut off from the other nodes, and still reaches every server.

use quorumsql_harness::depth;
use quorumsql_harness::network::Network;
use quorumsql_harness::servers::Product;

use super::lab::Lab;
use crate::support::{LIMIT, eventually};

const CUT_OFF: usize = 3;
/// Finds no row on the old writer, and so waits for no replica there.
const DELETE: &str = "DELETE FROM ledger WHERE id = 2";
const COUNT: &str = "SELECT COUNT(*) FROM ledger";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_serves_no_stale_strong_read() {
    no_read_is_stale(Product::Postgres).await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_serves_no_stale_strong_read() {
    for &product in depth(&[Product::MariaDb][..], &[Product::MariaDb, Product::Mysql]) {
        no_read_is_stale(product).await;
    }
}

async fn no_read_is_stale(product: Product) {
    let mut lab = Lab::start(product, 3, 3).await;
    let network = Network::of(&mut lab.cluster.demo, 3);
    lab.manage("min_copies = 2, route_lease_ms = 1000").await;
    let patience = "connect_timeout_server_max = 4000";
    (lab.cluster.set(&["read_consistency = 'strong'", patience])).await;
    lab.set_silence(1000).await;
    let mut reader = lab.client(CUT_OFF).await;
    let mut deleter = lab.client(CUT_OFF).await;
    let mut writer = lab.client(1).await;
    let status = format!("SHOW FAILOVER STATUS {}", lab.domain());
    let health = |lab: &Lab, path| lab.cluster.demo.http(CUT_OFF, path).map(|(code, _)| code);

    // The lease ends, and the servers still prove the writer.
    network.isolate(&[CUT_OFF]);
    lab.cluster.nodes = vec![CUT_OFF];
    lab.wait_alert(&["no_holder"]).await;
    lab.wait_rounds(lab.writer).await;
    writer.query("INSERT INTO ledger VALUES (1, 0)").await;
    eventually("a strong read without a lease", LIMIT, async || {
        let answer = reader.try_query(COUNT).await;
        answer.is_ok_and(|count| count.as_deref() == Some("1"))
            && health(&lab, "/readyz/writes") == Some(200)
    })
    .await;
    deleter.query(DELETE).await;

    // The majority replaces the writer. The first read after its first write is already refused.
    let old = lab[lab.writer].port();
    lab.cluster.nodes = vec![1, 2];
    network.cut_server(1, old);
    network.cut_server(2, old);
    lab.wait_writer(&lab.replicas()).await;
    let mut writer = lab.client(1).await;
    writer.query("INSERT INTO ledger VALUES (2, 0)").await;
    let (read, write) = tokio::join!(reader.try_query(COUNT), deleter.try_query(DELETE));
    for (answer, expected) in [
        (read, "strong read refused"),
        (write, "fenced on this node"),
    ] {
        let refusal = format!("{:#}", answer.expect_err("a refusal"));
        assert!(refusal.contains(expected), "{refusal}");
    }
    assert_eq!(health(&lab, "/readyz/writes"), Some(503));
    assert_eq!(health(&lab, "/readyz"), Some(200));
    let alerts = lab.cluster.ask_node(CUT_OFF, &status).await;
    assert!(alerts.contains("writer_unproven"), "{alerts}");

    network.heal();
    eventually("a strong read after the cut", LIMIT, async || {
        let count = reader.try_query(COUNT).await.ok().flatten();
        assert_ne!(count.as_deref(), Some("1"), "a stale read");
        count.is_some()
    })
    .await;
}
