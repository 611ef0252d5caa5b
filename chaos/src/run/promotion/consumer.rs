//! The consumer of a logical slot, which follows the writer through a node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use parking_lot::Mutex;
use quorumsql_harness::ledger;
use quorumsql_harness::wait::try_eventually;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_postgres::SimpleQueryMessage;

use super::Scenario;
use crate::site::{Host, NODES, POLLING, servers_besides};

/// Makes the slot on the writer.
const CREATE: &str =
    "SELECT pg_create_logical_replication_slot('consumer', 'test_decoding', failover => true)";
/// Gives 1 on a standby whose copy of the slot would survive a promotion.
const IS_SYNCED: &str = "SELECT count(*) FROM pg_replication_slots \
    WHERE slot_name = 'consumer' AND synced AND NOT temporary AND invalidation_reason IS NULL";

const PACE: Duration = Duration::from_millis(500);
/// The longest that one read waits for a server that is cut off.
const READ_LIMIT: Duration = Duration::from_secs(10);

/// A consumer of the logical slot, which stops on drop.
pub(super) struct Consumer {
    ids: Arc<Mutex<BTreeSet<u64>>>,
    _task: JoinSet<()>,
}

impl Consumer {
    /// `copied` are the rows that the writer had just after the slot was made.
    fn start(host: String, copied: BTreeSet<u64>) -> Self {
        let ids = Arc::new(Mutex::new(copied));
        let mut task = JoinSet::new();
        let received = Arc::clone(&ids);
        task.spawn(async move {
            loop {
                let _any_fault = timeout(READ_LIMIT, read(&host, &received)).await;
                sleep(PACE).await;
            }
        });
        Self { ids, _task: task }
    }

    /// The ledger's rows that the consumer has received.
    fn ids(&self) -> BTreeSet<u64> {
        self.ids.lock().clone()
    }
}

impl Scenario {
    /// Makes a logical slot and starts its consumer, where the slot can survive a promotion.
    pub(super) async fn start_consumer(&mut self, writer: Host) -> anyhow::Result<()> {
        if self.site.release.syncs_slots() {
            writer.query(CREATE).await?;
            self.consumer = Some(Consumer::start(
                NODES[0].to_string(),
                rows_of(writer).await?,
            ));
            println!("a consumer reads a logical slot");
        }
        self.check_consumer(writer).await
    }

    /// The consumer gets every row of the writer and no other, and the standbys have its slot again.
    pub(super) async fn check_consumer(&self, writer: Host) -> anyhow::Result<()> {
        let Some(consumer) = &self.consumer else {
            return Ok(());
        };
        let received = consumer.ids();
        let rows = rows_of(writer).await?;
        try_eventually("the slot's consumer", POLLING, async || {
            // A commit can be decoded a moment before queries see the rows.
            if let Some(id) = received.difference(&rows_of(writer).await?).next() {
                bail!("it has got row {id}, which the writer lacks");
            }
            if let Some(id) = rows.difference(&consumer.ids()).next() {
                bail!("it has missed row {id}");
            }
            for standby in servers_besides(writer) {
                if standby.query(IS_SYNCED).await? != "1" {
                    // The slot moves on only at such a record, which otherwise comes every 15 s.
                    writer.query("SELECT pg_log_standby_snapshot()").await?;
                    bail!("{standby} has no copy of the slot");
                }
            }
            Ok(())
        })
        .await
    }
}

async fn rows_of(server: Host) -> anyhow::Result<BTreeSet<u64>> {
    Ok(ledger::ids(&server.query(ledger::SELECT).await?))
}

/// Confirms changes only after recording the ids, and on the connection that returned the changes.
async fn read(host: &str, ids: &Mutex<BTreeSet<u64>>) -> anyhow::Result<()> {
    let settings = format!("host={host} port=6133 user=demo password=demo dbname=demo");
    let (client, connection) = tokio_postgres::connect(&settings, tokio_postgres::NoTls).await?;
    let mut connection_task = JoinSet::new();
    connection_task.spawn(connection);
    let peek = "BEGIN; SELECT lsn, data FROM pg_logical_slot_peek_changes('consumer', NULL, NULL)";
    let mut last = None;
    for message in client.simple_query(peek).await? {
        let SimpleQueryMessage::Row(row) = message else {
            continue;
        };
        let change = row.get(1).unwrap_or_default();
        if let Some(id) = change.strip_prefix("table public.ledger: INSERT: id[bigint]:") {
            ids.lock().insert(id.parse()?);
        }
        last = row.get(0).map(str::to_owned);
    }
    if let Some(lsn) = last {
        let advance = format!("SELECT pg_replication_slot_advance('consumer', '{lsn}')");
        client.simple_query(&advance).await?;
    }
    Ok(client.batch_execute("COMMIT").await?)
}
