//! The gRPC service on which the node brings questions: its own, and those of other members.

use std::sync::Arc;

use quorumsql_ai_retrieval::Retrieval;
use quorumsql_ai_retrieval::peers::MAX_BYTES;
use quorumsql_proto::ai::{self, worker_server};
use tokio::net::UnixListener;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use crate::accept::connections;

/// Answers the questions that arrive on `listener`, for as long as the worker runs.
pub(super) async fn serve(retrieval: Arc<Retrieval>, listener: UnixListener) {
    let service = worker_server::WorkerServer::new(Service(retrieval));
    let server = Server::builder().add_service(service.max_decoding_message_size(MAX_BYTES));
    if let Err(error) = server.serve_with_incoming(connections(listener)).await {
        tracing::error!(%error, "questions of other members are not answered any more");
    }
}

struct Service(Arc<Retrieval>);

impl worker_server::Worker for Service {
    async fn ask(&self, request: Request<ai::Question>) -> Result<Response<ai::Answer>, Status> {
        let question = request.into_inner();
        let body = self.0.answer(question.topic(), &question.body).await?;
        Ok(Response::new(ai::Answer { body }))
    }
}
