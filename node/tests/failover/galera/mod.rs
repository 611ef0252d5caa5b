//! Three MariaDB Galera members behind three nodes.
//!
//! Hostgroups: 10 writer, 30 backup, 20 reader, 40 offline. Each case starts with A as the writer and B and C as backups.

mod crashes;
mod incidents;
mod states;
mod switchovers;

use quorumsql_harness::servers::Galera;

use crate::history::assert_one_history;
use crate::ledger::{CREATE_LEDGER, Ledger, Write, writers_in_turn};
use crate::support::Cluster;

/// The members, by falling weight.
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

const LOAD: &str = "LOAD MYSQL SERVERS TO RUNTIME FORCE";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_galera_cluster_has_one_writer_through_switchovers_and_crashes() {
    let mut site = Site::start().await;
    site.cluster
        .assert_setup_finds(site.ports, "galera", site.ports[A]);
    stages!(states = states::all(&site).await);
    steps!(switchovers = switchovers::all(&site).await);
    steps!(incidents = incidents::all(&mut site).await);
    steps!(crashes = crashes::all(&mut site).await);
    assert_one_history(&site.cluster).await;
}

/// The short form of the test above, which runs only with `--long`.
#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_galera_writer_that_is_cut_off_or_killed_is_replaced() {
    let mut site = Site::start().await;
    site.cluster
        .assert_setup_finds(site.ports, "galera", site.ports[A]);
    stage!(states::the_heaviest_member_writes(&site).await);
    steps!(crashes = crashes::basic(&mut site).await);
    assert_one_history(&site.cluster).await;
}

struct Site {
    cluster: Cluster,
    galera: Galera,
    ports: [u16; 3],
}

impl Site {
    async fn start() -> Self {
        let galera = Galera::start();
        let site = Self {
            cluster: Cluster::without_servers(3, "mysql", &[]),
            ports: [A, B, C].map(|at| galera.servers[at].port),
            galera,
        };
        site.root(A, &format!("USE demo; {CREATE_LEDGER}"));
        site.cluster
            .set(&["monitor_galera_healthcheck_interval = 500"])
            .await;
        site.cluster
            .execute(&[
                "SET failover-openings_max = 1000",
                "LOAD FAILOVER VARIABLES TO RUNTIME",
            ])
            .await;
        site
    }

    /// Deletes the domain and the domain's state, and creates the domain anew with these weights.
    async fn create_domain(&self, weights: [u32; 3]) {
        self.cluster
            .execute(&[
                "DELETE FROM mysql_galera_hostgroups",
                "DELETE FROM mysql_servers",
                LOAD,
            ])
            .await;
        let rows = [A, B, C]
            .map(|at| format!("(10, '127.0.0.1', {}, {})", self.ports[at], weights[at]))
            .join(", ");
        let servers = format!(
            "INSERT INTO mysql_servers (hostgroup_id, hostname, port, weight) VALUES {rows}"
        );
        self.cluster
            .execute(&[
                &servers,
                "INSERT INTO mysql_galera_hostgroups VALUES (10, 30, 20, 40, 1, 1, 2, 0, '')",
                LOAD,
            ])
            .await;
    }

    async fn configure(&self, assignment: &str) {
        self.cluster
            .execute(&[
                &format!("UPDATE mysql_galera_hostgroups SET {assignment}"),
                LOAD,
            ])
            .await;
    }

    fn root(&self, member: usize, sql: &str) -> String {
        self.galera.servers[member].root(sql).trim().to_owned()
    }

    fn set_global(&self, members: &[usize], assignment: &str) {
        for member in members {
            self.root(*member, &format!("SET GLOBAL {assignment}"));
        }
    }

    async fn wait_role(&self, member: usize, expected: &str) {
        self.cluster.wait_role(self.ports[member], expected).await;
    }

    async fn wait_writer(&self, member: usize) {
        self.cluster.wait_writer(self.ports[member]).await;
    }

    async fn wait_online(&self, hostgroup: u32, members: &[usize]) {
        self.cluster
            .wait_online(
                hostgroup,
                &members.iter().map(|at| self.ports[*at]).collect::<Vec<_>>(),
            )
            .await;
    }

    async fn switch_over(&self, member: usize) {
        self.cluster
            .execute(&[&format!(
                "FAILOVER SWITCHOVER HOSTGROUP 10 TO '127.0.0.1:{}'",
                self.ports[member]
            )])
            .await;
        self.wait_writer(member).await;
    }

    /// Waits until all members are well, and makes A the writer.
    async fn restore(&self) {
        let well = |answer: &str| {
            answer.matches("it could write, but comes after").count() == 2
                && answer.contains("can go on")
        };
        self.cluster
            .wait_node(
                1,
                "FAILOVER EVALUATE HOSTGROUP 10",
                "a writer and two candidates",
                well,
            )
            .await;
        self.switch_over(A).await;
        self.wait_online(30, &[B, C]).await;
    }

    /// Clients that are writing through every node.
    async fn start_writes(&self) -> Ledger {
        let ledger = Ledger::start(&self.cluster);
        ledger.wait_acknowledged(&self.cluster.nodes).await;
        ledger
    }

    /// The ports of the members that acknowledged `writes`, none of which may be lost.
    fn writers_in_turn(&self, writes: &[Write]) -> Vec<u16> {
        writers_in_turn(
            writes,
            &self.root(
                B,
                "SET wsrep_sync_wait = 1; SELECT id, port FROM demo.ledger",
            ),
        )
    }

    /// Ends the writes once B has taken over.
    async fn finish_on_b(&self, ledger: Ledger) -> Vec<Write> {
        self.wait_writer(B).await;
        ledger.wait_acknowledged(&self.cluster.nodes).await;
        let writes = ledger.finish().await;
        let turns = self.writers_in_turn(&writes);
        assert!(
            turns.first() == Some(&self.ports[A])
                && turns.last() == Some(&self.ports[B])
                && !turns.contains(&self.ports[C]),
            "{turns:?}"
        );
        writes
    }

    /// `columns` of the last decision that changed the writer.
    async fn last_move(&self, columns: &str) -> String {
        let moves =
            "FROM failover_decisions WHERE protocol = 'mysql' AND writers_before <> writers_after";
        self.cluster
            .ask(&format!(
                "SELECT {columns} {moves} ORDER BY seq DESC LIMIT 1"
            ))
            .await
    }
}
