//! A second cluster meets the same servers: a copy made from a backup of the first, or another team's
//! cluster with an account of its own.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use quorumsql_harness::cluster::binary;
use quorumsql_harness::process::{Signal, try_output};
use quorumsql_harness::servers::Product;

use super::lab::Lab;
use crate::support::{LIMIT, eventually};

// Each cluster has one node.
const PRODUCTION: usize = 1;
const COPY: usize = 2;
const DRILL: usize = 3;
const OTHER_TEAM: usize = 4;

const CHANGES: &str = "SELECT group_concat(action) FROM failover_decisions \
    WHERE action IN ('manage', 'yield', 'take_over')";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_has_one_manager() {
    let mut lab = backed_up(Product::Postgres).await;
    step!(another_account_makes_no_second_manager(&mut lab).await);
    step!(a_drill_changes_nothing(&mut lab).await);
    stage!(a_copy_watches_until_it_takes_over(&mut lab).await);
    step!(a_copy_routes_by_the_managers_promotions(&mut lab).await);
}

async fn a_copy_routes_by_the_managers_promotions(lab: &mut Lab) {
    let [_, target, _] = lab.roles();
    lab.cluster.nodes = vec![PRODUCTION];
    lab.command(lab.switchover_to(target)).await;
    let reason = "a former primary, and still writable";
    let has_reason = |problems: &str| problems.contains(reason);
    lab.cluster
        .wait_node(
            PRODUCTION,
            "SELECT * FROM stats_problems",
            reason,
            has_reason,
        )
        .await;
    lab.cluster.nodes = vec![COPY];
    lab.wait_writer(&[target]).await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_has_one_manager() {
    let mut lab = backed_up(Product::MariaDb).await;
    step!(another_account_makes_no_second_manager(&mut lab).await);
    stage!(a_copy_watches_until_it_takes_over(&mut lab).await);
    step!(a_forged_claim_stops_no_manager(&mut lab).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_has_one_manager() {
    let mut lab = backed_up(Product::Mysql).await;
    step!(another_account_makes_no_second_manager(&mut lab).await);
    step!(a_copy_watches_until_it_takes_over(&mut lab).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_script_promotes_despite_lingering_sessions_and_borrowed_names() {
    let mut lab = backed_up(Product::Postgres).await;
    let [old, target, other] = lab.roles();
    lab[old].query("CREATE ROLE guest LOGIN PASSWORD 'guest'");
    let has_guest = "SELECT count(*) FROM pg_roles WHERE rolname = 'guest'";
    eventually("the role on the target", LIMIT, async || {
        lab[target].query(has_guest) == "1"
    })
    .await;
    // A paused node's connections stay open, like those of a dead host.
    lab.cluster.demo.signal(PRODUCTION, Signal::STOP);
    lab.servers[old].kill();
    let mut impostor = lab
        .connect("127.0.0.1", lab[target].port(), "guest")
        .await
        .expect("a login");
    impostor
        .query("SET application_name = 'quorumsql-claims another'")
        .await;
    let activity =
        tokio::spawn(
            async move { while impostor.try_query("SELECT pg_sleep(0.5)").await.is_ok() {} },
        );

    restore(&mut lab, COPY, &[]);
    lab.wait_alert(&["watching"]).await;
    lab.wait_alert(&["no_writable_server", "FORCE"]).await;
    let advice = "SELECT count(*) FROM stats_problems WHERE action LIKE '%HOSTGROUP 10 FORCE%'";
    lab.cluster.wait(advice, "1").await;
    lab.command(format!("{} FORCE", lab.promote(target))).await;
    lab.wait_writer(&[target]).await;
    lab.wait_protected(&[other]).await;
    activity.abort();

    // The former cluster wakes up as the newcomer.
    lab.cluster.demo.signal(PRODUCTION, Signal::CONT);
    lab.wait_alert(&["other_cluster", "watches"]).await;
    lab.cluster.wait(CHANGES, "manage").await;
    lab.cluster.nodes = vec![PRODUCTION];
    lab.wait_alert(&["not_managing"]).await;
    lab.wait_writer(&[target]).await;
}

/// The other cluster's executor has the account `demo`, which may do everything.
async fn another_account_makes_no_second_manager(lab: &mut Lab) {
    let protocol = lab.cluster.protocol;
    let session = executor_session(lab);
    let demo = &mut lab.cluster.demo;
    let config = demo.configure(OTHER_TEAM).expect("a bootstrap file");
    let password = demo.node_dir(PRODUCTION).with_file_name("admin-password");
    let mut init = Command::new(binary());
    init.arg("init").arg("--config").arg(config);
    try_output(init.arg("--admin-password-file").arg(password)).expect("a cluster");
    demo.restart(OTHER_TEAM);
    lab.cluster.nodes = vec![OTHER_TEAM];
    let accounts = [
        "executor_username = 'demo'",
        "executor_password = 'demo'",
        "monitor_username = 'monitor'",
        "monitor_password = 'monitor'",
    ];
    lab.cluster.set(&accounts).await;

    let mut setup = lab.cluster.demo.ctl(OTHER_TEAM);
    setup.args([
        "setup",
        &format!("--{protocol}"),
        &lab[lab.writer].address(),
    ]);
    setup.args(["--user", "demo", "--database", "demo", "--managed"]);
    let output = setup
        .env("QUORUMSQL_APP_PASSWORD", "demo")
        .output()
        .expect("a process");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let is_named = text.contains("another quorumsql cluster seems to manage");
    assert!(is_named && !output.status.success(), "{text}");

    // The other team hands the domain over in SQL.
    let rows = lab
        .servers
        .iter()
        .map(|server| format!("(10, '127.0.0.1', {})", server.port()));
    let rows = Vec::from_iter(rows).join(", ");
    lab.cluster
        .execute(&[
            &format!("INSERT INTO {protocol}_servers (hostgroup_id, hostname, port) VALUES {rows}"),
            &format!("INSERT INTO {protocol}_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (10, 20)"),
            &format!("LOAD {protocol} SERVERS TO RUNTIME"),
        ])
        .await;
    lab.set_policy("min_copies = 2").await;
    lab.wait_alert(&["not_managing", "another cluster"]).await;
    lab.wait_state("protected, ackers", "0 []").await;
    lab.cluster.nodes = vec![PRODUCTION];
    lab.wait_alert(&["other_cluster", "watches"]).await;
    lab.wait_protected(&lab.replicas()).await;
    assert_eq!(lab[lab.writer].query(&session), "1");
    lab.cluster.demo.kill(OTHER_TEAM);
}

/// User locks need no privilege. Not even a new leader takes them for a reason to let go.
async fn a_forged_claim_stops_no_manager(lab: &mut Lab) {
    let forgery = "DO GET_LOCK('quorumsql.slot.7', 0), \
        GET_LOCK(CONCAT('quorumsql.claims.', CONNECTION_ID()), 0)";
    let mut impostors = Vec::new();
    for server in &lab.servers {
        let impostor = lab.connect("127.0.0.1", server.port(), "demo").await;
        let mut impostor = impostor.expect("a login");
        impostor.query(forgery).await;
        impostors.push(impostor);
    }
    lab.cluster.demo.kill(COPY);
    lab.cluster.demo.kill(PRODUCTION);
    lab.cluster.demo.restart(PRODUCTION);
    lab.cluster.nodes = vec![PRODUCTION];
    lab.wait_alert(&["other_cluster", "forge"]).await;
    let replicas = lab.replicas();
    lab.servers[lab.writer].kill();
    lab.wait_writer(&replicas).await;
}

async fn backed_up(product: Product) -> Lab {
    let lab = Lab::start(product, 1, 3).await;
    lab.manage("min_copies = 2").await;
    let job = "INSERT INTO scheduler (id, interval_ms, filename) VALUES (1, 500, 'job')";
    lab.cluster
        .execute(&[job, "LOAD SCHEDULER TO RUNTIME"])
        .await;
    lab.cluster.demo.create_backup(PRODUCTION);
    lab
}

/// Starts `node` from the backup, and turns the lab to it. Returns the file that its job creates.
fn restore(lab: &mut Lab, node: usize, options: &[&str]) -> PathBuf {
    let demo = &mut lab.cluster.demo;
    let config = demo.configure(node).expect("a bootstrap file");
    let mut command = Command::new(binary());
    command
        .arg("restore")
        .args(options)
        .arg("--config")
        .arg(config);
    try_output(command.arg(demo.node_dir(PRODUCTION).join("backup"))).expect("a restore");
    let programs = demo.node_dir(node).join("programs");
    fs::create_dir(&programs).expect("a directory");
    fs::write(programs.join("job"), "#!/bin/sh\n: >ran\n").expect("a program");
    fs::set_permissions(programs.join("job"), fs::Permissions::from_mode(0o755)).expect("a mode");
    demo.restart_with(
        node,
        &[("QUORUMSQL_NODE__PROGRAMS_DIR", &programs.to_string_lossy())],
    );
    lab.cluster.nodes = vec![node];
    programs.join("ran")
}

/// A query that counts 1 for as long as the executor's present session on the writer lasts.
fn executor_session(lab: &Lab) -> String {
    let (id, sessions) = match lab.product {
        Product::Postgres => (
            "pid",
            "FROM pg_stat_activity WHERE application_name = 'quorumsql-executor'",
        ),
        _ => (
            "id",
            "FROM information_schema.processlist \
             WHERE user = 'executor' AND command NOT LIKE 'Binlog Dump%' \
             AND IS_USED_LOCK(CONCAT('quorumsql.watches.', id)) IS NULL",
        ),
    };
    let oldest = lab[lab.writer].query(&format!("SELECT MIN({id}) {sessions}"));
    format!("SELECT COUNT(*) {sessions} AND {id} = {oldest}")
}

async fn assert_hosts_get_no_answer(lab: &Lab, why: &str) {
    let address = format!("{}:6034", lab.cluster.demo.host(lab.cluster.nodes[0]));
    let connecting =
        quorumsql_ctl::standing::NodeClient::connect(&address, None, ("admin", "admin"));
    let mut client = connecting.await.expect("a connection");
    let refusal = client
        .standings(Default::default())
        .await
        .expect_err("no standings");
    assert!(format!("{refusal:#}").contains(why), "{refusal:#}");
}

async fn a_drill_changes_nothing(lab: &mut Lab) {
    let trace = restore(lab, DRILL, &["--drill"]);
    let listed = "SELECT count(*) FROM stats_problems WHERE kind = 'drill'";
    lab.cluster.wait(listed, "1").await;
    lab.wait_state("phase", "open").await;
    for command in [
        format!("FAILOVER TAKE OVER {}", lab.domain()),
        format!("{} FORCE", lab.promote(1)),
    ] {
        lab.assert_refused(command, "is a drill").await;
    }
    assert_hosts_get_no_answer(lab, "is a drill").await;
    lab.wait_rounds(lab.writer).await;
    assert!(!trace.exists(), "the scheduler has run a job");
    lab.cluster.demo.kill(DRILL);
}

async fn a_copy_watches_until_it_takes_over(lab: &mut Lab) {
    let trace = restore(lab, COPY, &[]);
    let session = executor_session(lab);
    eventually("the job, which only a drill omits", LIMIT, async || {
        trace.exists()
    })
    .await;
    lab.wait_alert(&["not_managing", "FAILOVER TAKE OVER"])
        .await;
    lab.cluster.wait(CHANGES, "yield").await;
    lab.assert_refused(
        format!("{} FORCE", lab.promote(1)),
        "another cluster manages",
    )
    .await;
    assert_hosts_get_no_answer(lab, "another cluster manages").await;
    lab.cluster.nodes = vec![PRODUCTION];
    lab.wait_alert(&["other_cluster", "watches"]).await;
    assert_eq!(lab[lab.writer].query(&session), "1");

    // The incumbent's restart is no opening for the copy.
    lab.cluster.demo.kill(PRODUCTION);
    lab.cluster.demo.restart(PRODUCTION);
    lab.wait_alert(&["other_cluster", "watches"]).await;

    for (winner, loser) in [(COPY, PRODUCTION), (PRODUCTION, COPY)] {
        lab.cluster.nodes = vec![winner];
        lab.command(format!("FAILOVER TAKE OVER {}", lab.domain()))
            .await;
        lab.wait_protected(&lab.replicas()).await;
        lab.cluster.wait(CHANGES, "yield,take_over").await;
        lab.cluster.nodes = vec![loser];
        lab.wait_alert(&["not_managing"]).await;
        lab.wait_state("protected, ackers", "0 []").await;
    }
}
