//! Partitions on loopback. Packets are dropped, so a cut link is silent, as a real one is.
//!
//! All nodes dial from 127.0.0.1, so nftables identifies a node by the Unix group of its sockets.
//! The rules have a separate table, and match only the packets of one demo's nodes.

use std::time::Duration;

use crate::cluster::{Demo, cuts_table, remove_cuts};
use crate::process::run;
use crate::wait::wait_for;

/// The links from the nodes of a demo to each other and to servers.
#[derive(Debug)]
pub struct Network {
    net: String,
    /// Group and address of each node.
    nodes: Vec<(u32, String)>,
}

impl Network {
    /// Restarts the `nodes` nodes of `demo`, each in a separate Unix group, and returns when all
    /// are ready.
    ///
    /// # Panics
    /// When nftables is not installed.
    #[must_use]
    pub fn of(demo: &mut Demo, nodes: usize) -> Self {
        for node in 1..=nodes {
            demo.kill(node);
            demo.restart(node);
        }
        for node in 1..=nodes {
            wait_for("a node to be ready", Duration::from_secs(60), || {
                demo.http(node, "/readyz").filter(|(code, _)| *code == 200)
            });
        }
        let table = cuts_table(&demo.net);
        nft(&format!(
            "add table ip {table}; add chain ip {table} cuts {{ type filter hook output priority 0; }}"
        ));
        Self {
            net: demo.net.clone(),
            nodes: (1..=nodes)
                .map(|node| (demo.group(node), demo.host(node)))
                .collect(),
        }
    }

    /// Cuts the link from a node to the server at this port of 127.0.0.1.
    pub fn cut_server(&self, node: usize, port: u16) {
        self.cut(node, "127.0.0.1", port);
    }

    /// Cuts the links between `nodes` and all other nodes. Clients still reach every node.
    pub fn isolate(&self, nodes: &[usize]) {
        for &inside in nodes {
            for outside in (1..=self.nodes.len()).filter(|node| !nodes.contains(node)) {
                self.cut(inside, &self.nodes[outside - 1].1, 6035);
                self.cut(outside, &self.nodes[inside - 1].1, 6035);
            }
        }
    }

    /// Drops every packet to a node, also from clients, as after a power cut of its host.
    pub fn silence(&self, node: usize) {
        let table = cuts_table(&self.net);
        let host = &self.nodes[node - 1].1;
        nft(&format!("add rule ip {table} cuts ip daddr {host} drop"));
    }

    /// Restores all links.
    pub fn heal(&self) {
        nft(&format!("flush chain ip {} cuts", cuts_table(&self.net)));
    }

    fn cut(&self, node: usize, host: &str, port: u16) {
        let table = cuts_table(&self.net);
        let group = self.nodes[node - 1].0;
        nft(&format!(
            "add rule ip {table} cuts meta skgid {group} ip daddr {host} tcp dport {port} drop"
        ));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        remove_cuts(&self.net);
    }
}

fn nft(commands: &str) {
    let _quiet = run(&["nft", commands]);
}
