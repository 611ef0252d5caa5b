//! The services `Feeds` and `Curated` on the worker's socket.

use std::sync::Arc;

use quorumsql_proto::feed::curated_server::{Curated, CuratedServer};
use quorumsql_proto::feed::feeds_server::{self, FeedsServer};
use quorumsql_proto::feed::{
    AppendRequest, Batch, Batches, Content, Done, ListRequest, Position, RowChanges, WriteRequest,
    Written,
};
use quorumsql_proto::log as pb;
use quorumsql_store::command::Op;
use quorumsql_store::feeds::MAX_BATCH_BYTES;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::Feeds;

type Answer<T> = Result<Response<T>, Status>;

impl Feeds {
    /// Adds both services to `routes`.
    pub(crate) fn add_to(self: &Arc<Self>, routes: Routes) -> Routes {
        let largest = MAX_BATCH_BYTES as usize + (1 << 20);
        routes
            .add_service(FeedsServer::from_arc(self.clone()).max_decoding_message_size(largest))
            .add_service(CuratedServer::from_arc(self.clone()))
    }
}

impl feeds_server::Feeds for Feeds {
    async fn list(&self, request: Request<ListRequest>) -> Answer<Batches> {
        let ListRequest { prefix, fresh } = request.into_inner();
        if fresh && let Err(status) = self.log.confirm().await {
            tracing::debug!(
                reason = status.message(),
                "feeds are read as this node knows them"
            );
        }
        let applied_index = self.consensus.watch().borrow().index;
        Ok(Response::new(Batches {
            batches: self.log.batches(prefix).await?,
            applied_index,
        }))
    }

    async fn append(&self, request: Request<AppendRequest>) -> Answer<Batch> {
        Feeds::append(self, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn read(&self, request: Request<Batch>) -> Answer<Content> {
        let content = Feeds::read(self, request.into_inner()).await?;
        Ok(Response::new(Content { content }))
    }

    async fn cut(&self, request: Request<Batch>) -> Answer<Done> {
        Feeds::cut(self, request.into_inner()).await?;
        Ok(Response::new(Done {}))
    }

    async fn wait(&self, request: Request<Position>) -> Answer<Position> {
        let known = request.into_inner().index;
        let mut applied = self.consensus.watch();
        let later = applied.wait_for(|applied| applied.index > known).await;
        let index = later
            .map_err(|_| Status::unavailable("consensus has ended on this node"))?
            .index;
        Ok(Response::new(Position { index }))
    }
}

impl Curated for Feeds {
    async fn write(&self, request: Request<WriteRequest>) -> Answer<Written> {
        let request = request.into_inner();
        let entry = pb::Curate {
            scope: request.scope,
            kind: request.kind,
            key: request.key,
            body: request.body,
            expected_version: request.expected_version,
            reserve: request.reserve,
        };
        let committed = self.log.submit(request.author, Op::Curate(entry)).await?;
        Ok(Response::new(Written {
            id: committed.last_insert_id.cast_unsigned(),
            version: committed.affected,
        }))
    }

    async fn changes(&self, request: Request<Position>) -> Answer<RowChanges> {
        let changes = self.log.curated_changes(request.into_inner().index).await?;
        Ok(Response::new(changes))
    }
}
