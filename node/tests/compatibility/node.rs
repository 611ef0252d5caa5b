//! A node in front of one server, and where a driver is sent.

use mysql_async::OptsBuilder;
use mysql_async::prelude::Queryable;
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
        node.set(&[("server_version", version)]);
        node
    }

    fn start(protocol: &'static str, port: u16, server: &str) -> Self {
        let node = Self {
            demo: Demo::start(1, &[&format!("--{protocol}"), server]),
            protocol,
            port,
        };
        node.administer(&[
            format!("DELETE FROM {protocol}_query_rules"),
            format!("LOAD {protocol} QUERY RULES TO RUNTIME FORCE"),
        ]);
        node
    }

    /// Its clients share one connection to the server; a case that keeps it unannounced fails soon.
    pub(crate) fn with_one_connection(self) -> Self {
        let protocol = self.protocol;
        self.administer(&[
            format!("UPDATE {protocol}_servers SET max_connections = 1"),
            format!("LOAD {protocol} SERVERS TO RUNTIME"),
        ]);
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
        self.administer(&variables.iter().map(set).chain([load]).collect::<Vec<_>>());
    }

    /// Where its clients connect to.
    pub(crate) fn target(&self) -> Target {
        Target {
            host: self.demo.host(1),
            port: self.port,
        }
    }

    fn administer(&self, statements: &[String]) {
        let options = OptsBuilder::default()
            .ip_or_hostname(self.demo.host(1))
            .tcp_port(6032)
            .user(Some("admin"))
            .pass(Some("admin"));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        runtime.block_on(async {
            let mut admin = mysql_async::Conn::new(options.prefer_socket(false))
                .await
                .expect("a login on the admin port");
            for statement in statements {
                admin
                    .query_drop(statement)
                    .await
                    .unwrap_or_else(|error| panic!("{statement}: {error}"));
            }
            admin.disconnect().await.expect("a goodbye");
        });
    }
}
