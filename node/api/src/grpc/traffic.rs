//! `quorumsql.admin.v1.Traffic`.

use quorumsql_admin::AdminServer;
use quorumsql_proto::admin::traffic_server::Traffic;
use quorumsql_proto::admin::{DigestList, GetDigestsRequest, ReadTailRequest, TailPage};
use quorumsql_stats::Statistics;
use tonic::{Request, Response, Status};

use super::credentials::{Credentials, Right};

pub(super) struct TrafficService {
    pub(super) admin: AdminServer,
    pub(super) credentials: Credentials,
}

impl TrafficService {
    /// Checks the account, and asks the members on a thread that may block.
    async fn ask<R: Send + 'static, T: Send + 'static>(
        &self,
        request: Request<R>,
        ask: fn(&Statistics, R) -> Result<T, Status>,
    ) -> Result<Response<T>, Status> {
        self.credentials.check(&request, Right::Read)?;
        let admin = self.admin.clone();
        quorumsql_tasks::spawn_blocking(move || ask(admin.statistics(), request.into_inner()))
            .await
            .map_err(|error| Status::internal(error.to_string()))?
            .map(Response::new)
    }
}

impl Traffic for TrafficService {
    async fn get_digests(
        &self,
        request: Request<GetDigestsRequest>,
    ) -> Result<Response<DigestList>, Status> {
        self.ask(request, |statistics, wanted| {
            Ok(statistics.digests_of_members(wanted))
        })
        .await
    }

    async fn read_tail(
        &self,
        request: Request<ReadTailRequest>,
    ) -> Result<Response<TailPage>, Status> {
        self.ask(request, |statistics, wanted| {
            let page = statistics.tail_of_members(wanted);
            page.map_err(|error| Status::invalid_argument(error.to_string()))
        })
        .await
    }
}
