//! The effect of traffic on the monitor and on failover decisions. `dataplane/tests/switchover` tests
//! the sessions' view.

use mysql_async::prelude::Queryable as _;

use crate::mariadb::Pair;
use crate::support::{execute, mysql, one};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn traffic_raises_alerts_and_starts_probes() {
    let mut pair = Pair::start(3).await;
    step!(commits_that_wait_on_one_node_raise_acks_missing(&pair).await);
    // From here on only traffic starts a probe.
    pair.cluster
        .set(&["monitor_read_only_interval = 600000"])
        .await;
    step!(a_refusal_starts_a_probe_and_is_no_vote(&pair).await);
    step!(a_refused_write_finds_the_new_writer(&mut pair).await);
}

async fn commits_that_wait_on_one_node_raise_acks_missing(
    Pair {
        cluster, writer, ..
    }: &Pair,
) {
    cluster
        .execute(&[
            "SET failover-write_stall_ms = 1000",
            "LOAD FAILOVER VARIABLES TO RUNTIME",
        ])
        .await;
    let version = cluster.role_version().await;
    let follower = cluster.leader().await % 3 + 1;
    let _set = writer.root("SET GLOBAL rpl_semi_sync_master_timeout = 1000000, GLOBAL rpl_semi_sync_master_enabled = 1");
    let mut client = mysql(&cluster.demo.host(follower)).await;
    tokio::join!(
        execute(&mut client, &["INSERT INTO beats VALUES (2)"]),
        async {
            cluster.wait_alert("acks_missing").await;
            let _set = writer.root("SET GLOBAL rpl_semi_sync_master_enabled = 0");
        }
    );
    cluster
        .wait_node(1, "SHOW FAILOVER STATUS", "no alert", |status| {
            !status.contains("acks_missing")
        })
        .await;
    assert_eq!(cluster.role_version().await, version);
}

async fn a_refusal_starts_a_probe_and_is_no_vote(
    Pair {
        cluster, writer, ..
    }: &Pair,
) {
    let version = cluster.role_version().await;
    let mut client = mysql(&cluster.demo.host(1)).await;
    let now = std::time::UNIX_EPOCH
        .elapsed()
        .expect("it is after 1970")
        .as_micros();
    let probes = format!(
        "SELECT COUNT(*) >= 4 FROM monitor.mysql_server_read_only_log WHERE port = {} AND time_start_us > {now}",
        writer.port
    );
    let refusals = async {
        loop {
            let refusal = client
                .query_drop(
                    "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290, MESSAGE_TEXT = '--read-only'",
                )
                .await;
            assert!(
                matches!(&refusal, Err(mysql_async::Error::Server(error)) if error.code == 1290),
                "{refusal:?}"
            );
        }
    };
    tokio::select! {
        () = refusals => {}
        () = cluster.wait_node(1, &probes, "1", |answer| answer == "1") => {}
    }
    assert_eq!(cluster.role_version().await, version);
}

async fn a_refused_write_finds_the_new_writer(pair: &mut Pair) {
    // Node 1 has just asked for probes, and drops a further request that follows too soon.
    let mut client = mysql(&pair.cluster.demo.host(3)).await;
    let mut pinned = mysql(&pair.cluster.demo.host(2)).await;
    execute(&mut pinned, &["SET rand_seed1 = 1"]).await;
    pair.switch_over();
    assert_eq!(
        one(&mut client, "INSERT INTO beats VALUES (3) RETURNING @@port").await,
        pair.writer.port.to_string()
    );
    pair.cluster.wait_writer(pair.writer.port).await;
    let lost = pinned
        .query_drop("INSERT INTO beats VALUES (4)")
        .await
        .expect_err("its state is on the old writer");
    assert!(
        !matches!(&lost, mysql_async::Error::Server(error) if error.code != 2013),
        "{lost}"
    );
    assert_eq!(
        [&pair.writer, &pair.replica]
            .map(|server| server.root("SELECT n FROM demo.beats WHERE n = 4")),
        ["", ""]
    );
}
