//! The gRPC server on the peer port: Raft's messages and the other calls between members. [`gate`]
//! decides who may call.

mod accept;
mod gate;
pub(crate) mod install;

use std::{io, sync::Arc, time::Duration};

use quorumsql_proto::peer::{
    self as pb,
    internal_server::{Internal, InternalServer},
    raft_transport_server::{RaftTransport, RaftTransportServer},
    snapshot_chunk::Part,
};
use quorumsql_store::command::{NodeChange, Op, RequestId};
use quorumsql_store::state_machine::StateMachine;
use tokio::{net::TcpListener, task::JoinHandle};
use tonic::{Request, Response, Status, Streaming, transport::Server};

use self::gate::{Admission, Gate, PeerId};
use crate::convert;
use crate::network::limited_stream::{StreamLimiter, StreamLimits};
use crate::network::{
    MAX_INTERNAL_BYTES, MAX_JOIN_BYTES, MAX_MESSAGE_BYTES, SNAPSHOT_STALL, stopped,
};
use crate::{
    core::{Core, inquiry},
    identity::Identity,
    membership::{admit, authorities, client_names, clients, rotation},
    snapshots,
    type_config::{LogId, Snapshot, or_zero, term_of},
};

/// Limits for connections on which no member has made a call yet. A joining node must finish within
/// the time of one connection.
const STREAM_LIMITS: StreamLimits = StreamLimits {
    connections: 128,
    first: Duration::from_secs(60),
    next: None,
    bytes: 2 << 20,
};
/// The most concurrent calls on a connection. Further calls wait at the caller.
const MAX_STREAMS: u32 = 256;

/// Serves peers until the task is aborted; connections end with the runtime.
pub(crate) fn serve(core: Arc<Core>, listener: TcpListener) -> JoinHandle<()> {
    let Identity {
        cluster_id,
        node_id,
        ..
    } = core.identity.clone();
    let limiter = StreamLimiter::new(STREAM_LIMITS);
    let roster = core.roster.clone();
    let refusals = core.refusals.clone();
    let incoming = accept::incoming(listener, core.clone(), limiter.clone());
    let admission = Arc::new(Admission {
        cluster_id,
        node_id,
        roster,
        peers: core.peers.clone(),
        limiter,
        refusals,
    });
    let service = Service { core };
    let transport = RaftTransportServer::new(service.clone())
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let internal = InternalServer::new(service)
        .max_decoding_message_size(MAX_INTERNAL_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let join = internal.clone().max_decoding_message_size(MAX_JOIN_BYTES);
    let router = Server::builder()
        .http2_keepalive_interval(Some(Duration::from_secs(10)))
        .max_concurrent_streams(MAX_STREAMS)
        .add_service(Gate::members_only(admission.clone(), transport))
        .add_service(Gate::with_join(admission, internal, join));
    quorumsql_tasks::spawn(async move {
        if let Err(e) = router.serve_with_incoming(incoming).await {
            tracing::error!(error = %e, "peer port failed");
        }
    })
}

#[derive(Clone)]
struct Service {
    core: Arc<Core>,
}

impl RaftTransport for Service {
    async fn append(
        &self,
        request: Request<pb::AppendRequest>,
    ) -> Result<Response<pb::AppendResponse>, Status> {
        let Core {
            participation,
            raft,
            contact,
            ..
        } = &*self.core;
        let leader = request.get_ref().vote.unwrap_or_default().node_id;
        let response = participation.append(raft, request.into_inner()).await?;
        if !matches!(
            response.result,
            Some(pb::append_response::Result::HigherVote(_))
        ) {
            contact.heard(leader);
        }
        Ok(Response::new(response))
    }

    async fn vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        let core = &self.core;
        let answer = core.participation.vote(&core.raft, request.into_inner());
        answer.await.map(Response::new)
    }

    async fn pre_vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        let core = &self.core;
        let answer = core
            .participation
            .pre_vote(&core.raft, request.into_inner());
        answer.await.map(Response::new)
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        let core = &self.core;
        let answer = core
            .participation
            .transfer_leader(&core.raft, request.into_inner());
        answer.await.map(Response::new)
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotChunk>>,
    ) -> Result<Response<pb::SnapshotResponse>, Status> {
        if let Some(suspension) = self.core.participation.suspension() {
            return Err(suspension.into());
        }
        let _in_progress = self.core.incoming_snapshots.subscribe();
        let (vote, snapshot) = receive(&self.core, request.into_inner()).await?;
        let vote = convert::vote_from(&vote);
        let last = snapshot.meta.last_log_id;
        // openraft panics on such a snapshot, which only a forged or foreign sender can produce.
        if last.is_some_and(|last| term_of(&last) > vote.leader_id.term)
            || contradicts(&self.core, last)
        {
            return Err(Status::invalid_argument(
                "the snapshot contradicts its leader's term or this node's log",
            ));
        }
        self.core.contact.heard(vote.leader_id.voted_for);
        let response = install::install_snapshot(&self.core.raft, vote, snapshot)
            .await
            .map_err(stopped)?;
        Ok(Response::new(pb::SnapshotResponse {
            vote: Some(convert::vote_to(&response.vote)),
        }))
    }

    async fn read_snapshot_state(
        &self,
        _: Request<pb::Blank>,
    ) -> Result<Response<pb::SnapshotState>, Status> {
        Ok(Response::new(pb::SnapshotState {
            is_in_progress: self.core.incoming_snapshots.receiver_count() > 0,
        }))
    }
}

