//! The choice of statements for the event log, and the fields of each event.

use std::process::Command;

use quorumsql_harness::client::{Client, FORMS, Form};
use quorumsql_harness::cluster::binary;
use quorumsql_harness::wait::{PATIENCE, eventually};

use super::{NODE, counter, files, set, summary, take};
use crate::lab::Lab;

#[has_steps]
pub(super) async fn check(lab: &Lab) {
    let variables = [
        ("eventslog_filename", "queries"),
        ("eventslog_format", "2"),
        ("eventslog_stmt_parameters", "1"),
        // Nothing of the logs depends on the statistics.
        ("query_digests", "false"),
    ];
    assert_eq!(set(lab, &variables).await, "");
    let client = &mut lab.client(NODE).await;
    step!(rules_decide_before_the_variable(lab, client).await);
    lab.set("eventslog_default_log", "1").await;
    lab.rules(&[
        "match_digest = 'AS refused', error_msg = 'no'",
        "match_digest = 'AS answered', OK_msg = 'fine'",
        "match_pattern = 'AS written', replace_pattern = 'AS sent'",
    ])
    .await;
    step!(every_end_is_logged(lab, client).await);
    step!(hits_of_the_cache_have_no_server(lab).await);
    if let Client::Pgsql(client) = client {
        step!(a_batch_is_logged_statement_by_statement(lab, client).await);
    }
    step!(passwords_are_left_out(lab, client).await);
    step!(a_statement_whose_session_ends_is_logged(lab).await);
    step!(files_rotate_and_binary_ones_can_be_read(lab, client).await);
    set(
        lab,
        &[("eventslog_filename", ""), ("query_digests", "true")],
    )
    .await;
}

/// Returns a line for each event since the last call.
async fn events(lab: &Lab, keys: &[&str]) -> Vec<String> {
    let mut records = take(lab, "queries").await;
    records.sort_by_key(|record| record["endtime_timestamp_us"].as_u64());
    let line = |record| summary(record, keys).replace(lab.pick("COM_", "PGSQL_"), "");
    records.iter().map(line).collect()
}

async fn rules_decide_before_the_variable(lab: &Lab, client: &mut Client) {
    let rules = [
        "match_digest = 'AS a', log = 1",
        "match_digest = 'AS ab', log = 0",
    ];
    assert_eq!(lab.rules(&rules).await, "");
    for (default, expected) in [("0", &["a"][..]), ("1", &["a", "c"])] {
        lab.set("eventslog_default_log", default).await;
        for name in ["a", "ab", "c"] {
            let sql = format!("SELECT 1 AS {name}");
            client.values(Form::Text, &sql).await;
            let is_logged = lab.explain(&sql).await.contains("logged to queries");
            assert_eq!(is_logged, expected.contains(&name), "{sql}");
        }
        let texts = expected.iter().map(|name| format!("SELECT 1 AS {name}"));
        assert_eq!(events(lab, &["query"]).await, texts.collect::<Vec<_>>());
    }
}

