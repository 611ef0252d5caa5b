//! The slow log names each of the four causes. The waits here are lower bounds by construction.

use futures::TryStreamExt as _;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::client::{Client, FORMS, Form};
use quorumsql_harness::wait::{PATIENCE, eventually};
use serde_json::Value;

use super::{NODE, counter, set, take};
use crate::lab::Lab;
use crate::relay::{LATENCY, SlowRelay};

/// A hostgroup with one connection, behind a slow relay.
const NARROW: u32 = 51;
const PARTS: [&str; 4] = ["queue_us", "connect_us", "server_us", "client_us"];

#[has_steps]
pub(super) async fn check(lab: &Lab) {
    let relay = SlowRelay::start(lab.server.port()).await;
    let insert = format!(
        "INSERT INTO {{p}}_servers (hostgroup_id, hostname, port, max_connections) \
         VALUES ({NARROW}, '127.0.0.1', {}, 1)",
        relay.port
    );
    lab.load("SERVERS", &[&insert]).await;
    let rule = format!("match_digest = 'BEGIN|AS narrow', destination_hostgroup = {NARROW}");
    lab.rules(&[&rule]).await;
    let variables = [("slowlog_filename", "slow"), ("long_query_time", "0")];
    assert_eq!(set(lab, &variables).await, "");
    let client = &mut lab.client(NODE).await;
    step!(a_slow_login_is_named(lab, client).await);
    step!(a_slow_server_is_named(lab, client).await);
    lab.set("slowlog_literals", "true").await;
    step!(a_full_pool_is_the_queue(lab, client).await);
    step!(a_client_that_does_not_read_is_named(lab, client).await);
    step!(the_rate_is_limited(lab, client).await);
    set(
        lab,
        &[("slowlog_filename", ""), ("long_query_time", "1000")],
    )
    .await;
    let delete = format!("DELETE FROM {{p}}_servers WHERE hostgroup_id = {NARROW}");
    lab.load("SERVERS", &[&delete]).await;
}

async fn a_slow_login_is_named(lab: &Lab, client: &mut Client) {
    client.values(Form::Text, "SELECT 'secret' AS narrow").await;
    let first = record(lab, "AS narrow").await;
    assert!(first["connect_us"].as_u64().unwrap() >= LATENCY.as_micros() as u64);
    assert_eq!(first["query"], "SELECT ? AS narrow");
}

async fn a_slow_server_is_named(lab: &Lab, client: &mut Client) {
    for form in FORMS {
        client.values(form, sleep(lab)).await;
        assert!(record(lab, "AS slept").await["server_us"].as_u64() >= Some(100_000));
    }
}

fn sleep(lab: &Lab) -> &'static str {
    lab.pick(
        "SELECT SLEEP(0.1) AS slept",
        "SELECT pg_sleep(0.1)::text AS slept",
    )
}

/// The last record whose text has `part`. The times of all records add up.
async fn record(lab: &Lab, part: &str) -> Value {
    let records = take(lab, "slow").await;
    for record in &records {
        let sum = PARTS
            .iter()
            .map(|key| record[key].as_u64())
            .sum::<Option<u64>>();
        assert_eq!(sum.unwrap(), record["duration_us"], "{record}");
    }
    let is_meant = |record: &&Value| record["query"].as_str().unwrap().contains(part);
    records.iter().rfind(is_meant).expect(part).clone()
}

async fn a_full_pool_is_the_queue(lab: &Lab, holder: &mut Client) {
    holder.values(Form::Text, "BEGIN").await;
    let mut waiter = lab.client(NODE).await;
    let hold = async {
        let sql = "SELECT 1 FROM stats_{p}_processlist WHERE command = 'Connect'";
        eventually("a wait", PATIENCE, async || {
            !lab.admin(NODE, sql).await.is_empty()
        })
        .await;
        holder.values(Form::Text, sleep(lab)).await;
        holder.values(Form::Text, "COMMIT").await;
    };
    tokio::join!(
        waiter.values(Form::Text, "SELECT 'literal' AS narrow"),
        hold
    );
    assert!(record(lab, "'literal'").await["queue_us"].as_u64() >= Some(100_000));
}

async fn a_client_that_does_not_read_is_named(lab: &Lab, client: &mut Client) {
    let rows = ["SELECT repeat('x', 1000000) AS large"; 24].join(" UNION ALL ");
    let producing = lab.pick(
        "SELECT count(*) FROM information_schema.processlist WHERE info LIKE 'SELECT repeat%' \
         AND state NOT IN ('Writing to net', 'Sending to client')",
        "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'SELECT repeat%' \
         AND state = 'active' AND wait_event IS DISTINCT FROM 'ClientWrite'",
    );
    let bytes_sent = async || counter(lab, "Queries_frontends_bytes_sent").await;
    let at_start = bytes_sent().await;
    // On a busy machine the count also stands still while the server or the worker waits for a core.
    let is_stuck = async || {
        let sent = bytes_sent().await;
        let server_waits = lab.root(producing) == "0";
        // Each worker has had a turn when this is answered.
        lab.admin(NODE, "SELECT 1 FROM stats_{p}_processlist").await;
        server_waits && sent > at_start + 100_000 && bytes_sent().await == sent
    };
    let stuck = eventually("the sockets to be full", PATIENCE, is_stuck);
    match client {
        Client::Mysql(conn) => {
            let result = conn.query_iter(rows).await.unwrap();
            stuck.await;
            result.drop_result().await.unwrap();
        }
        Client::Pgsql(client) => {
            let result = client.simple_query_raw(&rows).await.unwrap();
            stuck.await;
            result.try_for_each(async |_| Ok(())).await.unwrap();
        }
    }
    assert!(record(lab, "AS large").await["client_us"].as_u64() > Some(0));
}

async fn the_rate_is_limited(lab: &Lab, client: &mut Client) {
    lab.set("slowlog_rate", "1").await;
    eventually("a record to be dropped", PATIENCE, async || {
        client.values(Form::Text, "SELECT 1").await;
        counter(lab, "Slowlog_dropped").await > 0
    })
    .await;
}
