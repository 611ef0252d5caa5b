//! Clients that insert rows all the time, and note which were acknowledged. Each row has a key of
//! its own, and no write is repeated.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::Protocol;
use crate::demo_client::DemoClient;

/// Must exist in the database `demo`.
pub const CREATE: &str = "CREATE TABLE ledger (id BIGINT PRIMARY KEY)";
/// The statement whose output [`missing`] takes.
pub const SELECT: &str = "SELECT id FROM ledger";

/// A single INSERT outside a transaction.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    /// The key of the row.
    pub id: u64,
    /// Clients are numbered from 1, in starting order.
    pub client: usize,
    /// When the statement was sent.
    pub sent: Instant,
    /// When the answer or the error came.
    pub answered: Instant,
    /// Whether the answer was a success.
    pub is_acknowledged: bool,
}

/// The clients end when this is dropped.
#[derive(Default)]
pub struct Ledger {
    writes: Arc<Mutex<Vec<Write>>>,
    clients: JoinSet<()>,
}

/// The pauses of a client.
#[derive(Clone, Copy)]
pub struct Pace {
    /// The pause after an acknowledged write.
    pub after_success: Duration,
    /// The pause after any other write.
    pub after_error: Duration,
}

/// A way to send the ledger's statements.
pub trait Writer: Send + 'static {
    /// Succeeds if the statement is acknowledged.
    fn write(&mut self, sql: &str) -> impl Future<Output = anyhow::Result<()>> + Send;
}

/// A client that waits for every answer. After an error it takes a new connection.
struct PatientClient {
    protocol: Protocol,
    host: String,
    port: u16,
    user: String,
    connection: Option<DemoClient>,
}

impl Writer for PatientClient {
    async fn write(&mut self, sql: &str) -> anyhow::Result<()> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                DemoClient::connect_as(self.protocol, &self.host, self.port, &self.user).await?
            }
        };
        connection.read(sql).await?;
        self.connection = Some(connection);
        Ok(())
    }
}

impl Ledger {
    /// Starts one more client that waits for every answer.
    pub fn add_client(&mut self, protocol: Protocol, host: String, port: u16, pace: Pace) {
        self.add_client_as(protocol, host, port, "demo".into(), pace);
    }

    /// Like [`Self::add_client`], as a user whose password is the user's name.
    pub fn add_client_as(
        &mut self,
        protocol: Protocol,
        host: String,
        port: u16,
        user: String,
        pace: Pace,
    ) {
        let client = PatientClient {
            protocol,
            host,
            port,
            user,
            connection: None,
        };
        self.add_writer(client, pace);
    }

    /// Starts one more client of any kind.
    pub fn add_writer(&mut self, mut writer: impl Writer, pace: Pace) {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        let writes = Arc::clone(&self.writes);
        let client = self.clients.len() + 1;
        self.clients.spawn(async move {
            loop {
                let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
                let sent = Instant::now();
                let sql = format!("INSERT INTO ledger VALUES ({id})");
                let is_acknowledged = writer.write(&sql).await.is_ok();
                writes.lock().push(Write {
                    id,
                    client,
                    sent,
                    answered: Instant::now(),
                    is_acknowledged,
                });
                sleep(if is_acknowledged {
                    pace.after_success
                } else {
                    pace.after_error
                })
                .await;
            }
        });
    }

    /// The writes that have been answered so far, in the order of their answers.
    pub fn writes(&self) -> Vec<Write> {
        self.writes.lock().clone()
    }

    /// The write that was acknowledged last.
    pub fn last_acknowledged(&self) -> Option<Write> {
        let writes = self.writes.lock();
        writes.iter().rfind(|write| write.is_acknowledged).copied()
    }

    /// Whether `client` was told that a write is stored which it sent after `since`.
    pub fn has_written(&self, client: usize, since: Instant) -> bool {
        let writes = self.writes.lock();
        let mut recent = (writes.iter().rev()).take_while(|write| write.answered > since);
        recent.any(|write| write.client == client && write.sent > since && write.is_acknowledged)
    }
}

/// The keys in the output of [`SELECT`].
pub fn ids(rows: &str) -> BTreeSet<u64> {
    rows.lines().filter_map(|id| id.parse().ok()).collect()
}

/// The acknowledged `writes` that are missing from `rows`. `rows` must have been read after the
/// writes.
pub fn missing(writes: &[Write], rows: &str) -> Vec<Write> {
    let stored = ids(rows);
    let is_lost = |write: &&Write| write.is_acknowledged && !stored.contains(&write.id);
    writes.iter().filter(is_lost).copied().collect()
}

/// The longest time that `client` went without an acknowledged write.
pub fn longest_gap(writes: &[Write], client: usize) -> Duration {
    let own = (writes.iter()).filter(|write| write.client == client && write.is_acknowledged);
    let answers: Vec<Instant> = own.map(|write| write.answered).collect();
    let gaps = answers.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or_default()
}
