//! A cluster in front of one failover domain (writer hostgroup 10, reader hostgroup 20), and what its tables say.
//!
//! Servers are named by port on 127.0.0.1, and nodes by number from 1.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::admin::connect;
use quorumsql_harness::client::rows;
use quorumsql_harness::cluster::{Demo, binary};
use quorumsql_harness::wait::{Polling, try_eventually};

pub(crate) use crate::clients::*;

/// A time limit that only a hang exceeds.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// The policy for faults of servers under a fence. The lease is long, so that a busy machine fences no node.
pub(crate) const FENCING: &str = "minority_policy = 'fence_writes', route_lease_ms = 60000";
/// The default policy.
pub(crate) const SERVING: &str = "minority_policy = 'serve_last_known'";

/// The time that an environment variable gives in minutes.
pub(crate) fn minutes(variable: &str) -> Option<Duration> {
    let minutes: u64 = std::env::var(variable)
        .ok()?
        .parse()
        .expect("a number of minutes");
    Some(Duration::from_secs(60 * minutes))
}

/// Whether a case has to go on beyond its fixed rounds: for `seconds` if `QUORUMSQL_FULL_LENGTH` is
/// set, otherwise not at all.
pub(crate) fn full_length(seconds: u64) -> impl Fn() -> bool {
    let end = std::env::var_os("QUORUMSQL_FULL_LENGTH")
        .map(|_| Instant::now() + Duration::from_secs(seconds));
    move || end.is_some_and(|end| Instant::now() < end)
}

pub(crate) struct Cluster {
    pub(crate) demo: Demo,
    /// `mysql` or `pgsql`.
    pub(crate) protocol: &'static str,
    /// The nodes that are asked. A test removes the nodes that are killed or cut off.
    pub(crate) nodes: Vec<usize>,
}

impl Cluster {
    /// Nodes in front of a replication pair whose first server is configured as the writer.
    pub(crate) fn start(nodes: usize, protocol: &'static str, ports: &[u16]) -> Self {
        let servers = ports
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect::<Vec<_>>()
            .join(",");
        Self {
            demo: Demo::bare(nodes, &[(protocol, &servers)], &[]),
            protocol,
            nodes: (1..=nodes).collect(),
        }
    }

    /// Nodes with the demo's user and rules, but without servers.
    pub(crate) fn without_servers(
        nodes: usize,
        protocol: &'static str,
        timings: &[(&str, &str)],
    ) -> Self {
        Self {
            demo: Demo::bare(nodes, &[], timings),
            protocol,
            nodes: (1..=nodes).collect(),
        }
    }

    pub(crate) async fn remove_servers(&self) {
        let p = self.protocol;
        let servers = format!("DELETE FROM {p}_servers");
        let pairs = format!("DELETE FROM {p}_replication_hostgroups");
        self.execute(&[
            &servers,
            &pairs,
            &format!("LOAD {p} SERVERS TO RUNTIME FORCE"),
        ])
        .await;
    }

    /// Asserts what `ctl setup` makes of MySQL servers that the cluster does not have yet.
    pub(crate) fn assert_setup_finds(&self, ports: [u16; 3], kind: &str, writer: u16) {
        let servers = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
        let line = format!(
            "ctl --endpoint {}:6034 setup --mysql {servers} --user demo --split --dry-run",
            self.demo.host(1)
        );
        let output = Command::new(binary()).args(line.split(' ')).output();
        let output = output.expect("ctl runs");
        let text = String::from_utf8_lossy(&output.stdout);
        let is_found = text.contains(&format!("writer   127.0.0.1:{writer}"))
            && text.contains(&format!("mysql_{kind}_hostgroups: 1 added"));
        assert!(output.status.success() && is_found, "{output:?}");
    }

    /// Runs admin statements on the first node.
    pub(crate) async fn execute(&self, statements: &[&str]) {
        let mut conn = admin(&self.demo.host(self.nodes[0])).await;
        for sql in statements {
            let done = async || match conn.query_drop(*sql).await {
                Ok(()) => true,
                // An election after a fault: nothing was changed.
                Err(mysql_async::Error::Server(error)) if error.code == 1290 => false,
                Err(error) => panic!("{sql}: {error}"),
            };
            eventually(&format!("a leader that takes {sql}"), LIMIT, done).await;
        }
    }

    /// Puts variables of the protocol in force: `["monitor_ping_interval = 200"]`.
    pub(crate) async fn set(&self, assignments: &[&str]) {
        for assignment in assignments {
            self.execute(&[&format!("SET {}-{assignment}", self.protocol)])
                .await;
        }
        self.execute(&[&format!("LOAD {} VARIABLES TO RUNTIME", self.protocol)])
            .await;
    }

    /// Puts the domain's row of `failover_domains` in force on all nodes: the defaults, but for `"fail_back = 1, drain_ms = 2000"`.
    pub(crate) async fn set_policy(&self, assignments: &str) {
        let defaults = format!(
            "REPLACE INTO failover_domains (protocol, writer_hostgroup) VALUES ('{}', 10)",
            self.protocol
        );
        self.execute(&[
            &defaults,
            &format!("UPDATE failover_domains SET {assignments}"),
            "LOAD FAILOVER TO RUNTIME",
        ])
        .await;
        self.wait(
            &format!(
                "SELECT COUNT(*) FROM runtime_failover_domains WHERE {}",
                assignments.replace(',', " AND")
            ),
            "1",
        )
        .await;
    }

    /// The answer of a node's admin port, or its error. Blanks separate values, and `; ` rows.
    pub(crate) async fn ask_node(&self, node: usize, sql: &str) -> String {
        let answer = match connect(&self.demo.host(node)).await {
            Ok(mut conn) => rows(&mut conn, sql).await,
            Err(error) => return error.to_string(),
        };
        answer.map_or_else(|error| error.to_string(), |rows| joined(&rows))
    }

