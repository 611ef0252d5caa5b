//! The part of [`Consensus`] that transactions and large changes use.

use std::time::Duration;

use quorumsql_store::command::{Op, Rejection, Value};
use quorumsql_tasks::BoxFuture;

use super::Consensus;
use crate::Draft;
use crate::membership::upgrade;
use crate::network::request::MAX_TIMEOUT;

/// The slowest pace that is expected of a change, about a tenth of what one core does.
const ROWS_PER_SECOND: u64 = 5_000;
const BYTES_PER_SECOND: u64 = 128 << 10;

impl Consensus {
    /// Refuses what only this build knows, while members of much older builds may remain.
    ///
    /// # Errors
    /// The cluster has not raised its outdated level yet.
    pub fn refuse_if_outdated(&self) -> Result<(), Rejection> {
        upgrade::refuse_if_outdated(&self.inner.core)
    }

    /// Starts a transaction on a private copy of this node's tables. Blocks during the copy.
    ///
    /// # Errors
    /// The cluster's feature level is outdated, or the tables cannot be copied.
    pub fn draft(&self) -> Result<Draft, Rejection> {
        let core = &self.inner.core;
        upgrade::refuse_if_outdated(core)?;
        Draft::open(core.state.path(), core.proposer.validator())
    }

    /// The extra timeout for `op`, from the sizes of the change and of the tables. Zero for usual sizes.
    pub fn extra_time(&self, op: &Op) -> Duration {
        let bytes = match op {
            Op::Sql { text, params, .. } => {
                text.len() + params.iter().map(Value::size).sum::<usize>()
            }
            Op::Commit(commit) => commit.len(),
            _ => 0,
        };
        Duration::from_secs(
            self.inner.core.state.rows() / ROWS_PER_SECOND + bytes as u64 / BYTES_PER_SECOND,
        )
        .min(MAX_TIMEOUT)
    }

    /// Waits until the entry at `index`, which has loaded `modules`, is in force on all members. Returns the ids of the
    /// members that did not confirm in time, and of absent satellites, which are not waited for.
    pub fn wait_for_members(
        &self,
        index: u64,
        modules: Vec<String>,
        timeout: Duration,
    ) -> BoxFuture<'_, Vec<u64>> {
        Box::pin(async move {
            let missing = self
                .spawn(|core| async move { core.wait_for_members(index, &modules, timeout).await });
            missing.await.unwrap_or_else(|_| {
                self.status()
                    .members
                    .iter()
                    .map(|member| member.node_id)
                    .collect()
            })
        })
    }
}
