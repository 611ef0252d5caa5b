//! The default fixture of an end-to-end test: one bare node in front of one server.

use std::ops::Deref;

use crate::cluster::{Demo, PATIENT};
use crate::nodes::Nodes;
use crate::servers::Server;

/// Bare nodes without query rules, in front of a server in hostgroup 10. Clients, admin SQL and
/// changes of the configuration come from [`Nodes`].
#[derive(Debug)]
pub struct Lab {
    /// The nodes' processes. Declared first, so that the nodes end before the server.
    pub demo: Demo,
    /// The database server.
    pub server: Server,
    nodes: Nodes,
}

impl Deref for Lab {
    type Target = Nodes;

    fn deref(&self) -> &Nodes {
        &self.nodes
    }
}

impl Lab {
    /// Starts one node.
    #[must_use]
    pub fn start(server: Server) -> Self {
        Self::start_with(server, 1, &[])
    }

    /// For a test that is about several nodes, or needs environment variables on them.
    #[must_use]
    pub fn start_with(server: Server, nodes: usize, environment: &[(&str, &str)]) -> Self {
        let protocol = server.protocol();
        let address = format!("127.0.0.1:{}", server.port());
        let environment = [&PATIENT, environment].concat();
        let demo = Demo::bare(nodes, &[(protocol.name(), &address)], &environment);
        let no_rules =
            "DELETE FROM {p}_query_rules; LOAD {p} QUERY RULES TO RUNTIME FORCE WAIT ALL 60000";
        demo.admin(1, &protocol.expand(no_rules));
        let nodes = Nodes::of(&demo, protocol);
        Self {
            demo,
            server,
            nodes,
        }
    }

    /// Whether the server is PostgreSQL.
    #[must_use]
    pub fn is_pgsql(&self) -> bool {
        matches!(self.server, Server::Postgres(_))
    }

    /// See [`Server::root`].
    pub fn root(&self, sql: &str) -> String {
        self.server.root(sql)
    }
}
