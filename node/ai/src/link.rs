//! Delivers questions to workers: to this node's worker through its socket, and to another node's
//! worker through that member.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_ai_retrieval::peers::{LEADER, MAX_BYTES};
use quorumsql_proto::ai::{Question, Topic, worker_client::WorkerClient};
use quorumsql_proto::peer::BatchCall;
use quorumsql_raft::Consensus;
use quorumsql_store::command::ReadLevel;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// How long the list of members waits for the leader's confirmation.
const CONFIRM_TIME: Duration = Duration::from_secs(2);

/// This node's connection to the workers of all nodes.
pub struct Link {
    consensus: Consensus,
    /// The connection to this node's worker, or why there is none.
    own: Mutex<Result<Channel, String>>,
    /// When and how this node's worker last ended unexpectedly.
    last_end: Mutex<String>,
}

impl Link {
    /// Creates a link that reaches no worker until the supervisor has started one.
    pub fn new(consensus: Consensus) -> Arc<Self> {
        let own = Mutex::new(Err("ai-worker has not started yet".into()));
        Arc::new(Self {
            consensus,
            own,
            last_end: Mutex::default(),
        })
    }

    pub(crate) fn is_drill(&self) -> bool {
        self.consensus.identity().is_drill()
    }

    pub(super) fn set_own(&self, own: Result<Channel, String>) {
        *self.own.lock() = own;
    }

    pub(super) fn set_last_end(&self, end: String) {
        *self.last_end.lock() = end;
    }

    pub(super) fn last_end(&self) -> String {
        self.last_end.lock().clone()
    }

    /// Asks this node's worker. The caller limits the time.
    pub(crate) async fn ask_own(&self, question: Question) -> Result<Vec<u8>, Status> {
        let channel = self.own.lock().clone().map_err(Status::unavailable)?;
        let mut worker = WorkerClient::new(channel).max_decoding_message_size(MAX_BYTES);
        match worker.ask(question).await {
            Ok(answer) => Ok(answer.into_inner().body),
            // Only a transport error has a source; an error from the worker has none.
            Err(status) if std::error::Error::source(&status).is_some() => {
                Err(Status::unavailable("ai-worker does not answer"))
            }
            Err(status) => Err(status),
        }
    }

    /// Asks the worker of the member `node_id`, or of the [`LEADER`].
    pub(crate) async fn ask(
        &self,
        node_id: u64,
        question: Question,
        limit: Duration,
    ) -> Result<Vec<u8>, Status> {
        // The call that follows a run can also cancel it.
        if matches!(question.topic(), Topic::StartIngest | Topic::GetIngest) {
            super::refuse_on_satellite(&self.consensus)?;
        }
        let status = self.consensus.status();
        let node_id = match node_id {
            LEADER => status.leader_id,
            other => Some(other),
        };
        let node_id = node_id.ok_or_else(|| Status::unavailable("there is no leader"))?;
        if node_id == status.node_id {
            let late = |_| Status::deadline_exceeded("ai-worker has not answered in time");
            let answer = tokio::time::timeout(limit, self.ask_own(question)).await;
            return answer.map_err(late)?;
        }
        let member = status.members.iter().find(|one| one.node_id == node_id);
        let member = member.ok_or_else(|| Status::unavailable("it is no member"))?;
        let call = BatchCall {
            topic: Some(question.topic),
            data: Some(question.body.into()),
            ..BatchCall::default()
        };
        match self.consensus.call_batch(member, call, limit).await {
            Ok(answer) => Ok(answer.data.into()),
            // The connection has broken.
            Err(status) if [Code::Unknown, Code::Cancelled].contains(&status.code()) => Err(
                Status::unavailable(format!("{}: {}", member.name, status.message())),
            ),
            Err(status) => Err(status),
        }
    }

    /// The ids of the other members: the leader first, then the most recently heard.
    pub(super) async fn others(&self, confirmed: bool) -> Result<Vec<u64>, Status> {
        if confirmed {
            let mark = self
                .consensus
                .barrier(ReadLevel::Linearizable, CONFIRM_TIME);
            mark.await.map_err(|why| Status::unavailable(why.message))?;
        }
        let status = self.consensus.status();
        let mut members = status.expected_members();
        members.retain(|member| member.node_id != status.node_id);
        members.sort_by_key(|member| {
            let is_follower = Some(member.node_id) != status.leader_id;
            (is_follower, member.role == "unreachable", member.contact_ms)
        });
        Ok(members.iter().map(|member| member.node_id).collect())
    }
}
