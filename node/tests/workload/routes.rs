//! Classes are recognised and counted, and routes send each class to the chosen replicas.

use quorumsql_harness::client::{FORMS, Form};

use crate::lab::{Lab, READER, Role, SPLIT, VECTOR, WRITER};

#[has_steps]
pub(crate) async fn check(lab: &Lab<'_>) {
    lab.await_verdict(1, WRITER).await;
    step!(classes_are_counted_without_configuration(lab).await);
    // Later steps need its route, and the catalog that the node reads from the destination.
    stage!(a_class_goes_to_its_replica(lab).await);
    step!(fallbacks_hold_without_a_server(lab).await);
    if lab.protocol.name() == "mysql" {
        step!(myvector_is_routed_unchanged(lab).await);
    }
}

/// A vector read that returns the server's port.
pub(crate) fn whereabouts(lab: &Lab<'_>) -> String {
    let port = lab.pick("@@port", "inet_server_port()");
    let sql = lab
        .nearest()
        .replace("SELECT id", &format!("SELECT {port}"));
    sql.replace("LIMIT 3", "LIMIT 1")
}

pub(crate) async fn route(lab: &Lab<'_>, destination: u32, fallback: &str) {
    let row = format!(
        "routes (protocol, class, source_hostgroup, destination_hostgroup, fallback) \
         VALUES ('{{p}}', 'vector', {WRITER}, {destination}, '{fallback}')"
    );
    lab.workload(&[&row]).await;
}

/// The statements of a class that node 1 has run in a hostgroup.
async fn count(lab: &Lab<'_>, class: &str, hostgroup: u32) -> u64 {
    let sql = format!(
        "SELECT coalesce(sum(queries), 0) FROM stats_workload_classes \
         WHERE protocol = '{{p}}' AND class = '{class}' AND hostgroup = {hostgroup}"
    );
    lab.admin(1, &sql).await[0][0].parse().unwrap()
}

async fn classes_are_counted_without_configuration(lab: &Lab<'_>) {
    let analytic = r#"match_digest = 'sum', attributes = '{"workload_class": "analytic"}'"#;
    lab.rules(&[SPLIT[0], analytic]).await;
    let vector = lab.pick("VEC_FromText('[200,1,0]')", "'[200,1,0]'::vector");
    let write = format!("UPDATE items SET embedding = {vector} WHERE id = 200");
    let mut client = lab.client(1).await;
    for (sql, class, hostgroup) in [
        (lab.nearest(), "vector", READER),
        ("SELECT balance FROM accounts WHERE id = 1", "oltp", READER),
        ("SELECT sum(balance) FROM accounts", "analytic", READER),
        (
            "/* workload_class=analytic */ SELECT id FROM accounts",
            "analytic",
            READER,
        ),
        (
            &format!("/* workload_class=oltp */ {}", lab.nearest()),
            "vector",
            READER,
        ),
        (&write, "vector_write", WRITER),
    ] {
        for form in FORMS {
            let before = count(lab, class, hostgroup).await;
            client.values(form, sql).await;
            assert!(
                count(lab, class, hostgroup).await > before,
                "{form:?} {sql}"
            );
        }
    }
    let series = r#"quorumsql_workload_seconds_bucket{protocol="{p}",class="vector",hostgroup="20",le="+Inf"}"#;
    assert!(lab.metrics(1).contains(&lab.protocol.expand(series)));
    lab.rules(&[]).await;
}

async fn a_class_goes_to_its_replica(lab: &Lab<'_>) {
    route(lab, VECTOR, "source").await;
    let [primary, replica] = [Role::Primary, Role::Replica].map(|role| lab.port(role).to_string());
    let sql = whereabouts(lab);
    let mut client = lab.client(1).await;
    // Reads run on the primary until the catalog of the route's hostgroup is read.
    client.await_values(&sql, &replica).await;
    for form in FORMS {
        assert_eq!(client.values(form, &sql).await, replica, "{form:?}");
        assert_eq!(client.values(form, lab.nearest()).await, "1,2,3");
    }
    client.query("BEGIN").await.unwrap();
    assert_eq!(
        client.values(Form::Text, &sql).await,
        primary,
        "in a transaction"
    );
    client.query("COMMIT").await.unwrap();
    assert_eq!(
        client
            .values(Form::Text, &format!("{sql} FOR UPDATE"))
            .await,
        primary
    );
    assert!(count(lab, "vector", VECTOR).await >= 4);
}

async fn fallbacks_hold_without_a_server(lab: &Lab<'_>) {
    let status = async |status| {
        let sql =
            format!("UPDATE {{p}}_servers SET status = '{status}' WHERE hostgroup_id = {VECTOR}");
        lab.load("SERVERS", &[&sql]).await
    };
    let sql = whereabouts(lab);
    let mut client = lab.client(1).await;
    status("OFFLINE_HARD").await;
    assert_eq!(
        client.values(Form::Text, &sql).await,
        lab.port(Role::Primary).to_string()
    );

    route(lab, VECTOR, "error").await;
    let error = client.query(&sql).await.unwrap_err();
    assert!(error.message.contains("workload route vector"), "{error:?}");
    assert_eq!(client.values(Form::Text, "SELECT 1 + 1").await, "2");

    route(lab, VECTOR, "wait").await;
    let waiting = lab.send(1, "demo", &sql).await;
    let waits = format!("SELECT count(*) FROM stats_{{p}}_processlist WHERE hostgroup = {VECTOR}");
    lab.await_admin(1, &waits, "1").await;
    status("ONLINE").await;
    assert_eq!(
        waiting.await.unwrap().unwrap(),
        [[lab.port(Role::Replica).to_string()]]
    );
}

/// MyVector cannot be installed here, so a stored function of the same name stands in. MyVector's
/// own syntax, which MariaDB refuses, is found in the server's general log.
async fn myvector_is_routed_unchanged(lab: &Lab<'_>) {
    let function = "CREATE FUNCTION myvector_distance(a INT, b INT) RETURNS INT DETERMINISTIC RETURN ABS(a - b)";
    lab.root(Role::Primary, function);
    let has_it =
        "SELECT count(*) FROM information_schema.routines WHERE routine_name = 'myvector_distance'";
    let mut replica = lab.direct(Role::Replica).await;
    replica.await_values(has_it, "1").await;
    lab.root(
        Role::Replica,
        "SET GLOBAL log_output = 'TABLE', general_log = 1",
    );
    let texts = [
        "SELECT  @@port\tFROM items ORDER BY myvector_distance(id, 7) /* As Sent */ LIMIT 1",
        "SELECT id FROM MYVECTOR_SEARCH[demo.items, id, query, 'nn=3']",
    ];
    let mut client = lab.client(1).await;
    // The read runs on the primary until the node knows the new function.
    let port = lab.port(Role::Replica).to_string();
    client.await_values(texts[0], &port).await;
    assert_eq!(client.query(texts[1]).await.unwrap_err().code, "1064");
    let seen = "SET GLOBAL general_log = 0; SELECT HEX(argument) FROM mysql.general_log";
    let seen = lab.root(Role::Replica, seen);
    for text in texts {
        let hex = data_encoding::HEXUPPER.encode(text.as_bytes());
        assert!(seen.lines().any(|line| line == hex), "{text}");
    }
    lab.root(Role::Primary, "DROP FUNCTION myvector_distance");
}
