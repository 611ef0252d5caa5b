//! `ctl top` and `ctl tail` show the statements of all nodes through one.

use std::process::Stdio;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use crate::lab::Lab;

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    lab.rules(&[]).await;
    step!(top_sums_all_nodes(lab).await);
    step!(tail_follows_statements_and_errors(lab).await);
}

async fn top_sums_all_nodes(lab: &Lab) {
    let top = first_line(lab, &["top", "-i", "1"], |table| {
        let has_run = |node: &str| table["nodes"][node].as_u64().is_some_and(|count| count > 0);
        has_run("node2") && has_run("node3")
    })
    .await;
    let row = &top["statements"][0];
    let executions = top["nodes"].as_object().unwrap().values();
    let rows = top["statements"].as_array().unwrap().iter();
    assert_eq!(
        executions.map(|count| count.as_u64().unwrap()).sum::<u64>(),
        rows.map(|row| row["count"].as_u64().unwrap()).sum::<u64>()
    );
    assert_eq!(
        (&row["user"], &row["protocol"]),
        (&"demo".into(), &lab.pick("mysql", "pgsql").into())
    );
}

async fn tail_follows_statements_and_errors(lab: &Lab) {
    let read = first_line(lab, &["tail", "--contains", "as TAILED"], |line| {
        assert_eq!(
            (&line["text"], &line["rows"]),
            (&"SELECT ? AS tailed".into(), &1.into())
        );
        line["node"] == "node3"
    })
    .await;
    assert_eq!(read["server"], format!("127.0.0.1:{}", lab.server.port()));
    let failed = first_line(lab, &["tail", "--errors"], |_| true).await;
    assert_eq!(failed["error"], lab.pick("1146", "42P01"));
    assert!(!failed.to_string().contains("secret"), "{failed}");

    let wrong = ctl(lab, &["tail", "--digest", "7"]).output().await.unwrap();
    assert!(String::from_utf8_lossy(&wrong.stderr).contains("digest must be 0x"));
}

fn ctl(lab: &Lab, arguments: &[&str]) -> Command {
    let mut command = Command::from(lab.demo.ctl(1));
    command.args(["-o", "json"]);
    command.args(arguments).kill_on_drop(true);
    command
}

/// Sends statements through nodes 2 and 3 until node 1 prints a line that `is_it`.
async fn first_line(lab: &Lab, arguments: &[&str], is_it: impl Fn(&Value) -> bool) -> Value {
    let mut child = ctl(lab, arguments).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut clients = [lab.client(2).await, lab.client(3).await];
    let traffic = async {
        loop {
            for client in &mut clients {
                client.query("SELECT 'secret' AS tailed").await.unwrap();
                client
                    .query("SELECT 'secret' FROM missing")
                    .await
                    .unwrap_err();
            }
        }
    };
    let found = async {
        loop {
            let line = lines.next_line().await.unwrap().expect("ctl has ended");
            let line = serde_json::from_str(&line).unwrap();
            if is_it(&line) {
                return line;
            }
        }
    };
    tokio::select! {
        line = found => line,
        never = traffic => never,
    }
}
