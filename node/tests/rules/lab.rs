//! A server behind three nodes. In admin statements, `{p}` stands for `mysql` or `pgsql`.

use std::ops::Deref;

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::nodes::Nodes;
use quorumsql_harness::servers::Server;

/// The user's default hostgroup, a writer without readers.
pub(crate) const HOME: u32 = 10;
/// A hostgroup outside any domain, with the same server.
pub(crate) const OTHER: u32 = 30;

pub(crate) struct Lab {
    pub(crate) demo: Demo,
    pub(crate) server: Server,
    nodes: Nodes,
}

impl Deref for Lab {
    type Target = Nodes;

    fn deref(&self) -> &Nodes {
        &self.nodes
    }
}

impl Lab {
    /// Starts the nodes, without rules.
    pub(crate) async fn start(server: Server) -> Self {
        let demo = server.start_demo(3);
        let lab = Self::new(demo, server);
        lab.add_server(OTHER, lab.server.port()).await;
        lab.rules(&[]).await;
        lab
    }

    pub(crate) fn new(demo: Demo, server: Server) -> Self {
        let nodes = Nodes::of(&demo, server.protocol());
        Self {
            demo,
            server,
            nodes,
        }
    }

    pub(crate) fn is_pgsql(&self) -> bool {
        matches!(self.server, Server::Postgres(_))
    }

    /// Runs statements directly on the server, in the database `demo`.
    pub(crate) fn root(&self, sql: &str) -> String {
        self.server.root(sql)
    }

    /// A number of a node's `stats_{p}_global`.
    pub(crate) async fn counter(&self, node: usize, name: &str) -> u64 {
        let sql =
            format!("SELECT Variable_Value FROM stats_{{p}}_global WHERE Variable_Name = '{name}'");
        self.admin(node, &sql).await[0][0].parse().unwrap()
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
