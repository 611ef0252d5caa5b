//! Clients that write through every node all the time, and note what they were told.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mysql_async::prelude::Queryable as _;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::support::{Cluster, LIMIT, MYSQL, PGSQL, eventually, try_mysql, try_pgsql};

/// Must exist in the database `demo`. `port` is that of the server which took the row from a client.
pub(crate) const CREATE_LEDGER: &str = "CREATE TABLE ledger (id BIGINT PRIMARY KEY, port INT)";

/// A single INSERT outside a transaction.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) id: u64,
    pub(crate) node: usize,
    pub(crate) sent: Instant,
    pub(crate) answered: Instant,
    /// `None` for an acknowledged write.
    pub(crate) error: Option<String>,
}

pub(crate) struct Ledger {
    writes: Arc<Mutex<Vec<Write>>>,
    stop: Arc<AtomicBool>,
    clients: JoinSet<()>,
}

impl Ledger {
    /// Starts a client on each node.
    pub(crate) fn start(cluster: &Cluster) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        let mut ledger = Self {
            writes: Arc::default(),
            stop: Arc::default(),
            clients: JoinSet::new(),
        };
        for &node in &cluster.nodes {
            let writes = Arc::clone(&ledger.writes);
            let stop = Arc::clone(&ledger.stop);
            let mut client = Client {
                host: cluster.demo.host(node),
                protocol: cluster.protocol,
                connection: None,
            };
            ledger.clients.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
                    let sent = Instant::now();
                    let error = client
                        .insert(id)
                        .await
                        .err()
                        .map(|error| format!("{error:#}"));
                    writes.lock().push(Write {
                        id,
                        node,
                        sent,
                        answered: Instant::now(),
                        error,
                    });
                    tokio::time::sleep(Duration::from_millis(20)).await; // the pace of the load; nothing depends on it
                }
            });
        }
        ledger
    }

    /// Waits until each of these nodes has acknowledged a write that is sent from now on.
    pub(crate) async fn wait_acknowledged(&self, nodes: &[usize]) {
        self.wait("an acknowledged write", nodes, |write| {
            write.error.is_none()
        })
        .await;
    }

    /// Waits until each of these nodes has answered a write that is sent from now on with an error that contains `text`.
    pub(crate) async fn wait_error(&self, nodes: &[usize], text: &str) {
        self.wait(text, nodes, |write| {
            write
                .error
                .as_ref()
                .is_some_and(|error| error.contains(text))
        })
        .await;
    }

    async fn wait(&self, what: &str, nodes: &[usize], test: impl Fn(&Write) -> bool) {
        let since = Instant::now();
        for &node in nodes {
            let found = async || {
                self.writes
                    .lock()
                    .iter()
                    .any(|write| write.node == node && write.sent > since && test(write))
            };
            eventually(&format!("{what} on node {node}"), LIMIT, found).await;
        }
    }

    /// Stops the clients once the last writes are answered.
    pub(crate) async fn finish(self) -> Vec<Write> {
        self.stop.store(true, Ordering::Relaxed);
        tokio::time::timeout(LIMIT, self.clients.join_all())
            .await
            .expect("every write gets an answer");
        std::mem::take(&mut self.writes.lock())
    }
}

pub(crate) fn assert_no_errors(writes: &[Write]) {
    let failed: Vec<&Write> = writes
        .iter()
        .filter(|write| write.error.is_some())
        .collect();
    assert!(
        !writes.is_empty() && failed.is_empty(),
        "{} of {} writes failed: {:?}",
        failed.len(),
        writes.len(),
        failed.first()
    );
}

/// The acknowledged writes, each with the port of the server that took it; none may be missing from `rows`, which is what servers'
/// command-line clients print for `SELECT id, port FROM ledger`.
pub(crate) fn acknowledged<'a>(writes: &'a [Write], rows: &str) -> Vec<(&'a Write, u16)> {
    let row = |line: &str| {
        line.split_once(['\t', '|'])
            .and_then(|(id, port)| Some((id.parse().ok()?, port.parse().ok()?)))
    };
    let ports: HashMap<u64, u16> = rows.lines().filter_map(row).collect();
    let port = |write: &Write| {
        *ports
            .get(&write.id)
            .unwrap_or_else(|| panic!("acknowledged and lost: {write:?}"))
    };
    writes
        .iter()
        .filter(|write| write.error.is_none())
        .map(|write| (write, port(write)))
        .collect()
}

/// The servers that acknowledged writes, in the order of their answers, each once for a run of writes.
pub(crate) fn writers_in_turn(writes: &[Write], rows: &str) -> Vec<u16> {
    let mut writes = acknowledged(writes, rows);
    writes.sort_by_key(|(write, _)| write.answered);
    let mut turns: Vec<(u16, Instant)> = Vec::new();
    for (write, port) in writes {
        // A write that was under way when the writer changed may have run before the change,
        // however late the answer comes.
        if turns
            .last()
            .is_none_or(|&(writer, since)| writer != port && write.sent > since)
        {
            turns.push((port, write.answered));
        }
    }
    turns.into_iter().map(|(port, _)| port).collect()
}

struct Client {
    host: String,
    protocol: &'static str,
    connection: Option<Connection>,
}

enum Connection {
    Mysql(mysql_async::Conn),
    Pgsql(tokio_postgres::Client),
}

impl Client {
    /// After an error the next write takes a new connection.
    async fn insert(&mut self, id: u64) -> anyhow::Result<()> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None if self.protocol == "mysql" => {
                Connection::Mysql(try_mysql(&self.host, MYSQL, "demo", "demo", Some("demo")).await?)
            }
            None => Connection::Pgsql(try_pgsql(&self.host, PGSQL, "demo", "demo").await?),
        };
        match &mut connection {
            Connection::Mysql(conn) => {
                conn.query_drop(format!("INSERT INTO ledger VALUES ({id}, @@port)"))
                    .await?
            }
            Connection::Pgsql(client) => {
                client
                    .batch_execute(&format!(
                        "INSERT INTO ledger VALUES ({id}, inet_server_port())"
                    ))
                    .await?
            }
        }
        self.connection = Some(connection);
        Ok(())
    }
}