    /// Like [`Self::ask_node`], on the first node.
    pub(crate) async fn ask(&self, sql: &str) -> String {
        self.ask_node(self.nodes[0], sql).await
    }

    /// Waits until a node's answer to `sql` passes `test`; a failure shows what the cluster knew and did.
    pub(crate) async fn wait_node(
        &self,
        node: usize,
        sql: &str,
        expected: &str,
        test: impl Fn(&str) -> bool,
    ) {
        let what = format!("{expected:?} from node {node}: {sql}");
        let answered = try_eventually(&what, Polling::every_ms(100, LIMIT), async || {
            let answer = self.ask_node(node, sql).await;
            ensure!(test(&answer), "the answer is {answer:?}");
            Ok(())
        });
        if let Err(failure) = answered.await {
            panic!("{failure:#}\n{}", self.report().await);
        }
    }

    /// Waits until every node answers `expected`.
    pub(crate) async fn wait(&self, sql: &str, expected: &str) {
        for &node in &self.nodes {
            self.wait_node(node, sql, expected, |answer| answer == expected)
                .await;
        }
    }

    /// Waits until exactly these servers are ONLINE in `hostgroup` on every node.
    pub(crate) async fn wait_online(&self, hostgroup: u32, ports: &[u16]) {
        let mut ports = ports.to_vec();
        ports.sort_unstable();
        let table = format!("runtime_{}_servers", self.protocol);
        let sql = format!(
            "SELECT port FROM {table} WHERE hostgroup_id = {hostgroup} AND status = 'ONLINE' ORDER BY port"
        );
        self.wait(
            &sql,
            &ports
                .iter()
                .map(u16::to_string)
                .collect::<Vec<_>>()
                .join("; "),
        )
        .await;
    }

    /// Waits until this server is the decided writer, and the only one in use on every node.
    pub(crate) async fn wait_writer(&self, port: u16) {
        self.wait_role(port, "writer").await;
        self.wait_online(10, &[port]).await;
    }

    /// Waits until role, reason and `latched` of a server begin with `expected`: `reader`, `quarantined two_writable 1`.
    pub(crate) async fn wait_role(&self, port: u16, expected: &str) {
        let sql = format!(
            "SELECT role, reason, latched FROM failover_roles WHERE protocol = '{}' AND port = {port}",
            self.protocol
        );
        for &node in &self.nodes {
            self.wait_node(node, &sql, expected, |answer| answer.starts_with(expected))
                .await;
        }
    }

    /// Waits until `SHOW FAILOVER STATUS` names an alert.
    pub(crate) async fn wait_alert(&self, alert: &str) {
        self.wait_node(self.nodes[0], "SHOW FAILOVER STATUS", alert, |answer| {
            answer.contains(alert)
        })
        .await;
    }

    /// Waits until `SHOW FAILOVER STATUS` does not name an alert.
    pub(crate) async fn wait_no_alert(&self, alert: &str) {
        let is_over = |answer: &str| answer.starts_with("mysql") && !answer.contains(alert);
        self.wait_node(self.nodes[0], "SHOW FAILOVER STATUS", "no alert", is_over)
            .await;
    }

    /// Waits until a write through a MySQL port fails with an error that names `alert`.
    pub(crate) async fn wait_held(&self, node: usize, alert: &str) {
        let mut client = mysql(&self.demo.host(node)).await;
        let expected = format!("writes are held by the alert {alert}");
        eventually(&expected, LIMIT, async || {
            let answer = client.query_drop("SELECT 1 FOR UPDATE").await;
            answer.is_err_and(|error| error.to_string().contains(&expected))
        })
        .await;
    }

    /// How many decisions operators have made.
    pub(crate) async fn commands(&self) -> String {
        self.ask("SELECT COUNT(*) FROM failover_decisions WHERE actor LIKE 'operator:%'")
            .await
    }

    /// Waits until every node has made `rounds` more checks (`read_only`, `galera` …) of a server: time for what must not happen.
    pub(crate) async fn wait_rounds(&self, check: &str, port: u16, rounds: u32) {
        let now = std::time::UNIX_EPOCH
            .elapsed()
            .expect("it is after 1970")
            .as_micros();
        let log = format!("monitor.{}_server_{check}_log", self.protocol);
        self.wait(&format!("SELECT COUNT(*) >= {rounds} FROM {log} WHERE port = {port} AND time_start_us > {now}"), "1").await;
    }

    /// Waits for a leader, and returns the node's number.
    pub(crate) async fn leader(&self) -> usize {
        eventually("a leader", LIMIT, async || {
            leader(&self.demo, &self.nodes).await
        })
        .await
    }

    pub(crate) async fn role_version(&self) -> u64 {
        let answer = self
            .ask(&format!(
                "SELECT role_version FROM failover_state WHERE protocol = '{}'",
                self.protocol
            ))
            .await;
        answer
            .parse()
            .unwrap_or_else(|_| panic!("no role version: {answer}"))
    }

    /// The domain's status, roles and history, for a failure message.
    pub(crate) async fn report(&self) -> String {
        let mut report = String::new();
        for sql in [
            "SHOW FAILOVER STATUS",
            "SHOW FAILOVER VERDICTS",
            "SELECT * FROM failover_roles",
            "SHOW FAILOVER HISTORY",
        ] {
            report += &format!(
                "-- {sql}\n{:.4000}\n",
                self.ask(sql).await.replace("; ", "\n")
            );
        }
        report
    }
}
