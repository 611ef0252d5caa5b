//! A data plane in the test's process, in front of real servers, and clients of it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, OptsBuilder};
use quorumsql_config::rules::{CompileOptions, RuleRow, RuleSet};
use quorumsql_config::{
    HostgroupId, ProbeAccount, Protocol, ProtocolConfig, ReplicationPair, RuntimeState, Server,
    User, UserSharing, Variables,
};
use quorumsql_dataplane::{DataPlane, DataPlaneOptions};
use quorumsql_harness::process::free_port;
use quorumsql_harness::servers::MariaDb;
use quorumsql_harness::wait::{PATIENCE, eventually};

use crate::fixtures::{await_first_verdicts, first_state, local_address, mysql_login, plain_user};

/// Writer hostgroup.
pub(crate) const WRITER: u32 = 10;
/// Reader hostgroup.
pub(crate) const READER: u32 = 20;

/// The configuration of a test's proxy.
pub(crate) struct Setup {
    /// Port of the writer.
    pub(crate) writer: u16,
    /// Port of the reader, if there is one; SELECT goes there.
    pub(crate) reader: Option<u16>,
    /// Most connections to each server.
    pub(crate) connections: u32,
    /// Workers.
    pub(crate) threads: usize,
    /// Further rules, evaluated first.
    pub(crate) rules: Vec<RuleRow>,
    /// Further users besides `demo`, with stored passwords.
    pub(crate) users: Vec<(String, String)>,
    /// Variables.
    pub(crate) variables: Variables,
    /// Of all users.
    pub(crate) sharing: UserSharing,
    /// Whether the proxy knows the monitor's account.
    pub(crate) has_monitor: bool,
}

impl Setup {
    /// A single server with a single connection, which all clients share.
    pub(crate) fn sharing(writer: u16) -> Self {
        Self::pool(writer, 1)
    }

    /// A single server with at most `connections` connections.
    pub(crate) fn pool(writer: u16, connections: u32) -> Self {
        let variables = Variables {
            connect_timeout_server_max: Duration::from_secs(5),
            auto_increment_delay_multiplex: 0,
            // Tests watch how the only connection changes hands, so connections do not expire.
            connection_max_age: Duration::ZERO,
            ..Variables::default()
        };
        Self {
            writer,
            reader: None,
            connections,
            threads: 1,
            rules: Vec::new(),
            users: Vec::new(),
            variables,
            sharing: UserSharing::Verified,
            has_monitor: true,
        }
    }

    pub(crate) fn start(self) -> Proxy {
        let options = DataPlaneOptions::of_environment(self.threads, 1);
        let plane = DataPlane::start(options, self.state()).expect("workers start");
        let port = free_port();
        plane
            .listen(Protocol::Mysql, &format!("127.0.0.1:{port}"))
            .expect("the port is free");
        Proxy { plane, port }
    }

    fn state(self) -> RuntimeState {
        let mut rules = self.rules;
        if self.reader.is_some() {
            rules.push(rule(100, "^SELECT", READER));
        }
        let (rules, _) =
            RuleSet::compile(rules, CompileOptions::default()).expect("the rules are good");
        let servers = [(WRITER, Some(self.writer)), (READER, self.reader)];
        let servers = servers
            .iter()
            .filter_map(|(hostgroup, port)| Some(server(*hostgroup, (*port)?, self.connections)))
            .collect();
        let mut users = HashMap::from([user("demo", "demo", self.sharing)]);
        users.extend(
            self.users
                .iter()
                .map(|(name, password)| user(name, password, self.sharing)),
        );
        let side = ProtocolConfig {
            users,
            rules: Arc::new(rules),
            pairs: ReplicationPair {
                writer: HostgroupId(WRITER),
                reader: HostgroupId(READER),
            }
            .into(),
            variables: Arc::new(self.variables),
            monitor: self.has_monitor.then(|| {
                Arc::new(ProbeAccount {
                    user: "monitor".into(),
                    password: "monitor".into(),
                    database: String::new(),
                })
            }),

            ..ProtocolConfig::default()
        };
        first_state(Protocol::Mysql, side, servers)
    }
}

/// A rule by digest.
pub(crate) fn rule(rule_id: i64, match_digest: &str, destination: u32) -> RuleRow {
    RuleRow {
        rule_id,
        match_digest: Some(match_digest.into()),
        caseless: true,
        destination_hostgroup: Some(HostgroupId(destination)),
        apply: true,
        ..RuleRow::default()
    }
}

