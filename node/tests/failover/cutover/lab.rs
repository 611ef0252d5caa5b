//! Nodes in front of the two sides of a cutover.

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::client::Rows;
use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::servers::{Product, Side, SideOptions, Sides};
use tokio::task::JoinHandle;

use crate::ledger::{CREATE_LEDGER, Ledger, acknowledged, assert_no_errors};
use crate::support::{Cluster, LIMIT, admin, eventually};

pub(super) struct Lab {
    pub(super) cluster: Cluster,
    pub(super) old: Side,
    pub(super) new: Side,
}

/// Starts nodes in front of `servers`, with the executor's account. The domain is not managed, and
/// no timeout is short enough for a busy machine to reach.
pub(super) async fn patient_cluster(nodes: usize, servers: &str) -> Cluster {
    let cluster = Cluster {
        demo: Demo::bare(nodes, &[("pgsql", servers)], &PATIENT),
        protocol: "pgsql",
        nodes: (1..=nodes).collect(),
    };
    let [user, password, load] = Product::Postgres.account_statements();
    let settings = [
        "SET failover-openings_max = 1000",
        "SET failover-executor_timeout_ms = 30000",
        "LOAD FAILOVER VARIABLES TO RUNTIME",
        "SET pgsql-connect_timeout_client = 120000",
        "SET pgsql-connect_timeout_server = 20000",
        "SET pgsql-connect_timeout_server_max = 120000",
        "SET pgsql-monitor_connect_timeout = 20000",
        "SET pgsql-monitor_ping_timeout = 20000",
        "SET pgsql-monitor_read_only_timeout = 20000",
        &user,
        &password,
        &load,
    ];
    cluster.execute(&settings).await;
    cluster.set_policy("drain_ms = 30000").await;
    let writers = "SELECT json_array_length(writers) FROM failover_state";
    cluster.wait(writers, "1").await;
    cluster
}

/// Hands the domain to the executor, and waits until one standby protects the domain.
pub(super) async fn manage(cluster: &Cluster) {
    let policy = "executor = 'managed', min_copies = 1, drain_ms = 30000";
    cluster.set_policy(policy).await;
    let state = "SELECT protected, step FROM failover_state";
    cluster.wait(state, "1 NULL").await;
}

/// `FAILOVER verb … TO target options`.
pub(super) fn command(verb: &str, target: &Side, options: &str) -> String {
    let target = target.primary.address();
    format!("FAILOVER {verb} PGSQL HOSTGROUP 10 TO '{target}' {options}")
}

impl Lab {
    /// Both sides are rows of an unmanaged domain. Each database also has the ledger's table.
    pub(super) async fn start(nodes: usize, options: SideOptions<'_>) -> Self {
        let schema = &format!("{CREATE_LEDGER}; {}", options.schema);
        let Sides { old, new } = Sides::start(SideOptions { schema, ..options });
        let cluster = patient_cluster(nodes, &old.addresses()).await;
        cluster.wait_writer(old.primary.port).await;
        let load = "LOAD PGSQL SERVERS TO RUNTIME";
        cluster.execute(&[&new.insert_statement(), load]).await;
        for server in new.servers() {
            let role = "quarantined wrong_cluster";
            cluster.wait_role(server.port, role).await;
        }
        Self { cluster, old, new }
    }

    /// Sends a command to the first node, and does not wait for the answer.
    pub(super) fn begin(&self, sql: String) -> JoinHandle<Result<(), String>> {
        let host = self.cluster.demo.host(self.cluster.nodes[0]);
        tokio::spawn(async move {
            let answer = admin(&host).await.query_drop(sql).await;
            answer.map_err(|error| error.to_string())
        })
    }

    /// The rows of `FAILOVER PREPARE … TO`: server, problem, remedy, cause and level.
    pub(super) async fn findings(&self, target: &Side, options: &str) -> Rows {
        let host = self.cluster.demo.host(self.cluster.nodes[0]);
        let sql = command("PREPARE", target, options);
        let answer = async || quorumsql_harness::admin::run(&host, &sql).await;
        eventually(&sql, LIMIT, answer).await
    }

    /// The findings that are more than notes.
    pub(super) async fn obstacles(&self, target: &Side, options: &str) -> Rows {
        let mut findings = self.findings(target, options).await;
        findings.retain(|finding| finding[4] != "note");
        findings
    }

    /// Waits until nothing stands in the way of a cutover to `target`.
    pub(super) async fn wait_ready(&self, target: &Side) {
        eventually("PREPARE to pass", LIMIT, async || {
            let found = self.obstacles(target, "").await;
            found.is_empty().then_some(()).ok_or(format!("{found:?}"))
        })
        .await;
    }

    pub(super) async fn try_cutover(&self, target: &Side, options: &str) -> Result<(), String> {
        let answer = self.begin(command("CUTOVER", target, options));
        answer.await.expect("no panic")
    }

    /// Runs a cutover that must succeed, and then [`Self::wait_serving`].
    pub(super) async fn cutover(&self, target: &Side, options: &str) {
        if let Err(error) = self.try_cutover(target, options).await {
            panic!("{error}\n{}", self.cluster.report().await);
        }
        self.wait_serving(target).await;
    }

    /// Waits until `side` serves on every node, and the other side is closed and follows.
    pub(super) async fn wait_serving(&self, side: &Side) {
        self.cluster.wait_writer(side.primary.port).await;
        self.wait_step("NULL").await;
        let state = "SELECT DISTINCT datconnlimit, subenabled, EXISTS (SELECT FROM \
            pg_replication_slots WHERE slot_name = subslotname) FROM pg_subscription \
            JOIN pg_database d ON d.oid = subdbid WHERE subname = 'quorumsql_cutover'";
        for each in [&self.old, &self.new] {
            let serves = each.primary.port == side.primary.port;
            let expected = if serves { "200|f|t\n" } else { "0|t|f\n" };
            eventually("limit, subscription and slot", LIMIT, async || {
                quorumsql_harness::wait::equal(each.primary.root("postgres", state), expected)
            })
            .await;
        }
    }

    /// Waits until every node shows this step, or `NULL`.
    pub(super) async fn wait_step(&self, step: &str) {
        let sql = "SELECT step FROM failover_state";
        self.cluster.wait(sql, step).await;
    }

    /// Starts a client on each node, and returns when all have written.
    pub(super) async fn start_ledger(&self) -> Ledger {
        let ledger = Ledger::start(&self.cluster);
        ledger.wait_acknowledged(&self.cluster.nodes).await;
        ledger
    }

    /// Ends the ledger after one more write through every node. No write may have failed, and
    /// `side` must have them all.
    pub(super) async fn check(&self, ledger: Ledger, side: &Side) {
        ledger.wait_acknowledged(&self.cluster.nodes).await;
        let writes = ledger.finish().await;
        assert_no_errors(&writes);
        acknowledged(&writes, &side.query("SELECT id, port FROM ledger"));
    }
}
