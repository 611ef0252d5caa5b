//! Nodes in front of a primary with replicas that are prepared for the executor, and the ways to
//! hold a promotion in a step.
//!
//! Servers are named by index into [`Lab::servers`].

use std::cell::Cell;
use std::ops::Index;
use std::time::Duration;

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::servers::{ManagedServer, Product, ReplicaBlock};
use tokio::task::JoinHandle;

use crate::ledger::{CREATE_LEDGER, Ledger, Write, acknowledged};
use crate::support::{ADMIN_MYSQL, Cluster, LIMIT, eventually, execute, try_mysql};

/// The executor's timeout, unless a case is about it: neither a held step nor a busy machine makes
/// the executor give up a switchover or an acker.
pub(super) const PATIENT_MS: u32 = 30_000;

pub(super) struct Lab {
    pub(super) cluster: Cluster,
    pub(super) product: Product,
    pub(super) servers: Vec<ManagedServer>,
    /// The server that the cases have last seen as the writer.
    pub(super) writer: usize,
    /// The writes of all finished ledgers.
    writes: Vec<Write>,
}

impl Index<usize> for Lab {
    type Output = ManagedServer;

    fn index(&self, server: usize) -> &ManagedServer {
        &self.servers[server]
    }
}

impl Lab {
    /// The executor has an account, but the domain is not managed yet.
    pub(super) async fn start(product: Product, nodes: usize, servers: u32) -> Self {
        Self::start_on(product, nodes, product.replicated(servers)).await
    }

    /// Like [`Self::start`], with these servers. The first is the primary.
    pub(super) async fn start_on(
        product: Product,
        nodes: usize,
        servers: Vec<ManagedServer>,
    ) -> Self {
        let protocol = product.protocol();
        servers[0].query(CREATE_LEDGER);
        for server in &servers {
            if let ManagedServer::Postgres(server) = server {
                server.set("wal_retrieve_retry_interval", "500ms");
            }
        }
        let addresses: Vec<String> = servers.iter().map(ManagedServer::address).collect();
        let cluster = Cluster {
            demo: Demo::bare(nodes, &[(protocol, &addresses.join(","))], &PATIENT),
            protocol,
            nodes: (1..=nodes).collect(),
        };
        let account = product.account_statements();
        cluster
            .execute(&account.each_ref().map(String::as_str))
            .await;
        cluster.execute(&["SET failover-openings_max = 1000"]).await;
        // Writes outwait every held step.
        cluster.set(&["connect_timeout_server_max = 120000"]).await;
        cluster.wait_writer(servers[0].port()).await;
        let lab = Self {
            cluster,
            product,
            servers,
            writer: 0,
            writes: Vec::new(),
        };
        lab.set_timeout(PATIENT_MS).await;
        lab.set_silence(20_000).await;
        lab
    }

    /// Hands the domain to the executor, and waits until the domain is protected.
    pub(super) async fn manage(&self, policy: &str) {
        let prepare = format!("FAILOVER PREPARE {}", self.domain());
        self.cluster.wait(&prepare, "").await;
        self.set_policy(policy).await;
        self.wait_protected(&self.replicas()).await;
    }

    /// Like [`Cluster::set_policy`], for a managed domain.
    pub(super) async fn set_policy(&self, assignments: &str) {
        let policy = format!("executor = 'managed', {assignments}");
        self.cluster.set_policy(&policy).await;
    }

    pub(super) async fn set_timeout(&self, milliseconds: u32) {
        let set = format!("SET failover-executor_timeout_ms = {milliseconds}");
        let load = "LOAD FAILOVER VARIABLES TO RUNTIME";
        self.cluster.execute(&[&set, load]).await;
    }

    /// The monitor's timeouts. While they are long, only a killed server is found down.
    pub(super) async fn set_silence(&self, milliseconds: u32) {
        let checks = ["connect", "ping", "read_only"];
        let assignments = checks.map(|check| format!("monitor_{check}_timeout = {milliseconds}"));
        (self
            .cluster
            .set(&assignments.each_ref().map(String::as_str)))
        .await;
    }

