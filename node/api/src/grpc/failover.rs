//! `quorumsql.admin.v1.Failover`: the gRPC interface of [`quorumsql_failover::operator`].

use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use quorumsql_failover::command::CommandError;
use quorumsql_failover::operator::{CutoverCheck, Operator, OperatorCommand, Selector, Verb};
use quorumsql_proto::admin::failover_server::Failover;
use quorumsql_proto::admin::{
    ChangeRequest, CutoverFindingList, Decision, DecisionList, DomainFilter, DomainLockList,
    DomainStatusList, ListDecisionsRequest, PlanList, PrepareCutoverRequest, RebuildReport,
    ServerProblemList, ServerVerdictList, StandingFilter, StandingList, UpgradeFacts,
    WatchDecisionsRequest,
};
use quorumsql_raft::Consensus;
use quorumsql_stats::audit::{Audit, AuditEvent};
use quorumsql_store::command::{Origin, ReadLevel};
use tonic::{Request, Response, Status};

use super::channel_of;
use super::credentials::{Credentials, Right};
use super::details::refused;
use super::errors::IntoStatus;

/// How long a call waits for the leader to confirm that this node is up to date.
const CONFIRM_TIME: Duration = Duration::from_secs(2);

pub(super) struct FailoverService {
    pub(super) consensus: Consensus,
    pub(super) operator: Operator,
    pub(super) credentials: Credentials,
    pub(super) audit: Audit,
}

impl FailoverService {
    /// Waits until this node has applied all committed entries. Without a leader, returns a warning
    /// instead.
    async fn barrier(&self) -> Result<Vec<String>, Status> {
        let mark = self
            .consensus
            .barrier(ReadLevel::Auto, CONFIRM_TIME)
            .await
            .map_err(|rejection| refused(&rejection))?;
        Ok(mark.warning.into_iter().collect())
    }

    /// Checks the account of a call that changes something.
    fn origin<T>(&self, request: &Request<T>, right: Right) -> Result<Origin, Status> {
        let actor = self.credentials.check(request, right)?;
        let client_addr = request
            .remote_addr()
            .map(|address| address.ip().to_canonical().to_string())
            .unwrap_or_default();
        Ok(Origin {
            actor,
            channel: channel_of(request),
            node: self.consensus.identity().node_id,
            client_addr,
        })
    }

    async fn change(
        &self,
        verb: Verb,
        request: Request<ChangeRequest>,
    ) -> Result<Response<PlanList>, Status> {
        let origin = self.origin(&request, Right::Change)?;
        let command =
            OperatorCommand::new(verb, request.into_inner()).map_err(IntoStatus::into_status)?;
        let warnings = self.barrier().await?;
        Ok(Response::new(PlanList {
            plans: self
                .operator
                .change(&command, origin)
                .await
                .map_err(IntoStatus::into_status)?,
            warnings,
        }))
    }
}

impl Failover for FailoverService {
    type WatchDecisionsStream = BoxStream<'static, Result<Decision, Status>>;

    async fn get_status(
        &self,
        request: Request<DomainFilter>,
    ) -> Result<Response<DomainStatusList>, Status> {
        let warnings = self.barrier().await?;
        Ok(Response::new(DomainStatusList {
            domains: self
                .operator
                .status(selector(&request).map_err(IntoStatus::into_status)?)
                .await
                .map_err(IntoStatus::into_status)?,
            warnings,
        }))
    }

    async fn list_verdicts(
        &self,
        request: Request<DomainFilter>,
    ) -> Result<Response<ServerVerdictList>, Status> {
        self.credentials.check(&request, Right::Read)?;
        self.barrier().await?;
        Ok(Response::new(ServerVerdictList {
            servers: self
                .operator
                .verdicts(selector(&request).map_err(IntoStatus::into_status)?)
                .await
                .map_err(IntoStatus::into_status)?,
        }))
    }

    async fn list_locks(
        &self,
        request: Request<DomainFilter>,
    ) -> Result<Response<DomainLockList>, Status> {
        self.credentials.check(&request, Right::Read)?;
        let warnings = self.barrier().await?;
        Ok(Response::new(DomainLockList {
            locks: self
                .operator
                .locks(selector(&request).map_err(IntoStatus::into_status)?)
                .await
                .map_err(IntoStatus::into_status)?,
            warnings,
        }))
    }

    async fn list_decisions(
        &self,
        request: Request<ListDecisionsRequest>,
    ) -> Result<Response<DecisionList>, Status> {
        self.credentials.check(&request, Right::Read)?;
        let ListDecisionsRequest {
            protocol,
            hostgroup,
            limit,
            decision_id,
        } = request.into_inner();
        let selector = Selector::new(&protocol, hostgroup).map_err(IntoStatus::into_status)?;
        let id = Some(decision_id).filter(|id| !id.is_empty());
        let warnings = self.barrier().await?;
        Ok(Response::new(DecisionList {
            decisions: self
                .operator
                .history(selector, limit, id)
                .await
                .map_err(IntoStatus::into_status)?,
            warnings,
        }))
    }

    async fn watch_decisions(
        &self,
        request: Request<WatchDecisionsRequest>,
    ) -> Result<Response<Self::WatchDecisionsStream>, Status> {
        self.credentials.check(&request, Right::Read)?;
        let WatchDecisionsRequest {
            protocol,
            hostgroup,
            after_index,
        } = request.into_inner();
        self.barrier().await?;
        Ok(Response::new(
            self.operator
                .watch(
                    Selector::new(&protocol, hostgroup).map_err(IntoStatus::into_status)?,
                    after_index,
                )
                .await
                .map_err(IntoStatus::into_status)?
                .map_err(IntoStatus::into_status)
                .boxed(),
        ))
    }

