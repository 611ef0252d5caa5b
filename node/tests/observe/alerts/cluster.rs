//! Faults of a cluster's members.

use std::fs;
use std::process::Command;

use quorumsql_harness::admin;
use quorumsql_harness::client::Client;
use quorumsql_harness::cluster::binary;
use quorumsql_harness::process::{run, try_output};
use quorumsql_harness::wait::eventually;

use super::replay::Recording;
use crate::lab::{Lab, PATIENT, POLLING};

pub(super) const RULES: [&str; 11] = [
    "ConfigDiverged",
    "FrequentElections",
    "LocalOverride",
    "MemberBehind",
    "NoFailoverHolder",
    "NoQuorum",
    "NodeDown",
    "NodeFenced",
    "SessionPanics",
    "VersionSkew",
    "VoterUnreachable",
];

#[test]
async fn faults_of_members_fire_their_rules() {
    let mut lab = Lab::start(3, &[], &Vec::new());
    lab.sql(
        "REPLACE INTO failover_domains (protocol, writer_hostgroup, minority_policy) \
         VALUES ('mysql', 10, 'fence_writes'); LOAD FAILOVER TO RUNTIME",
    )
    .await;
    let mut recording = Recording::start(&lab, 3, &RULES).await;

    for node in [2, 1, 2, 1, 2, 1] {
        lead(&lab, node).await;
        recording.scrape(&lab);
    }
    recording.fires(&lab, &["FrequentElections"]).await;

    lab.demo.kill(3);
    (recording.fires(&lab, &["NodeDown", "VoterUnreachable"])).await;
    let mut admin = Client::Mysql(admin::admin(&lab.demo.host(1)).await);
    let mut entries = 0;
    while entries <= 1000 {
        let sql = format!(
            "REPLACE INTO scheduler (id, interval_ms, filename, active) VALUES (1, 100, '{entries}', 0)"
        );
        entries += usize::from(admin.query(&sql).await.is_ok());
    }
    recording.fires(&lab, &["MemberBehind"]).await;

    lab.demo.kill(2);
    (recording.fires(&lab, &["NoQuorum", "NoFailoverHolder", "NodeFenced"])).await;
    lab.sql("SET LOCAL OVERRIDE mysql-max_connections = 5000")
        .await;
    recording.fires(&lab, &["LocalOverride"]).await;

    let omit = ("QUORUMSQL_TEST_OMIT", "mysql_query_rules".into());
    let panic = ("QUORUMSQL_TEST_PANIC", "1".into());
    lab.restart(2, &vec![omit, panic]).await;
    let host = lab.demo.host(2);
    let log_in = async || {
        let client = Client::pgsql((&host, 6133), ("demo", "demo"), "demo").await;
        assert!(client.is_err());
    };
    (recording.fires_while(&lab, &["SessionPanics"], log_in)).await;

    restart_as_another_build(&mut lab, 3);
    recording.fires(&lab, &["VersionSkew"]).await;

    // Node 2 omits changes of rules. Without node 3, no majority can send it away.
    lab.demo.kill(3);
    let mut admin = Client::Mysql(admin::admin(&lab.demo.host(1)).await);
    let change = async || {
        drop(
            admin
                .query("UPDATE mysql_query_rules SET delay = ifnull(delay, 0) + 1")
                .await,
        )
    };
    (recording.fires_while(&lab, &["ConfigDiverged"], change)).await;
    recording.finish();
}

async fn lead(lab: &Lab, node: usize) {
    let endpoint = format!("{}:6034", lab.demo.host(1));
    let name = format!("node{node}");
    eventually("a change of leader", POLLING, async || {
        let mut ctl = Command::new(binary());
        ctl.args([
            "ctl",
            "--endpoint",
            &endpoint,
            "transfer-leadership",
            "--to",
            &name,
        ]);
        try_output(&mut ctl).is_ok()
    })
    .await;
}

/// Starts a node from a copy of the binary that names another version.
fn restart_as_another_build(lab: &mut Lab, node: usize) {
    let own = binary();
    let copy = lab.demo.node_dir(node).join("quorumsql");
    let own = own.to_str().unwrap();
    let copy = copy.to_str().unwrap();
    let version = run(&[own, "--version"]);
    let build = version.split_whitespace().nth(1).unwrap();
    let edit = format!(r"s/\Q{build}\E/{}~/g", &build[..build.len() - 1]);
    fs::copy(own, copy).unwrap();
    let _quiet = run(&["perl", "-0777", "-pi", "-e", &edit, copy]);
    let script = r#"mount --bind "$0" "$1" && shift && exec "$@""#;
    let wrapper = ["unshare", "--mount", "sh", "-c", script, copy, own];
    lab.demo.restart_under(node, &wrapper, &PATIENT);
}
