//! The query event log with its tables, the slow log and the audit log. Clients use node 2.

mod audit;
mod events;
mod slow;
mod tables;

use std::path::PathBuf;

use quorumsql_harness::own_file;
use serde_json::Value;

use crate::lab::Lab;

const NODE: usize = 1;

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    lab.root("CREATE TABLE logged (a SERIAL PRIMARY KEY, b INT)");
    step!(names_stay_in_the_directory(lab).await);
    steps!(events::check(lab).await);
    steps!(tables::check(lab).await);
    steps!(slow::check(lab).await);
    step!(audit::check(lab).await);
}

/// Sets variables, named without the protocol prefix.
async fn set(lab: &Lab, variables: &[(&str, &str)]) -> String {
    let set = |(name, value): &(&str, &str)| format!("SET {{p}}-{name} = '{value}'");
    let changes: Vec<_> = variables.iter().map(set).collect();
    let changes: Vec<_> = changes.iter().map(String::as_str).collect();
    lab.load("VARIABLES", &changes).await
}

/// The files of a log, once all records so far are written.
async fn files(lab: &Lab, name: &str) -> Vec<PathBuf> {
    lab.admin(NODE, "PROXYSQL FLUSH LOGS").await;
    let entries = std::fs::read_dir(lab.demo.node_dir(NODE).join("data")).unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.file_stem().is_some_and(|stem| stem == name));
    files.sort();
    files
}

/// Removes the files of a log, and returns the records.
async fn take(lab: &Lab, name: &str) -> Vec<Value> {
    let mut records = Vec::new();
    for file in files(lab, name).await {
        let text = own_file::read_to_string(&file).unwrap();
        records.extend(text.lines().map(|line| line.parse::<Value>().unwrap()));
        std::fs::remove_file(file).unwrap();
    }
    records
}

/// The values of these keys, with `-` for an absent key.
fn summary(record: &Value, keys: &[&str]) -> String {
    let text = |key: &&str| match &record[key] {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    keys.iter().map(text).collect::<Vec<_>>().join(" ")
}

async fn counter(lab: &Lab, name: &str) -> u64 {
    lab.counter(NODE, name).await
}

async fn names_stay_in_the_directory(lab: &Lab) {
    for (names, reason) in [
        (["../up", ""], "must not contain '..'"),
        (["logs/", ""], "not a directory"),
        (["same", "a/same"], "must differ from"),
    ] {
        let events = format!("SET {{p}}-eventslog_filename = '{}'", names[0]);
        let audit = format!("SET {{p}}-auditlog_filename = '{}'", names[1]);
        let refused = lab.try_load("VARIABLES", &[&events, &audit]).await;
        assert!(refused.unwrap_err().message.contains(reason), "{names:?}");
    }
    let elsewhere = tempfile::tempdir().unwrap();
    let path = elsewhere.path().join("moved").display().to_string();
    let names = [("eventslog_filename", ""), ("auditlog_filename", &*path)];
    assert!(set(lab, &names).await.contains("[node] logs_dir only"));
    let _client = lab.client(NODE).await;
    assert_eq!(set(lab, &[("auditlog_filename", "")]).await, "");
    assert!(!take(lab, "moved").await.is_empty());
    assert_eq!(std::fs::read_dir(elsewhere.path()).unwrap().count(), 0);
}
