//! Comment hints and `*_hostgroup_attributes`, from the admin port to real servers. One server is
//! in the demo's pair (10, 20) and in further hostgroups, between which the server's connections
//! move.

mod mysql;
mod pgsql;

use std::time::Duration;

use mysql_async::Conn;
use quorumsql_harness::client::Protocol;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::nodes::Nodes;

use super::support::{admin, eventually, execute, one};

/// A node, and an admin session.
struct Node {
    demo: Demo,
    admin: Conn,
    protocol: &'static str,
}

impl Node {
    /// With the server in hostgroup 30, too, where all clients share one connection.
    async fn start(protocol: &'static str, server: &str) -> Self {
        let demo = Demo::bare(
            1,
            &[(protocol, server)],
            &[("QUORUMSQL_NODE__THREADS", "1")],
        );
        let mut node = Self {
            admin: admin(&demo.host(1)).await,
            demo,
            protocol,
        };
        node.add_hostgroup(30, 1).await;
        for hostgroup in [10, 30] {
            node.await_verdict(hostgroup).await;
        }
        node
    }

    async fn await_verdict(&self, hostgroup: u32) {
        let protocol = match self.protocol {
            "mysql" => Protocol::Mysql,
            _ => Protocol::Pgsql,
        };
        Nodes::of(&self.demo, protocol)
            .await_verdict(1, hostgroup)
            .await;
    }

    async fn load(&mut self, module: &str, change: &str) {
        execute(
            &mut self.admin,
            &[
                change,
                &format!("LOAD {} {module} TO RUNTIME", self.protocol),
            ],
        )
        .await;
    }

    async fn add_hostgroup(&mut self, hostgroup: u32, connections: u32) {
        let table = format!("{}_servers", self.protocol);
        let columns = "hostgroup_id, hostname, port, max_connections";
        self.load(
            "SERVERS",
            &format!(
                "INSERT INTO {table} ({columns}) SELECT {hostgroup}, hostname, port, {connections} FROM {table} WHERE hostgroup_id = 10"
            ),
        )
        .await;
    }

    /// Gives a hostgroup these attributes and no others.
    async fn set(&mut self, hostgroup: u32, attributes: &[(&str, &str)]) {
        let (columns, values): (String, String) = attributes
            .iter()
            .map(|(column, value)| {
                (
                    format!(", {column}"),
                    format!(", '{}'", value.replace('\'', "''")),
                )
            })
            .unzip();
        self.load(
            "SERVERS",
            &format!("REPLACE INTO {}_hostgroup_attributes (hostgroup_id{columns}) VALUES ({hostgroup}{values})", self.protocol),
        )
        .await;
    }

    /// Waits for a counter of a hostgroup's pool.
    async fn await_counter(&mut self, hostgroup: u32, counter: &str, value: u32) {
        let sql = format!(
            "SELECT {counter} FROM stats_{}_connection_pool WHERE hostgroup = {hostgroup}",
            self.protocol
        );
        eventually(
            &format!("{value} of {sql}"),
            Duration::from_secs(30),
            async || one(&mut self.admin, &sql).await == value.to_string(),
        )
        .await;
    }

    /// `send` runs a statement; its digest tells where. The demo's rules send SELECT to 20.
    async fn hints_choose_the_hostgroup(&mut self, mut send: impl AsyncFnMut(&str)) {
        let protocol = self.protocol;
        let cases = [
            (2, "", "/* hostgroup=30 */ SELECT 1 AS marked", "30"),
            (
                3,
                "",
                "SELECT /* ;hostgroup=10;shard=5 */ 1 AS marked",
                "10",
            ),
            (
                2,
                "",
                "/* hostgroup=20;shard=6 */ CREATE TABLE marked (a INT)",
                "10",
            ),
            (1, "", "/* hostgroup=30 */ SELECT 1 AS marked", "20"),
            (1, "", "/* hostgroup=30 */ DELETE FROM marked", "30"),
            (0, "", "/* hostgroup=30 */ DELETE FROM marked", "10"),
            (
                2,
                r#"{"hints": false}"#,
                "/* hostgroup=30 */ DELETE FROM marked",
                "10",
            ),
            (2, "", "SELECT '/* hostgroup=30 */' AS marked", "20"),
        ];
        for (parsing, attributes, sql, hostgroup) in cases {
            self.load(
                "VARIABLES",
                &format!("SET {protocol}-query_processor_first_comment_parsing = {parsing}"),
            )
            .await;
            self.load(
                "USERS",
                &format!("UPDATE {protocol}_users SET attributes = '{attributes}'"),
            )
            .await;
            send(sql).await;
            let ran = format!(
                "SELECT hostgroup FROM stats_{protocol}_query_digest_reset WHERE digest_text LIKE '%marked%'"
            );
            assert_eq!(
                one(&mut self.admin, &ran).await,
                hostgroup,
                "{parsing} {attributes} {sql}"
            );
        }
        assert_eq!(
            self.demo
                .logs(1)
                .matches("comment hint `shard` is ignored")
                .count(),
            1
        );
    }
}

/// A statement for one hostgroup.
fn on(hostgroup: u32, sql: &str) -> String {
    format!("/* hostgroup={hostgroup} */ {sql}")
}
