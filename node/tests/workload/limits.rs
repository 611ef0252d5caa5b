//! Limits hold as the server's own process list sees them. A table lock keeps statements running.

use quorumsql_harness::client::{FORMS, Form};
use quorumsql_harness::wait::{PATIENCE, eventually};

use crate::lab::{Lab, NODES, Role, VECTOR, WRITER};

pub(crate) const SEARCH: &str = "SELECT id FROM items";
pub(crate) const LIMIT: &str = "SELECT running, queued FROM stats_workload_limits";

#[has_steps]
pub(crate) async fn check(lab: &Lab<'_>) {
    step!(statements_wait_without_a_connection(lab).await);
    step!(each_action_has_its_effect(lab).await);
    step!(a_rate_holds_for_a_digest(lab).await);
    step!(a_limit_holds_for_the_cluster(lab).await);
    step!(connections_are_limited_for_the_cluster(lab).await);
}

/// Loads a single limit for the class `vector`, with these further columns.
pub(crate) async fn limit(lab: &Lab<'_>, columns: &str, values: &str) {
    let row = format!("limits (protocol, class, {columns}) VALUES ('{{p}}', 'vector', {values})");
    lab.workload(&[&row]).await;
}

async fn statements_wait_without_a_connection(lab: &Lab<'_>) {
    limit(
        lab,
        "max_concurrency, max_queue, queue_timeout_ms",
        "2, 3, 60000",
    )
    .await;
    let lock = lab.lock("items").await;
    let mut sent = Vec::new();
    for _ in 0..5 {
        sent.push(lab.send(1, "demo", lab.nearest()).await);
    }
    lab.await_admin(1, LIMIT, "2,3").await;
    lab.await_on_server(SEARCH, 2).await;
    let used = "SELECT sum(ConnUsed) FROM stats_{p}_connection_pool";
    lab.await_admin(1, used, "2").await;

    let mut client = lab.client(1).await;
    let error = client.query(lab.nearest()).await.unwrap_err();
    let text = "Workload class 'vector' is limited on hostgroup 10: queue full 3/3";
    assert!(
        error.message.starts_with(text) && error.message.ends_with("retry after 2000ms"),
        "{error:?}"
    );
    assert_eq!(error.code, lab.limited());
    assert_eq!(
        client
            .values(Form::Text, "SELECT count(*) FROM accounts")
            .await,
        "10"
    );
    let explain = format!(
        "EXPLAIN {{p}} RULES '{}' USER 'demo'",
        lab.nearest().replace('\'', "''")
    );
    let steps = lab.admin(1, &explain).await.concat().join("|");
    assert!(
        steps.contains("limit class=vector") && steps.contains("max_concurrency=2"),
        "{steps}"
    );

    client.query("BEGIN").await.unwrap();
    client
        .query("SELECT 1 FROM accounts FOR UPDATE")
        .await
        .unwrap();
    let sql = lab.nearest();
    sent.push(tokio::spawn(async move { client.query(sql).await }));
    lab.await_on_server(SEARCH, 3).await;
    drop(lock);
    for one in sent {
        assert_eq!(one.await.unwrap().unwrap().concat(), ["1", "2", "3"]);
    }
    lab.await_admin(1, LIMIT, "0,0").await;
}

async fn each_action_has_its_effect(lab: &Lab<'_>) {
    let columns = "hostgroup, max_concurrency, queue_timeout_ms, over_action, divert_hostgroup";
    let set = async |action| {
        limit(
            lab,
            columns,
            &format!("{WRITER}, 1, 50, '{action}', {VECTOR}"),
        )
        .await
    };
    set("queue").await;
    // Another table than that of the searches, whose lock a standby would replay.
    let blocked = lab
        .nearest()
        .replace("FROM items", "FROM items, (SELECT count(*) FROM turns) t");
    let lock = lab.lock("turns").await;
    let running = lab.send(1, "demo", &blocked).await;
    lab.await_admin(1, LIMIT, "1,0").await;
    let mut client = lab.client(1).await;
    for (action, reason) in [("queue", "queue timeout 50ms"), ("reject", "limit reached")] {
        set(action).await;
        for form in FORMS {
            let error = client.run(form, lab.nearest()).await.unwrap_err();
            assert!(
                error.code == lab.limited() && error.message.contains(reason),
                "{error:?}"
            );
        }
    }
    set("divert").await;
    assert_eq!(client.values(Form::Text, lab.nearest()).await, "1,2,3");
    let counts = "SELECT queue_timeouts, diverted FROM stats_workload_classes \
                  WHERE protocol = '{p}' AND class = 'vector' AND hostgroup = 10";
    lab.await_admin(1, counts, "2,1").await;
    drop(lock);
    running.await.unwrap().unwrap();
}

