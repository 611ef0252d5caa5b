//! `quorumsql.admin.v1.ClusterAdmin`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_admin::{AdminServer, modules};
use quorumsql_proto::admin::cluster_admin_server::ClusterAdmin;
use quorumsql_proto::admin::create_join_token_request::Role;
use quorumsql_proto::admin::{
    BackupRequest, CreateJoinTokenRequest, CreateJoinTokenResponse, FinalizeUpgradeRequest,
    FinalizeUpgradeResponse, LeaveRequest, ListProblemsRequest, ListServersRequest, Member,
    MemberChangeResponse, MemberRequest, ProblemList, Quorum, RemoveRequest, RemoveResponse,
    ReplaceRequest, RotatePeerKeyRequest, ServerList, StatusRequest, StatusResponse,
    TransferLeadershipRequest, TransferLeadershipResponse,
};
use quorumsql_raft::membership::exposure;
use quorumsql_raft::{ClusterStatus, Consensus};
use quorumsql_runtime::Runtime;
use quorumsql_store::command::{
    Committed, NodeChange, Op, Origin, Outcome, ReadLevel, Rejection, Request as Write, RequestId,
    random_id,
};
use quorumsql_store::members::MemberRole;
use quorumsql_store::tables::newest_level;
use tonic::{Request, Response, Status};

use super::backup::{BackupChunks, Backups};
use super::channel_of;
use super::credentials::{Credentials, Right};
use super::details::refused;

/// The longest lifetime of a join token.
const MAX_TTL: Duration = Duration::from_secs(30 * 24 * 3600);
/// The time limit of a write. A removal waits for a transfer of leadership, one entry and one
/// change of membership. An upgrade waits for two entries.
const WRITE_TIMEOUT: Duration = Duration::from_secs(12);
/// How long a backup waits for a leader to confirm that this node is up to date.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two checks of a pending change of role.
const POLL: Duration = Duration::from_millis(50);
/// The default time limit of a transfer of leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time limit that a caller may give a transfer.
const MAX_TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct ClusterAdminService {
    consensus: Consensus,
    runtime: Arc<Runtime>,
    admin: AdminServer,
    credentials: Credentials,
    backups: Backups,
}

impl ClusterAdminService {
    pub(super) fn new(
        consensus: Consensus,
        runtime: Arc<Runtime>,
        admin: AdminServer,
        credentials: Credentials,
    ) -> Self {
        Self {
            consensus,
            runtime,
            admin,
            credentials,
            backups: Backups::new(),
        }
    }

    /// Checks that the caller is an admin, and returns the origin for the history and the audit.
    fn origin<T>(&self, request: &Request<T>) -> Result<Origin, Status> {
        let actor = self.credentials.check(request, Right::Change)?;
        let client_addr = request
            .remote_addr()
            .map(|address| address.to_string())
            .unwrap_or_default();
        Ok(Origin {
            actor,
            channel: channel_of(request),
            node: self.consensus.identity().node_id,
            client_addr,
        })
    }

    /// Submits one write, and converts a refusal into a status.
    async fn write(&self, origin: Origin, op: Op) -> Result<Committed, Status> {
        let client = random_id().map_err(Status::internal)?;
        match self
            .consensus
            .submit(Write {
                id: RequestId { client, seq: 1 },
                origin,
                op,
                timeout: WRITE_TIMEOUT,
            })
            .await
        {
            Outcome::Committed(done) => Ok(done),
            Outcome::Rejected(rejection) | Outcome::Unknown(rejection) => {
                Err(self.refused(&rejection))
            }
        }
    }

    /// Commits a change of role, and waits until the leader has carried out the change.
    async fn change_role(
        &self,
        origin: Origin,
        node_id: u64,
        change: NodeChange,
    ) -> Result<Response<MemberChangeResponse>, Status> {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        let Committed {
            index,
            mut warnings,
            ..
        } = self
            .write(
                origin,
                Op::ChangeNode {
                    node_id,
                    change: change.clone(),
                },
            )
            .await?;
        while !is_carried_out(&self.consensus.status(), node_id, &change) {
            if Instant::now() > deadline {
                warnings.push("the change is decided and still under way: see quorumsql ctl status and the leader's log".into());
                break;
            }
            tokio::time::sleep(POLL).await;
        }
        match change {
            NodeChange::Replace(old) => warnings.push(exposure(old)),
            NodeChange::Demote => warnings.push(format!(
                "node {node_id} still knows the private keys of the cluster's authorities"
            )),
            NodeChange::Promote | NodeChange::Keys(_) => {}
        }
        Ok(Response::new(MemberChangeResponse { index, warnings }))
    }

    /// Converts a refusal, and adds the leader's id and address, so that a tool can retry there.
    fn refused(&self, rejection: &Rejection) -> Status {
        let mut status = refused(rejection);
        let cluster = self.consensus.status();
        let leader = cluster
            .members
            .into_iter()
            .find(|member| Some(member.node_id) == cluster.leader_id);
        if let Some(leader) = leader {
            let metadata = status.metadata_mut();
            metadata.insert("quorumsql-leader-id", leader.node_id.into());
            if let Ok(address) = leader.raft_addr.parse() {
                metadata.insert("quorumsql-leader-addr", address);
            }
        }
        status
    }
}

