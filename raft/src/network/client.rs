//! The client side of the peer protocol: channels to peers, and openraft's network on top of the channels.
//!
//! Heartbeats and snapshots have an HTTP/2 connection each, so that neither waits behind entries.

use std::{
    collections::HashMap,
    error::Error as _,
    future::Future,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use openraft::{
    RaftNetworkFactory, RaftNetworkV2,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::{RPCOption, RPCTypes},
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use parking_lot::Mutex;
use prost::Message as _;
use quorumsql_proto::peer::{
    internal_client::InternalClient, raft_transport_client::RaftTransportClient,
};
use tokio::sync::Semaphore;
use tonic::{
    Request, Response, Status,
    metadata::{Ascii, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};

use super::locations::Locations;
use super::patience::{ENTRIES_TIMEOUT, Patience, VOTE_TIMEOUT};
use super::processes::Processes;
use super::roster::Roster;
use super::{
    MAX_INTERNAL_BYTES, MAX_MESSAGE_BYTES, credentials::PeerTls, metadata, snapshot_sender,
};
use crate::convert;
use crate::{
    identity::Identity,
    participation::Participation,
    type_config::{Member, Snapshot, SnapshotData, TypeConfig, Vote},
};

/// The most snapshots that are sent at once.
const SNAPSHOTS_OUT: usize = 2;

type Rpc = RPCError<TypeConfig>;
/// A channel that adds the cluster, the caller and the callee to every call.
pub(crate) type PeerChannel = InterceptedService<Channel, Caller>;

pub(super) type Transport = RaftTransportClient<PeerChannel>;

/// Connects to peers. Clones share the channels.
#[derive(Clone)]
pub(crate) struct Peers {
    shared: Arc<PeerNetwork>,
}

struct PeerNetwork {
    identity: Identity,
    process: u64,
    participation: Arc<Participation>,
    processes: Processes,
    tls: PeerTls,
    /// Verifies the key of the node that answers.
    roster: Arc<Roster>,
    locations: Locations,
    /// The shared channel to each peer, for everything but replication, with the address and the credentials'
    /// generation.
    channels: Mutex<HashMap<u64, (String, u64, PeerChannel)>>,
    /// Limits outgoing snapshots in total. openraft already sends at most one to each peer.
    snapshots: Semaphore,
}

/// Adds the metadata of every call.
#[derive(Clone)]
pub(crate) struct Caller {
    cluster: MetadataValue<Ascii>,
    from: MetadataValue<Ascii>,
    to: MetadataValue<Ascii>,
    incarnation: MetadataValue<Ascii>,
    process: Option<MetadataValue<Ascii>>,
}

impl Caller {
    fn new(identity: &Identity, process: Option<u64>, to: u64) -> Self {
        let value = |text: &str| {
            MetadataValue::try_from(text).unwrap_or_else(|_| MetadataValue::from_static("invalid"))
        };
        Self {
            cluster: value(&identity.cluster_id),
            from: identity.node_id.into(),
            to: to.into(),
            incarnation: value(&identity.incarnation),
            process: process.map(Into::into),
        }
    }
}

impl Interceptor for Caller {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let headers = request.metadata_mut();
        headers.insert(metadata::CLUSTER, self.cluster.clone());
        headers.insert(metadata::FROM, self.from.clone());
        headers.insert(metadata::TO, self.to.clone());
        headers.insert(metadata::INCARNATION, self.incarnation.clone());
        if let Some(process) = &self.process {
            headers.insert(metadata::PROCESS, process.clone());
        }
        Ok(request)
    }
}

impl Peers {
    pub(crate) fn new(
        identity: &Identity,
        tls: PeerTls,
        roster: Arc<Roster>,
        locations: Locations,
        process: u64,
        participation: Arc<Participation>,
    ) -> Self {
        Self {
            shared: Arc::new(PeerNetwork {
                identity: identity.clone(),
                process,
                participation,
                processes: Processes::default(),
                tls,
                roster,
                locations,
                channels: Mutex::default(),
                snapshots: Semaphore::new(SNAPSHOTS_OUT),
            }),
        }
    }

    /// The IP addresses that replace the members' names.
    pub(crate) fn locations(&self) -> &Locations {
        &self.shared.locations
    }

    /// The random number of this process.
    pub(crate) fn process(&self) -> u64 {
        self.shared.process
    }

    /// The processes of the other members.
    pub(crate) fn processes(&self) -> &Processes {
        &self.shared.processes
    }

    /// Creates a channel that connects at first use and reconnects after each failure, resolving the name each time.
    fn dial(&self, id: u64, endpoint: Endpoint) -> Result<PeerChannel, tonic::transport::Error> {
        let channel = self
            .shared
            .tls
            .towards(endpoint, id, self.shared.roster.clone())?
            .connect_lazy();
        let caller = Caller::new(&self.shared.identity, Some(self.process()), id);
        Ok(InterceptedService::new(channel, caller))
    }

    /// The client for all calls other than Raft's own.
    pub(crate) fn internal(
        &self,
        id: u64,
        address: &str,
    ) -> Result<InternalClient<PeerChannel>, Status> {
        let channel = self.standing(id, address)?;
        Ok(InternalClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_INTERNAL_BYTES))
    }

    /// A client with a connection of its own, to find out whether node `id` is at `address`.
    pub(crate) fn trial(
        &self,
        id: u64,
        address: SocketAddr,
    ) -> Result<InternalClient<PeerChannel>, tonic::transport::Error> {
        let channel = self.dial(id, endpoint(&address.to_string())?)?;
        Ok(InternalClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// Closes the channels to the nodes that have left.
    pub(crate) fn retain(&self, is_kept: impl Fn(u64) -> bool) {
        self.shared.channels.lock().retain(|id, _| is_kept(*id));
        self.processes().retain(&is_kept, Instant::now());
        self.locations().retain(is_kept);
    }

    /// The shared channel to a peer, which the status reports keep open between voters.
    fn standing(&self, id: u64, advertised: &str) -> Result<PeerChannel, Status> {
        let address = self.locations().route(id, advertised);
        let mut channels = self.shared.channels.lock();
        let generation = self.shared.tls.generation();
        let channel = match channels.get(&id) {
            Some((known, dialled, channel)) if *known == address && *dialled == generation => {
                channel.clone()
            }
            _ => {
                let channel = endpoint(&address)
                    .and_then(|endpoint| self.dial(id, endpoint))
                    .map_err(|e| Status::unavailable(format!("node {id} at {address}: {e}")))?;
                channels.insert(id, (address, generation, channel.clone()));
                channel
            }
        };
        Ok(channel)
    }
}

/// A client for node `id` that names no process, so that a call beside the running node is not taken for a clone's.
pub(crate) fn without_process(
    identity: &Identity,
    tls: &PeerTls,
    roster: &Arc<Roster>,
    id: u64,
    address: &str,
) -> Result<InternalClient<PeerChannel>, Status> {
    let channel = endpoint(address)
        .and_then(|endpoint| tls.towards(endpoint, id, roster.clone()))
        .map_err(|e| Status::unavailable(format!("node {id} at {address}: {e}")))?
        .connect_lazy();
    let caller = Caller::new(identity, None, id);
    Ok(InternalClient::new(InterceptedService::new(
        channel, caller,
    )))
}

/// The endpoint for a long transfer. HTTP/2 pings are off: on a slow link, a ping would wait behind the data and so end
/// the connection. TCP keepalive detects a vanished host, and the caller bounds all other stalls.
fn bulk_endpoint(address: &str) -> Result<Endpoint, tonic::transport::Error> {
    Ok(Endpoint::from_shared(format!("https://{address}"))?
        .connect_timeout(Duration::from_secs(3))
        .tcp_keepalive(Some(Duration::from_secs(5)))
        .tcp_keepalive_interval(Some(Duration::from_secs(5)))
        .tcp_keepalive_retries(Some(6))
        .tcp_nodelay(true))
}

/// The endpoint for ordinary calls, with short timeouts and HTTP/2 pings.
pub(crate) fn endpoint(address: &str) -> Result<Endpoint, tonic::transport::Error> {
    Ok(Endpoint::from_shared(format!("https://{address}"))?
        .connect_timeout(Duration::from_millis(500))
        .tcp_nodelay(true)
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(Duration::from_secs(2))
        .keep_alive_while_idle(true))
}

/// The status message with all causes. tonic alone says only "transport error" for a refused certificate.
pub(crate) fn explain(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut cause = status.source();
    while let Some(e) = cause {
        if !text.contains(&e.to_string()) {
            text = format!("{text}: {e}");
        }
        cause = e.source();
    }
    text
}

/// Whether a call failed before anything was sent, and so has had no effect.
pub(crate) fn never_sent(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(e) = cause {
        if e.is::<tonic::ConnectError>() {
            return true;
        }
        cause = e.source();
    }
    false
}

impl RaftNetworkFactory<TypeConfig> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &Member) -> Peer {
        Peer {
            peers: self.clone(),
            target,
            address: node.raft_addr.clone(),
            client: None,
            patience: Patience::default(),
            snapshot_failure: String::new(),
        }
    }
}

fn transport(channel: PeerChannel) -> Transport {
    RaftTransportClient::new(channel)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

/// openraft's client for one peer. openraft creates separate clients for entries, heartbeats and snapshots, and each
/// client has its own connection.
pub(crate) struct Peer {
    peers: Peers,
    target: u64,
    /// The address that the peer advertises.
    address: String,
    /// The connection, with the address and the generation of the credentials that were used.
    client: Option<((String, u64), Transport)>,
    patience: Patience,
    /// The last logged reason for a failed snapshot.
    snapshot_failure: String,
}

impl Peer {
    fn route(&self) -> String {
        self.peers.locations().route(self.target, &self.address)
    }

    /// Fails while this node abstains, so that openraft reaches nobody.
    fn check_participation(&self) -> Result<(), Unreachable<TypeConfig>> {
        self.peers
            .shared
            .participation
            .check()
            .map_err(Unreachable::from_string)
    }

    fn client(&mut self) -> Result<Transport, Unreachable<TypeConfig>> {
        self.check_participation()?;
        let wanted = (self.route(), self.peers.shared.tls.generation());
        let client = match self.client.take() {
            Some((dialled, client)) if dialled == wanted => client,
            _ => transport(
                endpoint(&wanted.0)
                    .and_then(|endpoint| self.peers.dial(self.target, endpoint))
                    .map_err(Unreachable::from_string)?,
            ),
        };
        Ok(self.client.insert((wanted, client)).1.clone())
    }

    /// A new connection for one long transfer.
    fn bulk_client(&self) -> Result<Transport, Unreachable<TypeConfig>> {
        self.check_participation()?;
        bulk_endpoint(&self.route())
            .and_then(|endpoint| self.peers.dial(self.target, endpoint))
            .map(transport)
            .map_err(Unreachable::from_string)
    }

    /// A client on the shared channel. openraft creates a new `Peer` for each vote, and a new connection would spend
    /// two more round trips of the election timeout.
    fn election_client(&self) -> Result<Transport, Unreachable<TypeConfig>> {
        self.check_participation()?;
        self.peers
            .standing(self.target, &self.address)
            .map(transport)
            .map_err(Unreachable::from_string)
    }

    /// Runs one unary call within the time limit in `option`.
    async fn call<T>(
        &self,
        action: RPCTypes,
        option: &RPCOption,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Rpc> {
        let timeout = option.hard_ttl();
        match tokio::time::timeout(timeout, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(from_status(&status)),
            Err(_) => Err(Timeout {
                action,
                id: self.peers.shared.identity.node_id,
                target: self.target,
                timeout,
            }
            .into()),
        }
    }
}

fn from_status(status: &Status) -> Rpc {
    if status.code() == tonic::Code::Unavailable {
        Unreachable::from_string(status).into()
    } else {
        NetworkError::from_string(status).into()
    }
}

fn malformed(e: convert::Malformed) -> Rpc {
    NetworkError::from_string(e).into()
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, Rpc> {
        let participation = self.peers.shared.participation.clone();
        let request = participation.append_request(self.target, &rpc);
        let bytes = request.encoded_len();
        let began = Instant::now();
        let (mut client, option) = match self.patience.extended(bytes) {
            Some(time) => (self.bulk_client()?, RPCOption::new(time)),
            None => (self.client()?, patience(&rpc, option)),
        };
        let response = self
            .call(RPCTypes::AppendEntries, &option, client.append(request))
            .await;
        self.patience
            .learn(bytes, began.elapsed(), response.is_ok());
        let answer = convert::append_response_from(response?, convert::AppendRange::of(&rpc))
            .map_err(malformed)?;
        participation
            .acknowledged
            .note_append(self.target, &rpc, &answer);
        Ok(answer)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let mut client = self.election_client()?;
        let response = self
            .call(
                RPCTypes::Vote,
                &RPCOption::new(option.hard_ttl().max(VOTE_TIMEOUT)),
                client.vote(convert::vote_request_to(&rpc)),
            )
            .await?;
        convert::vote_response_from(&response).map_err(malformed)
    }

    /// Sends a pre-vote. The trait's default would count every peer as granting, even an unreachable peer.
    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let participation = &self.peers.shared.participation;
        participation
            .check_pre_vote()
            .map_err(Unreachable::from_string)?;
        let mut client = self.election_client()?;
        let response = self
            .call(
                RPCTypes::PreVote,
                &option,
                client.pre_vote(convert::vote_request_to(&rpc)),
            )
            .await?;
        convert::vote_response_from(&response).map_err(malformed)
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Rpc> {
        let mut client = self.election_client()?;
        let response = self
            .call(
                RPCTypes::TransferLeader,
                &option,
                client.transfer_leader(convert::transfer_request_to(&req)),
            )
            .await?;
        convert::transfer_response_from(&response).map_err(malformed)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let client = self.bulk_client()?;
        let beside = self.bulk_client()?;
        let call = async {
            let _turn = self.peers.shared.snapshots.acquire().await;
            snapshot_sender::send(client, beside, vote, snapshot).await
        };
        let response = tokio::select! {
            closed = cancel => return Err(closed.into()),
            response = call => response,
        };
        let response = response.map_err(|status| {
            let reason = explain(&status);
            // A member that is down is logged by `core::reports` already.
            if !never_sent(&status) && reason != self.snapshot_failure {
                tracing::warn!(
                    peer = self.target,
                    reason,
                    "snapshot not delivered; trying again"
                );
                self.snapshot_failure = reason;
            }
            from_status(&status)
        })?;
        let vote = response
            .vote
            .as_ref()
            .map(convert::vote_from)
            .ok_or_else(|| NetworkError::from_string("malformed snapshot response"))?;
        Ok(SnapshotResponse::new(vote))
    }
}

/// The time limit for an append. openraft suggests one heartbeat interval, but does not enforce the limit. A slow disk
/// needs longer for many entries.
pub(crate) fn patience(rpc: &AppendEntriesRequest<TypeConfig>, option: RPCOption) -> RPCOption {
    if rpc.entries.is_empty() {
        option
    } else {
        RPCOption::new(option.hard_ttl().max(ENTRIES_TIMEOUT))
    }
}
