//! Faults of one node: limits, logs, the child process and the disk.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use quorumsql_harness::admin::admin;
use quorumsql_harness::certificates::Files;
use quorumsql_harness::client::Client;
use quorumsql_harness::client::Protocol::Mysql;
use quorumsql_harness::process::{free_port, run};

use super::replay::Recording;
use crate::lab::Lab;

pub(super) const RULES: [&str; 14] = [
    "ClientsNearLimit",
    "ClusterDown",
    "ConsensusStopped",
    "DescriptorsNearLimit",
    "LogRecordsDropped",
    "LoginsRefused",
    "McpDown",
    "McpTargetUnusable",
    "NodeAtRisk",
    "NodeDegraded",
    "RetrievalDown",
    "RetrievalSourceFails",
    "SpansDropped",
    "UserNearLimit",
];

#[test]
async fn faults_of_a_node_fire_their_rules() {
    let collector = format!("http://127.0.0.1:{}", free_port());
    let files = Files::default();
    let logs = files.path().join("logs");
    fs::create_dir(&logs).unwrap();
    let environment = vec![
        ("QUORUMSQL_NODE__LOGS_DIR", logs.display().to_string()),
        ("QUORUMSQL_DEMO_NO_MCP", "false".into()),
        ("QUORUMSQL_STORAGE_FAULTS", "1".into()),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", collector),
        ("OTEL_TRACES_SAMPLER", "always_on".into()),
        ("OTEL_BSP_SCHEDULE_DELAY", "50".into()),
    ];
    let mut lab = Lab::start(1, &[], &environment);
    let mut recording = Recording::start(&lab, 1, &RULES).await;
    fs::remove_dir(&logs).unwrap();
    // `finish` fails unless every rule has fired, so no stage can be left out.
    stage!(lost_records(&lab, &mut recording).await);
    stage!(agents(&lab, &mut recording).await);
    stage!(limits(&lab, &mut recording).await);

    lab.sql("PROXYSQL PAUSE").await;
    recording.fires(&lab, &["NodeDegraded"]).await;
    fs::write(lab.demo.node_dir(1).join("data/raft/fault"), "errno 5").unwrap();
    let mut admin = Client::Mysql(admin(&lab.demo.host(1)).await);
    admin
        .query("SET mysql-wait_timeout = 1000")
        .await
        .unwrap_err();
    recording.fires(&lab, &["ConsensusStopped"]).await;
    lab.demo.kill(1);
    recording.fires(&lab, &["ClusterDown"]).await;
    recording.finish();
}

/// No collector listens, and the directory of the logs is gone.
async fn lost_records(lab: &Lab, recording: &mut Recording) {
    lab.set(Mysql, "eventslog_filename", "queries.log").await;
    lab.set(Mysql, "eventslog_default_log", "1").await;
    let mut client = lab.client(1, Mysql).await;
    let query = async || drop(client.query("SELECT count(*) FROM orders").await);
    (recording.fires_while(lab, &["SpansDropped", "LogRecordsDropped"], query)).await;
}

async fn agents(lab: &Lab, recording: &mut Recording) {
    lab.sql("UPDATE mcp_auth_profiles SET db_username = 'nobody'; LOAD MCP PROFILES TO RUNTIME")
        .await;
    (recording.fires(lab, &["McpTargetUnusable", "RetrievalSourceFails"])).await;

    let taken = TcpListener::bind((lab.demo.host(1), free_port())).unwrap();
    let port = taken.local_addr().unwrap().port();
    lab.sql(&format!(
        "SET mcp-port = {port}; LOAD MCP VARIABLES TO RUNTIME"
    ))
    .await;
    recording.fires(lab, &["McpDown"]).await;

    let node = lab.demo.pid(1).to_string();
    let kill_worker = async || {
        let mut pkill = Command::new("pkill");
        pkill.args(["-KILL", "-P", &node, "-f", "ai-worker"]);
        let _is_found = pkill.status().unwrap();
    };
    (recording.fires_while(lab, &["RetrievalDown"], kill_worker)).await;
    lab.sql(
        "SET mcp-enabled = false; SET genai-rag_enabled = false; \
         LOAD MCP VARIABLES TO RUNTIME; LOAD GENAI VARIABLES TO RUNTIME",
    )
    .await;
}

async fn limits(lab: &Lab, recording: &mut Recording) {
    lab.set(Mysql, "max_connections", "1").await;
    lab.sql("UPDATE mysql_users SET max_connections = 1; LOAD MYSQL USERS TO RUNTIME")
        .await;
    let host = lab.demo.host(1);
    let mut clients = Vec::new();
    let log_in =
        async || clients.extend(Client::mysql((&host, 6033), ("demo", "demo"), None).await);
    let full = ["ClientsNearLimit", "UserNearLimit", "LoginsRefused"];
    recording.fires_while(lab, &full, log_in).await;

    let pid = lab.demo.pid(1).to_string();
    let set_limit = |limit: usize| run(&["prlimit", "--pid", &pid, &format!("--nofile={limit}:")]);
    // Idle connections take so many descriptors that the node can still serve at 90 %.
    let idle: Vec<_> = futures::future::join_all((0..60).map(|_| admin(&host))).await;
    let open = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
    let _quiet = set_limit(open * 11 / 10);
    recording
        .fires(lab, &["DescriptorsNearLimit", "NodeAtRisk"])
        .await;
    drop((idle, set_limit(1024)));
}
