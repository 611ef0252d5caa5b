//! Carries out the work of `quorumsql_topology::promotion`: one step of a promotion, or upkeep.
//!
//! A failover begins in a round: the rules find the writer lost, from the nodes' verdicts and the
//! inspections (`loss` in `quorumsql_topology::promotion`). A switchover or a forced promotion begins
//! with the entry that an operator's command commits (`DecisionTurn::carry_out`).
//!
//! A promotion takes several rounds. Each entry names the next step, so a new leader repeats the
//! step that the log has. The entry that takes the writer's role away is the *close*, and a node has
//! *obeyed* once it routes by that entry.
//!
//! | Step | The entry that begins it | The work in it |
//! |---|---|---|
//! | `drain`, only in a switchover | Closes the writer | Waits for the nodes' transactions, and stops the old writer's writes |
//! | `revoke` | Closes a writer that is lost | Cuts every synchronous replica off, and chooses the one that has received most |
//! | `promote` | Names the target | Makes the target a primary, and attaches replicas |
//! | none | Opens the target, after [`Executor::await_nodes`] | Upkeep |

use std::time::{Duration, Instant};

use quorumsql_config::ServerAddress;
use quorumsql_replication::Server;
use quorumsql_topology::promotion::{Entry, Operation, Work};

use super::Executor;
use super::stages::{Basis, Stopped, Watchdog, run_stages};
use crate::view::DomainView;

impl<S: Server> Executor<'_, S> {
    /// Runs the stages of `work`, commits its entry if all have succeeded, and runs what follows.
    pub(super) async fn promote(&mut self, watchdog: Watchdog<'_>, work: Work, timeout: Duration) {
        let Work {
            stages,
            entry,
            afterwards,
        } = work;
        let summary = entry.as_ref().map(|entry| entry.summary.as_str());
        tracing::debug!(domain = %self.id, stages = stages.len(), summary, "the rules of promotion have work");
        let running = self.operate(&stages, timeout);
        let Ok(Ok(())) = watchdog.run(Basis::All, running).await else {
            return;
        };
        self.worked_at = Instant::now();
        match entry {
            Some(entry) => self.conclude(watchdog, &entry, &afterwards, timeout).await,
            None => {
                let _ = watchdog
                    .run(Basis::Step, self.operate(&[afterwards], timeout))
                    .await;
            }
        }
    }

    /// Commits `entry`, and then runs `afterwards`. The entry itself changes the view, so nothing
    /// interrupts these operations.
    async fn conclude(
        &mut self,
        watchdog: Watchdog<'_>,
        entry: &Entry,
        afterwards: &[(ServerAddress, Operation)],
        timeout: Duration,
    ) {
        let view = watchdog.seen;
        // Only the entry that ends step `promote` has this time. `commit` waits for no node, so
        // this wait is the whole fence against a node that has missed the close.
        if let Some(testimony_ends) = entry.testimony_ends {
            let waiting = self.await_nodes(view, testimony_ends);
            let Ok(()) = watchdog.run(Basis::All, waiting).await else {
                return;
            };
        }
        let plan = |now: &DomainView| entry.plan(&now.state, &now.plan);
        let Ok(()) = self.commit(view, entry.decision(&view.state), plan).await else {
            return;
        };
        // An attachment interrupts replication, so the replicas take turns. One replica's failure
        // must not keep the next from following.
        for stage in afterwards.chunk_by(|_, (_, next)| !matches!(next, Operation::Attach { .. })) {
            let _ = self.operate(&[stage], timeout).await;
        }
    }

    /// Waits until no node can take the old writer for the writer: every node has obeyed, or has lost
    /// both its lease and the servers' testimony. Testimony stands in for a lease: the replicas tell
    /// a node's monitor that they still follow the writer.
    async fn await_nodes(&self, view: &DomainView, testimony_ends: Instant) {
        tracing::debug!(domain = %self.id, "the opening waits until no node uses the old writer");
        // The turn is taken only to date the wait, for `fence_wait_ms`.
        let mut progress = self.held.turn.lock().await;
        progress.waiting_since.get_or_insert_with(Instant::now);
        drop(progress);
        self.holder.all_obeyed(view, testimony_ends).await;
        self.holder.leases_ended(view).await;
    }

    /// Runs `stages`, and tells the rules each result.
    async fn operate(
        &mut self,
        stages: &[impl AsRef<[(ServerAddress, Operation)]>],
        timeout: Duration,
    ) -> Result<(), Stopped> {
        let domain = self.id;
        let sessions = &self.sessions;
        let memory = &mut self.promotion_memory;
        let run = async |server: &ServerAddress, operation: &Operation| {
            let result = sessions.run(server, operation, timeout).await;
            result.map_err(|error| error.to_string())
        };
        run_stages(stages, run, |server, operation, result| {
            let is_news = memory.on_done(server, operation, result, timeout, Instant::now());
            match result {
                Ok(()) => tracing::info!(%domain, %server, "executor: {operation}"),
                Err(error) if is_news => {
                    tracing::warn!(%domain, %server, %error, "executor: {operation} failed")
                }
                Err(_) => {}
            }
        })
        .await
    }
}
