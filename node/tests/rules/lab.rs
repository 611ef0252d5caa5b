//! One server behind three nodes. In admin statements, `{p}` stands for `mysql` or `pgsql`.

use std::time::Duration;

use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::process::Deadline;
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres};

use crate::client::{Client, Error, Rows};

/// The user's default hostgroup, a writer without readers.
pub(crate) const HOME: u32 = 10;
/// A hostgroup outside any domain, with the same server.
pub(crate) const OTHER: u32 = 30;

pub(crate) enum Server {
    MariaDb(MariaDb),
    Mysql9(Mysql9),
    Postgres(Postgres),
}

pub(crate) struct Lab {
    pub(crate) demo: Demo,
    pub(crate) server: Server,
}

impl Server {
    pub(crate) fn port(&self) -> u16 {
        match self {
            Self::MariaDb(server) => server.port,
            Self::Mysql9(server) => server.port,
            Self::Postgres(server) => server.port,
        }
    }
}

impl Lab {
    /// Starts the nodes, without rules.
    pub(crate) async fn start(server: Server) -> Self {
        let flag = match server {
            Server::Postgres(_) => "--pgsql",
            _ => "--mysql",
        };
        let address = format!("127.0.0.1:{}", server.port());
        let demo = Demo::start_with(3, &[flag, &address], &PATIENT);
        let lab = Self { demo, server };
        lab.add_server(OTHER, lab.server.port()).await;
        lab.rules(&[]).await;
        lab
    }

    pub(crate) fn is_pgsql(&self) -> bool {
        matches!(self.server, Server::Postgres(_))
    }

    /// The one of two that belongs to the lab's protocol.
    pub(crate) fn pick<T>(&self, mysql: T, pgsql: T) -> T {
        if self.is_pgsql() { pgsql } else { mysql }
    }

    /// Runs statements on the server itself, in the database `demo`.
    pub(crate) fn root(&self, sql: &str) -> String {
        let output = match &self.server {
            Server::MariaDb(server) => server.root(&format!("USE demo; {sql}")),
            Server::Mysql9(server) => server.root(&format!("USE demo; {sql}")),
            Server::Postgres(server) => server.root("demo", sql),
        };
        output.trim().to_owned()
    }

    /// The user `demo` on a node, from 1 to 3.
    pub(crate) async fn client(&self, node: usize) -> Client {
        self.login(node, ("demo", "demo"), "demo").await.unwrap()
    }

    pub(crate) async fn login(
        &self,
        node: usize,
        account: (&str, &str),
        database: &str,
    ) -> Result<Client, Error> {
        let host = self.demo.host(node);
        if self.is_pgsql() {
            Client::pgsql((&host, 6133), account, database).await
        } else {
            Client::mysql((&host, 6033), account, Some(database)).await
        }
    }

    fn expand(&self, sql: &str) -> String {
        sql.replace("{p}", self.pick("mysql", "pgsql"))
    }

    pub(crate) async fn try_admin(&self, node: usize, sql: &str) -> Result<Rows, Error> {
        let mut admin = Client::admin(&self.demo.host(node)).await;
        admin.query(&self.expand(sql)).await
    }

    pub(crate) async fn admin(&self, node: usize, sql: &str) -> Rows {
        let rows = self.try_admin(node, sql).await;
        rows.unwrap_or_else(|error| panic!("{sql}: {error:?}"))
    }

    /// A number of a node's `stats_{p}_global`.
    pub(crate) async fn counter(&self, node: usize, name: &str) -> u64 {
        let sql =
            format!("SELECT Variable_Value FROM stats_{{p}}_global WHERE Variable_Name = '{name}'");
        self.admin(node, &sql).await[0][0].parse().unwrap()
    }

    /// Runs `changes`, and puts `module` (`SERVERS`, `USERS` …) in force on all nodes. Returns the
    /// warnings of the LOAD.
    pub(crate) async fn try_load(&self, module: &str, changes: &[&str]) -> Result<String, Error> {
        let mut admin = Client::admin(&self.demo.host(1)).await;
        for sql in changes {
            admin.query(&self.expand(sql)).await.expect(sql);
        }
        let load = format!("LOAD {{p}} {module} TO RUNTIME FORCE WAIT ALL 60000");
        admin.query(&self.expand(&load)).await?;
        Ok(admin.query("SHOW WARNINGS").await?.concat().join("\n"))
    }

    pub(crate) async fn load(&self, module: &str, changes: &[&str]) -> String {
        self.try_load(module, changes).await.expect(module)
    }

    /// Replaces all rules. Each is a list of assignments such as `match_digest = 'a', apply = 1`,
    /// and they have the ids 1, 2 …
    pub(crate) async fn try_rules(&self, rules: &[&str]) -> Result<String, Error> {
        let mut changes = vec!["BEGIN".to_owned(), "DELETE FROM {p}_query_rules".into()];
        for (rule, id) in rules.iter().zip(1..) {
            changes.extend([
                format!("INSERT INTO {{p}}_query_rules (rule_id, active) VALUES ({id}, 1)"),
                format!("UPDATE {{p}}_query_rules SET {rule} WHERE rule_id = {id}"),
            ]);
        }
        changes.push("COMMIT".into());
        let changes: Vec<&str> = changes.iter().map(String::as_str).collect();
        self.try_load("QUERY RULES", &changes).await
    }

    pub(crate) async fn rules(&self, rules: &[&str]) -> String {
        self.try_rules(rules).await.expect("the rules are good")
    }

    /// Sets a variable, named without its protocol.
    pub(crate) async fn set(&self, name: &str, value: &str) -> String {
        let set = format!("SET {{p}}-{name} = '{value}'");
        self.load("VARIABLES", &[&set]).await
    }

    /// Puts what listens at a port of 127.0.0.1 into a hostgroup.
    pub(crate) async fn add_server(&self, hostgroup: u32, port: u16) {
        let insert = format!(
            "INSERT INTO {{p}}_servers (hostgroup_id, hostname, port) \
             VALUES ({hostgroup}, '127.0.0.1', {port})"
        );
        self.load("SERVERS", &[&insert]).await;
    }

    /// The hostgroups in which a node has run digests that contain `part`, in order. Empties the
    /// node's digests.
    pub(crate) async fn hostgroups_of(&self, node: usize, part: &str) -> Vec<u32> {
        let sql = format!(
            "SELECT DISTINCT hostgroup FROM stats_{{p}}_query_digest_reset \
             WHERE digest_text LIKE '%{part}%' AND hostgroup >= 0 ORDER BY hostgroup"
        );
        let rows = self.admin(node, &sql).await.concat();
        rows.iter().map(|id| id.parse().unwrap()).collect()
    }

    /// The steps of EXPLAIN RULES for the user `demo`, one a line, with `|` between the columns.
    pub(crate) async fn explain(&self, sql: &str) -> String {
        let sql = sql.replace('\'', "''");
        let explain = format!("EXPLAIN {{p}} RULES '{sql}' USER 'demo' SCHEMA 'demo'");
        let steps = self.admin(2, &explain).await;
        let lines: Vec<_> = steps.iter().map(|step| step.join("|")).collect();
        lines.join("\n")
    }
}

/// Polls `test` until it holds.
pub(crate) async fn eventually(what: &str, mut test: impl AsyncFnMut() -> bool) {
    let deadline = Deadline::after(Duration::from_secs(60));
    while !test().await {
        tokio::time::sleep(deadline.next_pause(what)).await;
    }
}
