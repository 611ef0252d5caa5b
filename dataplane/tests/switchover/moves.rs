//! The writer moves.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_harness::wait::{equal, eventually};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::client::{LIMIT, POLLING, answered};
use crate::database::Database;
use crate::proxy::{BURST, Proxy};

pub(crate) const FAILOVER: Duration = Duration::ZERO;

fn writer_changed(server: &Database) -> String {
    format!(
        "{} transaction rolled back: the writer of hostgroup 10 changed",
        server.pick("1213", "40001")
    )
}

pub(crate) fn unknown(server: &Database) -> &'static str {
    server.pick("2013", "08007 outcome of this transaction is unknown")
}

pub(crate) fn pin(server: &Database) -> &'static str {
    server.pick("SET rand_seed1 = 1", "CREATE TEMP TABLE mine ()")
}

pub(crate) async fn a_refused_write_asks_for_a_probe_and_runs_on_the_next_writer(
    old: &Database,
    new: &Database,
) {
    old.set_read_only(true);
    for (id, is_prepared) in [(10, false), (11, true)] {
        let proxy = Proxy::start(old);
        let mut client = proxy.client(&[]).await;
        let mut suspects = proxy.plane.suspects();
        let sql = format!("INSERT INTO t VALUES ({id})");
        let write = async {
            if is_prepared {
                client.execute(&sql).await
            } else {
                client.ask(&sql).await
            }
        };
        let (answer, ()) = tokio::join!(write, async {
            eventually("a request for a probe", POLLING, async || {
                suspects
                    .try_recv()
                    .is_ok_and(|(_, server)| server.port == old.port())
            })
            .await;
            proxy.move_writer(old, new, LIMIT);
        });
        assert_eq!(answer, "ok");
    }
    // Without another writer the second refusal is the answer; several statements never run again.
    let proxy = Proxy::start(old);
    let mut client = proxy.client(&[]).await;
    for (sql, sent) in [
        ("INSERT INTO t VALUES (12)", 2),
        ("INSERT INTO t VALUES (13); INSERT INTO t VALUES (14)", 3),
    ] {
        client.gets(sql, old.pick("1290", "25006")).await;
        assert_eq!(proxy.row(old.port()).queries, sent, "{sql}");
    }
    old.set_read_only(false);
    assert_eq!([old.ids(10), new.ids(10)], ["", "10 11"]);
}

pub(crate) async fn a_pinned_connection_ends_with_its_writer(old: &Database, new: &Database) {
    let proxy = Proxy::start(old);
    let _lock = old.lock(21).await;
    let mut idle = proxy.client(&[pin(old)]).await;
    let busy = proxy
        .client(&[pin(old), "BEGIN"])
        .await
        .will_get("INSERT INTO t VALUES (21)", old.pick("2013", "57P01"));
    proxy.sent(1).await;
    proxy.move_writer(old, new, FAILOVER);
    let answer = idle.ask("INSERT INTO t VALUES (20)").await;
    assert!(
        answer.starts_with("closed") || answer.starts_with("57P01"),
        "{answer}"
    );
    answered(busy).await.gets("SELECT 1", "closed").await;
    assert_eq!([old.ids(20), new.ids(20)], ["", ""]);
}

pub(crate) async fn settings_do_not_wait_for_a_writer(old: &Database, new: &Database) {
    let proxy = Proxy::start(old);
    let mut client = proxy.client(&[]).await;
    proxy.close(old);
    client
        .run(&old.pick(
            ["SET NAMES latin1", "USE demo"],
            ["SET application_name = 'shop'", "SET search_path = public"],
        ))
        .await;
    assert_eq!(
        client
            .execute(old.pick("SET time_zone = '+03:00'", "SET extra_float_digits = 3"))
            .await,
        "ok"
    );
    proxy.move_writer(old, new, FAILOVER);
    client
        .gets(
            old.pick("SELECT CONCAT(@@time_zone)", "SHOW extra_float_digits"),
            old.pick("ok +03:00", "ok 3"),
        )
        .await;
    client.run(&["INSERT INTO t VALUES (70)"]).await;
    assert_eq!(new.ids(70), "70");
}

