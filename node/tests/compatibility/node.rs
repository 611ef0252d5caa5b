//! A node in front of one server, and where a driver is sent.

use quorumsql_harness::cluster::Demo;

/// Where a driver connects to, as `demo`/`demo`, database `demo`.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Target {
    /// A server at `127.0.0.1`.
    pub(crate) fn server(port: u16) -> Self {
        Self {
            host: "127.0.0.1".into(),
            port,
        }
    }
}

/// A node that shows its server's version in the greeting and has no rules.
pub(crate) struct Node {
    demo: Demo,
    protocol: &'static str,
    port: u16,
}

impl Node {
    /// A node in front of a MySQL or MariaDB server.
    pub(crate) fn mysql(server: &str) -> Self {
        Self::start("mysql", 6033, server)
    }

    /// A node in front of a PostgreSQL server.
    pub(crate) fn pgsql(server: &str, version: &str) -> Self {
        let node = Self::start("pgsql", 6133, server);
        // Few reads of a driver's tests repeat.
        node.set(&[("server_version", version), ("plan_reuse_threshold", "1")]);
        node
    }

    fn start(protocol: &'static str, port: u16, server: &str) -> Self {
        let node = Self {
            demo: Demo::bare(1, &[(protocol, server)], &[]),
            protocol,
            port,
        };
        let script = format!(
            "DELETE FROM {protocol}_query_rules; LOAD {protocol} QUERY RULES TO RUNTIME FORCE"
        );
        node.demo.admin(1, &script);
        node
    }

    /// Makes all clients share one server connection. A case that pins the session without saying
    /// `pins` then fails soon.
    pub(crate) fn with_one_connection(self) -> Self {
        let protocol = self.protocol;
        let script = format!(
            "UPDATE {protocol}_servers SET max_connections = 1; LOAD {protocol} SERVERS TO RUNTIME"
        );
        self.demo.admin(1, &script);
        self.set(&[
            ("auto_increment_delay_multiplex", "0"),
            ("connect_timeout_server_max", "4000"),
        ]);
        self
    }

    fn set(&self, variables: &[(&str, &str)]) {
        let protocol = self.protocol;
        let set = |(name, value): &(&str, &str)| {
            format!(
                "UPDATE global_variables SET variable_value = '{value}' WHERE variable_name = '{protocol}-{name}'"
            )
        };
        let load = format!("LOAD {protocol} VARIABLES TO RUNTIME");
        let statements: Vec<_> = variables.iter().map(set).chain([load]).collect();
        self.demo.admin(1, &statements.join("; "));
    }

    /// The address for clients of the node.
    pub(crate) fn target(&self) -> Target {
        Target {
            host: self.demo.host(1),
            port: self.port,
        }
    }
}
