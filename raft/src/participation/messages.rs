//! Passes Raft's messages between openraft and the network, unless this node abstains.

use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::AppendEntriesRequest;
use quorumsql_proto::peer as pb;
use tonic::Status;

use super::{Abstention, Participation, revert::Accepted};
use crate::{
    convert,
    log_store::KnownPosition,
    machine::Raft,
    network::stopped,
    type_config::{TypeConfig, or_zero},
};

impl From<Abstention> for Status {
    fn from(abstention: Abstention) -> Self {
        Self::unavailable(abstention.to_string())
    }
}

impl Participation {
    /// Encodes this leader's request to member `to`.
    pub(crate) fn append_request(
        &self,
        to: u64,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> pb::AppendRequest {
        pb::AppendRequest {
            acknowledged_index: self.acknowledged.in_term(to, request.vote.leader_id.term),
            ..convert::append_request_to(request)
        }
    }

    pub(crate) async fn append(
        &self,
        raft: &Raft,
        request: pb::AppendRequest,
    ) -> Result<pb::AppendResponse, Status> {
        if let Some(suspension) = self.suspension() {
            return Err(suspension.into());
        }
        let acknowledged = request.acknowledged_index;
        let request = convert::append_request_from(request)?;
        let leader_term = request.vote.leader_id.term;
        let leader_commit = or_zero(request.leader_commit).index;
        let range = convert::AppendRange::of(&request);
        // A later leader may rightly have removed entries that a deposed one remembers.
        if leader_term >= self.log.term() {
            let known = KnownPosition {
                term: leader_term,
                index: acknowledged,
            };
            self.verify_log(known).await.map_err(stopped)?;
            self.check_leader(leader_term)?;
        }
        let response = raft.append_entries(request).await.map_err(stopped)?;
        if let Ok(Some(matched)) = response {
            let accepted = Accepted {
                leader_term,
                leader_commit,
                acknowledged,
                matched,
            };
            self.note_accepted(accepted).await.map_err(stopped)?;
        }
        Ok(convert::append_response_to(&response, range))
    }

    pub(crate) async fn vote(
        &self,
        raft: &Raft,
        request: pb::VoteRequest,
    ) -> Result<pb::VoteResponse, Status> {
        self.check()?;
        let request = convert::vote_request_from(&request, raft.metrics().borrow_watched().vote)?;
        let response = raft.vote(request).await.map_err(stopped)?;
        Ok(convert::vote_response_to(&response))
    }

    pub(crate) async fn pre_vote(
        &self,
        raft: &Raft,
        request: pb::VoteRequest,
    ) -> Result<pb::VoteResponse, Status> {
        self.check()?;
        let request = convert::vote_request_from(&request, raft.metrics().borrow_watched().vote)?;
        let response = raft.pre_vote(request).await.map_err(stopped)?;
        // The request may have waited behind the flush of a vote, so this check comes last. A pre-vote changes nothing.
        self.check_pre_vote()?;
        Ok(convert::vote_response_to(&response))
    }

    pub(crate) async fn transfer_leader(
        &self,
        raft: &Raft,
        request: pb::TransferLeaderRequest,
    ) -> Result<pb::TransferLeaderResponse, Status> {
        self.check()?;
        let request = convert::transfer_request_from(&request)?;
        let response = raft
            .handle_transfer_leader(request)
            .await
            .map_err(stopped)?;
        Ok(convert::transfer_response_to(&response))
    }
}
