//! The writer falls silent, and closes no connection.

use std::sync::Arc;
use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use quorumsql_config::workload::{Limit, WorkloadConfig};
use quorumsql_config::{Pairs, ProtocolConfig, Server};
use quorumsql_harness::wait::{equal, eventually};
use quorumsql_servers::fence::FenceScope;
use tokio::task::JoinHandle;

use crate::client::{Client, LIMIT, POLLING, answered};
use crate::database::Database;
use crate::fences::{fenced, let_the_lease_end};
use crate::fixtures::change_servers;
use crate::moves::{FAILOVER, pin};
use crate::proxy::Proxy;
use crate::relay::Relay;

/// A `ping_after_silence_micros` that has always passed.
const AT_ONCE: u64 = 1;
/// A write that changes nothing.
const WRITE: &str = "DELETE FROM t WHERE id = 0";

fn ping_after(micros: u64) -> impl FnOnce(&mut ProtocolConfig) {
    move |side| Arc::make_mut(&mut side.variables).ping_after_silence_micros = micros
}

/// A proxy whose writer is `server` behind a relay.
async fn behind_relay(
    server: &Database,
    change: impl FnOnce(&mut ProtocolConfig),
) -> (Proxy, Relay) {
    let relay = Relay::to(server.port()).await;
    let proxy = Proxy::start_with(server, change);
    proxy.place(&[relay.port], None);
    proxy.read_catalog().await;
    (proxy, relay)
}

/// Silences the writer, and returns once the client's `sql` waits for its ping.
async fn begin_in_silence(
    (proxy, relay): (&Proxy, &Relay),
    client: Client,
    sql: &str,
    expected: &str,
) -> JoinHandle<Client> {
    relay.fall_silent();
    let pinged = proxy.pinged(1);
    let waiting = client.will_get(sql, expected);
    pinged.await;
    waiting
}

fn interrupted(server: &Database) -> &'static str {
    server.pick("1317", "57014 canceling statement")
}

pub(crate) async fn new_work_waits_for_the_next_writer(old: &Database, new: &Database) {
    const PREPARED: &str = "INSERT INTO t VALUES (503)";
    let (proxy, relay) = behind_relay(old, ping_after(AT_ONCE)).await;
    let plain = proxy.client(&[]).await;
    let mut prepared = proxy.client(&[]).await;
    if let Client::Mysql(conn) = &mut prepared {
        conn.prep(PREPARED).await.expect("the driver keeps it");
    }
    let no_autocommit = old.pick("SET autocommit = 0", "SELECT 1");
    let opening = proxy.client(&[no_autocommit]).await;
    let other = proxy.client(&[no_autocommit]).await;
    // Leave an idle connection for each client.
    let mut burst = Vec::new();
    for _ in 0..6 {
        burst.push(proxy.client(&["BEGIN", WRITE]).await);
    }
    for client in &mut burst {
        client.run(&["COMMIT"]).await;
    }
    // A warning or a number keeps the connection for a while.
    let keeps = old.pick("DO 1 / 0", "SELECT nextval('s')");
    let keeping = proxy.client(&[keeps]).await;

    relay.fall_silent();
    let forwarded = proxy.counters().forwarded;
    let pinged = proxy.pinged(5);
    let first = old.pick(
        "INSERT INTO t VALUES (502)",
        "BEGIN; INSERT INTO t VALUES (502)",
    );
    let opening = opening.will_get(first, "ok");
    let waiting = [
        plain.will_get("INSERT INTO t VALUES (500)", "ok"),
        keeping.will_get("INSERT INTO t VALUES (501)", "ok"),
        other.will_get(old.pick("SELECT 1", "SET work_mem = '5MB'"), "ok"),
        tokio::spawn(async move {
            match &mut prepared {
                Client::Mysql(conn) => conn.exec_drop(PREPARED, ()).await.expect("it runs"),
                Client::Pgsql(client) => {
                    client.query_typed(PREPARED, &[]).await.expect("it runs");
                }
            }
            prepared
        }),
    ];
    pinged.await;
    proxy.until_work_on(relay.port, 0).await;
    assert_eq!(proxy.counters().forwarded, forwarded);

    proxy.place(&[new.port()], Some((relay.port, FAILOVER)));
    for client in waiting {
        answered(client).await;
    }
    relay.resume();
    answered(opening).await.run(&["COMMIT"]).await;
    assert_eq!([old.ids(500), new.ids(500)], ["", "500 501 502 503"]);
}

