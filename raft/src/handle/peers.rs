//! Calls between members that bypass the log, and this node's handlers for such calls.

use std::{sync::Arc, time::Duration};

use quorumsql_proto::peer::{BatchAnswer, BatchCall, KillAnswer, KillOutcome, KillRequest};
use quorumsql_store::state_machine::NodeConfig;
use quorumsql_tasks::BoxFuture;

use crate::core::{self, Core, KillHandler, VacateHandler};

use super::Consensus;
use crate::status::MemberStatus;

impl Consensus {
    /// Fetches the configuration state of the other nodes, omitting nodes that do not answer within `timeout`. Blocks.
    pub fn config_of_peers(&self, timeout: Duration) -> Vec<NodeConfig> {
        let (answer, found) = std::sync::mpsc::sync_channel(1);
        self.spawn(|core| async move {
            // The receiver is gone if the caller has timed out.
            let _ = answer.send(core.config_of_peers(timeout).await);
        });
        found.recv_timeout(2 * timeout).unwrap_or_default()
    }

    /// Asks another member about its sessions or counters.
    pub fn stats_of<'a>(
        &'a self,
        member: &'a MemberStatus,
        question: String,
        limit: Duration,
    ) -> BoxFuture<'a, Result<String, tonic::Status>> {
        Box::pin(async move {
            let node_id = member.node_id;
            let address = member.raft_addr.clone();
            self.call_within(limit, |core| async move {
                core.stats_of(node_id, &address, question).await
            })
            .await
        })
    }

    /// Installs the handler for [`Self::stats_of`]. Later calls of this method are ignored.
    pub fn stats_by(&self, handler: core::StatsHandler) {
        let _ = self.inner.core.stats_handler.set(handler);
    }

    /// Sends a piece of a batch file to another member, or requests a piece.
    ///
    /// # Errors
    /// The member returned an error, or did not answer within `limit`.
    pub fn call_batch<'a>(
        &'a self,
        member: &'a MemberStatus,
        call: BatchCall,
        limit: Duration,
    ) -> BoxFuture<'a, Result<BatchAnswer, tonic::Status>> {
        Box::pin(async move {
            let member = member.clone();
            self.call_within(limit, |core| async move {
                let mut client = core.peers.internal(member.node_id, &member.raft_addr)?;
                client.batch(call).await.map(tonic::Response::into_inner)
            })
            .await
        })
    }

    /// Runs a call to another member on the runtime of consensus, for at most `limit`.
    async fn call_within<T: Send + 'static, F>(
        &self,
        limit: Duration,
        call: impl FnOnce(Arc<Core>) -> F,
    ) -> Result<T, tonic::Status>
    where
        F: Future<Output = Result<T, tonic::Status>> + Send + 'static,
    {
        let call = call(self.inner.core.clone());
        let task = self.spawn(|_| async move { tokio::time::timeout(limit, call).await });
        let answer = task
            .await
            .map_err(|_| tonic::Status::unavailable("consensus has ended on this node"))?;
        answer.map_err(|_| {
            tonic::Status::deadline_exceeded(format!("no answer within {} ms", limit.as_millis()))
        })?
    }

    /// Installs the handler for [`Self::call_batch`]. Later calls of this method are ignored.
    pub fn batches_by(&self, handler: core::BatchHandler) {
        let _ = self.inner.core.batch_handler.set(handler);
    }

    /// Asks all other members to close their idle connections to a database.
    pub fn vacate_elsewhere(&self, database: String) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let _done = self
                .spawn(|core| async move { core.vacate_elsewhere(&database).await })
                .await;
        })
    }

    /// Installs the handler for [`Self::vacate_elsewhere`]. Later calls of this method are ignored.
    pub fn vacate_by(&self, handler: VacateHandler) {
        let _ = self.inner.core.vacate_handler.set(handler);
    }

    /// Sends a notice of changed stored code to all other members. Completes when they have taken it,
    /// but waits only briefly for a member that does not answer. `None` if there is no other member.
    pub fn notify_others(&self, json: String) -> Option<BoxFuture<'static, ()>> {
        // The way to the thread of consensus and back takes as long as a small DDL statement.
        let membership = self.inner.core.metrics().membership_config;
        membership.nodes().nth(1)?;
        let task = self.spawn(|core| core.notify_others(json));
        Some(Box::pin(async move {
            let _done = task.await;
        }))
    }

    /// Installs the handler for [`Self::notify_others`]. Later calls of this method are ignored.
    pub fn notices_by(&self, handler: core::NoticeHandler) {
        let _ = self.inner.core.notices.handler.set(handler);
    }

    /// Forwards a client's KILL or cancel request to the member in `slot`.
    pub fn kill_at(&self, slot: u8, request: KillRequest) -> BoxFuture<'_, KillOutcome> {
        Box::pin(async move {
            let answer = self.spawn(|core| async move { core.kill_at(slot, request).await });
            answer.await.unwrap_or(KillOutcome::NoSession)
        })
    }

    /// Asks all other members which sessions an id names. Leaves out members that do not answer within `limit`.
    pub fn find_sessions(
        &self,
        request: KillRequest,
        limit: std::time::Duration,
    ) -> BoxFuture<'_, Vec<KillAnswer>> {
        Box::pin(async move {
            let search =
                self.spawn(|core| async move { core.find_sessions(&request, limit).await });
            search.await.unwrap_or_default()
        })
    }

    /// Installs the handler for forwarded KILL and cancel requests. Later calls of this method are ignored.
    pub fn kill_by(&self, handler: KillHandler) {
        let _ = self.inner.core.killer.set(handler);
    }
}