    /// The domain's name in commands.
    pub(super) fn domain(&self) -> String {
        format!("{} HOSTGROUP 10", self.cluster.protocol)
    }

    /// All servers but the writer.
    pub(super) fn replicas(&self) -> Vec<usize> {
        let all = 0..self.servers.len();
        all.filter(|server| *server != self.writer).collect()
    }

    /// The writer and the two replicas.
    pub(super) fn roles(&self) -> [usize; 3] {
        [0, 1, 2].map(|after| (self.writer + after) % 3)
    }

    /// Sends a command to the first node, and does not wait for its answer.
    pub(super) fn begin(&self, sql: String) -> JoinHandle<Result<(), String>> {
        let host = self.cluster.demo.host(self.cluster.nodes[0]);
        tokio::spawn(async move {
            let answer = async {
                let mut admin = try_mysql(&host, ADMIN_MYSQL, "admin", "admin", None).await?;
                loop {
                    match admin.query_drop(sql.as_str()).await {
                        // An election: nothing was changed.
                        Err(mysql_async::Error::Server(error)) if error.code == 1290 => {}
                        answer => return answer,
                    }
                    tokio::time::sleep(Duration::from_millis(100)).await; // the pause between two attempts
                }
            };
            let answer = tokio::time::timeout(LIMIT * 2, answer).await;
            (answer.expect("every command is answered")).map_err(|error| error.to_string())
        })
    }

    pub(super) fn switchover_to(&self, target: usize) -> String {
        let domain = self.domain();
        let target = self[target].address();
        format!("FAILOVER SWITCHOVER {domain} TO '{target}'")
    }

    pub(super) fn promote(&self, target: usize) -> String {
        let domain = self.domain();
        let target = self[target].address();
        format!("FAILOVER PROMOTE '{target}' IN {domain}")
    }

    /// Runs a command that must succeed.
    pub(super) async fn command(&self, sql: String) {
        if let Err(error) = self.begin(sql.clone()).await.expect("no panic") {
            panic!("{sql}: {error}\n{}", self.cluster.report().await);
        }
    }

    /// Runs a command that must be refused with `text`.
    pub(super) async fn assert_refused(&self, sql: String, text: &str) {
        let answer = self.begin(sql.clone()).await.expect("no panic");
        let is_refused = answer.as_ref().is_err_and(|error| error.contains(text));
        assert!(is_refused, "{sql}: expected {text}, got {answer:?}");
    }

    /// Waits until every node has `expected` in these columns of `failover_state`.
    pub(super) async fn wait_state(&self, columns: &str, expected: &str) {
        let protocol = self.cluster.protocol;
        let sql = format!("SELECT {columns} FROM failover_state WHERE protocol = '{protocol}'");
        self.cluster.wait(&sql, expected).await;
    }

    /// Waits until no promotion is under way, and exactly these servers protect the domain.
    pub(super) async fn wait_protected(&self, ackers: &[usize]) {
        let each = ackers.iter().map(|acker| self[*acker].address());
        let each: String = (each.map(|acker| format!(" AND instr(ackers, '{acker}')"))).collect();
        let count = ackers.len();
        let columns = format!("protected, step, json_array_length(ackers) = {count}{each}");
        self.wait_state(&columns, "1 NULL 1").await;
        // The Raft log names a synchronous replica before that replica confirms commits.
        for &acker in ackers {
            let confirms = async || self[acker].confirms_to(&self[self.writer]);
            eventually("an acker that confirms", LIMIT, confirms).await;
        }
    }

    /// Waits until one of `candidates` is the writer on every node, and remembers it.
    pub(super) async fn wait_writer(&mut self, candidates: &[usize]) {
        let sql = "SELECT port FROM failover_roles WHERE role = 'writer'";
        // A writer that has restarted loses its role for a moment, so a second question could miss it.
        let found = Cell::new(None);
        let is_candidate = |port: &str| {
            let mut candidates = candidates.iter().copied();
            found.set(candidates.find(|server| port == self[*server].port().to_string()));
            found.get().is_some()
        };
        let first = self.cluster.nodes[0];
        let ports = candidates.iter();
        let expected = format!("{:?}", ports.map(|it| self[*it].port()).collect::<Vec<_>>());
        (self.cluster.wait_node(first, sql, &expected, is_candidate)).await;
        self.writer = found.get().expect("the wait has ended");
        self.cluster.wait_writer(self[self.writer].port()).await;
    }