    async fn list_standings(
        &self,
        request: Request<StandingFilter>,
    ) -> Result<Response<StandingList>, Status> {
        self.credentials.check(&request, Right::Read)?;
        let StandingFilter { protocol, server } = request.into_inner();
        let selector = Selector::new(&protocol, None).map_err(IntoStatus::into_status)?;
        let confirmed = self
            .consensus
            .barrier(ReadLevel::Linearizable, CONFIRM_TIME);
        confirmed.await.map_err(|rejection| refused(&rejection))?;
        let server = Some(server.as_str()).filter(|server| !server.is_empty());
        let standings = self.operator.standings(selector, server).await;
        Ok(Response::new(standings.map_err(IntoStatus::into_status)?))
    }

    async fn evaluate(&self, request: Request<DomainFilter>) -> Result<Response<PlanList>, Status> {
        self.credentials.check(&request, Right::Change)?;
        let warnings = self.barrier().await?;
        Ok(Response::new(PlanList {
            plans: self
                .operator
                .evaluate(selector(&request).map_err(IntoStatus::into_status)?)
                .await
                .map_err(IntoStatus::into_status)?,
            warnings,
        }))
    }

    async fn prepare(
        &self,
        request: Request<DomainFilter>,
    ) -> Result<Response<ServerProblemList>, Status> {
        self.credentials.check(&request, Right::Change)?;
        let selector = selector(&request).map_err(IntoStatus::into_status)?;
        let warnings = self.barrier().await?;
        let problems = self.operator.prepare(selector).await;
        Ok(Response::new(ServerProblemList {
            problems: problems.map_err(IntoStatus::into_status)?,
            warnings,
        }))
    }

    async fn prepare_cutover(
        &self,
        request: Request<PrepareCutoverRequest>,
    ) -> Result<Response<CutoverFindingList>, Status> {
        let origin = self.origin(&request, Right::Change)?;
        let check = CutoverCheck::new(request.get_ref()).map_err(IntoStatus::into_status)?;
        // The check writes marks and may take locks, but leaves no decision in the history.
        self.audit
            .record(AuditEvent::Command, &origin, &check.to_string(), "");
        let warnings = self.barrier().await?;
        let findings = self.operator.prepare_cutover(&check, origin.channel).await;
        Ok(Response::new(CutoverFindingList {
            findings: findings.map_err(IntoStatus::into_status)?,
            warnings,
        }))
    }

    async fn describe_upgrade(
        &self,
        request: Request<DomainFilter>,
    ) -> Result<Response<UpgradeFacts>, Status> {
        self.credentials.check(&request, Right::Change)?;
        let selector = selector(&request).map_err(IntoStatus::into_status)?;
        let warnings = self.barrier().await?;
        let facts = self.operator.describe_upgrade(selector).await;
        Ok(Response::new(UpgradeFacts {
            warnings,
            ..facts.map_err(IntoStatus::into_status)?
        }))
    }

    async fn cutover(&self, request: Request<ChangeRequest>) -> Result<Response<PlanList>, Status> {
        self.change(Verb::Cutover, request).await
    }

    async fn switchover(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<PlanList>, Status> {
        self.change(Verb::Switchover, request).await
    }

    async fn promote(&self, request: Request<ChangeRequest>) -> Result<Response<PlanList>, Status> {
        self.change(Verb::Promote, request).await
    }

    async fn abort(&self, request: Request<ChangeRequest>) -> Result<Response<PlanList>, Status> {
        self.change(Verb::Abort, request).await
    }

    async fn freeze(&self, request: Request<ChangeRequest>) -> Result<Response<PlanList>, Status> {
        self.change(Verb::Freeze, request).await
    }

    async fn unfreeze(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<PlanList>, Status> {
        self.change(Verb::Unfreeze, request).await
    }

    async fn acknowledge(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<PlanList>, Status> {
        self.change(Verb::Acknowledge, request).await
    }

    async fn quarantine(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<PlanList>, Status> {
        self.change(Verb::Quarantine, request).await
    }

    async fn release(&self, request: Request<ChangeRequest>) -> Result<Response<PlanList>, Status> {
        self.change(Verb::Release, request).await
    }

    async fn set_downtime(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<PlanList>, Status> {
        self.change(Verb::Downtime, request).await
    }

    async fn end_downtime(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<PlanList>, Status> {
        self.change(Verb::EndDowntime, request).await
    }

    async fn accept_identity(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<PlanList>, Status> {
        self.change(Verb::AcceptIdentity, request).await
    }

    async fn take_over(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<PlanList>, Status> {
        self.change(Verb::TakeOver, request).await
    }

    async fn rebuild(&self, request: Request<ChangeRequest>) -> Result<Response<PlanList>, Status> {
        self.change(Verb::Rebuild, request).await
    }

    async fn report_rebuild(
        &self,
        request: Request<RebuildReport>,
    ) -> Result<Response<PlanList>, Status> {
        let origin = self.origin(&request, Right::Report)?;
        let warnings = self.barrier().await?;
        let plans = self
            .operator
            .report_rebuild(request.into_inner(), origin)
            .await;
        Ok(Response::new(PlanList {
            plans: plans.map_err(IntoStatus::into_status)?,
            warnings,
        }))
    }

    async fn save_placement(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<PlanList>, Status> {
        self.change(Verb::SavePlacement, request).await
    }
}

fn selector(request: &Request<DomainFilter>) -> Result<Selector, CommandError> {
    Selector::new(&request.get_ref().protocol, request.get_ref().hostgroup)
}