pub(crate) async fn so_does_a_deferred_begin(old: &Database, new: &Database) {
    let (proxy, relay) = behind_relay(old, |side| {
        ping_after(AT_ONCE)(side);
        let mut limit = Limit::default();
        limit.allowance.max_concurrency = 10;
        side.workload = Some(Arc::new(WorkloadConfig {
            limits: vec![limit],
            ..WorkloadConfig::default()
        }));
    })
    .await;
    let mut client = proxy.client(&[WRITE]).await;
    relay.fall_silent();
    client.run(&["BEGIN"]).await;
    let waiting = client.will_get("INSERT INTO t VALUES (510)", "ok");
    proxy.until_work_on(relay.port, 1).await;
    proxy.place(&[new.port()], Some((relay.port, FAILOVER)));
    let mut client = answered(waiting).await;
    relay.resume();
    assert_eq!(new.ids(510), "", "the write is in its transaction");
    client.run(&["COMMIT"]).await;
    assert_eq!([old.ids(510), new.ids(510)], ["", "510"]);
}

pub(crate) async fn a_session_in_session_mode_pings_its_connection(old: &Database, new: &Database) {
    let (proxy, relay) = behind_relay(old, ping_after(AT_ONCE)).await;
    change_servers(&proxy.plane, old.protocol(), |mut server| {
        Arc::make_mut(&mut server.attributes).multiplex = false;
        server
    });
    let client = proxy.client(&[WRITE]).await;
    let logins = proxy.row(relay.port).ok;

    let cancel = client.cancel(proxy.port);
    let sql = "INSERT INTO t VALUES (520)";
    let cancelled = begin_in_silence((&proxy, &relay), client, sql, interrupted(old)).await;
    cancel.await;
    // MySQL's error follows the ping's answer. PostgreSQL's shows that the cancel has arrived.
    if old.pick(true, false) {
        relay.resume();
    }
    let mut client = answered(cancelled).await;
    relay.resume();
    client.run(&[WRITE]).await;
    assert_eq!(proxy.row(relay.port).ok, logins, "the connection stays");

    let sql = "INSERT INTO t VALUES (521)";
    let waiting = begin_in_silence((&proxy, &relay), client, sql, "ok").await;
    proxy.place(&[new.port()], Some((relay.port, FAILOVER)));
    answered(waiting).await;
    relay.resume();
    assert_eq!([old.ids(520), new.ids(520)], ["", "521"]);
}

pub(crate) async fn a_write_that_fails_during_its_ping_is_never_sent(server: &Database) {
    let (proxy, relay) = behind_relay(server, ping_after(AT_ONCE)).await;
    let both = (&proxy, &relay);
    let client = proxy.client(&[WRITE]).await;

    let cancel = client.cancel(proxy.port);
    let sql = "INSERT INTO t VALUES (530)";
    let cancelled = begin_in_silence(both, client, sql, interrupted(server)).await;
    cancel.await;
    let mut client = answered(cancelled).await;
    relay.resume();
    client.run(&[WRITE]).await;

    let sql = "INSERT INTO t VALUES (531) /* hurried */";
    let timeout = server.pick("1907", "57014 Query execution was interrupted");
    let mut client = answered(begin_in_silence(both, client, sql, timeout).await).await;
    relay.resume();
    client.run(&[WRITE]).await;

    let cable = Relay::to(proxy.port).await;
    let leaving = Client::connect(server.protocol(), cable.port).await;
    let leaving = leaving.expect("demo logs in");
    let left = begin_in_silence(both, leaving, "INSERT INTO t VALUES (532)", "closed").await;
    drop(cable);
    answered(left).await;
    eventually("the end of the session", POLLING, async || {
        equal(proxy.row(relay.port).used, 0)
    })
    .await;
    relay.resume();
    client.run(&[WRITE]).await;

    let sql = "INSERT INTO t VALUES (533)";
    let refused = begin_in_silence(both, client, sql, &fenced(server)).await;
    let_the_lease_end(&proxy, FenceScope::Writes).await;
    relay.resume();
    answered(refused).await.run(&["SELECT 1"]).await;
    assert_eq!(server.ids(530), "");
}