    /// Waits until the alerts of the domain contain all these texts, in this order.
    pub(super) async fn wait_alert(&self, texts: &[&str]) {
        let has_all = |status: &str| {
            let mut texts = texts.iter();
            let rest = texts.try_fold(status, |rest, text| Some(rest.split_once(text)?.1));
            rest.is_some()
        };
        let sql = self.status();
        let expected = texts.join(" … ");
        (self
            .cluster
            .wait_node(self.cluster.nodes[0], &sql, &expected, has_all))
        .await;
    }

    fn status(&self) -> String {
        format!("SHOW FAILOVER STATUS {}", self.domain())
    }

    /// Lets the executor have some rounds, for what must not happen.
    pub(super) async fn wait_rounds(&self, answering: usize) {
        (self
            .cluster
            .wait_rounds("read_only", self[answering].port(), 3))
        .await;
    }

    /// Starts a client on each node, and returns when all have written.
    pub(super) async fn start_ledger(&self) -> Ledger {
        let ledger = Ledger::start(&self.cluster);
        self.wait_writes(&ledger).await;
        ledger
    }

    pub(super) async fn wait_writes(&self, ledger: &Ledger) {
        ledger.wait_acknowledged(&self.cluster.nodes).await;
    }

    /// Waits for a write through every node, ends the ledger, and asserts that the writer has every
    /// write that was ever acknowledged. Returns the writes of this ledger.
    pub(super) async fn check(&mut self, ledger: Ledger) -> Vec<Write> {
        self.wait_writes(&ledger).await;
        let writes = ledger.finish().await;
        self.writes.extend_from_slice(&writes);
        acknowledged(&self.writes, &self.rows(self.writer));
        writes
    }

    pub(super) fn rows(&self, server: usize) -> String {
        self[server].query("SELECT id, port FROM ledger ORDER BY id")
    }

    /// Waits until all replicas are readers and ackers, and have exactly the idle writer's rows.
    pub(super) async fn wait_whole(&self) {
        self.wait_protected(&self.replicas()).await;
        for replica in self.replicas() {
            self.cluster.wait_role(self[replica].port(), "reader").await;
            let is_equal = async || self.rows(replica) == self.rows(self.writer);
            eventually("a replica with the writer's rows", LIMIT, is_equal).await;
        }
        let is_over = |status: &str| !status.contains("needs_rejoin");
        (self
            .cluster
            .wait_node(self.cluster.nodes[0], &self.status(), "no alert", is_over))
        .await;
    }

    /// Does the operator's work for the former primary of a failover.
    pub(super) async fn rejoin(&mut self, old: usize) {
        let source = self[self.writer].address();
        self.servers[old].rejoin(&source);
        self.wait_whole().await;
    }

    /// Rejoins the old writer after a switchover, where only PostgreSQL needs an operator.
    pub(super) async fn rejoin_after_switchover(&mut self, old: usize) {
        if self.product == Product::Postgres {
            let alert = ["needs_rejoin", &self[old].address(), "quorumsql rejoin"];
            self.wait_alert(&alert).await;
            return self.rejoin(old).await;
        }
        self.wait_whole().await;
    }

    /// Keeps `replicas` from receiving anything more from the writer, until the result is dropped.
    /// They stay ackers for the executor's timeout.
    pub(super) fn cut_off(&self, replicas: &[usize]) -> ReplicaBlock {
        let block = self[self.writer].block_replicas(replicas.iter().map(|it| &self[*it]));
        replicas
            .iter()
            .for_each(|replica| self[*replica].reconnect());
        block
    }

