//! The application: a writer and a reader on each host. They use only their host's node, and no cut
//! comes between them and that node.
//!
//! A reader asks for the row of the last write that was acknowledged to any client. Setup has made
//! reads `strong`, so the read must find that row, or fail.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use parking_lot::Mutex;
use quorumsql_harness::client::{Client, Rows};
use quorumsql_harness::ledger::{Ledger, Pace, Write};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::site::{Host, NODES, Product};

const PACE: Pace = Pace {
    after_success: Duration::from_millis(100),
    after_error: Duration::from_millis(500),
};
/// The time after which a client gives up, and goes on with a newer row.
pub(super) const GIVE_UP: Duration = Duration::from_secs(3);

/// A read that was answered.
#[derive(Clone, Copy, Debug)]
struct Read {
    node: Host,
    sent: Instant,
    /// Acknowledged before the read was sent.
    write: Write,
    is_stale: bool,
}

/// A read that has got an error.
struct FailedRead {
    node: Host,
    sent: Instant,
    error: String,
}

/// The clients end when this is dropped.
pub(super) struct Clients {
    pub(super) ledger: Arc<Ledger>,
    reads: Arc<Mutex<Vec<Read>>>,
    failed_reads: Arc<Mutex<Vec<FailedRead>>>,
    /// The number of reads that [`Self::take_stale_reads`] has judged.
    judged: usize,
    _readers: JoinSet<()>,
}

impl Clients {
    pub(super) fn start(product: Product) -> Self {
        let mut ledger = Ledger::default();
        for node in NODES {
            ledger.add_client(
                product.protocol(),
                node.to_string(),
                product.node_port(),
                PACE,
            );
        }
        let ledger = Arc::new(ledger);
        let reads = Arc::default();
        let failed_reads = Arc::default();
        let reader = |node| {
            keep_reading(
                product,
                node,
                Arc::clone(&ledger),
                Arc::clone(&reads),
                Arc::clone(&failed_reads),
            )
        };
        Self {
            _readers: NODES.into_iter().map(reader).collect(),
            ledger,
            reads,
            failed_reads,
            judged: 0,
        }
    }

    /// Fails unless each of `nodes` has served a write and a read that were sent after `since`.
    pub(super) fn require_service(&self, nodes: &[Host], since: Instant) -> anyhow::Result<()> {
        let reads = self.reads.lock();
        for (node, client) in NODES.into_iter().zip(1..) {
            if nodes.contains(&node) {
                let has_read = |read: &Read| read.node == node && read.sent > since;
                ensure!(
                    self.ledger.has_written(client, since),
                    "no write through {node}"
                );
                ensure!(reads.iter().rev().any(has_read), "no read through {node}");
            }
        }
        Ok(())
    }

    /// Describes each node's stale reads since the last call, unless the time of their write
    /// `is_excused`.
    pub(super) fn take_stale_reads(&mut self, is_excused: impl Fn(Instant) -> bool) -> Vec<String> {
        let reads = self.reads.lock();
        let new = &reads[self.judged..];
        self.judged = reads.len();
        let describe = |node| {
            let is_stale = |read: &&Read| {
                read.node == node && read.is_stale && !is_excused(read.write.answered)
            };
            let stale: Vec<_> = new.iter().filter(is_stale).collect();
            let Read { sent, write, .. } = stale.first()?;
            Some(format!(
                "{} reads through {node} were stale; the first missed row {}, which {} had acknowledged {} ms earlier",
                stale.len(),
                write.id,
                NODES[write.client - 1],
                (*sent - write.answered).as_millis()
            ))
        };
        NODES.into_iter().filter_map(describe).collect()
    }

    /// Describes the errors of the requests that were sent through `nodes` after `since`.
    pub(super) fn errors(&self, nodes: &[Host], since: Instant) -> Vec<String> {
        let writes = self.ledger.writes();
        let reads = self.failed_reads.lock();
        let mut errors = Vec::new();
        for node in nodes {
            let has_failed = |write: &&Write| {
                NODES[write.client - 1] == *node && write.sent > since && !write.is_acknowledged
            };
            let count = writes.iter().filter(has_failed).count();
            errors
                .extend((count > 0).then(|| format!("{count} writes through {node} have failed")));
            let read = (reads.iter()).find(|read| read.node == *node && read.sent > since);
            errors.extend(read.map(|read| format!("a read through {node} has got {}", read.error)));
        }
        errors
    }

    pub(super) fn summary(&self) -> String {
        let writes = self.ledger.writes();
        let acknowledged = writes.iter().filter(|write| write.is_acknowledged).count();
        let reads = self.reads.lock().len();
        format!("{reads} reads and {acknowledged} acknowledged inserts")
    }
}

async fn keep_reading(
    product: Product,
    node: Host,
    ledger: Arc<Ledger>,
    reads: Arc<Mutex<Vec<Read>>>,
    failed_reads: Arc<Mutex<Vec<FailedRead>>>,
) {
    let mut kept = None;
    loop {
        sleep(PACE.after_success).await;
        let Some(write) = ledger.last_acknowledged() else {
            continue;
        };
        let sent = Instant::now();
        let sql = format!("SELECT id FROM ledger WHERE id = {}", write.id);
        match timeout(GIVE_UP, query(product, node, &mut kept, &sql)).await {
            Ok(Ok(rows)) => reads.lock().push(Read {
                node,
                sent,
                write,
                is_stale: rows.is_empty(),
            }),
            Ok(Err(error)) => {
                let error = format!("{error:#}");
                failed_reads.lock().push(FailedRead { node, sent, error });
                sleep(PACE.after_error).await;
            }
            Err(_) => sleep(PACE.after_error).await,
        }
    }
}

/// Runs one statement. The connection is `kept` only after a success.
pub(super) async fn query(
    product: Product,
    node: Host,
    kept: &mut Option<Client>,
    sql: &str,
) -> anyhow::Result<Rows> {
    let address = (node.0, product.node_port());
    let mut client = match kept.take() {
        Some(client) => client,
        None => Client::connect(product.protocol(), address, ("demo", "demo"), "demo").await?,
    };
    let rows = client.query(sql).await?;
    *kept = Some(client);
    Ok(rows)
}