async fn every_end_is_logged(lab: &Lab, client: &mut Client) {
    let keys = [
        "event",
        "hostgroup_id",
        "rows_affected",
        "rows_sent",
        "sqlstate",
        "query",
    ];
    let denied = lab.pick("42000", "42501");
    let duplicate = lab.pick("23000", "23505");
    let cases = [
        ("SELECT 1 UNION SELECT 2", "10 - 2 -".to_owned()),
        ("INSERT INTO logged (b) VALUES (7)", "10 1 0 -".into()),
        ("DELETE FROM logged WHERE b = 8", "10 0 0 -".into()),
        (
            "INSERT INTO logged VALUES (1, 1)",
            format!("10 - 0 {duplicate}"),
        ),
        ("SELECT 1 AS refused", format!("-1 - 0 {denied}")),
        ("SELECT 1 AS answered", "-1 - 0 -".into()),
        ("SELECT 1 AS written", "10 - 1 -".into()),
    ];
    for form in FORMS {
        let mut expected = Vec::new();
        for (sql, facts) in &cases {
            let has_no_server = facts.starts_with("-1");
            if form == Form::Prepared && sql.ends_with("answered") {
                continue;
            }
            let _may_fail = client.run(form, sql).await;
            let sql = sql.replace("written", "sent");
            expected.extend(match form {
                Form::Text => vec![format!("QUERY {facts} {sql}")],
                Form::Prepared if has_no_server => vec![format!("STMT_PREPARE {facts} {sql}")],
                Form::Prepared => vec![
                    format!("STMT_PREPARE 10 - 0 - {sql}"),
                    format!("STMT_EXECUTE {facts} {sql}"),
                ],
            });
        }
        assert_eq!(events(lab, &keys).await, expected);
    }
    let insert = client
        .prepare("INSERT INTO logged VALUES (?, 0)")
        .await
        .unwrap();
    client.execute(&insert, &[255]).await.unwrap();
    let keys = [
        "username",
        "schemaname",
        "server",
        "last_insert_id",
        "params",
    ];
    let port = lab.server.port();
    let own = lab.pick(r#"255 ["255"]"#, r#"- ["0x00000000000000ff"]"#);
    let last = events(lab, &keys).await.pop().unwrap();
    assert_eq!(last, format!("demo demo 127.0.0.1:{port} {own}"));
}

async fn hits_of_the_cache_have_no_server(lab: &Lab) {
    let mut client = lab.client(NODE).await;
    let cache = "INSERT INTO {p}_query_rules (rule_id, active, match_digest, cache_ttl) \
        VALUES (9, 1, 'AS cached', 600000)";
    lab.load("QUERY RULES", &[cache]).await;
    for form in FORMS {
        for _ in 0..2 {
            client.values(form, "SELECT 1 AS cached").await;
        }
        let mut events = events(lab, &["hostgroup_id", "rows_sent", "event"]).await;
        events.retain(|event| !event.ends_with("PREPARE"));
        let kind = if form == Form::Text {
            "QUERY"
        } else {
            "STMT_EXECUTE"
        };
        assert_eq!(events, [format!("10 1 {kind}"), format!("-1 1 {kind}")]);
    }
}

async fn a_batch_is_logged_statement_by_statement(lab: &Lab, client: &mut tokio_postgres::Client) {
    let keys = ["event", "rows_sent", "sqlstate", "query"];
    let series = "SELECT generate_series(1, 3)";
    client.query_typed(series, &[]).await.unwrap();
    client.query_typed("SELECT 1 / 0", &[]).await.unwrap_err();
    let transaction = client.transaction().await.unwrap();
    let portal = transaction.bind(series, &[]).await.unwrap();
    transaction.simple_query("SELECT 4").await.unwrap();
    transaction.query_portal(&portal, 0).await.unwrap();
    transaction
        .query_typed("SELECT 1 AS refused", &[])
        .await
        .unwrap_err();
    transaction.rollback().await.unwrap();
    let expected = [
        format!("STMT_PREPARE 0 - {series}"),
        format!("STMT_EXECUTE 3 - {series}"),
        "STMT_PREPARE 0 - SELECT 1 / 0".into(),
        "STMT_EXECUTE 0 22012 SELECT 1 / 0".into(),
        "QUERY 0 - START TRANSACTION".into(),
        format!("STMT_PREPARE 0 - {series}"),
        "QUERY 1 - SELECT 4".into(),
        format!("STMT_EXECUTE 3 - {series}"),
        "STMT_PREPARE 0 42501 SELECT 1 AS refused".into(),
        "QUERY 0 - ROLLBACK".into(),
    ];
    assert_eq!(events(lab, &keys).await, expected);
}

async fn passwords_are_left_out(lab: &Lab, client: &mut Client) {
    // Each statement has a syntax error, so that the server quotes the text in the error.
    let sql = lab.pick(
        "CREATE USER x IDENTIFIED 'hunter2'",
        "CREATE ROLE x PASSWORD = 'hunter2'",
    );
    client.query(sql).await.unwrap_err();
    let expected = format!("{} -", sql.replace("'hunter2'", lab.pick("...", "?")));
    let found = events(lab, &["query", "error"]).await.concat();
    assert_eq!(
        found.to_lowercase().replace(' ', ""),
        expected.to_lowercase().replace(' ', "")
    );
}

async fn a_statement_whose_session_ends_is_logged(lab: &Lab) {
    let mut client = lab.client(NODE).await;
    let sql = lab.pick("SELECT SLEEP(100)", "SELECT pg_sleep(100)");
    let running = tokio::spawn(async move { client.query(sql).await });
    let find =
        "SELECT SessionID FROM stats_{p}_processlist WHERE srv_port > 0 AND command <> 'Sleep'";
    let mut id = String::new();
    eventually("the statement to run", PATIENCE, async || {
        id = lab.admin(NODE, find).await.concat().concat();
        !id.is_empty()
    })
    .await;
    lab.admin(NODE, &format!("KILL CONNECTION {id}")).await;
    running.await.unwrap().unwrap_err();
    let expected = format!("{id} {} {sql}", lab.pick("HY000", "57P01"));
    assert_eq!(
        events(lab, &["thread_id", "sqlstate", "query"]).await,
        [expected]
    );
}

async fn files_rotate_and_binary_ones_can_be_read(lab: &Lab, client: &mut Client) {
    let written = counter(lab, "Eventslog_written").await;
    set(
        lab,
        &[("eventslog_format", "1"), ("eventslog_filesize", "1048576")],
    )
    .await;
    let long = format!("SELECT 1 /* {} */", "x".repeat(600_000));
    for sql in [&long, &long, "SELECT 'last'"] {
        client.values(Form::Text, sql).await;
    }
    let files = files(lab, "queries").await;
    let names: Vec<_> = files.iter().filter_map(|file| file.extension()).collect();
    assert_eq!(names, ["00000001", "00000002"]);
    let mut reader = Command::new(binary());
    let printed = reader
        .arg("eventslog")
        .args(&files)
        .output()
        .unwrap()
        .stdout;
    let printed = String::from_utf8(printed).unwrap();
    assert_eq!(printed.matches("ProxySQL LOG COM_QUERY: ").count(), 3);
    assert!(printed.contains("username=\"demo\"") && printed.ends_with("SELECT 'last'\n"));
    assert_eq!(counter(lab, "Eventslog_written").await, written + 3);
    assert_eq!(counter(lab, "Eventslog_dropped").await, 0);
}