    /// Lets a replica receive and confirm, but apply no more rows of the ledger.
    pub(super) async fn hold_replay(&self, replica: usize) -> ReplayHold {
        if let ManagedServer::Postgres(server) = &self[replica] {
            self[replica].query("SELECT pg_wal_replay_pause()");
            server.wait_true("SELECT pg_get_wal_replay_pause_state() = 'paused'");
            return ReplayHold::Paused(replica);
        }
        let port = self[replica].port();
        let client = try_mysql("127.0.0.1", port, "demo", "demo", Some("demo")).await;
        let mut client = client.expect("a login on the replica");
        execute(&mut client, &["LOCK TABLES ledger READ"]).await;
        ReplayHold::Locked(client)
    }
}

/// A condition that keeps a replica from applying.
pub(super) enum ReplayHold {
    Paused(usize),
    Locked(Conn),
}

impl ReplayHold {
    pub(super) async fn release(self, lab: &Lab) {
        match self {
            Self::Paused(replica) => drop(lab[replica].query("SELECT pg_wal_replay_resume()")),
            Self::Locked(mut client) => execute(&mut client, &["UNLOCK TABLES"]).await,
        }
    }
}

/// A connection of either protocol to the database `demo`. Every password is its user's name.
pub(super) enum Client {
    Mysql(Conn),
    Pgsql(tokio_postgres::Client),
}

impl Lab {
    pub(super) async fn try_client(&self, node: usize, user: &str) -> anyhow::Result<Client> {
        let port = match self.product {
            Product::Postgres => crate::support::PGSQL,
            _ => crate::support::MYSQL,
        };
        self.connect(&self.cluster.demo.host(node), port, user)
            .await
    }

    pub(super) async fn client(&self, node: usize) -> Client {
        self.try_client(node, "demo").await.expect("a login")
    }

    /// Inserts a row of the ledger directly on the writer, while no replica confirms. Returns when
    /// the commit waits.
    pub(super) async fn begin_waiting_commit(&self, id: i64) -> JoinHandle<anyhow::Result<()>> {
        let writer = &self[self.writer];
        let client = self.connect("127.0.0.1", writer.port(), "demo").await;
        let mut client = client.expect("a login on the server");
        let insert = format!("INSERT INTO ledger VALUES ({id}, 0)");
        let sessions = match self.product {
            Product::Postgres => "pg_stat_activity WHERE wait_event = 'SyncRep' AND query",
            // With group commit, only the first of several waiting commits shows the wait.
            _ => "information_schema.processlist WHERE state RLIKE 'semi-sync|commit' AND info",
        };
        let waiting = format!("SELECT COUNT(*) FROM {sessions} = '{insert}'");
        let commit = tokio::spawn(async move { client.try_query(&insert).await.map(drop) });
        let waits = async || commit.is_finished() || writer.query(&waiting) == "1";
        eventually("a commit to wait", LIMIT, waits).await;
        assert!(!commit.is_finished(), "{:?}", commit.await);
        commit
    }

    pub(super) async fn connect(
        &self,
        host: &str,
        port: u16,
        user: &str,
    ) -> anyhow::Result<Client> {
        Ok(match self.product {
            Product::Postgres => {
                Client::Pgsql(crate::support::try_pgsql(host, port, user, "demo").await?)
            }
            _ => Client::Mysql(try_mysql(host, port, user, user, Some("demo")).await?),
        })
    }
}

impl Client {
    /// The first value of the answer, if there is one.
    pub(super) async fn try_query(&mut self, sql: &str) -> anyhow::Result<Option<String>> {
        Ok(match self {
            Self::Mysql(conn) => conn.query_first(sql).await?,
            Self::Pgsql(client) => {
                let messages = client.simple_query(sql).await?;
                messages.iter().find_map(|message| match message {
                    tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
                    _ => None,
                })
            }
        })
    }

    pub(super) async fn query(&mut self, sql: &str) -> String {
        let answer = self.try_query(sql).await;
        (answer.unwrap_or_else(|error| panic!("{sql}: {error:#}"))).unwrap_or_default()
    }
}