impl ClusterAdmin for ClusterAdminService {
    #[tracing::instrument(name = "grpc.status", skip_all)]
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let status = self.consensus.status();
        let consensus = self.consensus.clone();
        let modules = quorumsql_tasks::spawn_blocking(move || modules::read(&consensus.reader()?))
            .await
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(|error| {
                Status::unavailable(format!("cannot read the module table: {error}"))
            })?;
        let mut response = status_response(status, self.consensus.watch().borrow().revision);
        response.modules = modules
            .into_iter()
            .map(|module| quorumsql_proto::admin::Module {
                module: module.name,
                revision: module.revision,
                hash: module.hash,
            })
            .collect();
        Ok(Response::new(response))
    }

    async fn list_problems(
        &self,
        _: Request<ListProblemsRequest>,
    ) -> Result<Response<ProblemList>, Status> {
        Ok(Response::new(self.admin.statistics().problems()))
    }

    async fn list_servers(
        &self,
        _: Request<ListServersRequest>,
    ) -> Result<Response<ServerList>, Status> {
        let admin = self.admin.clone();
        let effective = self.runtime.effective();
        let list = move || admin.statistics().server_list(&effective);
        quorumsql_tasks::spawn_blocking(list)
            .await
            .map(Response::new)
            .map_err(|error| Status::internal(error.to_string()))
    }

    #[tracing::instrument(name = "grpc.create_join_token", skip_all)]
    async fn create_join_token(
        &self,
        request: Request<CreateJoinTokenRequest>,
    ) -> Result<Response<CreateJoinTokenResponse>, Status> {
        let origin = self.origin(&request)?;
        let request = request.into_inner();
        let role = match request.role() {
            Role::Voter => MemberRole::Voter,
            Role::Learner => MemberRole::Learner,
            Role::Satellite => MemberRole::Satellite,
            Role::Unspecified => {
                return Err(Status::invalid_argument(
                    "role must be ROLE_VOTER, ROLE_LEARNER or ROLE_SATELLITE",
                ));
            }
        };
        let ttl = if request.ttl_seconds == 0 {
            Duration::from_secs(3600)
        } else {
            Duration::from_secs(request.ttl_seconds.into())
        };
        if ttl > MAX_TTL {
            return Err(Status::invalid_argument(
                "ttl_seconds must be at most 2592000 (30 days)",
            ));
        }
        let token = self
            .consensus
            .create_join_token(role, ttl, origin)
            .await
            .map_err(|rejection| self.refused(&rejection))?;
        Ok(Response::new(CreateJoinTokenResponse { token }))
    }

    #[tracing::instrument(name = "grpc.remove", skip_all)]
    async fn remove(
        &self,
        request: Request<RemoveRequest>,
    ) -> Result<Response<RemoveResponse>, Status> {
        let origin = self.origin(&request)?;
        let RemoveRequest { node_id, force } = request.into_inner();
        let done = self
            .write(origin, Op::RemoveNode { node_id, force })
            .await?;
        Ok(Response::new(RemoveResponse {
            index: done.index,
            warnings: done.warnings,
        }))
    }

    #[tracing::instrument(name = "grpc.leave", skip_all)]
    async fn leave(
        &self,
        request: Request<LeaveRequest>,
    ) -> Result<Response<RemoveResponse>, Status> {
        self.remove(request.map(|_| RemoveRequest {
            node_id: self.consensus.identity().node_id,
            force: false,
        }))
        .await
    }

    #[tracing::instrument(name = "grpc.promote", skip_all)]
    async fn promote(
        &self,
        request: Request<MemberRequest>,
    ) -> Result<Response<MemberChangeResponse>, Status> {
        self.change_role(
            self.origin(&request)?,
            request.get_ref().node_id,
            NodeChange::Promote,
        )
        .await
    }

    #[tracing::instrument(name = "grpc.demote", skip_all)]
    async fn demote(
        &self,
        request: Request<MemberRequest>,
    ) -> Result<Response<MemberChangeResponse>, Status> {
        self.change_role(
            self.origin(&request)?,
            request.get_ref().node_id,
            NodeChange::Demote,
        )
        .await
    }

    #[tracing::instrument(name = "grpc.replace", skip_all)]
    async fn replace(
        &self,
        request: Request<ReplaceRequest>,
    ) -> Result<Response<MemberChangeResponse>, Status> {
        let ReplaceRequest {
            old_node_id,
            new_node_id,
        } = *request.get_ref();
        self.change_role(
            self.origin(&request)?,
            new_node_id,
            NodeChange::Replace(old_node_id),
        )
        .await
    }

    #[tracing::instrument(name = "grpc.rotate_peer_key", skip_all)]
    async fn rotate_peer_key(
        &self,
        request: Request<RotatePeerKeyRequest>,
    ) -> Result<Response<MemberChangeResponse>, Status> {
        let index = self
            .consensus
            .rotate_peer_key(self.origin(&request)?)
            .await
            .map_err(|rejection| self.refused(&rejection))?;
        Ok(Response::new(MemberChangeResponse {
            index,
            warnings: Vec::new(),
        }))
    }

    type BackupStream = BackupChunks;

    #[tracing::instrument(name = "grpc.backup", skip_all)]
    async fn backup(
        &self,
        request: Request<BackupRequest>,
    ) -> Result<Response<BackupChunks>, Status> {
        let Origin {
            actor, client_addr, ..
        } = self.origin(&request)?;
        let level = if request.get_ref().local {
            ReadLevel::Local
        } else {
            ReadLevel::Linearizable
        };
        self.consensus
            .barrier(level, READ_TIMEOUT)
            .await
            .map_err(|rejection| {
                self.refused(&Rejection {
                    message: format!("{}; --local takes what this node has", rejection.message),
                    ..rejection
                })
            })?;
        let chunks = self.backups.begin(self.consensus.clone()).await?;
        tracing::info!(actor, client_addr, "a backup is being sent");
        Ok(Response::new(chunks))
    }

    #[tracing::instrument(name = "grpc.finalize_upgrade", skip_all)]
    async fn finalize_upgrade(
        &self,
        request: Request<FinalizeUpgradeRequest>,
    ) -> Result<Response<FinalizeUpgradeResponse>, Status> {
        let index = self
            .write(
                self.origin(&request)?,
                Op::FinalizeUpgrade {
                    level: newest_level(),
                },
            )
            .await?
            .index;
        Ok(Response::new(FinalizeUpgradeResponse {
            feature_level: self.consensus.status().feature_level,
            index,
        }))
    }

    #[tracing::instrument(name = "grpc.transfer_leadership", skip_all)]
    async fn transfer_leadership(
        &self,
        request: Request<TransferLeadershipRequest>,
    ) -> Result<Response<TransferLeadershipResponse>, Status> {
        self.credentials.check(&request, Right::Change)?;
        let TransferLeadershipRequest { to, timeout_ms } = request.into_inner();
        let timeout = if timeout_ms == 0 {
            TRANSFER_TIMEOUT
        } else {
            Duration::from_millis(timeout_ms.into())
        };
        if timeout > MAX_TRANSFER_TIMEOUT {
            return Err(Status::invalid_argument("timeout_ms must be at most 60000"));
        }
        let done = self
            .consensus
            .transfer_leadership((to != 0).then_some(to), timeout)
            .await;
        let done = done.map_err(|rejection| self.refused(&rejection))?;
        let took_ms = u64::try_from(done.took.as_millis()).unwrap_or(u64::MAX);
        Ok(Response::new(TransferLeadershipResponse {
            new_leader: done.new_leader,
            took_ms,
        }))
    }
}

