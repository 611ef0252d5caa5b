//! Questions between workers. A question goes through the asking worker's node and the other
//! member's node (`node/ai/src/link.rs`), so it travels over the members' TLS, and no worker
//! listens on the network for it.

use std::time::Duration;

use quorumsql_proto::ai::node_client::NodeClient;
use quorumsql_proto::ai::{self, Topic};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The largest question or answer.
pub const MAX_BYTES: usize = 16 << 20;
/// The `node_id` that addresses the current leader.
pub const LEADER: u64 = 0;

/// Asks the worker of the member `node_id`, which may be this one.
///
/// # Errors
/// The other worker's error, `UNAVAILABLE` if that worker cannot be reached, or
/// `DEADLINE_EXCEEDED`.
pub async fn ask(
    channel: &Channel,
    node_id: u64,
    topic: Topic,
    body: Vec<u8>,
    limit: Duration,
) -> Result<Vec<u8>, Status> {
    let topic = topic.into();
    let request = ai::AskRequest {
        node_id,
        question: Some(ai::Question { topic, body }),
        timeout_ms: u32::try_from(limit.as_millis()).unwrap_or(u32::MAX),
    };
    let mut node = NodeClient::new(channel.clone()).max_decoding_message_size(MAX_BYTES);
    Ok(node.ask(request).await?.into_inner().body)
}

/// Asks the other members in turn, the leader first, until one is available.
///
/// # Errors
/// The error of the member that answered, or `UNAVAILABLE`.
pub(crate) async fn ask_any(
    channel: &Channel,
    topic: Topic,
    body: Vec<u8>,
    limit: Duration,
) -> Result<Vec<u8>, Status> {
    let mut last = Status::unavailable("the cluster has no other member");
    for node_id in others(channel, false).await? {
        match ask(channel, node_id, topic, body.clone(), limit).await {
            Err(status) if status.code() == Code::Unavailable => last = status,
            answer => return answer,
        }
    }
    Err(last)
}

/// The ids of the other members, the leader first. With `confirmed`, the list is sure to be
/// complete.
pub(crate) async fn others(channel: &Channel, confirmed: bool) -> Result<Vec<u64>, Status> {
    let mut node = NodeClient::new(channel.clone());
    let peers = node.peers(ai::PeersRequest { confirmed }).await?;
    Ok(peers.into_inner().node_ids)
}

/// Encodes the body of a question or an answer as JSON.
///
/// # Errors
/// `INTERNAL`, if the message cannot be serialised.
pub fn encode(message: &impl Serialize) -> Result<Vec<u8>, Status> {
    serde_json::to_vec(message).map_err(|error| Status::internal(error.to_string()))
}

/// Decodes the body of a question or an answer.
///
/// # Errors
/// `INTERNAL`, if the body is not a `T`.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(body).map_err(|error| Status::internal(error.to_string()))
}

/// The status for a failure after which the asking side may try again, or ask another member.
pub(crate) fn unavailable(why: impl ToString) -> Status {
    Status::unavailable(why.to_string())
}
