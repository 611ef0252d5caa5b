//! The drain of a switchover or a cutover. A transaction may wait for its application's work on a
//! second connection, so a node that held everything at once would keep that transaction open. Each
//! node therefore goes through two phases:
//!
//! 1. **New transactions wait.** All other work runs where it ran before the drain. The node reports
//!    its transactions, and the leader lets held ones begin if others may wait for them (`waves`).
//! 2. **All new statements wait**, and the node reports the work that is left.
//!
//! The leader ends the first phase when no node has an open transaction. A node also ends that phase
//! by itself, when most of `drain_ms` is over or no leader answers.
//!
//! **A node that has reported itself drained starts nothing more.** It reports that only in the
//! second phase, and never returns to the first. The leader waits for a silent node that it last saw
//! in the first phase, and counts that node's route lease as one for the old writer.

mod waves;

use std::time::Instant;

use quorumsql_config::ReplicationPair;
use quorumsql_runtime::Effective;
use quorumsql_topology::Domain;

pub(super) use self::waves::Waves;
use super::local::{LocalNode, PATIENCE};
use super::message::{DrainOrder, Transactions};

/// The end of a first phase that `began`. The last fifth of `drain_ms` is left for the statements
/// that have started meanwhile.
fn deadline(domain: &Domain, began: Instant) -> Instant {
    began + domain.policy.drain * 4 / 5
}

fn hostgroups(domain: &Domain) -> ReplicationPair {
    ReplicationPair {
        writer: domain.id.writer,
        reader: domain.reader,
    }
}

impl LocalNode {
    /// The display names of the domains in the first phase, each with this node's transactions.
    pub(super) async fn transactions(&self, effective: &Effective) -> Vec<(String, Transactions)> {
        let mut all = Vec::new();
        let holds: Vec<_> = effective.transaction_holds().collect();
        for (domain, began) in holds {
            let counts = (self.dataplane)
                .count_transactions(domain.id.protocol, hostgroups(domain))
                .await;
            let transactions = Transactions {
                open: counts.open,
                idle: counts.idle,
                marked: counts.marked,
                held: counts.held,
                oldest: counts.oldest,
                time_left: deadline(domain, began).saturating_duration_since(Instant::now()),
            };
            all.push((domain.id.to_string(), transactions));
        }
        all
    }

    /// Carries out the leader's `orders`.
    pub(super) async fn obey(&self, effective: &Effective, orders: &[(String, DrainOrder)]) {
        let holds: Vec<_> = effective.transaction_holds().collect();
        for (domain, _) in holds {
            let name = domain.id.to_string();
            let Some(&(_, order)) = orders.iter().find(|(of, _)| *of == name) else {
                continue;
            };
            tracing::debug!(domain = %domain.id, ?order, "drain");
            let plane = &self.dataplane;
            let protocol = domain.id.protocol;
            let pair = hostgroups(domain);
            match order {
                DrainOrder::Mark => plane.mark_transactions(protocol, pair).await,
                DrainOrder::Pass => plane.pass_transactions(protocol, pair).await,
                DrainOrder::Unmark => plane.unmark_transactions(protocol, pair).await,
                DrainOrder::End => self.runtime.end_transaction_hold(domain.id),
            }
        }
    }

    /// Ends each first phase when its time is up, or when no leader has `guided` this node for too
    /// long. Runs beside a report, which may hang.
    pub(super) async fn end_late_holds(&self, effective: &Effective, guided: Instant) -> ! {
        let end_of = |(domain, began): (&Domain, Instant)| {
            // An early end fails a drain that a second connection needs, so a long drain waits longer.
            let patience = PATIENCE.max(domain.policy.drain / 5);
            let end = deadline(domain, began).min(began.max(guided) + patience);
            (end, domain.id)
        };
        let mut ends: Vec<_> = effective.transaction_holds().map(end_of).collect();
        ends.sort_unstable();
        for (end, id) in ends {
            if end > Instant::now() {
                tokio::time::sleep_until(end.into()).await;
            }
            tracing::warn!(domain = %id, "the drain stops waiting for transactions: its time is nearly up, or no leader answers");
            self.runtime.end_transaction_hold(id);
        }
        std::future::pending().await
    }
}