/// Whether a snapshot's last entry has an index at which this node has committed a different entry.
fn contradicts(core: &Core, last: Option<LogId>) -> bool {
    let committed = core.metrics().last_applied;
    match (last, committed) {
        (Some(last), Some(committed)) => last > committed && last.index <= committed.index,
        _ => false,
    }
}

async fn next_chunk(
    stream: &mut Streaming<pb::SnapshotChunk>,
) -> Result<Option<pb::SnapshotChunk>, Status> {
    let next = tokio::time::timeout(SNAPSHOT_STALL, stream.message()).await;
    next.map_err(|_| Status::unavailable("the snapshot has stopped arriving"))?
}

async fn receive(
    core: &Core,
    mut stream: Streaming<pb::SnapshotChunk>,
) -> Result<(pb::Vote, Snapshot), Status> {
    let malformed = || Status::invalid_argument("malformed snapshot stream");
    let refused = |e: io::Error| Status::invalid_argument(e.to_string());
    let Some(pb::SnapshotChunk {
        part: Some(Part::Header(header)),
    }) = next_chunk(&mut stream).await?
    else {
        return Err(malformed());
    };
    let vote = header.vote.ok_or_else(malformed)?;
    let meta = snapshots::meta_of(&header).map_err(refused)?;
    let mut incoming = core.snapshots.receive(&header).map_err(refused)?;
    while let Some(chunk) = next_chunk(&mut stream).await? {
        let Some(Part::Data(data)) = chunk.part else {
            return Err(malformed());
        };
        incoming =
            quorumsql_tasks::spawn_blocking(move || incoming.write(&data).map(|()| incoming))
                .await
                .map_err(|e| Status::internal(e.to_string()))?
                .map_err(refused)?;
    }
    let last = or_zero(meta.last_log_id);
    let whole = move || {
        let data = incoming.finish()?;
        // Verify first, because openraft treats a failed installation as fatal for this node.
        StateMachine::verify_snapshot(&data.path, term_of(&last), last.index).map_err(|e| {
            tracing::error!(error = %e, "snapshot refused");
            drop(std::fs::remove_file(&data.path));
            io::Error::other(e)
        })?;
        Ok(data)
    };
    let data = quorumsql_tasks::spawn_blocking(whole)
        .await
        .map_err(|e| Status::internal(e.to_string()))?
        .map_err(refused)?;
    Ok((
        vote,
        Snapshot {
            meta,
            snapshot: data,
        },
    ))
}

