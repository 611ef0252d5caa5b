//! Members of a cluster of real processes: replaced, removed, and refused when they come back; leadership on request.

mod certificates;
mod client_trust;
mod copies;
mod disasters;
mod growth;
mod satellites;
mod traffic;

use std::process::{Command, Output};
use std::time::Duration;

use mysql_async::prelude::Queryable;
use quorumsql_harness::cluster::{Demo, PATIENT, binary, gone};
use quorumsql_harness::own_file;
use quorumsql_harness::wait::wait_for;
use quorumsql_proto::admin::RemoveRequest;
use quorumsql_proto::admin::cluster_admin_client::ClusterAdminClient;

use super::support::{admin, eventually, execute, leader, mysql, one, refusal_of, text};

const LIMIT: Duration = Duration::from_secs(60);

/// For tests in which many debug builds share two cores, and no statement may fail.
const SLOW_TIMINGS: &[(&str, &str)] = &quorumsql_harness::cluster::SLOW_TIMINGS;

/// For the same tests: few probes, and no deadline that the speed of the machine decides.
async fn allow_for_a_busy_machine(demo: &Demo) {
    // The limit for changes comes first, because the LOAD of all modules may need it.
    let changes = "SET admin-write_timeout_ms = 60000";
    let deadlines = "UPDATE global_variables SET variable_value = '60000' \
                     WHERE substr(variable_name, 7) IN ('connect_timeout_client', 'connect_timeout_server', 'connect_timeout_server_max', \
                     'monitor_connect_timeout', 'monitor_ping_timeout', 'monitor_read_only_timeout', 'monitor_connect_interval')";
    let probes = "UPDATE global_variables SET variable_value = '3000' \
                  WHERE substr(variable_name, 7) IN ('monitor_ping_interval', 'monitor_read_only_interval')";
    execute(
        &mut admin(&demo.host(1)).await,
        &[
            changes,
            "LOAD ADMIN VARIABLES TO RUNTIME",
            deadlines,
            probes,
            "LOAD ALL TO RUNTIME",
        ],
    )
    .await;
}

/// Runs the binary; a node that starts although it should not is ended by the time.
fn command(arguments: &[&str]) -> Output {
    Command::new("timeout")
        .arg("60")
        .arg(binary())
        .args(arguments)
        .output()
        .expect("timeout is installed")
}

