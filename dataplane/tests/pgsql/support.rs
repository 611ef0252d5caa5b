//! A data plane in this process with one worker, in front of real servers.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::rules::{CompileOptions, RuleRow, RuleSet};
use quorumsql_config::whitelist::Whitelist;
use quorumsql_config::{
    HostgroupId, Placement, ProbeAccount, Protocol, ProtocolConfig, ReplicationPair, RuntimeConfig,
    RuntimeState, Server, ServerAddress, ServerStatus, User, UserSharing, Variables,
};
use quorumsql_dataplane::{DataPlane, DataPlaneOptions};
use quorumsql_harness::servers::Postgres;
use tokio_postgres::{Client, Config, NoTls};

/// Writer and reader hostgroups.
pub(crate) const WRITER: HostgroupId = HostgroupId(10);
pub(crate) const READER: HostgroupId = HostgroupId(20);

/// What a test puts in front of its clients.
#[derive(Default)]
pub(crate) struct Setup {
    pub(crate) servers: Vec<(HostgroupId, u16, u32)>,
    pub(crate) rules: Vec<RuleRow>,
    pub(crate) firewall: Arc<Whitelist>,
    pub(crate) users: Vec<User>,
    pub(crate) variables: Option<Variables>,
    pub(crate) monitor: Option<ProbeAccount>,
}

impl Setup {
    /// One server for writes, with at most `connections` connections.
    pub(crate) fn writer(server: &Postgres, connections: u32) -> Self {
        Self {
            servers: vec![(WRITER, server.port, connections)],
            ..Self::default()
        }
    }

    /// For a server that only plays its part: it is asked for no catalog.
    pub(crate) fn without_catalog(mut self) -> Self {
        self.users.push(User {
            sharing: UserSharing::Always,
            ..user("demo", "demo")
        });
        self
    }

    /// A second server, for reads.
    pub(crate) fn reader(mut self, server: &Postgres, connections: u32) -> Self {
        self.servers.push((READER, server.port, connections));
        self
    }

    pub(crate) fn rule(mut self, rule: RuleRow) -> Self {
        self.rules.push(rule);
        self
    }

    pub(crate) fn user(mut self, name: &str, password: &str) -> Self {
        self.users.push(user(name, password));
        self
    }

    fn state(self) -> RuntimeState {
        let server = |(hostgroup, port, max_connections)| {
            Server::new(
                hostgroup,
                ServerAddress {
                    host: "127.0.0.1".into(),
                    port,
                },
                max_connections,
            )
        };
        let servers = self.servers.into_iter().map(server).collect();
        let (rules, warnings) = RuleSet::compile(self.rules, CompileOptions::default())
            .expect("the test's rules are valid");
        assert!(warnings.is_empty(), "{warnings:?}");
        let variables = self.variables.unwrap_or_else(quick);
        let users = [user("demo", "demo")]
            .into_iter()
            .chain(self.users)
            .map(|user| (user.name.clone(), Arc::new(user)))
            .collect();
        let pgsql = ProtocolConfig {
            users,
            rules: Arc::new(rules),
            firewall: self.firewall,
            pairs: vec![ReplicationPair {
                writer: WRITER,
                reader: READER,
            }],
            variables: Arc::new(variables),
            monitor: Some(Arc::new(self.monitor.unwrap_or_else(|| ProbeAccount {
                user: "monitor".into(),
                password: "monitor".into(),
                database: "postgres".into(),
            }))),
            ..ProtocolConfig::default()
        };
        let config = RuntimeConfig {
            index: 1,
            revision: 1,
            pgsql: Arc::new(pgsql),
            ..RuntimeConfig::default()
        };
        RuntimeState {
            config: Arc::new(config),
            placement: Arc::new(Placement::new(Vec::new(), servers)),
        }
    }

    /// Starts it.
    pub(crate) fn start(self) -> Plane {
        self.start_on(1)
    }

    /// The same with so many workers.
    pub(crate) fn start_on(self, threads: usize) -> Plane {
        let plane = DataPlane::start(DataPlaneOptions::of_environment(threads, 3), self.state())
            .expect("workers start");
        let address = plane
            .listen(Protocol::Pgsql, "127.0.0.1:0")
            .expect("a port is free");
        let port = address
            .rsplit(':')
            .next()
            .and_then(|port| port.parse().ok())
            .expect("an address ends with its port");
        Plane { plane, port }
    }
}