impl Internal for Service {
    async fn report_status(
        &self,
        request: Request<pb::NodeReport>,
    ) -> Result<Response<pb::ReportAnswer>, Status> {
        let from = peer(&request)?;
        if request.get_ref().node_id != from {
            return Err(Status::permission_denied("a node reports of itself only"));
        }
        let locations = self.core.peers.locations();
        if let Some(source) = request.remote_addr() {
            locations.note_announced(from, request.metadata(), source.ip());
        }
        let acknowledged = &self.core.participation.acknowledged;
        acknowledged.note_applied(from, request.get_ref().applied_index);
        self.core.reports.received(request.into_inner());
        let mut answer = Response::new(self.core.report_answer(from));
        locations.relay(&self.core.leadership.borrow().voters, answer.metadata_mut());
        Ok(answer)
    }

    async fn read_index(
        &self,
        _: Request<pb::ReadIndexRequest>,
    ) -> Result<Response<pb::ReadIndexResponse>, Status> {
        use pb::read_index_response::Result as Pb;
        let result = match self.core.read_index().await {
            Ok(id) => Pb::ReadLogId(convert::log_id_to(&id)),
            Err(reason) => Pb::NotLeader(self.core.not_leader(reason)),
        };
        Ok(Response::new(pb::ReadIndexResponse {
            result: Some(result),
        }))
    }

    async fn compare_tables(
        &self,
        request: Request<pb::TablesAt>,
    ) -> Result<Response<pb::TablesAtAnswer>, Status> {
        let from = peer(&request)?;
        Ok(Response::new(inquiry::answer(
            &self.core,
            from,
            request.get_ref(),
        )))
    }

    async fn read_config_state(
        &self,
        request: Request<pb::ConfigStateRequest>,
    ) -> Result<Response<pb::ConfigState>, Status> {
        peer(&request)?;
        let core = self.core.clone();
        let read = quorumsql_tasks::spawn_blocking(move || core.config_state())
            .await
            .map_err(|e| Status::internal(e.to_string()))?;
        read.map(Response::new)
            .map_err(|e| Status::internal(e.to_string()))
    }

    async fn stats(
        &self,
        request: Request<pb::StatsMessage>,
    ) -> Result<Response<pb::StatsMessage>, Status> {
        peer(&request)?;
        let answer = self
            .core
            .stats_handler
            .get()
            .ok_or_else(|| Status::unavailable("it is starting"))?;
        Ok(Response::new(pb::StatsMessage {
            json: answer(request.into_inner().json).await?,
        }))
    }

    async fn batch(
        &self,
        request: Request<pb::BatchCall>,
    ) -> Result<Response<pb::BatchAnswer>, Status> {
        let from = peer(&request)?;
        let handler = self
            .core
            .batch_handler
            .get()
            .ok_or_else(|| Status::unavailable("it is starting"))?;
        handler(from, request.into_inner()).await.map(Response::new)
    }

    async fn vacate(
        &self,
        request: Request<pb::VacateRequest>,
    ) -> Result<Response<pb::VacateAnswer>, Status> {
        peer(&request)?;
        let vacate = self
            .core
            .vacate_handler
            .get()
            .ok_or_else(|| Status::unavailable("no pools yet"))?;
        vacate(request.into_inner().database).await;
        Ok(Response::new(pb::VacateAnswer {}))
    }

    async fn notify(
        &self,
        request: Request<pb::NotifyRequest>,
    ) -> Result<Response<pb::NotifyAnswer>, Status> {
        peer(&request)?;
        // A node without a handler has no catalogs yet.
        if let Some(handler) = self.core.notices.handler.get() {
            handler(&request.get_ref().json).map_err(Status::invalid_argument)?;
        }
        Ok(Response::new(pb::NotifyAnswer {}))
    }

    async fn kill(
        &self,
        request: Request<pb::KillRequest>,
    ) -> Result<Response<pb::KillAnswer>, Status> {
        peer(&request)?;
        let killer = self
            .core
            .killer
            .get()
            .ok_or_else(|| Status::unavailable("no sessions yet"))?;
        Ok(Response::new(killer(request.into_inner()).await))
    }