/// The output of a command that must succeed.
fn printed(arguments: &[&str]) -> String {
    let output = command(arguments);
    assert!(
        output.status.success(),
        "{arguments:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// The error text of a command that must fail.
fn refused(arguments: &[&str]) -> String {
    let output = command(arguments);
    assert!(
        !output.status.success(),
        "{arguments:?}: {}",
        String::from_utf8_lossy(&output.stdout)
    );
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// A removed node may start once more if some peers have not heard of the removal, and then learns
/// of the removal.
fn assert_no_way_back(demo: &Demo, node: usize, id: &str) {
    let config = demo
        .node_dir(node)
        .join("quorumsql.toml")
        .display()
        .to_string();
    let refusal = wait_for("a removed node to be refused at its start", LIMIT, || {
        let run = [
            "15",
            &binary().display().to_string(),
            "run",
            "--config",
            &config,
        ];
        let output = Command::new("timeout")
            .args(run)
            .output()
            .expect("timeout is installed");
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        text.contains("was removed").then_some(text)
    });
    assert!(
        refusal.contains(&format!("node {id} was removed from cluster"))
            && refusal.contains("cannot come back"),
        "{refusal}"
    );
}

/// `ctl …` at node `through`.
fn ctl<'a>(endpoint: &'a str, verb: &[&'a str]) -> Vec<&'a str> {
    [&["ctl", "--endpoint", endpoint], verb].concat()
}

/// The leader and the leader's address, from the metadata of a refusal.
async fn told_leader(endpoint: &str) -> (String, String) {
    let endpoint =
        tonic::transport::Endpoint::from_shared(format!("http://{endpoint}")).expect("an address");
    let mut client = ClusterAdminClient::new(endpoint.connect().await.expect("a gRPC connection"));
    let mut request = tonic::Request::new(RemoveRequest {
        node_id: 99,
        force: false,
    });
    // admin:admin
    request.metadata_mut().insert(
        "authorization",
        tonic::metadata::MetadataValue::from_static("Basic YWRtaW46YWRtaW4="),
    );
    let status = client.remove(request).await.expect_err("no such node");
    let told = |name: &str| {
        status
            .metadata()
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
            .to_owned()
    };
    (told("quorumsql-leader-id"), told("quorumsql-leader-addr"))
}

async fn id(demo: &Demo, through: usize, slot: usize) -> String {
    one(
        &mut admin(&demo.host(through)).await,
        &format!("SELECT node_id FROM stats_cluster_nodes WHERE slot = {slot}"),
    )
    .await
}

fn grpc(demo: &Demo, node: usize) -> String {
    format!("{}:6034", demo.host(node))
}

fn config(demo: &Demo, node: usize) -> String {
    demo.node_dir(node)
        .join("quorumsql.toml")
        .display()
        .to_string()
}

async fn ready(demo: &Demo, node: usize) {
    eventually("a node to be ready", 3 * LIMIT, async || {
        demo.http(node, "/readyz")
            .is_some_and(|(code, _)| code == 200)
    })
    .await;
}

/// Waits until `through` knows and reaches exactly these voters, and can commit.
async fn voters(demo: &Demo, through: usize, nodes: &[usize]) {
    let names: Vec<String> = nodes.iter().map(|node| format!("node{node}")).collect();
    let mut conn = admin(&demo.host(through)).await;
    eventually(&format!("the voters {names:?}"), LIMIT, async || {
        text(
            &mut conn,
            "SELECT name FROM stats_cluster_nodes WHERE voter ORDER BY name",
        )
        .await
        .concat()
            == names
            && printed(&ctl(&grpc(demo, through), &["status"]))
                .contains(&format!("{0} of {0} voters reachable, ", names.len()))
            && command(&["token", "create", "--endpoint", &grpc(demo, through)])
                .status
                .success()
    })
    .await;
}

async fn logged(demo: &Demo, node: usize, words: &str) {
    eventually(
        &format!("node {node} to log `{words}`"),
        LIMIT,
        async || demo.logs(node).contains(words),
    )
    .await;
}

/// Bootstrap file of a node 4 that has node 3's name.
fn fourth(demo: &Demo) -> String {
    let old = demo.node_dir(3);
    let new = demo.node_dir(4);
    let config =
        own_file::read_to_string(old.join("quorumsql.toml")).expect("node 3's bootstrap file");
    let config = config.replace(&format!("{}:", demo.host(3)), &format!("{}:", demo.host(4)));
    let config = config.replace(&old.display().to_string(), &new.display().to_string());
    std::fs::create_dir_all(&new).expect("a directory for node 4");
    std::fs::write(new.join("quorumsql.toml"), config).expect("node 4's bootstrap file");
    new.join("quorumsql.toml").display().to_string()
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_is_replaced_and_a_living_one_removed_by_commands() {
    let mut demo = Demo::start_with(3, &[], &PATIENT);
    stage!(a_dead_node_is_replaced(&mut demo).await);

    stage!(the_leader_removes_itself(&mut demo).await);

    step!(the_last_voter_stays(&demo).await);
}

async fn a_dead_node_is_replaced(demo: &mut Demo) {
    let first = format!("{}:6034", demo.host(1));
    let peer = format!("{}:6035", demo.host(1));
    let old = id(demo, 1, 3).await;
    demo.kill(3);

    // A new node takes the dead one's place and name.
    let config = fourth(demo);
    let token = printed(&["token", "create", "--endpoint", &first]);
    let joined = printed(&[
        "join",
        "--token",
        &token,
        "--peer",
        &peer,
        "--config",
        &config,
        "--replace",
        &old,
    ]);
    assert!(joined.contains("(slot 4)"), "{joined}");
    demo.restart(4);
    eventually("the new node to have taken over", LIMIT, async || {
        let members = text(
            &mut admin(&demo.host(1)).await,
            "SELECT slot, name, voter FROM stats_cluster_nodes ORDER BY slot",
        )
        .await;
        members
            == [
                ["1", "node1", "1"],
                ["2", "node2", "1"],
                ["4", "node3", "1"],
            ]
    })
    .await;
    eventually("it to serve", LIMIT, async || {
        demo.http(4, "/readyz").is_some_and(|(code, _)| code == 200)
    })
    .await;
    assert_eq!(
        one(&mut mysql(&demo.host(4)).await, "SELECT 41 + 1").await,
        "42"
    );
    eventually("proxysql_servers to follow the members", LIMIT, async || {
        let hosts = "SELECT hostname FROM runtime_proxysql_servers UNION ALL SELECT hostname FROM disk.proxysql_servers ORDER BY 1";
        text(&mut admin(&demo.host(2)).await, hosts).await.concat() == [1, 1, 2, 2, 4, 4].map(|node| demo.host(node))
    })
    .await;
    assert_no_way_back(demo, 3, &old);
}

async fn the_leader_removes_itself(demo: &mut Demo) {
    let first = format!("{}:6034", demo.host(1));
    // Any node can transfer the leadership. Then the leader takes the command for its own removal.
    let second = id(demo, 1, 2).await;
    let led = printed(&ctl(&first, &["transfer-leadership", "--to", &second]));
    assert!(led.starts_with(&format!("node {second} leads")), "{led}");
    assert!(
        refused(&ctl(&first, &["transfer-leadership", "--to", "99"]))
            .contains("node 99 is not a voter")
    );
    assert!(refused(&ctl(&first, &["remove", "99"])).contains("node 99 is not a member"));
    eventually("node 2 to lead", LIMIT, async || {
        leader(demo, &[1]).await == Some(2)
    })
    .await;
    assert_eq!(
        told_leader(&first).await,
        (second.clone(), format!("{}:6035", demo.host(2)))
    );
    let own = format!("{}:6034", demo.host(2));
    let removed = command(&ctl(&own, &["remove", &second]));
    let done = String::from_utf8_lossy(&removed.stdout);
    let warning = String::from_utf8_lossy(&removed.stderr);
    assert!(
        done.starts_with(&format!("node {second} removed at index ")),
        "{done}{warning}"
    );
    let exposed =
        format!("node {second} still knows the private keys of the cluster's authorities");
    assert!(
        warning.contains(&exposed) && warning.contains("quorumsql client-certificate --help"),
        "{warning}"
    );

    let removed_words = format!("node {second} was removed from cluster");
    // The removed node leaves the balancer. It still serves queries and reads, and says why changes
    // are refused.
    eventually("node 2 to learn it", LIMIT, async || {
        demo.http(2, "/readyz")
            .is_some_and(|(code, body)| code == 503 && body.contains("was removed from cluster"))
    })
    .await;
    assert_eq!(
        demo.http(2, "/readyz/member").map(|(code, _)| code),
        Some(503)
    );
    assert_eq!(
        one(&mut mysql(&demo.host(2)).await, "SELECT 41 + 1").await,
        "42"
    );
    let mut conn = admin(&demo.host(2)).await;
    let refusal = refusal_of(
        &mut conn,
        "UPDATE mysql_servers SET comment = 'by a stranger'",
    )
    .await;
    assert!(
        refusal.contains("1290") && refusal.contains("was removed from cluster"),
        "{refusal}"
    );
    assert_eq!(
        one(
            &mut conn,
            "SELECT COUNT(*) FROM mysql_servers WHERE comment = 'by a stranger'"
        )
        .await,
        "0"
    );
    for node in [1, 4] {
        let sql = format!("UPDATE mysql_servers SET comment = 'by node {node}'");
        admin(&demo.host(node))
            .await
            .query_drop(sql)
            .await
            .expect("a write on a member");
    }
    drop(conn);
    // After the first refusal the node stops asking, so the log has one line for each request until
    // then.
    for node in [1, 4] {
        let refused = demo
            .logs(node)
            .lines()
            .filter(|line| line.contains("peer refused") && line.contains(&removed_words))
            .count();
        assert!(
            refused <= 6,
            "node {node} logged {refused} refusals of node 2"
        );
    }
    demo.kill(2);
    assert_no_way_back(demo, 2, &second);
}

async fn the_last_voter_stays(demo: &Demo) {
    let first = format!("{}:6034", demo.host(1));
    // Two are left; one that is dead cannot be missed, the last vote cannot be removed.
    let own = id(demo, 1, 1).await;
    let other = id(demo, 1, 4).await;
    let status = printed(&ctl(&first, &["status"]));
    let fourth = format!("{}:6034", demo.host(4));
    assert!(status.contains("2 of 2 voters reachable"), "{status}");
    printed(&ctl(&fourth, &["remove", &other]));
    eventually("node 1 to be alone", LIMIT, async || {
        printed(&ctl(&first, &["status"])).contains("1 of 1 voters reachable")
    })
    .await;
    assert!(refused(&ctl(&first, &["remove", &own, "--force"])).contains("is the last voter"));
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_planned_stop_of_the_leader_fails_no_write_through_the_others() {
    let demo = Demo::start_with(3, &[], &PATIENT);
    let leads = leader(&demo, &[1]).await.expect("a leader");
    let mut writers = Vec::new();
    let stop = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    for node in (1..=3).filter(|node| *node != leads) {
        let stop = stop.clone();
        let mut conn = admin(&demo.host(node)).await;
        writers.push(tokio::spawn(async move {
            let mut count = 0_u32;
            let mut longest = Duration::ZERO;
            while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                count += 1;
                let begin = std::time::Instant::now();
                let sql = format!("INSERT INTO mysql_query_rules (active, digest, comment) VALUES (0, '0xab', 'w{node}-{count}')");
                conn.query_drop(sql).await.map_err(|error| error.to_string())?;
                longest = longest.max(begin.elapsed());
            }
            Ok::<_, String>((count, longest))
        }));
    }
    let written = async |least: u64| {
        let node = (1..=3).find(|node| *node != leads).expect("another node");
        eventually("writes", LIMIT, async || {
            let count = one(
                &mut admin(&demo.host(node)).await,
                "SELECT COUNT(*) FROM mysql_query_rules WHERE digest = '0xab'",
            )
            .await;
            count.parse::<u64>().is_ok_and(|count| count >= least)
        })
        .await;
    };
    written(20).await;
    let pid = demo.pid(leads);
    demo.signal(leads, rustix::process::Signal::TERM);
    eventually("the leader to end", LIMIT, async || gone(pid)).await;
    let node = (1..=3).find(|node| *node != leads).expect("another node");
    let so_far = one(
        &mut admin(&demo.host(node)).await,
        "SELECT COUNT(*) FROM mysql_query_rules WHERE digest = '0xab'",
    )
    .await;
    written(so_far.parse::<u64>().expect("a count") + 20).await;
    stop.store(true, std::sync::atomic::Ordering::Relaxed);
    let mut acknowledged = 0;
    for writer in writers {
        let (count, longest) = writer
            .await
            .expect("a writer's task")
            .expect("no write fails");
        println!(
            "{count} writes, the longest took {} ms",
            longest.as_millis()
        );
        acknowledged += count;
    }
    let stored = one(
        &mut admin(&demo.host(node)).await,
        "SELECT COUNT(*) FROM mysql_query_rules WHERE digest = '0xab'",
    )
    .await;
    assert_eq!(
        stored,
        acknowledged.to_string(),
        "every write is there once"
    );
}
