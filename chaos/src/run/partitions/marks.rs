//! Clients whose writes change nothing on a replaced primary, and so wait for no replica there.
//!
//! For each host, a client sets a mark through another host, and clears it through its own: it
//! deletes a new row, or gives an old row its former value. No row is used twice, so a statement
//! with an unknown outcome cannot confuse the check.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_harness::client::Client;
use quorumsql_harness::ledger;
use quorumsql_harness::wait::try_eventually;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::clients::{GIVE_UP, query};
use crate::site::{Host, NODES, POLLING, Product, nodes_besides};

const CREATE: &str = "CREATE TABLE IF NOT EXISTS marks (id BIGINT PRIMARY KEY, is_set INT)";
const PAUSE: Duration = Duration::from_millis(300);
/// The number of old rows that are inserted ahead of their use, so that a primary which is cut off
/// has them.
const AHEAD: u64 = 300;

/// An acknowledged write that has cleared a mark.
struct Clearing {
    id: u64,
    node: Host,
    sql: String,
    answered: Instant,
}

/// The clients end when this is dropped.
pub(super) struct Marks {
    cleared: Arc<Mutex<Vec<Clearing>>>,
    _clients: JoinSet<()>,
}

/// A connection to one node, which is opened again after an error.
struct Way {
    product: Product,
    node: Host,
    kept: Option<Client>,
}

impl Way {
    async fn write(&mut self, sql: &str) -> bool {
        let written = query(self.product, self.node, &mut self.kept, sql);
        matches!(timeout(GIVE_UP, written).await, Ok(Ok(_)))
    }
}

impl Marks {
    pub(super) async fn start(product: Product) -> anyhow::Result<Self> {
        let rows: Vec<_> = (0..AHEAD).map(|n| format!("({}, 0)", 2 * n)).collect();
        let fill = format!("INSERT INTO marks VALUES {}", rows.join(", "));
        try_eventually("the table of marks", POLLING, async || {
            for sql in [CREATE, "DELETE FROM marks", &fill] {
                query(product, NODES[0], &mut None, sql).await?;
            }
            Ok(())
        })
        .await?;
        let cleared = Arc::default();
        let client = |(node, first)| keep_marking(product, node, first, Arc::clone(&cleared));
        Ok(Self {
            _clients: NODES.into_iter().zip(0..).map(client).collect(),
            cleared,
        })
    }

    pub(super) fn count(&self) -> usize {
        self.cleared.lock().len()
    }

    /// Describes the acknowledged writes that `primary` lacks, unless their time `is_excused`.
    pub(super) async fn lost(
        &self,
        primary: Host,
        is_excused: impl Fn(Instant) -> bool,
    ) -> anyhow::Result<Vec<String>> {
        let count = self.count();
        let rows = primary.query("SELECT id FROM marks WHERE is_set = 1");
        let set = ledger::ids(&rows.await?);
        let cleared = self.cleared.lock();
        let lost = (cleared[..count].iter())
            .filter(|write| set.contains(&write.id) && !is_excused(write.answered));
        let describe = |write: &Clearing| format!("`{}` through {}", write.sql, write.node);
        Ok(lost.map(describe).collect())
    }
}

async fn keep_marking(
    product: Product,
    node: Host,
    first: u64,
    cleared: Arc<Mutex<Vec<Clearing>>>,
) {
    let way = |node| Way {
        product,
        node,
        kept: None,
    };
    let mut own = way(node);
    let mut others: Vec<_> = nodes_besides(node).into_iter().map(way).collect();
    for n in (first..).step_by(NODES.len()) {
        sleep(PAUSE).await;
        let (old, new, later) = (2 * n, 2 * n + 1, 2 * (n + AHEAD));
        let insert = format!("INSERT INTO marks VALUES ({new}, 1), ({later}, 0)");
        let delete = format!("DELETE FROM marks WHERE id = {new}");
        // PostgreSQL would write an equal value anew.
        let update =
            |to| format!("UPDATE marks SET is_set = {to} WHERE id = {old} AND is_set <> {to}");
        for (id, set, sql) in [(new, insert, delete), (old, update(1), update(0))] {
            if !others[0].write(&set).await {
                others.rotate_left(1);
            } else if own.write(&sql).await {
                let answered = Instant::now();
                cleared.lock().push(Clearing {
                    id,
                    node,
                    sql,
                    answered,
                });
            }
        }
    }
}
