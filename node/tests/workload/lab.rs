//! Three nodes in front of MariaDB 11.8 and PostgreSQL with pgvector, each with a replica.
//!
//! | what | names |
//! |---|---|
//! | tables of the database `demo` | `items (id, embedding)`: 200 vectors of 3 dimensions, `[id,1,0]`; `accounts (id, balance)`: 10 rows; `turns (id, who)`: empty |
//! | users | `demo`, `ann` and `bob`; the password is the name |
//!
//! In admin statements, `{p}` stands for `mysql` or `pgsql`.

use std::time::Duration;

use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::process::Deadline;
use quorumsql_harness::servers::{MariaDb, Postgres};
use tokio::task::JoinHandle;

use crate::client::{Client, Error, Rows};

pub(crate) const NODES: [usize; 3] = [1, 2, 3];

/// The primary: the default hostgroup of all users.
pub(crate) const WRITER: u32 = 10;
/// The replica, as the reader of [`WRITER`].
pub(crate) const READER: u32 = 20;
/// The replica again, outside the replication pair.
pub(crate) const VECTOR: u32 = 30;

/// Rules that send reads to [`READER`], for [`Lab::rules`].
pub(crate) const SPLIT: &[&str] = &["match_digest = '^SELECT', destination_hostgroup = 20"];

const TABLES: &str = "CREATE TABLE items (id INT PRIMARY KEY, embedding VECTOR(3) NOT NULL); \
    CREATE TABLE accounts (id INT PRIMARY KEY, balance INT NOT NULL); \
    CREATE TABLE turns (id SERIAL, who VARCHAR(9))";

/// One of a protocol's two servers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    Primary,
    Replica,
}

pub(crate) struct Cluster {
    /// First, so that the nodes end before their servers.
    demo: Demo,
    mariadb: [MariaDb; 2],
    postgres: [Postgres; 2],
}

/// The cluster as one protocol sees it.
#[derive(Clone, Copy)]
pub(crate) struct Lab<'a> {
    pub(crate) demo: &'a Demo,
    cluster: &'a Cluster,
    is_pgsql: bool,
}

impl Cluster {
    pub(crate) async fn start() -> Self {
        let (mariadb, postgres) = (start_mariadb(), start_postgres());
        let mysql = mariadb.each_ref().map(MariaDb::address).join(",");
        let pgsql = postgres.each_ref().map(Postgres::address).join(",");
        let servers = ["--mysql", &mysql, "--pgsql", &pgsql];
        let cluster = Self {
            demo: Demo::start_with(NODES.len(), &servers, &PATIENT),
            mariadb,
            postgres,
        };
        for lab in cluster.labs() {
            lab.add_server(VECTOR, Role::Replica).await;
            let (column, schema) = lab.pick((", default_schema", ", 'demo'"), ("", ""));
            let users = format!(
                "INSERT INTO {{p}}_users (username, password, default_hostgroup{column}) \
                 VALUES ('ann', 'ann', {WRITER}{schema}), ('bob', 'bob', {WRITER}{schema})"
            );
            lab.load("{p} USERS", &[&users]).await;
        }
        cluster
    }

