//! Questions between workers. Each goes through the asker's node and the member's node, so it has
//! the members' TLS, and no worker listens on the network for it.

use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use quorumsql_proto::ai::{self, Topic, node_client::NodeClient, worker_server};
use tokio::net::UnixListener;
use tonic::transport::{Channel, Server};
use tonic::{Code, Request, Response, Status};

use super::{control, copy, tools};
use crate::worker::Worker;

/// The largest question or answer.
pub const MAX_BYTES: usize = 16 << 20;
/// Stands for the leader's id.
pub const LEADER: u64 = 0;

/// Asks the worker of the member `node_id`, which may be this one.
///
/// # Errors
/// The worker's own; `UNAVAILABLE` if it cannot be reached; `DEADLINE_EXCEEDED`.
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
/// That member's, or `UNAVAILABLE`.
pub async fn ask_any(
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

/// The ids of the other members, the leader first. With `confirmed` none can be missing.
pub(super) async fn others(channel: &Channel, confirmed: bool) -> Result<Vec<u64>, Status> {
    let mut node = NodeClient::new(channel.clone());
    let peers = node.peers(ai::PeersRequest { confirmed }).await?;
    Ok(peers.into_inner().node_ids)
}

/// Answers the questions that the node brings.
pub(crate) async fn serve(worker: Arc<Worker>, listener: UnixListener) {
    let nodes = stream::unfold(listener, async |listener| {
        loop {
            match listener.accept().await {
                Ok((socket, _)) => return Some((Ok::<_, std::io::Error>(socket), listener)),
                // No descriptors are left.
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    });
    let service = worker_server::WorkerServer::new(Service(worker));
    let server = Server::builder().add_service(service.max_decoding_message_size(MAX_BYTES));
    if let Err(error) = server.serve_with_incoming(nodes).await {
        tracing::error!(%error, "questions of other members are not answered any more");
    }
}

struct Service(Arc<Worker>);

#[tonic::async_trait]
impl worker_server::Worker for Service {
    async fn ask(&self, request: Request<ai::Question>) -> Result<Response<ai::Answer>, Status> {
        let (worker, question) = (&self.0, request.into_inner());
        let body = match question.topic() {
            Topic::Copy => copy::answer(worker, &question.body).await?,
            Topic::Nearest => super::nearest::answer(worker, &question.body).await?,
            Topic::Search => tools::answer_peer(worker, &question.body).await?,
            other => control::answer(worker, other, &question.body).await?,
        };
        Ok(Response::new(ai::Answer { body }))
    }
}
