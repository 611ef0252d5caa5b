//! Shared storage and discovery, on imitations of Aurora and of a headless Service.
//!
//! Server `n` has the address `NET.2n`, and all have the same port. The nodes resolve names by a
//! hosts file of the test alone.

mod aurora;
mod dns;

use std::fs;
use std::path::PathBuf;

use quorumsql_harness::process::free_port;

use crate::support::Cluster;

struct Site {
    cluster: Cluster,
    hosts: PathBuf,
    /// The port of all servers.
    port: u16,
}

impl Site {
    /// Nodes without servers, for which no name resolves.
    async fn start(nodes: usize, protocol: &'static str) -> Self {
        let mut cluster = Cluster::without_servers(nodes, protocol, &[]);
        let hosts = cluster.demo.node_dir(1).join("hosts");
        fs::write(&hosts, "").expect("the directory is ours");
        for node in 1..=nodes {
            cluster.demo.kill(node);
            cluster.demo.restart_with_hosts(node, &hosts);
        }
        let site = Self {
            cluster,
            hosts,
            port: free_port(),
        };
        site.wait_rows(&[]).await;
        site
    }

    fn address(&self, server: usize) -> String {
        format!("{}.2{server}", self.cluster.demo.net)
    }

    /// Publishes exactly `servers`, each under the host name that `name` returns.
    fn publish(&self, servers: &[usize], name: fn(usize) -> String) {
        let line = |server: &usize| format!("{} {}\n", self.address(*server), name(*server));
        let lines: String = servers.iter().map(line).collect();
        fs::write(&self.hosts, lines).expect("the directory is ours");
    }

    /// Waits until every node uses exactly these hosts, in any state.
    async fn wait_rows(&self, hosts: &[&str]) {
        let protocol = self.cluster.protocol;
        let sql = format!("SELECT DISTINCT hostname FROM runtime_{protocol}_servers ORDER BY 1");
        self.cluster.wait(&sql, &hosts.join("; ")).await;
    }

    /// Waits until `writer` is the decided writer, and every node reads from exactly `readers`.
    async fn wait_places(&self, writer: &str, readers: &[&str]) {
        let protocol = self.cluster.protocol;
        let decided = format!(
            "SELECT hostname FROM failover_roles WHERE protocol = '{protocol}' AND role = 'writer'"
        );
        self.cluster.wait(&decided, writer).await;
        let online = format!(
            "SELECT hostgroup_id, hostname FROM runtime_{protocol}_servers \
             WHERE status = 'ONLINE' ORDER BY 1, 2"
        );
        let readers: String = readers.iter().map(|it| format!("; 20 {it}")).collect();
        let expected = format!("10 {writer}{readers}");
        self.cluster.wait(&online, &expected).await;
    }
}
