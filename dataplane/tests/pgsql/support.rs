//! A data plane in this process with one worker, in front of real servers.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::rules::{CompileOptions, RuleRow, RuleSet};
use quorumsql_config::whitelist::Whitelist;
use quorumsql_config::{
    HostgroupId, ProbeAccount, Protocol, ProtocolConfig, ReplicationPair, RuntimeState, Server,
    ServerStatus, User, UserSharing, Variables,
};
use quorumsql_dataplane::{DataPlane, DataPlaneOptions};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{Polling, equal, eventually};
use quorumsql_harness::wire::pgsql::Connection;
use tokio_postgres::types::{FromSqlOwned, ToSql};
use tokio_postgres::{Client, Config, GenericClient, NoTls, SimpleQueryMessage, ToStatement};

use crate::fixtures::{
    await_first_verdicts, change_servers, first_state, listen, local_address, plain_user,
};

/// Writer and reader hostgroups.
pub(crate) const WRITER: HostgroupId = HostgroupId(10);
pub(crate) const READER: HostgroupId = HostgroupId(20);

/// The startup parameter that drivers send.
pub(crate) const UTF8: (&str, &str) = ("client_encoding", "UTF8");

/// Counts the statements that are in `pg_sleep`.
pub(crate) const SLEEPERS: &str =
    "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";

/// The configuration of a test's data plane.
#[derive(Default)]
pub(crate) struct Setup {
    pub(crate) servers: Vec<(HostgroupId, u16, u32)>,
    pub(crate) rules: Vec<RuleRow>,
    pub(crate) firewall: Arc<Whitelist>,
    pub(crate) users: Vec<User>,
    pub(crate) variables: Option<Variables>,
}

impl Setup {
    /// A single server for writes, with at most `connections` connections.
    pub(crate) fn writer(server: &Postgres, connections: u32) -> Self {
        Self {
            servers: vec![(WRITER, server.port, connections)],
            ..Self::default()
        }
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

    pub(crate) fn variables(mut self, variables: Variables) -> Self {
        self.variables = Some(variables);
        self
    }

    pub(crate) fn user(mut self, name: &str, password: &str) -> Self {
        self.users.push(user(name, password));
        self
    }

    fn state(self) -> RuntimeState {
        let server = |(hostgroup, port, limit)| Server::new(hostgroup, local_address(port), limit);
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
            pairs: ReplicationPair {
                writer: WRITER,
                reader: READER,
            }
            .into(),
            variables: Arc::new(variables),
            monitor: Some(Arc::new(ProbeAccount {
                user: "monitor".into(),
                password: "monitor".into(),
                database: "postgres".into(),
            })),
            ..ProtocolConfig::default()
        };
        first_state(Protocol::Pgsql, pgsql, servers)
    }

    /// Starts the data plane with one worker.
    pub(crate) fn start(self) -> Plane {
        self.start_on(1)
    }

    /// Starts the data plane with `threads` workers.
    pub(crate) fn start_on(self, threads: usize) -> Plane {
        let plane = DataPlane::start(DataPlaneOptions::of_environment(threads, 3), self.state())
            .expect("workers start");
        let port = listen(&plane, Protocol::Pgsql);
        Plane { plane, port }
    }
}

/// A PostgreSQL server and a plane with at most so many connections to it.
pub(crate) fn in_front_of_server(connections: u32) -> (Postgres, Plane) {
    let server = Postgres::start(&[]);
    let plane = Setup::writer(&server, connections).start();
    (server, plane)
}

/// A plane in front of a scripted server, which is asked for no catalog.
pub(crate) fn in_front_of_script(port: u16, connections: u32, variables: Variables) -> Plane {
    let demo = User {
        sharing: UserSharing::Always,
        ..user("demo", "demo")
    };
    let setup = Setup {
        servers: vec![(WRITER, port, connections)],
        users: vec![demo],
        ..Setup::default()
    };
    setup.variables(variables).start()
}

/// Variables with waits that are right for a test that expects one to end.
pub(crate) fn quick() -> Variables {
    Variables {
        connect_timeout_server_max: Duration::from_secs(5),
        // Idle connections stay open, so that tests can count connections.
        free_connections_pct: 100,
        server_version: "15.0".into(),
        default_charset: "UTF8".into(),
        ..Variables::default()
    }
}

/// A frontend user on the writer.
pub(crate) fn user(name: &str, password: &str) -> User {
    plain_user(name, password, WRITER)
}

