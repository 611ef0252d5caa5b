//! The worker's process disturbs no client, is restarted, and never outlives the node.

use quorumsql_harness::client::rows;
use quorumsql_harness::cluster::gone;
use quorumsql_harness::own_file;
use quorumsql_harness::process::{Signal, signal_pid};
use quorumsql_harness::wait::{equal, wait_for};
use serde_json::json;

use crate::lab::{Lab, NODES, PATIENCE};

#[has_steps]
pub(crate) fn check(lab: &mut Lab) {
    step!(its_faults_touch_no_client(lab));
    step!(a_node_without_a_quorum_stops_taking_tokens(lab));
    step!(the_port_stays_open_through_a_restart(lab));
    step!(off_means_off(lab));
}

fn await_end(pid: u32) {
    wait_for("a worker to end", PATIENCE, || gone(pid));
}

fn its_faults_touch_no_client(lab: &Lab) {
    let worker = lab.worker(1).expect("a worker");
    let niceness = |pid: u32| {
        let stat = own_file::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let after_name = stat.rsplit_once(") ").unwrap().1;
        after_name
            .split(' ')
            .nth(16)
            .unwrap()
            .parse::<i32>()
            .unwrap()
    };
    assert_eq!(niceness(worker), (niceness(lab.demo.pid(1)) + 10).min(19));
    let limits = own_file::read_to_string(format!("/proc/{worker}/limits")).unwrap();
    assert!(limits.contains("1073741824"), "{limits}");

    let mut client = lab.runtime.block_on(lab.connect(1, 6033, "demo")).unwrap();
    let mut ask = |sql| lab.runtime.block_on(rows(&mut client, sql)).expect(sql);
    ask("BEGIN");
    ask("SET @kept = 7");
    for signal in [Signal::STOP, Signal::KILL] {
        signal_pid(worker, signal);
        assert_eq!(ask("SELECT @kept"), [["7"]]);
        assert_eq!(
            lab.demo.http(1, "/readyz").map(|(status, _)| status),
            Some(200)
        );
        assert!(lab.listens(1), "agents wait for the next worker");
    }
    await_end(worker);
    assert_eq!(lab.sql(1, "my", "SELECT 1"), Ok(json!([[1]])));
    assert_eq!(ask("SELECT @kept, @@in_transaction"), [["7", "1"]]);
    lab.runtime.block_on(client.disconnect()).unwrap();
}

/// Such a node cannot learn of a revocation, and after a start cannot know which revocations were
/// missed.
fn a_node_without_a_quorum_stops_taking_tokens(lab: &mut Lab) {
    let token = lab.token("bob");
    let follower = lab.leader(1) % 3 + 1;
    let others = NODES.into_iter().filter(|node| *node != follower);
    let others: Vec<_> = others.collect();
    let worker = lab.worker(follower).expect("a worker");
    lab.sql(follower, "my", "SELECT 1 AS before_restart")
        .unwrap();
    let file = lab.data_dir(follower).join("mcp_audit.log.00000001");
    wait_for("the audit", PATIENCE, || {
        own_file::read_to_string(&file).is_ok_and(|lines| lines.contains("before_restart"))
    });
    lab.demo.kill(follower);
    await_end(worker);
    let warnings = lab.admin(
        others[0],
        &format!("MCP TOKEN REVOKE '{token}'; SHOW WARNINGS"),
    );
    assert!(
        warnings[0][2].contains(&format!("by node{follower}")),
        "{warnings:?}"
    );

    let signal_others = |lab: &Lab, signal| {
        others
            .iter()
            .for_each(|node| lab.demo.signal(*node, signal))
    };
    let status = |lab: &Lab, token: &str| lab.request(follower, token, "ping", &json!({})).status;
    signal_others(lab, Signal::STOP);
    lab.demo.restart(follower);
    wait_for("the port", PATIENCE, || lab.listens(follower));
    assert_eq!(status(lab, &token), 503);
    signal_others(lab, Signal::CONT);
    lab.await_service(follower);
    assert_eq!(status(lab, &token), 401);
    let listed = "SELECT phase FROM stats_mcp_audit WHERE digest_text LIKE '%before_restart'";
    assert_eq!(lab.admin(follower, listed), [["begin"], ["end"]]);

    let set_grace = |lab: &Lab, grace: &str| {
        let sql =
            format!("SET mcp-quorum_grace_ms = {grace}; LOAD MCP VARIABLES TO RUNTIME WAIT ALL");
        wait_for("a quorum", PATIENCE, || lab.try_admin(follower, &sql).ok());
    };
    set_grace(lab, "1");
    signal_others(lab, Signal::STOP);
    wait_for("a refusal", PATIENCE, || equal(status(lab, &lab.bob), 503));
    let down = "SELECT cause LIKE '%no quorum%' FROM stats_problems WHERE kind = 'mcp_down'";
    lab.await_rows(follower, down, &[&["1"]]);
    signal_others(lab, Signal::CONT);
    set_grace(lab, "30000");
    NODES.into_iter().for_each(|node| lab.await_service(node));
}

fn the_port_stays_open_through_a_restart(lab: &Lab) {
    // Only a node that was never killed has a pid file, which then names the successor.
    let is_first = |node: &usize| {
        let file = own_file::read_to_string(lab.demo.node_dir(*node).join("quorumsql.pid"));
        file.is_ok_and(|pid| pid.trim() == lab.demo.pid(*node).to_string())
    };
    let node = NODES
        .into_iter()
        .find(is_first)
        .expect("a node that was never killed");
    let old = lab.demo.pid(node);
    let worker = lab.worker(node).expect("a worker");
    lab.admin(node, "PROXYSQL RESTART");
    wait_for("the successor's worker", PATIENCE, || {
        assert!(lab.listens(node));
        lab.worker(node).filter(|_| lab.demo.pid(node) != old)
    });
    await_end(worker);
    lab.await_service(node);
    assert_eq!(lab.sql(node, "pg", "SELECT 1"), Ok(json!([[1]])));
}

fn off_means_off(lab: &Lab) {
    let refused = "SET mcp-use_ssl = false; LOAD MCP VARIABLES TO RUNTIME; \
                   SET mcp-interfaces = '192.0.2.1:6071'; LOAD MCP VARIABLES TO RUNTIME; SHOW WARNINGS";
    let warnings = wait_for("a quorum", PATIENCE, || lab.try_admin(1, refused).ok());
    assert!(warnings[0][2].contains("in clear"), "{warnings:?}");
    assert!(!lab.listens(1));

    lab.admin(
        1,
        "SET mcp-enabled = false; LOAD MCP VARIABLES TO RUNTIME WAIT ALL",
    );
    for node in NODES {
        assert!(!lab.listens(node) && lab.worker(node).is_none());
        assert!(!lab.data_dir(node).join("ai/mysql.sock").exists());
    }
}
