//! An operator's view of pipelining, at its defaults. `dataplane/tests/pipelining` has the hazards.

use futures::future::join_all;
use quorumsql_harness::client::{Client, Form, Protocol};
use quorumsql_harness::wait::{PATIENCE, Polling, eventually};

use crate::lab::Lab;

const LOOKUP: &str = "SELECT n FROM queued WHERE id = 1";
/// A hostgroup with one connection, for which the clients wait.
const NARROW: u32 = 60;

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    lab.root("CREATE TABLE queued AS SELECT 1 AS id, 7 AS n");
    let rows = vec!["(1)"; 101].join(", ");
    lab.root(&format!(
        "CREATE TABLE many (n int); INSERT INTO many VALUES {rows}"
    ));
    lab.add_server(NARROW, lab.server.port()).await;
    let narrow =
        format!("UPDATE {{p}}_servers SET max_connections = 1 WHERE hostgroup_id = {NARROW}");
    lab.load("SERVERS", &[&narrow]).await;
    step!(reads_that_wait_are_pipelined_unless_that_is_turned_off(lab).await);
    step!(explain_rules_names_what_prevents_pipelining(lab).await);
    lab.rules(&[]).await;
    let delete = format!("DELETE FROM {{p}}_servers WHERE hostgroup_id = {NARROW}");
    lab.load("SERVERS", &[&delete]).await;
}

/// Lets all clients read for a while, and returns the reads that were pipelined since the last call.
async fn read_all(lab: &Lab, clients: &mut [Client]) -> u64 {
    let read = async |client: &mut Client| {
        for _ in 0..50 {
            assert_eq!(client.values(Form::Text, LOOKUP).await, "7");
        }
    };
    join_all(clients.iter_mut().map(read)).await;
    let sum = "SELECT COALESCE(SUM(pipelined), 0) FROM stats_{p}_query_digest_reset";
    lab.admin(1, sum).await[0][0].parse().unwrap()
}

async fn await_pipelining(lab: &Lab, clients: &mut [Client]) {
    let is_pipelined = async || read_all(lab, clients).await > 0;
    eventually(
        "pipelined reads",
        Polling::every_ms(0, PATIENCE),
        is_pipelined,
    )
    .await;
}

async fn reads_that_wait_are_pipelined_unless_that_is_turned_off(lab: &Lab) {
    let route = format!("match_digest = 'queued', destination_hostgroup = {NARROW}");
    lab.rules(&[&route]).await;
    let clients = &mut join_all((0..12).map(|_| lab.client(1))).await;
    await_pipelining(lab, clients).await;
    let (_, page) = lab.demo.http(1, "/metrics").unwrap();
    let series = format!(
        "quorumsql_pipelined_reads_total{{protocol=\"{}\"}} ",
        lab.pick("mysql", "pgsql")
    );
    let count = page.lines().find_map(|line| line.strip_prefix(&series));
    assert!(count.is_some_and(|count| count != "0"), "{series}");
    let exception = format!(r#"{route}, attributes = '{{"pipeline_reads": false}}'"#);
    assert_eq!(lab.rules(&[&exception]).await, "");
    assert_eq!(read_all(lab, clients).await, 0);
    assert!(
        lab.explain(LOOKUP)
            .await
            .contains("pipeline_reads=0 of a rule")
    );
    lab.rules(&[&route]).await;
    await_pipelining(lab, clients).await;
    lab.set("pipeline_reads", "false").await;
    assert_eq!(read_all(lab, clients).await, 0);
    assert!(
        lab.explain(LOOKUP)
            .await
            .contains("pipeline_reads is false")
    );
    lab.set("pipeline_reads", "true").await;
}

async fn explain_rules_names_what_prevents_pipelining(lab: &Lab) {
    const SHORT: &str = "SELECT n AS short FROM queued WHERE id = 1";
    lab.rules(&["match_digest = 'once', retries = 0"]).await;
    let client = &mut lab.client(1).await;
    let is_eligible = async || {
        client.values(Form::Text, SHORT).await;
        (lab.explain(SHORT).await).contains("it shares a connection with other reads")
    };
    eventually("a record of short runs", PATIENCE, is_eligible).await;
    let large = "SELECT n FROM many";
    client.values(Form::Text, large).await;
    if lab.protocol == Protocol::Pgsql {
        let slow = "SELECT pg_sleep(0.03) FROM queued WHERE id = 1";
        client.values(Form::Text, slow).await;
        let steps = lab.explain(slow).await;
        assert!(steps.contains("its fastest run has taken"), "{steps}");
    }
    for (sql, expected) in [
        (large, "a run had over 100 rows"),
        (
            "SELECT n AS never FROM queued",
            "its digest has not had 16 short runs",
        ),
        ("SELECT n FROM queued AS once", "it may not be retried"),
        ("SELECT own(n) FROM queued", "it has a connection to itself"),
    ] {
        let steps = lab.explain(sql).await;
        assert!(steps.contains(expected), "{steps}");
    }
}