pub(crate) async fn a_write_follows_a_switchover_during_its_ping(old: &Database, new: &Database) {
    // The old writer answers within the drain time, or never.
    for (id, answers) in [(540, true), (541, false)] {
        let (proxy, relay) = behind_relay(old, ping_after(AT_ONCE)).await;
        let client = proxy.client(&[WRITE]).await;
        let sql = format!("INSERT INTO t VALUES ({id})");
        let waiting = begin_in_silence((&proxy, &relay), client, &sql, "ok").await;
        let drain = if answers { LIMIT } else { LIMIT / 1000 };
        proxy.place(&[new.port()], Some((relay.port, drain)));
        if answers {
            relay.resume();
        }
        answered(waiting).await;
    }
    assert_eq!([old.ids(540), new.ids(540)], ["", "540 541"]);
}

pub(crate) async fn a_pause_holds_a_write_whose_ping_is_answered(old: &Database, new: &Database) {
    let (proxy, relay) = behind_relay(old, ping_after(AT_ONCE)).await;
    let client = proxy.client(&[WRITE]).await;
    let sql = "INSERT INTO t VALUES (550)";
    let waiting = begin_in_silence((&proxy, &relay), client, sql, "ok").await;
    proxy.pause(true);
    relay.resume();
    eventually("the pause to take effect", POLLING, async || {
        equal(proxy.plane.connections_to(None), 0)
    })
    .await;
    proxy.place(&[new.port()], None);
    proxy.pause(false);
    answered(waiting).await;
    assert_eq!([old.ids(550), new.ids(550)], ["", "550"]);
}

pub(crate) async fn only_work_that_could_not_run_again_pings(server: &Database) {
    const READ: &str = "SELECT COUNT(*) FROM t";
    let long = u64::try_from(LIMIT.as_micros()).expect("it fits");
    for (silence, has_digests, statements, pings) in [
        (AT_ONCE, true, &[READ, READ][..], 0),
        (AT_ONCE, true, &["BEGIN", WRITE, "COMMIT"], 0),
        (AT_ONCE, true, &[WRITE, WRITE], 2),
        (AT_ONCE, true, &[pin(server), WRITE, WRITE], 1),
        (0, true, &[WRITE], 0),
        // Any answer ends the silence, whether or not its statement is timed.
        (long, true, &[READ, WRITE, WRITE], 0),
        (long, false, &[READ, WRITE, WRITE], 0),
    ] {
        let proxy = Proxy::start_with(server, |side| {
            ping_after(silence)(side);
            Arc::make_mut(&mut side.variables).query_digests = has_digests;
        });
        proxy.read_catalog().await;
        proxy.client(statements).await;
        assert_eq!(proxy.counters().pinged, pings, "{silence} {statements:?}");
    }
    // A distant writer has a second of silence. A slow machine can exceed that, but not every time.
    let proxy = Proxy::start_with(server, ping_after(AT_ONCE));
    let latency_us = 100_000;
    change_servers(&proxy.plane, server.protocol(), |server| Server {
        latency_us,
        ..server
    });
    let mut client = proxy.client(&[WRITE]).await;
    let pings_after = async |client: &mut Client, pause| {
        let before = proxy.counters().pinged;
        tokio::time::sleep(Duration::from_millis(pause)).await;
        client.run(&[WRITE]).await;
        proxy.counters().pinged - before
    };
    assert_eq!(pings_after(&mut client, 1000).await, 1);
    eventually("a write without a ping", POLLING, async || {
        equal(pings_after(&mut client, 20).await, 0)
    })
    .await;
    // Outside a failover domain, no other server would take the write.
    let proxy = Proxy::start_with(server, |side| {
        ping_after(AT_ONCE)(side);
        side.pairs = Pairs::default();
    });
    proxy.client(&[WRITE]).await;
    assert_eq!(proxy.counters().pinged, 0);
}

