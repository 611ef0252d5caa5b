//! Nodes in front of MariaDB 11.8 and PostgreSQL with pgvector, each with a replica.
//!
//! | what | names |
//! |---|---|
//! | tables of the database `demo` | `items (id, embedding)`: 200 vectors of 3 dimensions, `[id,1,0]`; `accounts (id, balance)`: 10 rows; `turns (id, who)`: empty |
//! | users | `demo`, `ann` and `bob`; the password is the name |
//!
//! In admin statements, `{p}` stands for `mysql` or `pgsql`.

use std::ops::Deref;

use quorumsql_harness::client::{Client, Error, Protocol, Rows};
use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::nodes::Nodes;
use quorumsql_harness::servers::{MariaDb, Postgres};
use tokio::task::JoinHandle;

pub(crate) const NODES: [usize; 3] = [1, 2, 3];

/// The primary: the default hostgroup of all users.
pub(crate) const WRITER: u32 = 10;
/// The replica, as the reader of [`WRITER`].
pub(crate) const READER: u32 = 20;
/// The replica again, outside the replication pair.
pub(crate) const VECTOR: u32 = 30;

/// Rules that send reads to [`READER`], for [`Nodes::rules`].
pub(crate) const SPLIT: &[&str] = &["match_digest = '^SELECT', destination_hostgroup = 20"];

const TABLES: &str = "CREATE TABLE items (id INT PRIMARY KEY, embedding VECTOR(3) NOT NULL); \
    CREATE TABLE accounts (id INT PRIMARY KEY, balance INT NOT NULL); \
    CREATE TABLE turns (id SERIAL, who VARCHAR(9))";

/// The role of one of a protocol's two servers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    Primary,
    Replica,
}

pub(crate) struct Cluster {
    /// Declared first, so that the nodes end before the servers.
    demo: Demo,
    mariadb: [MariaDb; 2],
    postgres: [Postgres; 2],
    nodes: [Nodes; 2],
}

/// The cluster from the view of one protocol.
#[derive(Clone, Copy)]
pub(crate) struct Lab<'a> {
    pub(crate) demo: &'a Demo,
    cluster: &'a Cluster,
    nodes: &'a Nodes,
}

impl Cluster {
    pub(crate) async fn start(nodes: usize) -> Self {
        let mariadb = start_mariadb();
        let postgres = start_postgres();
        let mysql = mariadb.each_ref().map(MariaDb::address).join(",");
        let pgsql = postgres.each_ref().map(Postgres::address).join(",");
        let servers = [("mysql", &*mysql), ("pgsql", &pgsql)];
        let demo = Demo::bare(nodes, &servers, &PATIENT);
        let cluster = Self {
            nodes: Protocol::BOTH.map(|protocol| Nodes::of(&demo, protocol)),
            demo,
            mariadb,
            postgres,
        };
        for lab in cluster.labs() {
            lab.add_server(VECTOR, lab.port(Role::Replica)).await;
            let (column, schema) = lab.pick((", default_schema", ", 'demo'"), ("", ""));
            let users = format!(
                "INSERT INTO {{p}}_users (username, password, default_hostgroup{column}) \
                 VALUES ('ann', 'ann', {WRITER}{schema}), ('bob', 'bob', {WRITER}{schema})"
            );
            lab.load("USERS", &[&users]).await;
        }
        cluster
    }

    pub(crate) fn labs(&self) -> [Lab<'_>; 2] {
        self.nodes.each_ref().map(|nodes| Lab {
            demo: &self.demo,
            cluster: self,
            nodes,
        })
    }
}

fn start_mariadb() -> [MariaDb; 2] {
    let options = [
        "--log-bin=binlog",
        "--relay-log=relay",
        "--binlog-format=ROW",
        "--innodb-flush-log-at-trx-commit=2",
    ];
    let [primary, replica] = [1, 2].map(|id| MariaDb::start_newer(id, &options));
    for server in [&primary, &replica] {
        let _quiet = server.root(
            "SET sql_log_bin = 0; REVOKE SUPER, READ_ONLY ADMIN ON *.* FROM demo@'%'; \
             GRANT SLAVE MONITOR ON *.* TO monitor@'%'",
        );
    }
    replica.follow(&primary);
    let _quiet = primary.root(&format!(
        "USE demo; {TABLES}; \
         INSERT INTO items SELECT seq, VEC_FromText(CONCAT('[', seq, ',1,0]')) FROM seq_1_to_200; \
         INSERT INTO accounts SELECT seq, 100 FROM seq_1_to_10; \
         CREATE USER ann@'%' IDENTIFIED BY 'ann', bob@'%' IDENTIFIED BY 'bob'; \
         GRANT ALL ON demo.* TO ann@'%', bob@'%'"
    ));
    replica.catch_up(&primary);
    [primary, replica]
}

