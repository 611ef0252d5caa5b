//! MariaDB, PostgreSQL and nodes that serve MCP.
//!
//! | what | names |
//! |---|---|
//! | database | `demo`, with `customers` (3 rows), `orders` (1,000) and the view `recent_orders` |
//! | accounts | `agent`, which may only read; `demo`, which owns the database |
//! | targets | `my` and `pg`: hostgroup 20, as `agent` |
//! | MCP users | `ann`: all scopes and targets; `bob`: the default scopes, and `my` only |

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::ops::{Deref, RangeInclusive};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mysql_async::Conn;
use quorumsql_harness::client::quiet_mysql_login;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::own_file;
use quorumsql_harness::process::connects;
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_harness::wait::{equal, wait_for};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConnection, RootCertStore, StreamOwned};
use serde_json::{Value, json};

pub(crate) const NODES: [usize; 3] = [1, 2, 3];
pub(crate) const PATIENCE: Duration = Duration::from_secs(90);

const TABLES: &str = "\
    CREATE TABLE customers (id INT PRIMARY KEY, name VARCHAR(40) NOT NULL, salary INT); \
    CREATE TABLE orders (id INT PRIMARY KEY, customer_id INT NOT NULL, total DECIMAL(30,10), \
        serial_no BIGINT, note VARCHAR(40), created_at DATE, \
        FOREIGN KEY (customer_id) REFERENCES customers (id)); \
    CREATE VIEW recent_orders AS SELECT * FROM orders WHERE id > 990; \
    INSERT INTO customers VALUES (1, 'Ann', 10), (2, 'Bo', 20), (3, 'Çem', 30); \
    INSERT INTO orders VALUES \
        (1, 1, 12345678901234567890.0123456789, 9223372036854775807, NULL, '2026-01-02')";

const CONFIGURATION: &str = "BEGIN; \
    INSERT INTO mcp_auth_profiles (auth_profile_id, db_username, db_password, default_schema) \
        VALUES ('agent', 'agent', 'agent', 'demo'); \
    INSERT INTO mcp_target_profiles (target_id, protocol, hostgroup_id, auth_profile_id, timeout_ms) \
        VALUES ('my', 'mysql', 20, 'agent', 30000), ('pg', 'pgsql', 20, 'agent', 30000); \
    INSERT INTO mcp_users (name, targets, max_rps, scopes) VALUES ('ann', '*', 100000, \
        'query:meta query:sql catalog:write catalog:review stats config:read config:propose admin:read cache:read'); \
    INSERT INTO mcp_users (name, targets, max_rps) VALUES ('bob', 'my', 100000); \
    LOAD MCP PROFILES TO RUNTIME; LOAD MCP USERS TO RUNTIME; COMMIT";

pub(crate) struct Lab {
    /// Declared first, so that the nodes end before the servers.
    pub(crate) demo: Demo,
    /// The highest number of a node. Among several nodes, this one begins as a follower.
    pub(crate) last: usize,
    pub(crate) mariadb: MariaDb,
    pub(crate) postgres: Postgres,
    /// The token of `ann`.
    pub(crate) ann: String,
    /// The token of `bob`.
    pub(crate) bob: String,
    pub(crate) runtime: tokio::runtime::Runtime,
}

/// An answer of the MCP port.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// The JSON-RPC message, or the plain text if the body is not JSON.
    pub(crate) body: Value,
}

impl Deref for Lab {
    type Target = Demo;

    fn deref(&self) -> &Demo {
        &self.demo
    }
}

impl Lab {
    pub(crate) fn start(nodes: usize, environment: &[(&str, &str)]) -> Self {
        Self::start_on(
            nodes,
            MariaDb::start(1, &[]),
            Postgres::start(&[]),
            environment,
        )
    }