fn server(hostgroup: u32, port: u16, max_connections: u32) -> Server {
    Server::new(HostgroupId(hostgroup), local_address(port), max_connections)
}

fn user(name: &str, password: &str, sharing: UserSharing) -> (String, Arc<User>) {
    let user = User {
        sharing,
        ..plain_user(name, password, HostgroupId(WRITER))
    };
    (name.into(), Arc::new(user))
}

/// A running data plane.
pub(crate) struct Proxy {
    pub(crate) plane: DataPlane,
    pub(crate) port: u16,
}

impl Proxy {
    /// A client that is logged in as `demo`.
    pub(crate) async fn client(&self) -> Conn {
        self.login("demo", "demo").await.expect("demo may log in")
    }

    /// Tries to log in.
    pub(crate) async fn login(
        &self,
        name: &str,
        password: &str,
    ) -> Result<Conn, mysql_async::Error> {
        let client = Conn::new(self.login_options(name, password)).await?;
        await_first_verdicts(&self.plane, Protocol::Mysql).await;
        Ok(client)
    }

    /// Waits for the verdict on the schema `demo`. Until then, any read of a table may write.
    pub(crate) async fn await_schema(&self) {
        let mut client = self.client().await;
        eventually("the verdict on demo", PATIENCE, async || {
            run(&mut client, &["DO 1"]).await;
            let rows = self.plane.sharing(Protocol::Mysql);
            rows.iter().any(|row| row.database == "demo")
        })
        .await;
        client.disconnect().await.expect("the client leaves");
    }

    /// How to log in.
    pub(crate) fn login_options(&self, name: &str, password: &str) -> OptsBuilder {
        mysql_login(self.port, name, password).db_name(Some("demo"))
    }

    /// Login options that keep the driver from sending statements. The password is the user's name.
    pub(crate) fn quiet_options(&self, name: &str) -> OptsBuilder {
        self.login_options(name, name)
            .max_allowed_packet(Some(1 << 24))
            .wait_timeout(Some(28_800))
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.plane.shutdown();
    }
}

/// The first value of a statement in text, as text.
pub(crate) async fn text(client: &mut Conn, sql: &str) -> String {
    let row: Option<mysql_async::Row> = client
        .query_first(sql)
        .await
        .unwrap_or_else(|error| panic!("{sql}: {error}"));
    match row.map(|row| row.unwrap().remove(0)) {
        Some(mysql_async::Value::Bytes(bytes)) => String::from_utf8_lossy(&bytes).into_owned(),
        Some(mysql_async::Value::NULL) => "NULL".into(),
        other => format!("{other:?}"),
    }
}

/// The server's id of the connection, read without pinning the session.
pub(crate) async fn own_id(client: &mut Conn) -> String {
    // A server still shows a statement for a moment after the answer, so each query has a unique
    // text.
    static ASKED: AtomicU64 = AtomicU64::new(0);
    let number = ASKED.fetch_add(1, Ordering::Relaxed);
    let sql = format!(
        "SELECT id FROM information_schema.processlist WHERE info LIKE '%question {number} %'"
    );
    text(client, &sql).await
}

/// Number of the error that a statement gets.
pub(crate) async fn error(client: &mut Conn, sql: &str) -> u16 {
    match client.query_drop(sql).await {
        Err(mysql_async::Error::Server(error)) => error.code,
        other => panic!("{sql}: {other:?} instead of an error"),
    }
}

/// Runs statements that have no result.
pub(crate) async fn run(client: &mut Conn, statements: &[&str]) {
    for sql in statements {
        client
            .query_drop(*sql)
            .await
            .unwrap_or_else(|error| panic!("{sql}: {error}"));
    }
}

/// Kills the server's connections of `demo`, and waits until all are gone.
pub(crate) fn end_connections(server: &MariaDb) {
    let _printed = server.root("KILL USER demo");
    while server.root("SHOW PROCESSLIST").contains("demo") {}
}

/// Whether the server waits for the reader of a `SELECT REPEAT`.
pub(crate) fn is_blocked_writing(server: &MariaDb) -> bool {
    let sql = "SELECT state FROM information_schema.processlist WHERE info LIKE 'SELECT REPEAT%'";
    server.root(sql).contains("Writing to net")
}