fn start_postgres() -> [Postgres; 2] {
    let primary = Postgres::start_with_pgvector(&[]);
    let tables = format!(
        "CREATE EXTENSION IF NOT EXISTS vector; CREATE ROLE ann LOGIN PASSWORD 'ann' IN ROLE demo; \
         CREATE ROLE bob LOGIN PASSWORD 'bob' IN ROLE demo; SET ROLE demo; {TABLES}; \
         INSERT INTO items SELECT n, ARRAY[n, 1, 0]::vector FROM generate_series(1, 200) n; \
         INSERT INTO accounts SELECT n, 100 FROM generate_series(1, 10) n"
    );
    let _quiet = primary.root("demo", &tables);
    let replica = primary.standby();
    [primary, replica]
}

impl Deref for Lab<'_> {
    type Target = Nodes;

    fn deref(&self) -> &Nodes {
        self.nodes
    }
}

impl Lab<'_> {
    /// A vector read that returns the rows 1, 2 and 3.
    pub(crate) fn nearest(&self) -> &'static str {
        self.pick(
            "SELECT id FROM items \
             ORDER BY VEC_DISTANCE_EUCLIDEAN(embedding, VEC_FromText('[0,1,0]')) LIMIT 3",
            "SELECT id FROM items ORDER BY embedding <-> '[0,1,0]'::vector LIMIT 3",
        )
    }

    pub(crate) fn port(&self, role: Role) -> u16 {
        let Cluster {
            mariadb, postgres, ..
        } = self.cluster;
        self.pick(mariadb[role as usize].port, postgres[role as usize].port)
    }

    /// Runs statements directly on a server, as the superuser, in the database `demo`.
    pub(crate) fn root(&self, role: Role, sql: &str) -> String {
        let output = if self.protocol == Protocol::Pgsql {
            self.cluster.postgres[role as usize].root("demo", sql)
        } else {
            self.cluster.mariadb[role as usize].root(&format!("USE demo; {sql}"))
        };
        output.trim().to_owned()
    }

    /// Logs in as `demo` directly on a server, which is much cheaper than [`Self::root`].
    pub(crate) async fn direct(&self, role: Role) -> Client {
        let address = ("127.0.0.1", self.port(role));
        let client = Client::connect(self.protocol, address, ("demo", "demo"), "demo");
        client.await.unwrap()
    }

    /// Logs in on a node as `demo`, `ann` or `bob`.
    pub(crate) async fn client_as(&self, node: usize, user: &str) -> Client {
        self.login(node, (user, user), "demo").await.unwrap()
    }

    /// Replaces all rows of module WORKLOAD. Each of `rows` is what follows `INSERT INTO workload_`,
    /// such as `limits (protocol, class, max_concurrency) VALUES ('{p}', 'vector', 2)`.
    pub(crate) async fn try_workload(&self, rows: &[&str]) -> Result<String, Error> {
        let tables = ["routes", "limits", "tenants", "breakers"];
        let deletes = tables.map(|table| format!("DELETE FROM workload_{table}"));
        let inserts = rows.iter().map(|row| format!("INSERT INTO workload_{row}"));
        let changes: Vec<String> = deletes.into_iter().chain(inserts).collect();
        self.try_commit("WORKLOAD", &changes).await
    }

    pub(crate) async fn workload(&self, rows: &[&str]) -> String {
        self.try_workload(rows).await.expect("the rows are good")
    }

    /// Empties the rules and module WORKLOAD, and returns the lab.
    pub(crate) async fn emptied(&self) -> &Self {
        self.rules(&[]).await;
        self.workload(&[]).await;
        self
    }

    /// Makes statements on a table of the primary wait, until the client that is returned is dropped.
    pub(crate) async fn lock(&self, table: &str) -> Client {
        let mut holder = self.direct(Role::Primary).await;
        let sql = self.pick(
            format!("LOCK TABLES {table} WRITE"),
            format!("BEGIN; LOCK TABLE {table}"),
        );
        holder.query(&sql).await.unwrap();
        holder
    }

    /// Waits until the primary's own process list has so many statements of `demo` that begin with `start`.
    pub(crate) async fn await_on_server(&self, start: &str, count: usize) {
        let list = self.pick(
            "information_schema.processlist WHERE info",
            "pg_stat_activity WHERE state = 'active' AND query",
        );
        let sql = format!("SELECT count(*) FROM {list} LIKE '{start}%'");
        let mut primary = self.direct(Role::Primary).await;
        primary.await_values(&sql, &count.to_string()).await;
    }

    /// Runs a statement in the background.
    pub(crate) async fn send(
        &self,
        node: usize,
        user: &str,
        sql: &str,
    ) -> JoinHandle<Result<Rows, Error>> {
        let mut client = self.client_as(node, user).await;
        let sql = sql.to_owned();
        tokio::spawn(async move { client.query(&sql).await })
    }

    /// The code of a statement that admission refuses.
    pub(crate) fn limited(&self) -> &'static str {
        self.pick("9030", "57014")
    }

    pub(crate) fn metrics(&self, node: usize) -> String {
        self.demo.http(node, "/metrics").unwrap().1
    }
}
