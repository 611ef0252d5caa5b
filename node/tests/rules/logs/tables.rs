//! The event buffer, `DUMP EVENTSLOG`, and who may read the tables.

use quorumsql_harness::client::{Client, Form};
use quorumsql_harness::wait::{PATIENCE, eventually};

use super::{NODE, counter, set};
use crate::lab::Lab;

#[has_steps]
pub(super) async fn check(lab: &Lab) {
    let variables = [
        ("eventslog_default_log", "1"),
        ("eventslog_buffer_history_size", "3"),
        ("eventslog_table_memory_size", "2"),
    ];
    set(lab, &variables).await;
    let mut client = lab.client(NODE).await;
    stage!(a_dump_fills_both_tables(lab, &mut client).await);
    step!(stats_accounts_get_no_literals(lab).await);
    step!(rows_can_be_deleted(lab).await);
    step!(a_timer_dumps_the_buffer(lab, &mut client).await);
    let variables = ["default_log", "buffer_history_size", "sync_buffer_to_disk"]
        .map(|name| format!("eventslog_{name}"));
    set(lab, &variables.each_ref().map(|name| (&**name, "0"))).await;
}

async fn a_dump_fills_both_tables(lab: &Lab, client: &mut Client) {
    for word in ["one", "two", "three", "four"] {
        client.values(Form::Text, &format!("SELECT '{word}'")).await;
    }
    lab.admin(NODE, "DUMP {p} EVENTSLOG FROM BUFFER TO BOTH")
        .await;
    assert_eq!(counter(lab, "Eventslog_buffer_overwritten").await, 1);
    assert_eq!(words(lab, "stats").await, "'three' 'four'");
    assert_eq!(words(lab, "history").await, "'two' 'three' 'four'");
}

async fn rows_can_be_deleted(lab: &Lab) {
    let delete = "DELETE FROM stats_{p}_query_events WHERE query LIKE '%four%'";
    lab.admin(NODE, delete).await;
    assert_eq!(words(lab, "stats").await, "'three'");
}

async fn a_timer_dumps_the_buffer(lab: &Lab, client: &mut Client) {
    lab.set("eventslog_sync_buffer_to_disk", "1").await;
    client.values(Form::Text, "SELECT 'five'").await;
    let is_saved = async || words(lab, "history").await.ends_with("'four' 'five'");
    eventually("a dump without a command", PATIENCE, is_saved).await;
}

async fn words(lab: &Lab, table: &str) -> String {
    let sql = format!("SELECT substr(query, 8) FROM {table}_{{p}}_query_events ORDER BY id");
    lab.admin(NODE, &sql).await.concat().join(" ")
}

async fn stats_accounts_get_no_literals(lab: &Lab) {
    let address = (&*lab.demo.host(NODE), 6032);
    let mut stats = Client::mysql(address, ("stats", "stats"), None)
        .await
        .unwrap();
    for table in ["stats", "history"] {
        let table = format!("{table}_{}_query_events", lab.pick("mysql", "pgsql"));
        let all = stats
            .values(Form::Text, &format!("SELECT * FROM {table}"))
            .await;
        assert!(all.contains("demo") && !all.contains("four"), "{all}");
        let guess = format!("SELECT count(*) FROM {table} WHERE query LIKE '%four%'");
        assert_eq!(stats.values(Form::Text, &guess).await, "0");
        let join = format!("SELECT * FROM (SELECT '' AS query) NATURAL FULL JOIN {table}");
        let refusal = stats.query(&join).await.unwrap_err().message;
        assert!(refusal.contains("by ON only"), "{refusal}");
    }
}
