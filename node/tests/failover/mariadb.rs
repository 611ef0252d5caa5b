//! Roles in a pair of asynchronously replicating MariaDB servers.

use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::MariaDb;

use crate::history::assert_one_history;
use crate::ledger::{CREATE_LEDGER, Ledger, assert_no_errors, writers_in_turn};
use crate::mistakes;
use crate::support::{Cluster, FENCING, mysql, one};

/// Two servers behind a cluster. Each case starts and ends with `writer` writing and `replica`
/// following.
pub(crate) struct Pair {
    pub(crate) cluster: Cluster,
    pub(crate) writer: MariaDb,
    pub(crate) replica: MariaDb,
}

impl Pair {
    pub(crate) async fn start(nodes: usize) -> Self {
        let [writer, replica] = MariaDb::replicated();
        let _created = writer.root(&format!(
            "USE demo; {CREATE_LEDGER}; CREATE TABLE beats (n INT)"
        ));
        let cluster = Cluster::start(nodes, "mysql", &[writer.port, replica.port]);
        cluster
            .set(&[
                "monitor_read_only_timeout = 800",
                "shun_recovery_time_sec = 1",
            ])
            .await;
        cluster
            .execute(&[
                "SET failover-openings_max = 1000",
                "LOAD FAILOVER VARIABLES TO RUNTIME",
            ])
            .await;
        let pair = Self {
            cluster,
            writer,
            replica,
        };
        pair.wait_settled().await;
        pair
    }

    /// Notes that the servers have changed places.
    pub(crate) fn swap(&mut self) {
        std::mem::swap(&mut self.writer, &mut self.replica);
    }

    pub(crate) fn switch_over(&mut self) {
        self.writer.switch_over_to(&self.replica);
        self.swap();
    }

    /// Promotes the replica of a lost writer. If it has missed the last transactions, an operator accepts that when the cluster asks.
    pub(crate) async fn fail_over(&mut self) {
        self.replica.promote();
        self.swap();
        let cluster = &self.cluster;
        let address = self.writer.address();
        let decided = |status: &str| {
            status.contains(&format!("open {address}")) || status.contains("stale_data")
        };
        cluster
            .wait_node(
                cluster.nodes[0],
                "SHOW FAILOVER STATUS",
                "a new writer or stale_data",
                decided,
            )
            .await;
        if cluster
            .ask("SHOW FAILOVER STATUS")
            .await
            .contains("stale_data")
        {
            cluster
                .execute(&[&format!(
                    "FAILOVER PROMOTE '{address}' IN HOSTGROUP 10 FORCE"
                )])
                .await;
        }
        cluster.wait_writer(self.writer.port).await;
    }

    /// Waits until all nodes use both servers in the right roles. A former writer serves reads only
    /// after replicating something.
    pub(crate) async fn wait_settled(&self) {
        self.cluster.wait_writer(self.writer.port).await;
        let role = format!(
            "SELECT role FROM failover_roles WHERE protocol = 'mysql' AND port = {}",
            self.replica.port
        );
        let reads = |role: &str| {
            let _written = self.writer.root("INSERT INTO demo.beats VALUES (1)");
            role == "reader"
        };
        self.cluster
            .wait_node(self.cluster.nodes[0], &role, "reader", reads)
            .await;
        self.cluster.wait_online(20, &[self.replica.port]).await;
        self.replica.catch_up(&self.writer);
    }

    /// The ledger's rows on both servers.
    pub(crate) fn rows(&self) -> String {
        [&self.writer, &self.replica]
            .map(|server| server.root("SELECT id, port FROM demo.ledger"))
            .concat()
    }

    /// How many decisions have opened a writer.
    pub(crate) async fn openings(&self) -> u32 {
        let opening =
            "protocol = 'mysql' AND writers_after <> writers_before AND writers_after <> '[]'";
        self.cluster
            .ask(&format!(
                "SELECT COUNT(*) FROM failover_decisions WHERE {opening}"
            ))
            .await
            .parse()
            .expect("a count")
    }

