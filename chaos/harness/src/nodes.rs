//! The nodes of a demo in async tests that run for either protocol.

use crate::admin::{self, admin};
use crate::client::{Client, Error, Protocol, Rows};
use crate::cluster::Demo;

/// Clients, admin SQL and configuration of one protocol on the nodes of a demo.
///
/// Nodes are numbered from 1, and changes go through node 1. In admin statements, `{p}` stands for
/// `mysql` or `pgsql`. A method without `try_` panics at an error.
#[derive(Debug)]
pub struct Nodes {
    /// The protocol of the clients, and the meaning of `{p}`.
    pub protocol: Protocol,
    net: String,
}

impl Nodes {
    /// The nodes of `demo`, for clients of `protocol`.
    #[must_use]
    pub fn of(demo: &Demo, protocol: Protocol) -> Self {
        let net = demo.net.clone();
        Self { protocol, net }
    }

    fn host(&self, node: usize) -> String {
        format!("{}.{node}", self.net)
    }

    /// Chooses the value for the protocol.
    pub fn pick<T>(&self, mysql: T, pgsql: T) -> T {
        self.protocol.pick(mysql, pgsql)
    }

    /// The host and the traffic port of a node.
    #[must_use]
    pub fn address(&self, node: usize) -> (String, u16) {
        (self.host(node), self.protocol.node_port())
    }

    /// Logs in on the traffic port of a node, with a user name and a password.
    pub async fn login(
        &self,
        node: usize,
        account: (&str, &str),
        database: &str,
    ) -> Result<Client, Error> {
        let (host, port) = self.address(node);
        Client::connect(self.protocol, (&host, port), account, database).await
    }

    /// Logs in as `demo`, in the database `demo`.
    pub async fn client(&self, node: usize) -> Client {
        let client = self.login(node, ("demo", "demo"), "demo").await;
        client.expect("a login as demo")
    }

    /// Runs a script with [`admin::run`].
    pub async fn try_admin(&self, node: usize, script: &str) -> Result<Rows, Error> {
        admin::run(&self.host(node), &self.protocol.expand(script)).await
    }

    /// Runs a script that must succeed.
    pub async fn admin(&self, node: usize, script: &str) -> Rows {
        self.try_admin(node, script).await.expect(script)
    }

    /// Waits until an admin query returns `expected`: all values, separated by commas.
    pub async fn await_admin(&self, node: usize, sql: &str, expected: &str) {
        let mut session = Client::Mysql(admin(&self.host(node)).await);
        let sql = self.protocol.expand(sql);
        session.await_values(&sql, expected).await;
    }

    /// Uses the database `demo` in a writer hostgroup, and waits until the node has read its code.
    ///
    /// Until then, statements run on the writer, keep their connections, and are not retried. No other
    /// client may hold a connection of the hostgroup.
    pub async fn await_verdict(&self, node: usize, hostgroup: u32) {
        let first = format!("/* hostgroup={hostgroup} */ SELECT 1");
        self.client(node).await.query(&first).await.expect(&first);
        let of_demo = self.pick("", "AND database = 'demo'");
        let is_read = format!(
            "SELECT count(*) > 0 FROM stats_{{p}}_sharing \
             WHERE hostgroup = {hostgroup} {of_demo} AND verdict NOT IN ('never read', 'outdated')"
        );
        self.await_admin(node, &is_read, "1").await;
        let used = format!(
            "SELECT sum(ConnUsed) FROM stats_{{p}}_connection_pool WHERE hostgroup = {hostgroup}"
        );
        self.await_admin(node, &used, "0").await;
    }

