//! The services of consensus that failover uses: confirmed leadership, proposals that are never forwarded, and calls
//! between members. The calls are opaque here; `node/failover` defines the content.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorumsql_proto::{log::log_entry::Op, peer as pb};
use quorumsql_store::command::{Channel, Origin, RequestId, random_id};
use quorumsql_store::failover::ProposalError;

use super::Core;
use crate::proposer::CommandAnswer;

/// The time limit for committing one entry.
const DEADLINE: Duration = Duration::from_secs(5);

/// Answers a failover call from the member with the given id; `None` = the call is not understood. The handler runs on
/// the consensus thread, so all work must move to another thread.
pub type FailoverHandler =
    Box<dyn Fn(u64, Bytes) -> BoxFuture<'static, Option<Bytes>> + Send + Sync>;

impl Core {
    /// See [`crate::Consensus::confirmed_leader`].
    pub(crate) fn confirmed_leader(&self, term: u64) -> Option<Duration> {
        let metrics = self.metrics();
        let (_, age) = self.leader_contact(&metrics)?;
        let leads =
            self.leads(&metrics) && metrics.current_term == term && self.stopped.borrow().is_none();
        // Followers vote for no other node during the leader lease, which lasts `election_max`.
        let recent = age < self.options.timings.election_max.mul_f64(0.8);
        (leads && recent && self.ceded_term.load(Ordering::SeqCst) < term).then_some(age)
    }

    /// Proposes an entry if this node leads. Returns the index once the entry is applied here.
    pub(crate) async fn propose_here(&self, actor: String, op: Op) -> Result<u64, ProposalError> {
        let client = random_id().map_err(ProposalError::Refused)?;
        let origin = Origin {
            actor,
            channel: Channel::Internal,
            node: self.identity.node_id,
            client_addr: String::new(),
        };
        let committed = match self
            .proposer
            .command(RequestId { client, seq: 1 }, origin, op, DEADLINE)
            .await
        {
            CommandAnswer::Applied(result) => result.into_committed(),
            CommandAnswer::Rejected(rejection) => Err(rejection),
            CommandAnswer::Unknown(_) => return Err(ProposalError::Unknown),
            CommandAnswer::NotLeader => return Err(ProposalError::NotLeader),
        };
        committed
            .map(|committed| committed.index)
            .map_err(|rejection| ProposalError::Refused(rejection.message))
    }

    /// See [`crate::Consensus::call_failover`].
    pub(crate) async fn call_failover(&self, node: u64, body: Bytes) -> Option<Bytes> {
        let address = self
            .metrics()
            .membership_config
            .get_node(&node)?
            .raft_addr
            .clone();
        let answer = self
            .peers
            .internal(node, &address)
            .ok()?
            .failover(pb::FailoverMessage { body })
            .await;
        let answer = answer.inspect_err(|error| {
            tracing::debug!(
                node,
                error = error.message(),
                "a failover call was not answered"
            )
        });
        Some(answer.ok()?.into_inner().body)
    }
}