    /// Waits until the holder of the lock has this verdict on a server.
    pub(crate) async fn wait_verdict(&self, port: u16, verdict: &str) {
        let stands = |rows: &str| {
            rows.split("; ").any(|row| {
                row.contains(&format!("{port} ")) && row.contains(&format!(" {verdict} "))
            })
        };
        self.cluster
            .wait_node(
                self.cluster.nodes[0],
                "SHOW FAILOVER VERDICTS",
                verdict,
                stands,
            )
            .await;
    }

    /// Removes the domain and configures it again, as for the first time; `first` has the higher weight.
    async fn configure_anew(&self, first: &MariaDb, second: &MariaDb) {
        self.cluster.remove_servers().await;
        self.cluster
            .wait(
                "SELECT COUNT(*) FROM failover_roles WHERE protocol = 'mysql'",
                "0",
            )
            .await;
        let rows = format!(
            "(10, '127.0.0.1', {}, 9), (10, '127.0.0.1', {}, 1)",
            first.port, second.port
        );
        let servers = format!(
            "INSERT INTO mysql_servers (hostgroup_id, hostname, port, weight) VALUES {rows}"
        );
        let pair = "INSERT INTO mysql_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (10, 20)";
        self.cluster.execute(&[&servers, pair, LOAD]).await;
    }
}

