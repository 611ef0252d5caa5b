//! The part of [`Consensus`] that failover uses.

use std::time::Duration;

use bytes::Bytes;
use quorumsql_proto::log::{self as pb, log_entry::Op};
use quorumsql_store::failover::{self, ProposalError, Receipt};
use quorumsql_tasks::BoxFuture;
use tokio::sync::watch;

use super::Consensus;
use crate::core::{FailoverHandler, Leadership};

impl Consensus {
    /// Fires when the term, the leader or the members change.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.core.leadership.subscribe()
    }

    /// The other voters that answer this node, and take part in consensus.
    pub fn answering_voters(&self) -> Vec<u64> {
        self.inner.core.answering_voters().collect()
    }

    /// The time since a quorum confirmed this node as the leader of `term`. `None` = this node must not act as leader:
    /// another node leads, a transfer has begun, or the confirmation is older than 0.8 of the leader lease.
    pub fn confirmed_leader(&self, term: u64) -> Option<Duration> {
        self.inner.core.confirmed_leader(term)
    }

    /// On the leader: takes all failover locks that this node does not hold, in one entry, and returns the fencing
    /// token.
    ///
    /// # Errors
    /// `Refused` if a lock has a higher token than `expected_token`.
    pub fn acquire_locks(&self, expected_token: u64) -> BoxFuture<'_, Result<u64, ProposalError>> {
        Box::pin(async move {
            let node_id = self.inner.core.identity.node_id;
            self.propose_here(
                String::new(),
                Op::LockAcquire(pb::LockAcquire {
                    node_id,
                    expected_token,
                }),
            )
            .await
        })
    }

    /// On the leader: commits a failover decision, which is never forwarded or retried. Dropping the future does not
    /// undo the decision.
    ///
    /// # Errors
    /// The decision is not known to be in the log. A decision that apply has rejected gives a receipt, not an error.
    pub fn decide(
        &self,
        actor: String,
        decision: pb::Decision,
    ) -> BoxFuture<'_, Result<Receipt, ProposalError>> {
        Box::pin(async move {
            let id = decision.id.clone();
            self.propose_here(actor, Op::Decision(decision)).await?;
            self.receipt(&id).ok_or(ProposalError::Unknown)
        })
    }

    /// Looks the decision with this id up in this node's `failover_decisions`.
    pub fn receipt(&self, id: &str) -> Option<Receipt> {
        let found = self
            .inner
            .core
            .query(|connection| failover::receipt(connection, id));
        found
            .inspect_err(|error| tracing::error!(%error, "failover_decisions cannot be read"))
            .ok()?
    }

    /// Calls the [`FailoverHandler`] of another member; `None` = no answer within `timeout`.
    pub fn call_failover(
        &self,
        node: u64,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            self.spawn(|core| async move {
                tokio::time::timeout(timeout, core.call_failover(node, body))
                    .await
                    .ok()?
            })
            .await
            .ok()?
        })
    }

    /// Installs the handler for other members' failover calls. Later calls of this method are ignored.
    pub fn answer_failover_by(&self, handler: FailoverHandler) {
        let _ = self.inner.core.failover.set(handler);
    }

    async fn propose_here(&self, actor: String, op: Op) -> Result<u64, ProposalError> {
        self.spawn(|core| async move { core.propose_here(actor, op).await })
            .await
            .unwrap_or(Err(ProposalError::Unknown))
    }
}