async fn a_rate_holds_for_a_digest(lab: &Lab<'_>) {
    let sql = "SELECT min(balance) FROM accounts";
    let mut client = lab.client(1).await;
    client.query(sql).await.unwrap();
    let digest = "SELECT digest FROM stats_{p}_query_digest WHERE digest_text LIKE 'SELECT min(%'";
    let digest = lab.admin(1, digest).await.remove(0).remove(0);
    let row = format!(
        "limits (protocol, username, digest, max_rps, over_action) VALUES ('{{p}}', 'demo', '{digest}', 1, 'reject')"
    );
    lab.workload(&[&row]).await;
    let mut other = lab.client_as(1, "ann").await;
    eventually("a refusal", PATIENCE, async || {
        other.query(sql).await.unwrap();
        client
            .query("SELECT max(balance) FROM accounts")
            .await
            .unwrap();
        client
            .query(sql)
            .await
            .is_err_and(|error| error.message.contains("max_rps 1"))
    })
    .await;
    eventually("the next token", PATIENCE, async || {
        client.query(sql).await.is_ok()
    })
    .await;
}

/// Two searches on each node, of which the server gets three. `full` holds on a node that has both.
async fn three_of_six_run(lab: &Lab<'_>, full: (&str, &str)) {
    let lock = lab.lock("items").await;
    let mut sent = Vec::new();
    for node in NODES {
        for _ in 0..2 {
            sent.push(lab.send(node, "demo", lab.nearest()).await);
        }
        lab.await_admin(node, full.0, full.1).await;
    }
    lab.await_on_server(SEARCH, 3).await;
    drop(lock);
    for one in sent {
        one.await.unwrap().unwrap();
    }
}

async fn a_limit_holds_for_the_cluster(lab: &Lab<'_>) {
    limit(
        lab,
        "max_concurrency, scope, queue_timeout_ms",
        "3, 'cluster', 60000",
    )
    .await;
    three_of_six_run(lab, (LIMIT, "1,1")).await;
}

async fn connections_are_limited_for_the_cluster(lab: &Lab<'_>) {
    lab.workload(&[]).await;
    lab.add_server(40, lab.port(Role::Primary)).await;
    let changes = [
        "UPDATE {p}_servers SET max_connections = 3 WHERE hostgroup_id = 40",
        r#"INSERT INTO {p}_hostgroup_attributes (hostgroup_id, hostgroup_settings) VALUES (40, '{"max_connections_scope": "cluster"}')"#,
    ];
    assert_eq!(lab.load("SERVERS", &changes).await, "");
    lab.rules(&["match_digest = 'items', destination_hostgroup = 40"])
        .await;
    let full = "SELECT ConnUsed, (SELECT count(*) FROM stats_{p}_processlist WHERE hostgroup = 40) % 2 \
                FROM stats_{p}_connection_pool WHERE hostgroup = 40";
    three_of_six_run(lab, (full, "1,0")).await;
    let after = "SELECT ConnUsed + ConnFree <= 1, waits > 0, (SELECT max_connections FROM runtime_{p}_servers WHERE hostgroup_id = 40) \
                 FROM stats_{p}_connection_pool JOIN stats_{p}_connection_waits USING (hostgroup) WHERE hostgroup = 40";
    lab.await_admin(2, after, "1,1,3").await;
    let series = r#"quorumsql_connection_wait_seconds_count{protocol="{p}",hostgroup="40"} "#;
    assert!(lab.metrics(2).contains(&lab.protocol.expand(series)));
    lab.rules(&[]).await;
    lab.load(
        "SERVERS",
        &["DELETE FROM {p}_servers WHERE hostgroup_id = 40"],
    )
    .await;
}
