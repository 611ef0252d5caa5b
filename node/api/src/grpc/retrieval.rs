//! `quorumsql.admin.v1.Retrieval`: checks the caller's rights, and passes the call to the node's
//! implementation.

use std::sync::Arc;

use quorumsql_proto::admin::retrieval_server::Retrieval;
use quorumsql_proto::admin::{
    GetIngestRequest, IngestRun, RetrievalHits, RetrievalQuery, RetrievalStatus,
    RetrievalStatusRequest, StartIngestRequest,
};
use tonic::{Request, Response, Status};

use super::credentials::{Credentials, Right};

pub(super) struct RetrievalService<R> {
    pub(super) node: Arc<R>,
    pub(super) credentials: Credentials,
}

impl<R: Retrieval> Retrieval for RetrievalService<R> {
    async fn get_status(
        &self,
        request: Request<RetrievalStatusRequest>,
    ) -> Result<Response<RetrievalStatus>, Status> {
        self.credentials.check(&request, Right::Read)?;
        self.node.get_status(request).await
    }

    async fn start_ingest(
        &self,
        request: Request<StartIngestRequest>,
    ) -> Result<Response<IngestRun>, Status> {
        self.credentials.check(&request, Right::Change)?;
        self.node.start_ingest(request).await
    }

    async fn get_ingest(
        &self,
        request: Request<GetIngestRequest>,
    ) -> Result<Response<IngestRun>, Status> {
        self.credentials.check(&request, Right::Change)?;
        self.node.get_ingest(request).await
    }

    /// Needs an admin account, because a query shows rows of every target.
    async fn query(
        &self,
        request: Request<RetrievalQuery>,
    ) -> Result<Response<RetrievalHits>, Status> {
        self.credentials.check(&request, Right::Change)?;
        self.node.query(request).await
    }
}