/// A PostgreSQL server and a plane with at most so many connections to it.
pub(crate) fn in_front_of_server(connections: u32) -> (Postgres, Plane) {
    let server = Postgres::start(&[]);
    let plane = Setup::writer(&server, connections).start();
    (server, plane)
}

/// Variables with waits that are right for a test that expects one to end.
pub(crate) fn quick() -> Variables {
    Variables {
        connect_timeout_server_max: Duration::from_secs(5),
        // Idle connections stay, so that tests can count them.
        free_connections_pct: 100,
        server_version: "15.0".into(),
        default_charset: "UTF8".into(),
        ..Variables::default()
    }
}

/// A frontend user on the writer.
pub(crate) fn user(name: &str, password: &str) -> User {
    User {
        name: name.into(),
        password: password.into(),
        additional_password: None,
        sharing: Default::default(),
        require_tls: false,
        access: Default::default(),
        default_hostgroup: WRITER,
        default_schema: None,
        options: Default::default(),
        transaction_persistent: true,
        hints: true,
        read_consistency: None,
        workload_class: None,
        max_connections: 1000,
    }
}

/// A running data plane; stops when it is dropped.
pub(crate) struct Plane {
    pub(crate) plane: DataPlane,
    pub(crate) port: u16,
}

impl Drop for Plane {
    fn drop(&mut self) {
        self.plane.shutdown();
    }
}

impl Plane {
    /// How to connect as demo.
    pub(crate) fn config(&self) -> Config {
        config_at(self.port)
    }

    /// A client logged in as demo.
    pub(crate) async fn client(&self) -> Client {
        connect(&self.config()).await.expect("demo can log in")
    }

    /// Sets the status of all servers.
    pub(crate) fn set_status(&self, status: ServerStatus) {
        self.change_servers(|server| Server { status, ..server });
    }

    pub(crate) fn change_servers(&self, change: impl Fn(Server) -> Server) {
        let placement = self.plane.placement();
        let servers = placement
            .servers(Protocol::Pgsql)
            .iter()
            .map(|server| change((**server).clone()))
            .collect();
        self.plane.swap(RuntimeState {
            config: self.plane.config(),
            placement: Arc::new(Placement::new(Vec::new(), servers)),
        });
    }

    /// Statements that have been routed so far.
    pub(crate) fn queries(&self) -> u64 {
        self.plane.stats().sessions(Protocol::Pgsql).queries
    }

    /// Connections that sessions hold.
    pub(crate) fn used(&self) -> u64 {
        self.plane.stats().pool.iter().map(|row| row.used).sum()
    }

    /// Connections that the pool has opened so far.
    pub(crate) fn opened(&self) -> u64 {
        self.plane.stats().pool.iter().map(|row| row.ok).sum()
    }
}

/// How to connect as demo at a port of this machine, of a plane or of a server.
pub(crate) fn config_at(port: u16) -> Config {
    let mut config = Config::new();
    config
        .host("127.0.0.1")
        .port(port)
        .user("demo")
        .password("demo")
        .dbname("demo");
    config
}

/// Logs in and lets the connection run.
pub(crate) async fn connect(config: &Config) -> Result<Client, tokio_postgres::Error> {
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(async move {
        // Its error reaches the client's calls, too.
        let _ = connection.await;
    });
    Ok(client)
}

/// The first column of the first row of a simple query.
pub(crate) async fn one(client: &Client, sql: &str) -> String {
    let messages = client
        .simple_query(sql)
        .await
        .unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    let row = messages.iter().find_map(|message| match message {
        tokio_postgres::SimpleQueryMessage::Row(row) => {
            Some(row.get(0).unwrap_or("NULL").to_owned())
        }
        _ => None,
    });
    row.unwrap_or_else(|| panic!("{sql}: no row"))
}

/// SQLSTATE and message of an error of the server or proxy.
pub(crate) fn told(error: &tokio_postgres::Error) -> (String, String) {
    let error = error
        .as_db_error()
        .unwrap_or_else(|| panic!("not told by the server: {error:?}"));
    (error.code().code().to_owned(), error.message().to_owned())
}

/// Waits until `condition` holds.
pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    let limit = tokio::time::Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(tokio::time::Instant::now() < limit, "waited for: {what}");
        tokio::task::yield_now().await;
    }
}
