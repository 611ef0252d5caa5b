//! The consumer of a logical slot, which follows the writer through a node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_postgres::SimpleQueryMessage;

/// Makes the slot on the first primary.
pub(super) const CREATE: &str =
    "SELECT pg_create_logical_replication_slot('consumer', 'test_decoding', failover => true)";
/// Gives 1 on a standby whose copy of the slot would survive a promotion.
pub(super) const IS_SYNCED: &str = "SELECT count(*) FROM pg_replication_slots \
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
    pub(super) fn start(host: String, copied: BTreeSet<u64>) -> Self {
        let (ids, mut task) = (Arc::new(Mutex::new(copied)), JoinSet::new());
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
    pub(super) fn ids(&self) -> BTreeSet<u64> {
        self.ids.lock().clone()
    }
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