    async fn failover(
        &self,
        request: Request<pb::FailoverMessage>,
    ) -> Result<Response<pb::FailoverMessage>, Status> {
        let handler = self
            .core
            .failover
            .get()
            .ok_or_else(|| Status::unavailable("failover has not started yet"))?;
        let body = handler(peer(&request)?, request.into_inner().body).await;
        Ok(Response::new(pb::FailoverMessage {
            body: body.ok_or_else(|| Status::invalid_argument("the call is not understood"))?,
        }))
    }

    async fn read_members(
        &self,
        request: Request<pb::MembersRequest>,
    ) -> Result<Response<pb::Members>, Status> {
        peer(&request)?;
        Ok(Response::new(self.core.roster.members()))
    }

    async fn read_authorities(
        &self,
        request: Request<pb::AuthoritiesRequest>,
    ) -> Result<Response<pb::Authorities>, Status> {
        authorities::hand_out(&self.core, peer(&request)?).map(Response::new)
    }

    async fn certify_key(&self, request: Request<pb::Pem>) -> Result<Response<pb::Pem>, Status> {
        Ok(Response::new(pb::Pem {
            text: authorities::certify(&self.core, peer(&request)?, &request.get_ref().text)?,
        }))
    }

    async fn certify_server(
        &self,
        request: Request<pb::ServerCertificateRequest>,
    ) -> Result<Response<pb::Pem>, Status> {
        let text = clients::sign_for(&self.core, peer(&request)?, request.get_ref())?;
        Ok(Response::new(pb::Pem { text }))
    }

    async fn share_client_names(
        &self,
        request: Request<pb::ClientNames>,
    ) -> Result<Response<pb::ClientNames>, Status> {
        let names = client_names::share(&self.core, peer(&request)?, &request.get_ref().names);
        Ok(Response::new(pb::ClientNames { names }))
    }

    async fn confirm_key(
        &self,
        request: Request<pb::NextKey>,
    ) -> Result<Response<pb::Blank>, Status> {
        rotation::confirm(&self.core, peer(&request)?, &request.get_ref().sha256).await?;
        Ok(Response::new(pb::Blank {}))
    }

    async fn join(
        &self,
        request: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::JoinResponse>, Status> {
        let forwarded = request.extensions().get::<PeerId>().is_some();
        let peer = request.remote_addr();
        let admitted = admit::admit(&self.core, request.into_inner(), forwarded).await;
        if let Err(status) = &admitted
            && !forwarded
        {
            self.core.refusals.log(peer, "join", status.message());
        }
        admitted.map(Response::new)
    }

    async fn forward_sql(
        &self,
        request: Request<pb::ForwardRequest>,
    ) -> Result<Response<pb::ForwardResponse>, Status> {
        let from = peer(&request)?;
        let request = crate::network::request::request_from(request.into_inner())?;
        if matches!(request.op, Op::ChangeNode { node_id, change: NodeChange::Keys(_) } if node_id != from)
        {
            return Err(Status::permission_denied("a node changes its own key only"));
        }
        Ok(Response::new(self.core.execute_forwarded(request).await))
    }

    async fn outcome(
        &self,
        request: Request<pb::OutcomeRequest>,
    ) -> Result<Response<pb::OutcomeResponse>, Status> {
        let pb::OutcomeRequest { client_id, seq } = request.into_inner();
        let client = client_id[..]
            .try_into()
            .map_err(|_| Status::invalid_argument("client id"))?;
        Ok(Response::new(
            match self.core.outcome(&RequestId { client, seq }).await {
                Ok(known) => crate::network::request::known_to(known),
                Err(reason) => {
                    let result =
                        pb::outcome_response::Result::NotLeader(self.core.not_leader(reason));
                    pb::OutcomeResponse {
                        result: Some(result),
                    }
                }
            },
        ))
    }

    async fn transfer_leadership(
        &self,
        request: Request<pb::TransferRequest>,
    ) -> Result<Response<pb::TransferResponse>, Status> {
        Ok(Response::new(
            self.core.transfer_forwarded(request.into_inner()).await,
        ))
    }
}

fn peer<T>(request: &Request<T>) -> Result<u64, Status> {
    let peer = request.extensions().get::<PeerId>();
    peer.map(|peer| peer.0)
        .ok_or_else(|| Status::unauthenticated("members only"))
}