    pub(crate) fn start_on(
        nodes: usize,
        mariadb: MariaDb,
        postgres: Postgres,
        environment: &[(&str, &str)],
    ) -> Self {
        let orders = (2..=1000).map(|id| {
            format!(
                ", ({id}, {}, 1, {id}, 'drop table', '2026-02-03')",
                id % 3 + 1
            )
        });
        let tables = TABLES.to_owned() + &orders.collect::<String>();
        let _quiet = mariadb.root(&format!(
            "SET NAMES utf8mb4; USE demo; {tables}; CREATE USER agent@'%' IDENTIFIED BY 'agent'; \
             GRANT SELECT, SHOW VIEW ON demo.* TO agent@'%'"
        ));
        let grants = "CREATE ROLE agent LOGIN PASSWORD 'agent'; \
                      GRANT SELECT ON ALL TABLES IN SCHEMA public TO agent";
        let _quiet = postgres.root(
            "demo",
            &format!("SET ROLE demo; {tables}; RESET ROLE; {grants}"),
        );
        let servers = [
            ("mysql", &*mariadb.address()),
            ("pgsql", &postgres.address()),
        ];
        // The worker thread closes the connections that a test drops.
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build();
        let mut lab = Self {
            demo: Demo::bare(nodes, &servers, environment),
            last: nodes,
            mariadb,
            postgres,
            ann: String::new(),
            bob: String::new(),
            runtime: runtime.expect("a runtime"),
        };
        lab.admin(1, CONFIGURATION);
        (lab.ann, lab.bob) = (lab.token("ann"), lab.token("bob"));
        for node in lab.nodes() {
            assert!(
                !lab.listens(node) && lab.worker(node).is_none(),
                "MCP is off by default"
            );
        }
        lab.admin(1, "SET mcp-enabled = true; LOAD MCP VARIABLES TO RUNTIME");
        lab.nodes().for_each(|node| lab.await_service(node));
        lab
    }

    pub(crate) fn nodes(&self) -> RangeInclusive<usize> {
        1..=self.last
    }

    /// Waits until a node serves MCP and can use both targets.
    pub(crate) fn await_service(&self, node: usize) {
        let sql = "SELECT Variable_Value, (SELECT sum(effective) FROM runtime_mcp_target_profiles \
                   WHERE target_id IN ('my', 'pg')) FROM stats_mcp_global WHERE Variable_Name = 'mcp_state'";
        self.await_rows(node, sql, &[&["running", "2"]]);
    }

    /// Waits until a query on the admin port returns these rows.
    pub(crate) fn await_rows(&self, node: usize, sql: &str, expected: &[&[&str]]) {
        wait_for(&format!("{sql} on node {node}"), PATIENCE, || {
            let found = self.try_admin(node, sql);
            equal(found.map_err(|error| error.to_string())?, expected)
        });
    }

    pub(crate) async fn connect(
        &self,
        node: usize,
        port: u16,
        user: &str,
    ) -> mysql_async::Result<Conn> {
        Conn::new(quiet_mysql_login((&self.host(node), port), (user, user))).await
    }

    /// A new token, which all nodes know.
    pub(crate) fn token(&self, user: &str) -> String {
        self.admin(1, &format!("MCP TOKEN CREATE FOR '{user}'"))
            .remove(0)
            .remove(1)
    }

    pub(crate) fn leader(&self, asked: usize) -> usize {
        wait_for("a leader", PATIENCE, || self.demo.leader(asked))
    }

    pub(crate) fn data_dir(&self, node: usize) -> PathBuf {
        self.demo.node_dir(node).join("data")
    }

    /// The authority of the nodes' certificates.
    pub(crate) fn ca_file(&self) -> PathBuf {
        self.data_dir(1).join("tls/client-ca.pem")
    }

    pub(crate) fn address(&self, node: usize) -> String {
        format!("{}:6071", self.demo.host(node))
    }

    pub(crate) fn listens(&self, node: usize) -> bool {
        connects(&self.address(node))
    }

