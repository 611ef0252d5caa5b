//! The client audit log.

use quorumsql_harness::client::{Client, Form};
use quorumsql_harness::wait::{PATIENCE, eventually};
use serde_json::Value;

use super::{NODE, summary, take};
use crate::lab::Lab;

pub(super) async fn check(lab: &Lab) {
    lab.rules(&[]).await;
    lab.set("auditlog_filename", "audit").await;
    let stranger = ("who\n\"", "hunter2");
    assert!(lab.login(NODE, stranger, "demo").await.is_err());
    let mut client = lab.client(NODE).await;
    let mut expected = vec!["Connect_ERR who\n\" demo", "Connect_OK demo demo"];
    if !lab.is_pgsql() {
        client.values(Form::Text, "USE information_schema").await;
    }
    if let Client::Mysql(mut conn) = client {
        conn.change_user(Default::default()).await.unwrap();
        conn.disconnect().await.unwrap();
        expected.extend([
            "Init_DB demo information_schema",
            "Change_User_OK demo demo",
        ]);
    } else {
        drop(client);
    }
    expected.extend(["Quit demo demo", "Close demo demo"]);
    let mut records = Vec::new();
    // Clients of the cases before this one may still be leaving.
    let is_own = |records: &[Value], record: &Value| {
        let is_login = |other: &&Value| summary(other, &["event"]).contains("Client_Connect");
        let mut logins = records.iter().filter(is_login);
        logins.any(|login| {
            login["thread_id"] == record["thread_id"]
                && login["client_addr"] == record["client_addr"]
        })
    };
    eventually("the end of the session", PATIENCE, async || {
        records.extend(take(lab, "audit").await);
        let is_close = |record: &Value| record["duration"].is_string() && is_own(&records, record);
        records.iter().any(is_close)
    })
    .await;
    let prefix = lab.pick("MySQL_Client_", "PgSQL_Client_");
    let line = |record| summary(record, &["event", "username", "schemaname"]).replace(prefix, "");
    let own = records.iter().filter(|record| is_own(&records, record));
    let mut lines: Vec<_> = own.map(line).collect();
    // The refusal may be of another thread.
    lines.sort_by_key(|line| !line.contains("_ERR"));
    assert_eq!(lines, expected);
    let all = serde_json::to_string(&records).unwrap();
    assert!(!all.contains("hunter2") && all.contains("\"ssl\":false"));
    // The lab uses the admin port of MySQL.
    assert_eq!(all.contains("Admin_Connect_OK"), !lab.is_pgsql());
    lab.set("auditlog_filename", "").await;
}