/// A running data plane, which stops on drop.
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
        let client = connect(&self.config()).await.expect("demo can log in");
        await_first_verdicts(&self.plane, Protocol::Pgsql).await;
        client
    }

    /// A client that sends single messages, logged in as demo.
    pub(crate) async fn raw_client(&self) -> Connection {
        let raw = raw_client_at(self.port).await;
        assert_eq!(raw.key.id >> 24, 3, "process ids carry the slot");
        await_first_verdicts(&self.plane, Protocol::Pgsql).await;
        raw
    }

    /// Sets the status of all servers.
    pub(crate) fn set_status(&self, status: ServerStatus) {
        self.change_servers(|server| Server { status, ..server });
    }

    pub(crate) fn change_servers(&self, change: impl Fn(Server) -> Server) {
        change_servers(&self.plane, Protocol::Pgsql, change);
    }

    /// Loads the default configuration with these query rules. The servers stay.
    pub(crate) fn load_rules(&self, rules: Vec<RuleRow>) {
        let setup = Setup {
            rules,
            ..Setup::default()
        };
        self.plane.swap(RuntimeState {
            placement: self.plane.placement(),
            ..setup.state()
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

    /// Waits until sessions use exactly `count` server connections.
    pub(crate) async fn await_used(&self, count: u64, what: &str) {
        eventually(what, POLLING, async || equal(self.used(), count)).await;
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
        // The connection's error also reaches the client's calls.
        let _ = connection.await;
    });
    Ok(client)
}

/// Runs a simple query that must succeed, and returns the messages.
pub(crate) async fn run(client: &Client, sql: &str) -> Vec<SimpleQueryMessage> {
    let outcome = client.simple_query(sql).await;
    outcome.unwrap_or_else(|error| panic!("{sql}: {error:?}"))
}

/// The rows among the messages of a simple query.
pub(crate) fn rows(messages: &[SimpleQueryMessage]) -> Vec<Vec<Option<&str>>> {
    let rows = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some((0..row.len()).map(|at| row.get(at)).collect()),
        _ => None,
    });
    rows.collect()
}

/// The first column of the first row of a simple query.
pub(crate) async fn one(client: &Client, sql: &str) -> String {
    match rows(&run(client, sql).await).first() {
        Some(row) => row[0].unwrap_or("NULL").to_owned(),
        None => panic!("{sql}: no row"),
    }
}

/// The first column of the only row of a statement, by the extended protocol.
pub(crate) async fn value<T: FromSqlOwned>(
    client: &impl GenericClient,
    statement: &(impl ToStatement + Sync + Send + ?Sized),
    parameters: &[&(dyn ToSql + Sync)],
) -> T {
    let row = client.query_one(statement, parameters).await;
    row.expect("one row").get(0)
}

/// Runs a simple query that may fail; the error is the SQLSTATE.
pub(crate) async fn try_run(client: &Client, sql: &str) -> Result<(), String> {
    let outcome = client.batch_execute(sql).await;
    outcome.map_err(|error| told(&error).0)
}

/// The SQLSTATE of a simple query that must fail.
pub(crate) async fn sqlstate(client: &Client, sql: &str) -> String {
    try_run(client, sql).await.expect_err(sql)
}

/// The answer to a query that the superuser sends to the server directly, in the database `demo`.
pub(crate) fn directly(server: &Postgres, sql: &str) -> String {
    server.root("demo", sql).trim().to_owned()
}

/// SQLSTATE and message of an error of the server or proxy.
pub(crate) fn told(error: &tokio_postgres::Error) -> (String, String) {
    let error = error
        .as_db_error()
        .unwrap_or_else(|| panic!("not told by the server: {error:?}"));
    (error.code().code().to_owned(), error.message().to_owned())
}

/// Most conditions are counters of this process, and some states are short, so a wait only yields.
pub(crate) const POLLING: Polling = Polling::every_ms(0, Duration::from_secs(20));

/// Whether `standard_conforming_strings` can be off, as before PostgreSQL 19.
pub(crate) fn has_old_strings() -> bool {
    !quorumsql_harness::installed::is_chosen("postgresql-19")
}

/// A client that sends single messages, logged in as demo at a data plane or a server.
pub(crate) async fn raw_client_at(port: u16) -> Connection {
    raw_client_with(port, &[UTF8]).await
}

/// Logs in with no startup parameters but the user, the database and `more`.
pub(crate) async fn raw_client_with(port: u16, more: &[(&str, &str)]) -> Connection {
    let mut raw = Connection::open(("127.0.0.1", port)).await.unwrap();
    let parameters = [&[("database", "demo")], more].concat();
    let welcome = raw.log_in(("demo", "demo"), &parameters).await.unwrap();
    assert!(welcome.iter().all(|(tag, _)| *tag != b'N'), "{welcome:?}");
    raw
}