pub(crate) async fn a_planned_switchover_drains(old: &Database, new: &Database) {
    let proxy = Proxy::start(old);
    let mut lock = old.lock(32).await;
    let mut early = proxy.client(&["BEGIN", "INSERT INTO t VALUES (30)"]).await;
    let mut late = proxy.client(&["BEGIN", "INSERT INTO t VALUES (31)"]).await;
    let mut pinned = proxy.client(&[pin(old)]).await;
    // A warning or a number keeps the connection for a while, which is no reason to stay.
    let warning = old.pick("DO 1 / 0", "SELECT nextval('s')");
    let mut warned = proxy.client(&[warning]).await;
    let single = proxy
        .client(&[])
        .await
        .will_get("INSERT INTO t VALUES (32)", "ok");
    proxy.sent(1).await;
    proxy.move_writer(old, new, LIMIT);
    warned.run(&["INSERT INTO t VALUES (33)"]).await;
    early.run(&["COMMIT", "INSERT INTO t VALUES (34)"]).await;
    pinned.run(&["SELECT 1"]).await;

    proxy.move_writer(old, new, Duration::from_millis(200));
    eventually("the end of the drain", POLLING, async || {
        proxy.row(old.port()).used == 1
    })
    .await;
    late.gets("COMMIT", &writer_changed(old)).await;
    late.run(&["INSERT INTO t VALUES (35)"]).await;
    assert!(!pinned.ask("SELECT 1").await.starts_with("ok"));
    lock.run(&["ROLLBACK"]).await;
    answered(single).await;
    assert_eq!([old.ids(30), new.ids(30)], ["30 32", "33 34 35"]);
    eventually(
        "the last connection to the old writer to close",
        POLLING,
        async || equal(proxy.plane.stats().pool.len(), 1),
    )
    .await;
}

pub(crate) async fn sessions_without_work_outlive_the_cut_after_a_drain(
    old: &Database,
    new: &Database,
) {
    let proxy = Proxy::start(old);
    let mut lock = old.lock(81).await;
    let _pinned = proxy.client(&[pin(old)]).await;
    let mut open = proxy.client(&["BEGIN", "INSERT INTO t VALUES (80)"]).await;
    let running = proxy.client(&[]).await;
    let running = running.will_get("INSERT INTO t VALUES (81)", "ok");
    proxy.until_work_on(old.port(), 2).await;
    // Each of these clients keeps a connection for a while, without needing any state there.
    let number = "SELECT nextval('s')";
    let mut called = proxy.client(&[old.pick("CALL p()", number)]).await;
    let unlock = ["DO GET_LOCK('a', 0)", "DO RELEASE_LOCK('a')"];
    let mut unlocked = proxy.client(&old.pick(unlock, [number; 2])).await;

    proxy.place(&[], Some((old.port(), LIMIT)));
    open.run(&["COMMIT"]).await;
    lock.run(&["ROLLBACK"]).await;
    answered(running).await;
    proxy.until_work_on(old.port(), 0).await;
    proxy.move_writer(old, new, FAILOVER);
    called.run(&["INSERT INTO t VALUES (82)"]).await;
    unlocked.run(&["INSERT INTO t VALUES (83)"]).await;
    assert_eq!([old.ids(80), new.ids(80)], ["80 81", "82 83"]);
}