    pub(crate) fn labs(&self) -> [Lab<'_>; 2] {
        [false, true].map(|is_pgsql| Lab {
            demo: &self.demo,
            cluster: self,
            is_pgsql,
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

impl Lab<'_> {
    /// The one of two that belongs to the lab's protocol.
    pub(crate) fn pick<T>(&self, mysql: T, pgsql: T) -> T {
        if self.is_pgsql { pgsql } else { mysql }
    }

    pub(crate) fn protocol(&self) -> &'static str {
        self.pick("mysql", "pgsql")
    }

    /// A vector read. Its rows are 1, 2 and 3.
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

    /// Runs statements on a server itself, as its superuser, in the database `demo`.
    pub(crate) fn root(&self, role: Role, sql: &str) -> String {
        let output = if self.is_pgsql {
            self.cluster.postgres[role as usize].root("demo", sql)
        } else {
            self.cluster.mariadb[role as usize].root(&format!("USE demo; {sql}"))
        };
        output.trim().to_owned()
    }

    /// The user `demo` on a server itself. It is much cheaper than [`Self::root`].
    pub(crate) async fn direct(&self, role: Role) -> Client {
        self.connect(("127.0.0.1", self.port(role)), "demo").await
    }

    /// The user `demo` on a node, from 1 to 3.
    pub(crate) async fn client(&self, node: usize) -> Client {
        self.login(node, "demo").await
    }

    pub(crate) async fn login(&self, node: usize, user: &str) -> Client {
        let address = (&*self.demo.host(node), self.pick(6033, 6133));
        self.connect(address, user).await
    }

    async fn connect(&self, address: (&str, u16), user: &str) -> Client {
        let client = if self.is_pgsql {
            Client::pgsql(address, (user, user), "demo").await
        } else {
            Client::mysql(address, (user, user), Some("demo")).await
        };
        client.unwrap()
    }

    pub(crate) fn expand(&self, text: &str) -> String {
        text.replace("{p}", self.protocol())
    }

    pub(crate) async fn admin(&self, node: usize, sql: &str) -> Rows {
        let mut admin = Client::admin(&self.demo.host(node)).await;
        let rows = admin.query(&self.expand(sql)).await;
        rows.unwrap_or_else(|error| panic!("{sql}: {error:?}"))
    }

    /// Waits until an admin statement gives `expected`: all its values, separated by commas.
    pub(crate) async fn await_admin(&self, node: usize, sql: &str, expected: &str) {
        let mut admin = Client::admin(&self.demo.host(node)).await;
        await_values(&mut admin, &self.expand(sql), expected).await;
    }

    /// Runs `changes`, and puts `module` (`WORKLOAD`, `{p} SERVERS` …) in force on all nodes.
    /// Returns the warnings of the LOAD.
    pub(crate) async fn try_load(&self, module: &str, changes: &[&str]) -> Result<String, Error> {
        let mut admin = Client::admin(&self.demo.host(1)).await;
        for sql in ["BEGIN"].iter().chain(changes).chain(&["COMMIT"]) {
            admin.query(&self.expand(sql)).await.expect(sql);
        }
        let load = format!("LOAD {module} TO RUNTIME FORCE WAIT ALL 60000");
        admin.query(&self.expand(&load)).await?;
        Ok(admin.query("SHOW WARNINGS").await?.concat().join("\n"))
    }

    pub(crate) async fn load(&self, module: &str, changes: &[&str]) -> String {
        self.try_load(module, changes).await.expect(module)
    }

    /// Replaces all rows of module WORKLOAD. Each of `rows` is what follows `INSERT INTO workload_`,
    /// such as `limits (protocol, class, max_concurrency) VALUES ('{p}', 'vector', 2)`.
    pub(crate) async fn try_workload(&self, rows: &[&str]) -> Result<String, Error> {
        let tables = ["routes", "limits", "tenants", "breakers"];
        let deletes = tables.map(|table| format!("DELETE FROM workload_{table}"));
        let inserts = rows.iter().map(|row| format!("INSERT INTO workload_{row}"));
        let changes: Vec<String> = deletes.into_iter().chain(inserts).collect();
        let changes: Vec<&str> = changes.iter().map(String::as_str).collect();
        self.try_load("WORKLOAD", &changes).await
    }

    pub(crate) async fn workload(&self, rows: &[&str]) -> String {
        self.try_workload(rows).await.expect("the rows are good")
    }

    /// Replaces all rules. Each is a list of assignments such as `match_digest = 'a', apply = 1`,
    /// and they have the ids 1, 2 …
    pub(crate) async fn rules(&self, rules: &[&str]) -> String {
        let mut changes = vec!["DELETE FROM {p}_query_rules".to_owned()];
        for (rule, id) in rules.iter().zip(1..) {
            changes.extend([
                format!("INSERT INTO {{p}}_query_rules (rule_id, active) VALUES ({id}, 1)"),
                format!("UPDATE {{p}}_query_rules SET {rule} WHERE rule_id = {id}"),
            ]);
        }
        let changes: Vec<&str> = changes.iter().map(String::as_str).collect();
        self.load("{p} QUERY RULES", &changes).await
    }

    /// Empties the rules and module WORKLOAD.
    pub(crate) async fn reset(&self) {
        self.rules(&[]).await;
        self.workload(&[]).await;
    }

    /// Sets a variable, named without its protocol.
    pub(crate) async fn set(&self, name: &str, value: &str) -> String {
        let set = format!("SET {{p}}-{name} = '{value}'");
        self.load("{p} VARIABLES", &[&set]).await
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
        await_values(
            &mut self.direct(Role::Primary).await,
            &sql,
            &count.to_string(),
        )
        .await;
    }

    /// Runs a statement in the background.
    pub(crate) async fn send(
        &self,
        node: usize,
        user: &str,
        sql: &str,
    ) -> JoinHandle<Result<Rows, Error>> {
        let (mut client, sql) = (self.login(node, user).await, sql.to_owned());
        tokio::spawn(async move { client.query(&sql).await })
    }

    /// The code of a statement that admission refuses.
    pub(crate) fn limited(&self) -> &'static str {
        self.pick("9030", "57014")
    }

    pub(crate) fn metrics(&self, node: usize) -> String {
        self.demo.http(node, "/metrics").unwrap().1
    }

    pub(crate) async fn add_server(&self, hostgroup: u32, role: Role) {
        let insert = format!(
            "INSERT INTO {{p}}_servers (hostgroup_id, hostname, port) \
             VALUES ({hostgroup}, '127.0.0.1', {})",
            self.port(role)
        );
        self.load("{p} SERVERS", &[&insert]).await;
    }
}

/// Waits until `sql` gives `expected`: all its values, separated by commas.
pub(crate) async fn await_values(client: &mut Client, sql: &str, expected: &str) {
    let mut last = None;
    eventually(&format!("{expected} from {sql}"), async || {
        let found = client.query(sql).await.expect(sql).concat().join(",");
        if found != expected && last.replace(found.clone()).as_ref() != Some(&found) {
            println!("waiting for {expected}, found {found}");
        }
        found == expected
    })
    .await;
}

/// Polls `test` until it holds.
pub(crate) async fn eventually(what: &str, mut test: impl AsyncFnMut() -> bool) {
    let deadline = Deadline::after(Duration::from_secs(60));
    while !test().await {
        tokio::time::sleep(deadline.next_pause(what)).await;
    }
}
