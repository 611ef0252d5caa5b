//! The commands of a cutover in SQL, `ctl`, gRPC and the console, and what operators see meanwhile.

use std::process::Command;

use quorumsql_harness::client::Client;
use quorumsql_harness::process::try_output;
use quorumsql_harness::servers::SideOptions;
use quorumsql_harness::wait::equal;
use quorumsql_proto::admin::{ChangeRequest, PrepareCutoverRequest};
use tonic::Code;

use super::lab::{Lab, command};
use crate::operator::{assert_has, by, ctl, grpc};
use crate::support::{LIMIT, eventually};

/// Keeps a cutover in step `drain` for as long as a transaction is open.
const ENDLESS_DRAIN: &str = "drain_ms = 600000";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_check_and_run_a_cutover_through_each_port() {
    let options = SideOptions {
        schema: "CREATE UNLOGGED TABLE scratch (k int PRIMARY KEY); INSERT INTO scratch VALUES (1)",
        ..SideOptions::default()
    };
    let lab = Lab::start(3, options).await;
    lab.cluster.set_policy(ENDLESS_DRAIN).await;
    step!(only_a_broken_follower_raises_an_alarm(&lab).await);
    stage!(a_finding_must_be_accepted_by_name(&lab).await);
    step!(checks_need_an_admin_and_are_audited(&lab).await);
    step!(a_repeated_call_runs_once_across_a_change_of_the_leader(&lab).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn the_console_aborts_a_cutover_and_its_backup_opens_nothing() {
    let mut lab = Lab::start(3, SideOptions::default()).await;
    let console = [
        "SET admin-web_enabled = true",
        "LOAD ADMIN VARIABLES TO RUNTIME",
    ];
    lab.cluster.execute(&console).await;
    lab.cluster.set_policy(ENDLESS_DRAIN).await;
    lab.wait_ready(&lab.new).await;
    let mut client = open_transaction(&lab).await;
    let answer = lab.begin(command("CUTOVER", &lab.new, ""));
    lab.wait_step("drain").await;
    lab.cluster.demo.create_backup(1);

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/web/browser/cutover.js");
    let modules = std::env::var("QUORUMSQL_BROWSER_MODULES").expect("run ./deploy/test");
    let mut browser = Command::new("node");
    browser
        .args([script, &lab.cluster.demo.net])
        .env("NODE_PATH", modules);
    try_output(&mut browser).unwrap_or_else(|output| panic!("{output}"));
    let error = answer.await.expect("no panic").expect_err("aborted");
    assert_has(&error, "aborted: ");
    client
        .query("COMMIT")
        .await
        .expect("the transaction is unharmed");

    lab.wait_ready(&lab.new).await;
    lab.cutover(&lab.new, "").await;
    step!(a_restored_record_is_abandoned(&mut lab).await);
}

async fn connect(lab: &Lab, port: u16, user: &str) -> Client {
    let host = lab.cluster.demo.host(1);
    Client::pgsql((&host, port), (user, user), user)
        .await
        .expect("a login")
}

async fn open_transaction(lab: &Lab) -> Client {
    let mut client = connect(lab, 6133, "demo").await;
    client
        .query("BEGIN; DELETE FROM ledger")
        .await
        .expect("a transaction");
    client
}

fn failover(lab: &Lab, arguments: &str) -> Result<String, String> {
    ctl(
        &lab.cluster,
        2,
        &format!("failover {arguments} --hostgroup 10"),
    )
}

async fn only_a_broken_follower_raises_an_alarm(lab: &Lab) {
    let cluster = &lab.cluster;
    let target = lab.new.primary.address();
    let problems = "SELECT 'problems', group_concat(summary) FROM stats_problems";
    let alter = |verb| {
        lab.new
            .query(&format!("ALTER SUBSCRIPTION quorumsql_cutover {verb}"))
    };
    alter("DISABLE");
    let is_broken = |answer: &str| answer.contains("no longer follows");
    cluster
        .wait_node(1, problems, "a broken follower", is_broken)
        .await;
    alter("ENABLE");

    let is_quiet = |answer: &str| {
        answer.starts_with("problems")
            && !is_broken(answer)
            && !answer.contains(&target)
            && !answer.contains("another database cluster")
    };
    cluster.wait_node(1, problems, "no alarm", is_quiet).await;
    let ending = format!("{target} 0");
    cluster
        .wait_node(1, "SHOW FAILOVER STATUS PGSQL", &ending, |answer| {
            answer.ends_with(&ending)
        })
        .await;
    eventually("the lag as a metric", LIMIT, async || {
        let metrics = cluster.demo.http(cluster.leader().await, "/metrics");
        metrics.is_some_and(|(_, text)| text.contains("quorumsql_failover_follower_lag_bytes{"))
    })
    .await;
    for arguments in ["doctor", "failover prepare --protocol pgsql --hostgroup 10"] {
        eventually(arguments, LIMIT, async || {
            let text = ctl(cluster, 1, arguments)?;
            if text.contains(&target) {
                Err(text)
            } else {
                Ok(())
            }
        })
        .await;
    }
}

async fn a_finding_must_be_accepted_by_name(lab: &Lab) {
    let target = lab.new.primary.address();
    let mut admin = connect(lab, 6132, "admin").await;
    eventually("only the unlogged table", LIMIT, async || {
        let rows = admin.query(&command("PREPARE", &lab.new, "COMPARE")).await;
        let rows = rows
            .expect("findings")
            .into_iter()
            .filter(|row| row[4] != "note");
        equal(
            Vec::from_iter(rows.map(|row| row[3..].join(" "))),
            ["unlogged accept"],
        )
    })
    .await;
    let error = failover(lab, &format!("prepare --to {target}")).expect_err("a finding");
    assert_has(&error, "would be refused");
    let error = lab
        .try_cutover(&lab.new, "ACCEPT 'matviews'")
        .await
        .expect_err("another cause");
    for part in ["unlogged: ", "ACCEPT 'unlogged,matviews'", "scratch"] {
        assert_has(&error, part);
    }
    let plan = failover(
        lab,
        &format!("cutover {target} --accept unlogged,types --dry-run"),
    );
    assert_has(&plan.expect("a dry run"), "dry_run: drain");
    let plan = failover(lab, &format!("cutover {}", lab.old.primary.address()));
    assert_has(&plan.expect("the writer"), "unchanged");
}

async fn checks_need_an_admin_and_are_audited(lab: &Lab) {
    let request = PrepareCutoverRequest {
        hostgroup: Some(10),
        server: lab.new.primary.address(),
        ..PrepareCutoverRequest::default()
    };
    let refusal = grpc(&lab.cluster, 1)
        .await
        .prepare_cutover(by("stats", request))
        .await;
    assert_eq!(
        refusal.expect_err("no right").code(),
        Code::PermissionDenied
    );
    let refusal = connect(lab, 6132, "stats")
        .await
        .query(&command("PREPARE", &lab.new, ""))
        .await;
    assert!(
        refusal
            .expect_err("no right")
            .contains("needs an admin account")
    );
    let audit = "SELECT DISTINCT channel FROM admin_audit WHERE statement LIKE 'FAILOVER PREPARE%'";
    for (node, channel) in [(1, "pgsql"), (2, "grpc")] {
        lab.cluster
            .wait_node(node, audit, channel, |answer| answer.contains(channel))
            .await;
    }
}

async fn a_repeated_call_runs_once_across_a_change_of_the_leader(lab: &Lab) {
    let cluster = &lab.cluster;
    let target = lab.new.primary.address();
    let request = ChangeRequest {
        hostgroup: Some(10),
        server: target.clone(),
        accept: vec!["unlogged".into(), "types".into()],
        request_id: "once".into(),
        ..ChangeRequest::default()
    };
    let call = async |node| {
        let answer = grpc(cluster, node)
            .await
            .cutover(by("admin", request.clone()))
            .await;
        answer.expect("a cutover").into_inner().plans
    };
    cluster.execute(&["FAILOVER FREEZE"]).await;
    let mut client = open_transaction(lab).await;
    let meanwhile = async {
        lab.wait_step("drain").await;
        let status = failover(lab, "status --protocol pgsql").expect("the status");
        assert_has(&status, &format!("drain of a cutover, target {target}"));
        let second = lab.try_cutover(&lab.new, "ACCEPT 'unlogged'").await;
        assert_has(&second.expect_err("one at a time"), "has not ended");
        let next = cluster.leader().await % 3 + 1;
        eventually("another leader", LIMIT, async || {
            drop(ctl(
                cluster,
                next,
                &format!("transfer-leadership --to node{next}"),
            ));
            cluster.leader().await == next
        })
        .await;
        let (repeated, committed) = tokio::join!(call(2), client.query("COMMIT"));
        committed.expect("the transaction ends");
        repeated
    };
    let (first, repeated) = tokio::join!(call(1), meanwhile);
    assert_eq!((&repeated, &call(3).await), (&first, &first));
    let moved = first[0]
        .servers
        .iter()
        .find(|row| row.server == target)
        .expect("the target");
    assert_eq!([&moved.role, &moved.new_role], ["quarantined", "writer"]);
    lab.wait_serving(&lab.new).await;
    let steps = "SELECT action FROM failover_decisions WHERE reason = 'cutover' AND result = 'committed' ORDER BY seq";
    cluster
        .wait(steps, "drain; fence; catch_up; turn; move; admit; tidy")
        .await;
    client
        .query("SELECT 1")
        .await
        .expect("equal types end no session");
}

/// The backup has a cutover in step `drain`, but the new side serves by now.
async fn a_restored_record_is_abandoned(lab: &mut Lab) {
    let cluster = &mut lab.cluster;
    for node in std::mem::replace(&mut cluster.nodes, vec![1]) {
        cluster.demo.kill(node);
    }
    std::fs::remove_dir_all(cluster.demo.node_dir(1).join("data")).expect("the data");
    cluster.demo.restore_backup(1);
    cluster.wait_alert("CONNECTION LIMIT 200").await;
    let record = "SELECT step, cutover_step FROM failover_state";
    cluster.wait(record, "NULL abandoned").await;

    let delete = format!(
        "DELETE FROM pgsql_servers WHERE port = {}",
        lab.old.primary.port
    );
    cluster
        .execute(&[&delete, "LOAD PGSQL SERVERS TO RUNTIME"])
        .await;
    eventually("the new side's identity", LIMIT, async || {
        cluster
            .demo
            .try_admin(1, "FAILOVER ACCEPT IDENTITY PGSQL HOSTGROUP 10")
    })
    .await;
    cluster.execute(&["FAILOVER ACK PGSQL HOSTGROUP 10"]).await;
    cluster.wait(record, "NULL NULL").await;
    lab.wait_serving(&lab.new).await;
}