pub(crate) async fn no_ping_replaces_a_row_count_that_a_write_reads(server: &Database) {
    let proxy = Proxy::start_with(server, ping_after(AT_ONCE));
    // The warning keeps the connection.
    let warns = "INSERT IGNORE INTO t VALUES (560), (560), (561)";
    let reads_count = "INSERT INTO t VALUES (565 + ROW_COUNT())";
    proxy.client(&[warns, reads_count]).await;
    assert_eq!(server.ids(560), "560 561 567");

    server.root("CREATE PROCEDURE counts() INSERT INTO t VALUES (575 + ROW_COUNT())");
    let warns = "INSERT IGNORE INTO t VALUES (570), (570), (571)";
    proxy.client(&[warns, "CALL counts()"]).await;
    assert_eq!(server.ids(570), "570 571 577");
}

pub(crate) async fn work_after_a_call_waits_for_the_next_writer(old: &Database, new: &Database) {
    for server in [old, new] {
        server.root("CREATE PROCEDURE put(n INT) INSERT INTO t VALUES (n)");
    }
    let (proxy, relay) = behind_relay(old, ping_after(AT_ONCE)).await;
    let writer = proxy.client(&["CALL put(580)"]).await;
    let caller = proxy.client(&["CALL put(581)"]).await;
    let mut idle = proxy.client(&["CALL put(582)"]).await;
    let both = (&proxy, &relay);
    let writer = begin_in_silence(both, writer, "INSERT INTO t VALUES (583)", "ok").await;
    let caller = begin_in_silence(both, caller, "CALL put(584)", "ok").await;
    proxy.place(&[new.port()], Some((relay.port, FAILOVER)));
    answered(writer).await;
    answered(caller).await;
    idle.run(&["INSERT INTO t VALUES (585)"]).await;
    relay.resume();
    assert_eq!([old.ids(580), new.ids(580)], ["580 581 582", "583 584 585"]);
}

/// The write has one retry. It loses a first writer, and is then held back from a second.
pub(crate) async fn a_write_that_is_held_back_uses_up_no_retry(old: &Database, new: &Database) {
    let (proxy, first) = behind_relay(old, |side| {
        ping_after(AT_ONCE)(side);
        Arc::make_mut(&mut side.variables).query_retries = 0;
    })
    .await;
    let mut relays = vec![first, Relay::to(old.port()).await];
    proxy.place(&[relays[0].port, relays[1].port], None);
    let is_used = |relay: &Relay| proxy.row(relay.port).used > 0;
    // Leave idle connections to both.
    let mut burst = Vec::new();
    while !relays.iter().all(is_used) {
        burst.push(proxy.client(&["BEGIN", WRITE]).await);
    }
    for client in &mut burst {
        client.run(&["COMMIT"]).await;
    }
    eventually("idle connections", POLLING, async || {
        !relays.iter().any(is_used)
    })
    .await;

    let client = proxy.client(&[]).await;
    relays[1].fall_silent();
    let sql = "INSERT INTO t VALUES (590)";
    let waiting = begin_in_silence((&proxy, &relays[0]), client, sql, "ok").await;
    let pinged = proxy.pinged(1);
    relays.retain(|relay| !is_used(relay));
    pinged.await;
    proxy.place(&[new.port()], Some((relays[0].port, FAILOVER)));
    answered(waiting).await;
    assert_eq!([old.ids(590), new.ids(590)], ["", "590"]);
}
