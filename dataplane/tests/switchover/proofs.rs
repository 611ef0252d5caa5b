//! The node has no proof that its writer is still the writer.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{ProtocolConfig, ReadConsistency};
use quorumsql_harness::wait::{equal, eventually};

use crate::client::{LIMIT, POLLING, answered};
use crate::database::Database;
use crate::moves::unknown;
use crate::proxy::Proxy;

fn impatient(side: &mut ProtocolConfig) {
    Arc::make_mut(&mut side.variables).connect_timeout_server_max = Duration::from_secs(1);
}

fn strong(side: &mut ProtocolConfig) {
    Arc::make_mut(&mut side.variables).read_consistency = ReadConsistency::Strong;
}

pub(crate) async fn writes_and_commits_wait_unsent_for_the_proof(old: &Database, new: &Database) {
    let proxy = Proxy::start(old);
    proxy.read_catalog().await;
    let mut committing = proxy.client(&["BEGIN"]).await;
    let writing = proxy.client(&[]).await;
    proxy.prove(Duration::ZERO);
    // Reads go on, and in a transaction only the commit waits.
    committing.run(&["INSERT INTO t VALUES (700)"]).await;
    proxy
        .client(&[
            "SELECT id FROM t",
            "BEGIN",
            "DELETE FROM t WHERE id = 709",
            "ROLLBACK",
        ])
        .await;
    let received = proxy.received(2);
    let committing = committing.will_get("COMMIT", "ok");
    let writing = writing.will_get("INSERT INTO t VALUES (701)", "ok");
    received.await;
    assert_eq!(old.ids(700), "");
    proxy.prove(LIMIT);
    answered(committing).await;
    let writing = answered(writing).await;
    assert_eq!(old.ids(700), "700 701");

    proxy.prove(Duration::ZERO);
    let received = proxy.received(1);
    let writing = writing.will_get("INSERT INTO t VALUES (702)", "ok");
    received.await;
    proxy.move_writer(old, new, Duration::ZERO);
    proxy.prove(LIMIT);
    answered(writing).await;
    assert_eq!([old.ids(702), new.ids(702)], ["", "702"]);
}

pub(crate) async fn a_write_without_proof_fails_unsent(server: &Database) {
    let proxy = Proxy::start_with(server, impatient);
    let refusal = format!(
        "{} writes to hostgroup 10 are fenced on this node: neither a leader nor the servers",
        server.pick("1290", "25006")
    );
    let committing = proxy.client(&["BEGIN", "INSERT INTO t VALUES (710)"]).await;
    let mut writing = proxy.client(&[]).await;
    proxy.prove(Duration::ZERO);
    let committing = committing.will_get("COMMIT", &refusal);
    let answer = writing.execute("INSERT INTO t VALUES (711)").await;
    assert!(answer.starts_with(&refusal), "{answer}");
    let mut committing = answered(committing).await;
    proxy.prove(LIMIT);
    committing.run(&["INSERT INTO t VALUES (712)"]).await;
    writing.run(&["INSERT INTO t VALUES (713)"]).await;
    assert_eq!(server.ids(710), "712 713");
}

pub(crate) async fn the_first_read_of_a_database_needs_no_proof(server: &Database) {
    let proxy = Proxy::start_with(server, impatient);
    proxy.prove(Duration::ZERO);
    proxy.client(&["SELECT id FROM t"]).await;
}

pub(crate) async fn a_transaction_that_has_only_read_commits_without_proof(server: &Database) {
    const READ: &str = "SELECT id FROM t WHERE id = 715";
    const WRITE: &str = "INSERT INTO t VALUES (716)";
    let proxy = Proxy::start_with(server, impatient);
    proxy.read_catalog().await;
    let mut client = proxy
        .client(&["BEGIN", "INSERT INTO t VALUES (715)", "COMMIT"])
        .await;
    proxy.prove(Duration::ZERO);
    let locking = format!("{READ} FOR UPDATE");
    let setting = server.pick(
        "SET @tenant = 1",
        "SELECT set_config('a.tenant', '1', true)",
    );
    client.run(&["BEGIN", READ, "COMMIT"]).await;
    client
        .run(&["BEGIN", setting, "SAVEPOINT a", &locking, "COMMIT"])
        .await;
    client.run(&[&format!("BEGIN; {READ}; COMMIT")]).await;

    // Reads around a write do not hide it.
    let refusal = format!("{} writes to hostgroup 10", server.pick("1290", "25006"));
    let mut text = proxy.client(&[]).await;
    text.gets(&format!("BEGIN; {WRITE}; {READ}; COMMIT"), &refusal)
        .await;
    client.run(&["BEGIN", READ, WRITE, READ]).await;
    client.gets("COMMIT", &refusal).await;
    assert_eq!(server.ids(715), "715");
}

pub(crate) async fn a_success_counts_only_with_a_proof_for_its_server(
    old: &Database,
    new: &Database,
) {
    let (proven, replaced, given_up) = (720, 721, 722);
    for id in [proven, replaced, given_up] {
        let proxy = Proxy::start_with(old, |side| {
            if id == given_up {
                impatient(side);
            }
        });
        proxy.read_catalog().await;
        let mut lock = old.lock(id).await;
        let expected = if id == proven { "ok" } else { unknown(old) };
        let client = proxy.client(&[]).await;
        let client = client.will_get(&format!("INSERT INTO t VALUES ({id})"), expected);
        old.until_an_insert_runs(id).await;
        proxy.prove(Duration::ZERO);
        lock.run(&["ROLLBACK"]).await;
        eventually("the commit", POLLING, async || {
            equal(old.ids(id), id.to_string())
        })
        .await;
        if id != given_up {
            // The only worker has seen the earlier answer once it has relayed a later one.
            proxy.client(&["SELECT id FROM t"]).await;
            assert!(!client.is_finished(), "the success is held back");
            if id == replaced {
                proxy.move_writer(old, new, LIMIT);
            }
            proxy.prove(LIMIT);
        }
        answered(client).await;
    }
}

pub(crate) async fn a_strong_read_waits_for_the_proof(old: &Database, new: &Database) {
    const READ: &str = "SELECT COUNT(*) FROM t WHERE id = 730";
    new.root("INSERT INTO t VALUES (730)");
    let proxy = Proxy::start_with(old, strong);
    let client = proxy.client(&[]).await;
    proxy.prove(Duration::ZERO);
    let received = proxy.received(1);
    let client = client.will_get(READ, "ok 1");
    received.await;
    proxy.move_writer(old, new, Duration::ZERO);
    proxy.prove(LIMIT);
    answered(client).await;

    let proxy = Proxy::start_with(old, |side| {
        strong(side);
        impatient(side);
    });
    let mut client = proxy.client(&[]).await;
    proxy.prove(Duration::ZERO);
    let refusal = format!("{} strong read refused", old.pick("9001", "08001"));
    client.gets(READ, &refusal).await;
}