    /// The process id of a node's `ai-worker`.
    pub(crate) fn worker(&self, node: usize) -> Option<u32> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.demo.pid(node))).ok()?;
        let children: String = threads
            .filter_map(|thread| {
                own_file::read_to_string(thread.ok()?.path().join("children")).ok()
            })
            .collect();
        let is_worker = |pid: &&str| {
            own_file::read_to_string(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|line| line.contains("ai-worker"))
        };
        children.split_whitespace().find(is_worker)?.parse().ok()
    }

    /// A TLS connection to the MCP port of a node.
    pub(crate) fn tls(&self, node: usize) -> StreamOwned<ClientConnection, TcpStream> {
        let mut roots = RootCertStore::empty();
        let pem = own_file::read(self.ca_file()).expect("the authority");
        let authorities = CertificateDer::pem_slice_iter(&pem);
        roots.add_parsable_certificates(authorities.flatten());
        let config = quorumsql_trust::client_builder()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from(self.demo.host(node)).expect("an address");
        let socket = TcpStream::connect(self.address(node)).expect("the MCP port is open");
        socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        socket.set_nodelay(true).expect("no delay");
        StreamOwned::new(
            ClientConnection::new(Arc::new(config), name).expect("TLS"),
            socket,
        )
    }

    /// Sends a JSON-RPC request of the revision 2025-11-25. [`answer`] reads what comes of it.
    pub(crate) fn send(
        &self,
        node: usize,
        token: &str,
        method: &str,
        params: &Value,
    ) -> StreamOwned<ClientConnection, TcpStream> {
        let request = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        self.post(node, token, &request)
    }

    /// Like [`Self::send`], for any message.
    pub(crate) fn post(
        &self,
        node: usize,
        token: &str,
        message: &Value,
    ) -> StreamOwned<ClientConnection, TcpStream> {
        let body = message.to_string();
        let request = format!(
            "POST /mcp HTTP/1.1\r\nHost: {}\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n\
             Content-Type: application/json\r\nAccept: application/json, text/event-stream\r\n\
             MCP-Protocol-Version: 2025-11-25\r\nContent-Length: {}\r\n\r\n{body}",
            self.address(node),
            body.len()
        );
        let mut stream = self.tls(node);
        stream
            .write_all(request.as_bytes())
            .expect("a request is sent");
        stream
    }

    pub(crate) fn request(&self, node: usize, token: &str, method: &str, params: &Value) -> Answer {
        answer(self.send(node, token, method, params))
    }

    /// Calls a tool. Returns the structured result, or `CODE: message`.
    pub(crate) fn call(
        &self,
        node: usize,
        token: &str,
        tool: &str,
        arguments: Value,
    ) -> Result<Value, String> {
        let params = json!({"name": tool, "arguments": arguments});
        let Answer { status, mut body } = self.request(node, token, "tools/call", &params);
        let result = match body.get_mut("result") {
            Some(result) => result.take(),
            None => return Err(format!("HTTP {status}: {body}")),
        };
        let content = &result["structuredContent"];
        let error = &result["structuredContent"]["error"];
        let text = |key: &str| error[key].as_str().unwrap_or_default();
        if result["isError"] == true {
            return Err(format!("{}: {}", text("code"), text("message")));
        }
        Ok(content.clone())
    }

    /// The rows of `run_sql_readonly` for `ann`, or `CODE: message`.
    pub(crate) fn sql(&self, node: usize, target: &str, sql: &str) -> Result<Value, String> {
        let arguments = json!({"target_id": target, "sql": sql});
        let result = self.call(node, &self.ann, "run_sql_readonly", arguments);
        result.map(|mut result| result["rows"].take())
    }
}

/// Reads a whole answer. The status is 0 if the connection ends without an answer.
pub(crate) fn answer(mut stream: StreamOwned<ClientConnection, TcpStream>) -> Answer {
    let mut bytes = Vec::new();
    // A server may close without TLS's last word.
    let _cut = stream.read_to_end(&mut bytes);
    let (head, body) = split(&bytes, b"\r\n\r\n");
    let head = String::from_utf8_lossy(head).to_ascii_lowercase();
    let body = if head.contains("transfer-encoding: chunked") {
        unchunk(body)
    } else {
        body.to_vec()
    };
    let text = String::from_utf8_lossy(&body);
    let event = text
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("data:"));
    Answer {
        status: head
            .get(9..12)
            .and_then(|digits| digits.parse().ok())
            .unwrap_or(0),
        body: serde_json::from_str(event.unwrap_or(&text)).unwrap_or_else(|_| json!(text)),
    }
}

fn split<'a>(bytes: &'a [u8], at: &[u8]) -> (&'a [u8], &'a [u8]) {
    match bytes.windows(at.len()).position(|part| part == at) {
        Some(found) => (&bytes[..found], &bytes[found + at.len()..]),
        None => (bytes, &[]),
    }
}

fn unchunk(mut chunks: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    loop {
        let (size, rest) = split(chunks, b"\r\n");
        let size = usize::from_str_radix(&String::from_utf8_lossy(size), 16).unwrap_or(0);
        if size == 0 || rest.len() < size + 2 {
            return body;
        }
        body.extend(&rest[..size]);
        chunks = &rest[size + 2..];
    }
}