pub(crate) const LOAD: &str = "LOAD MYSQL SERVERS TO RUNTIME";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn switchovers_are_followed() {
    let mut pair = Pair::start(3).await;
    stage!(a_switchover_opens_one_writer_and_no_client_notices(&mut pair).await);
    step!(the_audit_row_has_the_evidence(&pair).await);
    step!(load_and_save_move_no_writer(&pair).await);
    step!(a_newcomer_waits_until_the_writer_is_read_only(&mut pair).await);
    step!(the_writer_reads_only_if_the_variable_says_so(&pair).await);
    step!(an_offline_server_is_not_opened(&mut pair).await);
    step!(unknown_lag_removes_no_writer(&pair).await);
    assert_one_history(&pair.cluster).await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn writers_die_and_come_back() {
    let mut pair = Pair::start(3).await;
    step!(a_writer_that_comes_back_costs_no_decision(&mut pair).await);
    pair.cluster.set_policy(FENCING).await;
    stage!(an_old_primary_that_returns_writable_gets_nothing(&mut pair).await);
    step!(a_latched_server_is_not_promoted(&mut pair).await);
    stage!(an_old_primary_reads_again_when_it_replicates(&pair).await);
    steps!(mistakes = mistakes::all(&mut pair).await);
    assert_one_history(&pair.cluster).await;
    stage!(many_writers_if_the_operator_wants_them(&pair).await);
    stage!(the_first_writer_is_chosen_among_two_writable_servers(&pair).await);
    step!(
        new_names_open_neither =
            mistakes::new_names_for_two_writable_servers_open_neither(&pair).await
    );
}

async fn a_switchover_opens_one_writer_and_no_client_notices(pair: &mut Pair) {
    let ledger = Ledger::start(&pair.cluster);
    let openings = pair.openings().await;
    ledger.wait_acknowledged(&pair.cluster.nodes).await;
    pair.switch_over();
    pair.wait_settled().await;
    ledger.wait_acknowledged(&pair.cluster.nodes).await;
    let writes = ledger.finish().await;
    assert_no_errors(&writes);
    assert_eq!(
        writers_in_turn(&writes, &pair.rows()),
        [pair.replica.port, pair.writer.port]
    );
    assert_eq!(pair.openings().await, openings + 1);
}

const LAST_OPENING: &str = "FROM failover_decisions WHERE protocol = 'mysql' AND writers_after <> writers_before ORDER BY \"index\" DESC LIMIT 1";

async fn the_audit_row_has_the_evidence(pair: &Pair) {
    let row = pair.cluster.ask(&format!("SELECT * {LAST_OPENING}")).await;
    assert!(!row.contains("NULL") && row.contains("auto:"), "{row}");
    let ages = format!(
        "SELECT COUNT(value ->> 'age_ms') >= 2 FROM json_each((SELECT evidence {LAST_OPENING}), '$.servers[0].observers')"
    );
    assert_eq!(pair.cluster.ask(&ages).await, "1", "{row}");
}

async fn load_and_save_move_no_writer(pair: &Pair) {
    let cluster = &pair.cluster;
    let ledger = Ledger::start(cluster);
    let version = cluster.role_version().await;
    cluster.execute(&["SAVE MYSQL SERVERS FROM RUNTIME"]).await;
    assert_eq!(
        cluster
            .ask("SELECT port FROM mysql_servers WHERE hostgroup_id = 10")
            .await,
        pair.replica.port.to_string()
    );
    for round in 0..50 {
        cluster
            .execute(&[
                &format!("UPDATE mysql_servers SET comment = '{round}'"),
                LOAD,
            ])
            .await;
    }
    let writes = ledger.finish().await;
    assert_no_errors(&writes);
    assert_eq!(writers_in_turn(&writes, &pair.rows()), [pair.writer.port]);
    assert_eq!(cluster.role_version().await, version);
}

async fn a_newcomer_waits_until_the_writer_is_read_only(pair: &mut Pair) {
    // A quarantine becomes permanent after three rounds, so the rounds must outlast the test's next
    // steps.
    pair.cluster
        .set(&["monitor_read_only_interval = 3000"])
        .await;
    pair.cluster
        .set_policy("minority_policy = 'fence_writes'")
        .await;
    let _writable = pair.replica.root("SET GLOBAL read_only = 0");
    pair.cluster
        .wait_role(pair.replica.port, "quarantined two_writable 0")
        .await;
    pair.cluster.wait_writer(pair.writer.port).await;
    pair.switch_over();
    pair.cluster.wait_writer(pair.writer.port).await;
    assert_eq!(
        pair.cluster
            .ask(&format!("SELECT action, fence_wait_ms {LAST_OPENING}"))
            .await,
        "move 0"
    );
    pair.cluster
        .set_policy("minority_policy = 'serve_last_known'")
        .await;
    pair.cluster
        .set(&["monitor_read_only_interval = 500"])
        .await;
    pair.wait_settled().await;
}

async fn the_writer_reads_only_if_the_variable_says_so(
    Pair {
        cluster,
        writer,
        replica,
    }: &Pair,
) {
    for (also_reader, readers) in [
        (true, &[writer.port, replica.port][..]),
        (false, &[replica.port]),
    ] {
        cluster
            .set(&[&format!("monitor_writer_is_also_reader = {also_reader}")])
            .await;
        cluster.wait_online(20, readers).await;
        let _demoted = writer.root("SET GLOBAL read_only = 1");
        cluster
            .wait(
                "SELECT phase FROM failover_state WHERE protocol = 'mysql'",
                "closed",
            )
            .await;
        let _promoted = writer.root("SET GLOBAL read_only = 0");
        cluster.wait_writer(writer.port).await;
        cluster.wait_online(20, readers).await;
    }
}

async fn an_offline_server_is_not_opened(pair: &mut Pair) {
    pair.cluster
        .execute(&[
            &format!(
                "UPDATE mysql_servers SET status = 'OFFLINE_SOFT' WHERE port = {}",
                pair.replica.port
            ),
            LOAD,
        ])
        .await;
    let openings = pair.openings().await;
    pair.switch_over();
    pair.cluster.wait_alert("no_writable_server").await;
    pair.cluster
        .wait_rounds("read_only", pair.replica.port, 3)
        .await;
    pair.cluster.wait_online(10, &[]).await;
    assert_eq!(pair.openings().await, openings);
    pair.cluster
        .execute(&["UPDATE mysql_servers SET status = 'ONLINE'", LOAD])
        .await;
    pair.wait_settled().await;
}

async fn unknown_lag_removes_no_writer(
    Pair {
        cluster,
        writer,
        replica,
    }: &Pair,
) {
    let _broken = writer.root(&format!(
        "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {}",
        replica.port
    ));
    cluster
        .set(&["monitor_replication_lag_interval = 300"])
        .await;
    cluster
        .execute(&["UPDATE mysql_servers SET max_replication_lag = 2", LOAD])
        .await;
    cluster.wait_rounds("replication_lag", writer.port, 3).await;
    cluster.wait_writer(writer.port).await;
}

async fn a_writer_that_comes_back_costs_no_decision(pair: &mut Pair) {
    // No ping comes in time to find the fault.
    pair.cluster.set(&["monitor_ping_interval = 600000"]).await;
    let version = pair.cluster.role_version().await;
    let port = pair.writer.port;
    pair.writer.process.signal(Signal::STOP);
    pair.wait_verdict(port, "down").await;
    pair.writer.process.signal(Signal::CONT);
    pair.wait_verdict(port, "healthy").await;
    pair.writer.process.kill();
    pair.wait_verdict(port, "down").await;
    pair.cluster.wait_alert("no_writable_server").await;
    pair.writer.restart();
    let ledger = Ledger::start(&pair.cluster);
    ledger.wait_acknowledged(&pair.cluster.nodes).await;
    ledger.finish().await;
    assert_eq!(pair.cluster.role_version().await, version);
    pair.wait_settled().await;
}

async fn an_old_primary_that_returns_writable_gets_nothing(pair: &mut Pair) {
    pair.writer.process.kill();
    pair.replica.promote();
    pair.swap();
    pair.cluster.wait_writer(pair.writer.port).await;
    let ledger = Ledger::start(&pair.cluster);
    pair.replica.restart_with(&["--userstat=1"]);
    pair.cluster
        .wait_role(pair.replica.port, "quarantined two_writable 1")
        .await;
    for &node in &pair.cluster.nodes {
        assert_eq!(
            one(
                &mut mysql(&pair.cluster.demo.host(node)).await,
                "SELECT @@port"
            )
            .await,
            pair.writer.port.to_string()
        );
    }
    assert_no_errors(&ledger.finish().await);
    assert_eq!(
        pair.replica.root(
            "SELECT user FROM information_schema.user_statistics WHERE user IN ('demo', 'monitor')"
        ),
        "monitor\n"
    );
}

async fn a_latched_server_is_not_promoted(pair: &mut Pair) {
    let openings = pair.openings().await;
    pair.writer.process.kill();
    pair.cluster.wait_alert("no_writable_server").await;
    pair.cluster
        .wait_rounds("read_only", pair.replica.port, 3)
        .await;
    pair.cluster.wait_online(10, &[]).await;
    assert_eq!(pair.openings().await, openings);
    pair.writer.restart();
}

async fn an_old_primary_reads_again_when_it_replicates(pair: &Pair) {
    pair.replica.follow(&pair.writer);
    pair.wait_settled().await;
}

async fn many_writers_if_the_operator_wants_them(
    Pair {
        cluster,
        writer,
        replica,
    }: &Pair,
) {
    cluster.set_policy("writers = 'many'").await;
    let _writable = replica.root("SET GLOBAL read_only = 0");
    cluster.wait_online(10, &[writer.port, replica.port]).await;
    cluster.set_policy("writers = 'single'").await;
}

async fn the_first_writer_is_chosen_among_two_writable_servers(pair: &Pair) {
    let Pair {
        cluster,
        writer,
        replica,
    } = pair;
    pair.configure_anew(replica, writer).await;
    cluster.wait_writer(writer.port).await;
    cluster
        .wait_role(replica.port, "quarantined two_writable")
        .await;

    replica.promote();
    pair.configure_anew(replica, writer).await;
    cluster.wait_writer(replica.port).await;
    cluster.wait_alert("two_writable").await;
}
