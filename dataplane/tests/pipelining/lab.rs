//! A server of any kind with the tests' tables, and data planes in front of it.

use std::sync::Arc;

use futures::future::BoxFuture;
use quorumsql_config::rules::{CompileOptions, RuleRow, RuleSet};
use quorumsql_config::{HostgroupId, Pipelining, Protocol, ProtocolConfig, Variables};
use quorumsql_dataplane::{DataPlane, DataPlaneOptions};
use quorumsql_harness::client::{self, Client, Form};
use quorumsql_harness::servers::Server;
use quorumsql_harness::wait::PATIENCE;

use crate::fixtures::{first_state, listen, local_address, pipelined, plain_user};

/// The number of rows in `items`, whose ids begin at 0.
pub(crate) const ITEMS: usize = 50;
/// The length of each row of `files`, which has the ids of `items`.
pub(crate) const FILE_LENGTH: usize = 10_000;
/// A read that waits while [`Lab::lock`] holds.
pub(crate) const LOCKED: &str = "SELECT id FROM locked WHERE id = 1";

pub(crate) struct Lab {
    pub(crate) server: Server,
}

/// A data plane with one worker. Statements with the word `hurried` have a short `timeout`.
pub(crate) struct Proxy {
    pub(crate) plane: DataPlane,
    pub(crate) port: u16,
    pub(crate) protocol: Protocol,
    dialect: client::Protocol,
}

impl Lab {
    pub(crate) fn new(server: Server) -> Self {
        let lab = Self { server };
        let items: Vec<_> = (0..ITEMS).map(|id| format!("({id}, 'name{id}')")).collect();
        lab.server.root(&format!(
            "CREATE TABLE items (id bigint PRIMARY KEY, name text); INSERT INTO items VALUES {};
             CREATE TABLE locked AS SELECT 1 AS id; CREATE TABLE tickets (n int); CREATE TABLE notes (n int);
             CREATE TABLE files AS SELECT id, repeat('x', {FILE_LENGTH}) AS body FROM items",
            items.join(", ")
        ));
        lab.server.root(lab.pick(
            "\nDELIMITER //\nCREATE FUNCTION take() RETURNS int DETERMINISTIC BEGIN INSERT INTO tickets VALUES (1); RETURN 1; END//",
            "CREATE FUNCTION take() RETURNS int LANGUAGE sql AS 'INSERT INTO tickets VALUES (1) RETURNING 1'",
        ));
        lab.server.root("CREATE VIEW ticket AS SELECT take() AS n");
        lab
    }

    pub(crate) fn pick<T>(&self, mysql: T, pgsql: T) -> T {
        self.server.protocol().pick(mysql, pgsql)
    }

    /// The number that a query of the superuser returns.
    pub(crate) fn number(&self, sql: &str) -> usize {
        self.server.root(sql).trim().parse().unwrap()
    }

    /// The number of the server's statements that wait for [`Self::lock`].
    pub(crate) fn lock_waits(&self) -> usize {
        self.number(self.pick(
            "SELECT count(*) FROM information_schema.processlist WHERE state LIKE 'Waiting for table%'",
            "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'",
        ))
    }

    /// A direct client that has locked the table `locked` until it is dropped.
    pub(crate) async fn lock(&self) -> Client {
        let mut client = connect(self.server.protocol(), self.server.port()).await;
        let lock = self.pick("LOCK TABLES locked WRITE", "BEGIN; LOCK TABLE locked");
        client.values(Form::Text, lock).await;
        client
    }

    /// A data plane with at most so many `connections` to the server.
    pub(crate) fn proxy(&self, connections: u32) -> Proxy {
        self.proxy_to(self.server.port(), connections)
    }

    /// Like [`Self::proxy`], for a server that is reached at `port`.
    pub(crate) fn proxy_to(&self, port: u16, connections: u32) -> Proxy {
        let hostgroup = HostgroupId(10);
        let protocol = self.pick(Protocol::Mysql, Protocol::Pgsql);
        let hurry = RuleRow {
            rule_id: 1,
            match_digest: Some("hurried".into()),
            timeout: Some(200),
            ..RuleRow::default()
        };
        let (rules, _) = RuleSet::compile(vec![hurry], CompileOptions::default()).unwrap();
        let variables = Variables {
            pipelining: Pipelining::Always,
            connect_timeout_server: PATIENCE,
            connect_timeout_server_max: PATIENCE,
            default_charset: self.pick("utf8mb4", "UTF8").into(),
            ..Variables::default()
        };
        let user = plain_user("demo", "demo", hostgroup);
        let side = ProtocolConfig {
            users: [("demo".to_owned(), Arc::new(user))].into(),
            rules: Arc::new(rules),
            variables: Arc::new(variables),
            ..ProtocolConfig::default()
        };
        let server = quorumsql_config::Server::new(hostgroup, local_address(port), connections);
        let state = first_state(protocol, side, vec![server]);
        let plane = DataPlane::start(DataPlaneOptions::of_environment(1, 1), state).unwrap();
        Proxy {
            port: listen(&plane, protocol),
            plane,
            protocol,
            dialect: self.server.protocol(),
        }
    }
}

async fn connect(protocol: client::Protocol, port: u16) -> Client {
    let client = Client::connect(protocol, ("127.0.0.1", port), ("demo", "demo"), "demo");
    client.await.unwrap()
}

impl Proxy {
    pub(crate) async fn client(&self) -> Client {
        connect(self.dialect, self.port).await
    }

    /// The reads that have been sent behind others, of the digests that contain `part`.
    pub(crate) async fn pipelined(&self, part: &str) -> u64 {
        pipelined(&self.plane, self.protocol, part).await
    }

    /// A function that sends KILL QUERY or a CancelRequest for `client`.
    pub(crate) fn canceller(&self, client: &Client) -> Box<dyn Fn() -> BoxFuture<'static, ()>> {
        let port = self.port;
        match client {
            Client::Mysql(conn) => {
                let id = conn.id();
                Box::new(move || {
                    Box::pin(async move {
                        let mut killer = connect(client::Protocol::Mysql, port).await;
                        killer.query(&format!("KILL QUERY {id}")).await.unwrap();
                    })
                })
            }
            Client::Pgsql(client) => {
                let token = client.cancel_token();
                Box::new(move || {
                    let token = token.clone();
                    Box::pin(
                        async move { token.cancel_query(tokio_postgres::NoTls).await.unwrap() },
                    )
                })
            }
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.plane.shutdown();
    }
}