    /// Runs `changes`, which must succeed, and puts `module` in force on all nodes. Returns the
    /// warnings of the LOAD. `module` is `WORKLOAD`, or one of the protocol's, such as `SERVERS`.
    pub async fn try_load(&self, module: &str, changes: &[&str]) -> Result<String, Error> {
        let mut session = Client::Mysql(admin(&self.host(1)).await);
        for sql in changes {
            session.query(&self.protocol.expand(sql)).await.expect(sql);
        }
        let prefix = if module == "WORKLOAD" { "" } else { "{p} " };
        let load = format!("LOAD {prefix}{module} TO RUNTIME FORCE WAIT ALL 60000");
        session.query(&self.protocol.expand(&load)).await?;
        Ok(session.query("SHOW WARNINGS").await?.concat().join("\n"))
    }

    /// Like [`Self::try_load`], for a LOAD that must succeed.
    pub async fn load(&self, module: &str, changes: &[&str]) -> String {
        self.try_load(module, changes).await.expect(module)
    }

    /// Like [`Self::try_load`], with all changes in one transaction.
    pub async fn try_commit(&self, module: &str, changes: &[String]) -> Result<String, Error> {
        let changes: Vec<&str> = changes.iter().map(String::as_str).collect();
        let changes = [&["BEGIN"], &changes[..], &["COMMIT"]].concat();
        self.try_load(module, &changes).await
    }

    /// Replaces all query rules. Each rule is a list of assignments such as
    /// `match_digest = 'a', apply = 1`. The rules get the ids 1, 2 …
    pub async fn try_rules(&self, rules: &[&str]) -> Result<String, Error> {
        let mut changes = vec!["DELETE FROM {p}_query_rules".to_owned()];
        for (rule, id) in rules.iter().zip(1..) {
            changes.extend([
                format!("INSERT INTO {{p}}_query_rules (rule_id, active) VALUES ({id}, 1)"),
                format!("UPDATE {{p}}_query_rules SET {rule} WHERE rule_id = {id}"),
            ]);
        }
        self.try_commit("QUERY RULES", &changes).await
    }

    /// Like [`Self::try_rules`], for valid rules.
    pub async fn rules(&self, rules: &[&str]) -> String {
        self.try_rules(rules).await.expect("the rules are valid")
    }

    /// Puts a variable in force. `name` has no protocol prefix.
    pub async fn set(&self, name: &str, value: &str) -> String {
        let set = format!("SET {{p}}-{name} = '{value}'");
        self.load("VARIABLES", &[&set]).await
    }

    /// Adds the server at a port of 127.0.0.1 to a hostgroup.
    pub async fn add_server(&self, hostgroup: u32, port: u16) {
        let insert = format!(
            "INSERT INTO {{p}}_servers (hostgroup_id, hostname, port) \
             VALUES ({hostgroup}, '127.0.0.1', {port})"
        );
        self.load("SERVERS", &[&insert]).await;
    }

    /// A number of a node's `stats_{p}_global`.
    pub async fn counter(&self, node: usize, name: &str) -> u64 {
        let sql =
            format!("SELECT Variable_Value FROM stats_{{p}}_global WHERE Variable_Name = '{name}'");
        self.admin(node, &sql).await[0][0]
            .parse()
            .expect("a number")
    }

    /// The hostgroups in which a node has run digests that contain `part`, in order. Empties the
    /// node's digests.
    pub async fn hostgroups_of(&self, node: usize, part: &str) -> Vec<u32> {
        let sql = format!(
            "SELECT DISTINCT hostgroup FROM stats_{{p}}_query_digest_reset \
             WHERE digest_text LIKE '%{part}%' AND hostgroup >= 0 ORDER BY hostgroup"
        );
        let rows = self.admin(node, &sql).await.concat();
        rows.iter()
            .map(|id| id.parse().expect("a number"))
            .collect()
    }

    /// The steps of EXPLAIN RULES for the user `demo`, one a line, with `|` between the columns.
    pub async fn explain(&self, sql: &str) -> String {
        let sql = sql.replace('\'', "''");
        let explain = format!("EXPLAIN {{p}} RULES '{sql}' USER 'demo' SCHEMA 'demo'");
        let steps = self.admin(1, &explain).await;
        let lines: Vec<_> = steps.iter().map(|step| step.join("|")).collect();
        lines.join("\n")
    }
}