fn is_carried_out(cluster: &ClusterStatus, node_id: u64, change: &NodeChange) -> bool {
    let votes = |id| {
        cluster
            .members
            .iter()
            .any(|member| member.node_id == id && member.voter)
    };
    match *change {
        NodeChange::Promote => votes(node_id),
        NodeChange::Demote => !votes(node_id),
        // A replaced node may be cut off before it receives the last entry.
        NodeChange::Replace(old) => {
            !votes(old) || (old == cluster.node_id && cluster.consensus_stopped.is_some())
        }
        NodeChange::Keys(_) => true,
    }
}

fn status_response(status: ClusterStatus, revision: u64) -> StatusResponse {
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    StatusResponse {
        cluster_id: status.cluster_id,
        node_id: status.node_id,
        slot: status.slot.into(),
        name: status.name,
        term: status.term,
        leader_id: status.leader_id.unwrap_or(0),
        applied_index: status.applied_index,
        revision,
        members: status
            .members
            .into_iter()
            .map(|member| Member {
                node_id: member.node_id,
                slot: member.slot.into(),
                name: member.name,
                role: member.role.into(),
                voter: member.voter,
                raft_addr: member.raft_addr,
                term: member.term,
                applied_index: member.applied_index,
                lag_entries: member.lag_entries,
                contact_ms: member.contact_ms,
                build: member.build,
                feature_level: member.feature_level,
            })
            .collect(),
        quorum: Some(Quorum {
            voters: count(status.voters),
            needed: count(status.voters / 2 + 1),
            reachable: count(status.voters_reachable),
        }),
        modules: Vec::new(),
        feature_level: status.feature_level,
        known_level: newest_level(),
        upgrade_obstacle: status.upgrade_obstacle.unwrap_or_default(),
        read_only_reason: status.read_only_reason.unwrap_or_default(),
        consensus_stopped: status.consensus_stopped.unwrap_or_default(),
        leader_contact_ms: status.leader_contact_ms.unwrap_or(0),
    }
}