pub(crate) async fn what_hangs_on_a_frozen_writer_ends_at_the_decision(
    old: &Database,
    new: &Database,
) {
    // Without the ping, the write below counts as under way when the server stops.
    let proxy = Proxy::start_with(old, |side| {
        Arc::make_mut(&mut side.variables).ping_after_silence_micros = 0
    });
    proxy.read_catalog().await;
    let mut reader = proxy.client(&["BEGIN"]).await;
    let mut writer = proxy.client(&["BEGIN"]).await;
    let within = proxy.client(&["BEGIN"]).await;
    let committing = proxy.client(&["BEGIN", "INSERT INTO t VALUES (40)"]).await;
    let connecting = proxy.client(&[]).await;
    reader.run(&["COMMIT"]).await;
    writer.run(&["COMMIT"]).await;
    let thaw = old.freeze();
    let reader = reader.will_get("SELECT COUNT(*) FROM t", "ok");
    let within = within.will_get("INSERT INTO t VALUES (41)", &writer_changed(old));
    let doubtful = [
        writer.will_get("INSERT INTO t VALUES (42)", unknown(old)),
        committing.will_get("COMMIT", unknown(old)),
    ];
    proxy.sent(4).await;
    let connecting = connecting.will_get("INSERT INTO t VALUES (43)", "ok");
    proxy.received(1).await;
    proxy.move_writer(old, new, FAILOVER);
    answered(reader).await;
    answered(connecting).await;
    answered(within)
        .await
        .run(&["ROLLBACK", "INSERT INTO t VALUES (44)"])
        .await;
    for client in doubtful {
        answered(client).await.gets("SELECT 1", "closed").await;
    }
    thaw();
    assert_eq!(new.ids(40), "43 44");
}

pub(crate) async fn a_transaction_on_a_read_only_writer_is_rolled_back(server: &Database) {
    let proxy = Proxy::start(server);
    for next in ["INSERT INTO t VALUES (51)", "COMMIT"] {
        let mut client = proxy.client(&["BEGIN", "INSERT INTO t VALUES (50)"]).await;
        server.set_read_only(true);
        client.gets(next, "1213 transaction rolled back").await;
        server.set_read_only(false);
        if next != "COMMIT" {
            client.gets("COMMIT", "1213 transaction rolled back").await;
        }
        client.run(&["COMMIT"]).await;
    }
    assert_eq!(server.ids(50), "");
}

pub(crate) async fn statements_that_were_not_sent_wait_for_the_next_writer(
    old: &Database,
    new: &Database,
) {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            ..limit
        },
    )
    .expect("the soft limit can be raised");
    let proxy = Proxy::start(old);
    let mut clients = vec![proxy.client(&["SELECT 1"]).await];
    while clients.len() < 2000 {
        clients.push(proxy.client(&[]).await);
    }
    proxy.place(&[], Some((old.port(), FAILOVER)));
    let waiting: Vec<_> = (1000..)
        .zip(clients)
        .map(|(id, client)| client.will_get(&format!("INSERT INTO t VALUES ({id})"), "ok"))
        .collect();
    proxy.received(2000).await;
    let opened = Instant::now();
    proxy.move_writer(old, new, FAILOVER);
    for client in waiting {
        answered(client).await;
    }
    let logins = proxy.row(new.port()).ok;
    assert!(
        logins <= u64::from(BURST) * (opened.elapsed().as_secs() + 1),
        "{logins} logins in {:?}",
        opened.elapsed()
    );
    assert_eq!(
        [old, new].map(|server| server.root("SELECT COUNT(*) FROM t WHERE id >= 1000")),
        ["0", "2000"]
    );
}

pub(crate) async fn transactions_on_a_killed_writer(old: &mut Database, new: &Database) {
    let proxy = Proxy::start(old);
    old.require_acks(true);
    let mut open = proxy.client(&["BEGIN", "INSERT INTO t VALUES (60)"]).await;
    let unsent = proxy.client(&[]).await;
    let committing = proxy
        .client(&["BEGIN", "INSERT INTO t VALUES (61)"])
        .await
        .will_get("COMMIT", unknown(old));
    old.until_a_commit_waits().await;
    old.kill();
    answered(committing).await.gets("SELECT 1", "closed").await;
    let unsent = unsent.will_get("INSERT INTO t VALUES (62)", "ok");
    eventually(
        "more failures than connect_retries_on_failure",
        POLLING,
        async || proxy.row(old.port()).err > 11,
    )
    .await;
    proxy.move_writer(old, new, FAILOVER);
    open.gets("COMMIT", old.pick("1213", "40001")).await;
    open.run(&["INSERT INTO t VALUES (63)"]).await;
    answered(unsent).await;
    assert_eq!(new.ids(60), "62 63");
}
