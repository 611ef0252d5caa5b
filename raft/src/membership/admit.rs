//! The leader's side of a join.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use quorumsql_proto::{log as log_pb, peer as pb};
use quorumsql_store::command::{Channel, Origin, RequestId, now_ms};
use quorumsql_store::members::MemberRole;
use quorumsql_store::state_machine::{ApplyOutcome, ApplyResult};
use quorumsql_store::tables::oldest_level;
use sha2::{Digest, Sha256};
use tonic::Status;

use crate::{
    core::{Core, left},
    error::StartError,
    network::{
        authority::{Authority, key_of_request},
        login_secret,
        tls::KeyHash,
    },
    proposer::CommandAnswer,
    type_config::Member,
};

/// The time limit for each stage of a join: waiting for the turn, forwarding, and committing the entries.
const DEADLINE: Duration = Duration::from_secs(8);
/// The delay after a refused join, which makes guessing tokens impractical.
const PENALTY: Duration = Duration::from_millis(250);
/// The most joins that wait while another join is decided. Further nodes are told to retry.
pub(crate) const WAITING_JOINS: usize = 16;
const MAX_NAME: usize = 64;
const MAX_TEXT: usize = 8 << 10;

/// Admits the node if the token is valid. A follower forwards the request to the leader, once.
pub(crate) async fn admit(
    core: &Arc<Core>,
    request: pb::JoinRequest,
    forwarded: bool,
) -> Result<pb::JoinResponse, Status> {
    check(&request)?;
    let crowded = || Status::unavailable("too many nodes want to join at once; try again");
    let _waiting = core.joins.try_acquire().map_err(|_| crowded())?;
    let turn = tokio::time::timeout(DEADLINE, core.join_turn.lock())
        .await
        .map_err(|_| crowded())?;
    let metrics = core.metrics();
    let leader = metrics
        .current_leader
        .ok_or_else(|| Status::unavailable("the cluster has no leader now"))?;
    if leader != core.identity.node_id {
        if forwarded {
            return Err(Status::unavailable("the leader has changed"));
        }
        drop(turn);
        let address = metrics
            .membership_config
            .get_node(&leader)
            .map(|node| node.raft_addr.clone());
        let address = address.ok_or_else(|| Status::unavailable("the leader is not known here"))?;
        let answer = tokio::time::timeout(
            DEADLINE,
            core.peers.internal(leader, &address)?.join(request),
        )
        .await;
        return answer
            .map_err(|_| {
                Status::deadline_exceeded(format!("leader node {leader} does not answer"))
            })?
            .map(tonic::Response::into_inner);
    }
    let result = lead(core, &request).await;
    if result
        .as_ref()
        .is_err_and(|status| status.code() == tonic::Code::PermissionDenied)
    {
        tokio::time::sleep(PENALTY).await;
    }
    drop(turn);
    result
}

fn check(request: &pb::JoinRequest) -> Result<(), Status> {
    let texts = [
        &request.build,
        &request.incarnation,
        &request.peer_csr,
        &request.server_csr,
        &request.raft_addr,
    ];
    let valid_address = request
        .raft_addr
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    let valid = request.secret.len() == 32
        && request.request_id.len() == 16
        && (1..=MAX_NAME).contains(&request.name.chars().count())
        && !request.name.chars().any(char::is_control)
        && texts.iter().all(|text| text.len() <= MAX_TEXT)
        && valid_address;
    if valid {
        Ok(())
    } else {
        Err(Status::invalid_argument("malformed join request"))
    }
}

async fn lead(core: &Arc<Core>, request: &pb::JoinRequest) -> Result<pb::JoinResponse, Status> {
    let missing = |e: StartError| {
        Status::unavailable(format!(
            "this node does not hold the cluster's CA keys: {e}"
        ))
    };
    let authority = Authority::load(&core.layout).map_err(missing)?;
    let clients = Authority::load_for_clients(&core.layout).map_err(missing)?;
    let token_sha256: [u8; 32] = Sha256::digest(&request.secret).into();
    refuse_expired(core, &token_sha256)?;
    let level = core.state.watch().borrow().feature_level;
    let needed = level.max(oldest_level());
    if request.feature_level < needed {
        let build = &request.build;
        let known = request.feature_level;
        let reason = format!(
            "this cluster needs feature level {needed}, build {build} knows {known}: join with a newer one"
        );
        return Err(Status::failed_precondition(reason));
    }
    let key = key_of_request(&request.peer_csr)
        .map_err(|e| Status::invalid_argument(format!("certificate request: {e}")))?;
    // A join right after the start may come before `supervise` has recorded a new address.
    let rows = core
        .refresh_roster()
        .map_err(|e| Status::unavailable(e.to_string()))?;
    super::address::adopt(core, &rows)
        .await
        .map_err(Status::unavailable)?;
    call_back(core, request).await?;
    super::satellites::make_room(core, request, key)
        .await
        .map_err(Status::unavailable)?;
    let deadline = Instant::now() + DEADLINE;
    let given = allocate(core, request, token_sha256, key, deadline).await?;
    refuse_replay(core, given.node_id, key)?;
    let node_id = given.node_id;
    let role = given.allocated_role();
    let voter = role == MemberRole::Voter;
    let failed = |e: rcgen::Error| Status::internal(format!("certificate: {e}"));
    let cluster_id = &core.identity.cluster_id;
    let private = |authority: &Authority| {
        if voter {
            authority.key_pem.clone()
        } else {
            String::new()
        }
    };
    let names = super::client_names::for_newcomer(core, &request.name, &request.raft_addr);
    let response = pb::JoinResponse {
        cluster_id: cluster_id.clone(),
        node_id,
        slot: given.slot.into(),
        voter,
        satellite: role == MemberRole::Satellite,
        ca_pem: authority.cert_pem.clone(),
        ca_key_pem: private(&authority),
        client_ca_pem: clients
            .as_ref()
            .map(|authority| authority.cert_pem.clone())
            .unwrap_or_default(),
        client_ca_key_pem: clients.as_ref().map(private).unwrap_or_default(),
        peer_cert_pem: authority
            .issue_peer(&request.peer_csr, node_id, cluster_id)
            .map_err(failed)?,
        server_cert_pem: clients
            .as_ref()
            .unwrap_or(&authority)
            .issue_server(&request.server_csr, &request.name, names)
            .map_err(failed)?,
        members: Some(core.roster.members()),
        login_secret: login_secret::load(&core.layout).unwrap_or_default(),
    };
    add_to_membership(core, node_id, request, deadline).await;
    tracing::info!(
        node = node_id,
        slot = given.slot,
        name = request.name,
        raft_addr = request.raft_addr,
        voter,
        "node joined"
    );
    Ok(response)
}

/// Refuses an address that does not lead to the joining node. The token stays unused.
async fn call_back(core: &Core, request: &pb::JoinRequest) -> Result<(), Status> {
    if request.callback_nonce.is_empty() {
        return Ok(());
    }
    let address = &request.raft_addr;
    let leader = &core.identity.name;
    let called = super::callback::call(address, &request.callback_nonce).await;
    called.map_err(|reason| {
        Status::failed_precondition(format!(
            "the leader {leader} cannot call this node back at {address}: {reason}. \
             Correct --advertise or cluster.advertise, or open that port to the members, \
             and join again with the same token"
        ))
    })
}

/// Adds the new node as a learner. A failure does not fail the join: the node is allocated, so the leader's `supervise`
/// adds the node later.
async fn add_to_membership(
    core: &Arc<Core>,
    node_id: u64,
    request: &pb::JoinRequest,
    deadline: Instant,
) {
    let member = Member {
        raft_addr: request.raft_addr.clone(),
        name: request.name.clone(),
    };
    match tokio::time::timeout(left(deadline), super::add_learner(core, node_id, member)).await {
        Ok(Ok(())) => {}
        Ok(Err(reason)) => tracing::warn!(
            node = node_id,
            reason,
            "a new node could not be added to the membership yet"
        ),
        Err(_) => tracing::warn!(
            node = node_id,
            "a new node could not be added to the membership in time"
        ),
    }
}

/// Refuses an unknown or expired token before anything is proposed. Apply checks the expiry again, by the proposer's
/// clock.
fn refuse_expired(core: &Core, token_sha256: &[u8; 32]) -> Result<(), Status> {
    let found = core.query(|connection| {
        let mut statement = connection
            .prepare_cached("SELECT expires_ms FROM join_tokens WHERE token_sha256 = ?1")?;
        let mut rows = statement.query([&token_sha256[..]])?;
        rows.next()?.map(|row| row.get::<_, i64>(0)).transpose()
    });
    match found {
        Ok(Some(expires_ms)) if expires_ms >= now_ms().cast_signed() => Ok(()),
        Ok(Some(_)) => Err(Status::permission_denied(
            "join token has expired; create another one with quorumsql token create",
        )),
        Ok(None) => Err(Status::permission_denied(
            "join token is unknown; create one with quorumsql token create",
        )),
        Err(e) => Err(Status::unavailable(format!(
            "join tokens cannot be read: {e}"
        ))),
    }
}

/// Allows a repeated request only with the key that was allocated, and only while the node is a member. The member that
/// relayed the join has seen the whole request, and could replay the request.
fn refuse_replay(core: &Core, node_id: u64, key: KeyHash) -> Result<(), Status> {
    let rows = core
        .refresh_roster()
        .map_err(|e| Status::unavailable(format!("cluster_nodes cannot be read: {e}")))?;
    let same = rows
        .get(&node_id)
        .is_some_and(|row| row.is_member() && row.key.is_none_or(|known| known == key));
    if same {
        Ok(())
    } else {
        Err(Status::permission_denied(
            "join token has been used; create another one with quorumsql token create",
        ))
    }
}

async fn allocate(
    core: &Core,
    request: &pb::JoinRequest,
    token_sha256: [u8; 32],
    key: KeyHash,
    deadline: Instant,
) -> Result<ApplyResult, Status> {
    let client = request.request_id[..]
        .try_into()
        .map_err(|_| Status::invalid_argument("request id"))?;
    let op = log_pb::NodeAlloc {
        name: request.name.clone(),
        raft_addr: request.raft_addr.clone(),
        build: request.build.clone(),
        incarnation: request.incarnation.clone(),
        token_sha256: token_sha256.to_vec().into(),
        cert_sha256: key.0.to_vec().into(),
        voter: true,
        replaces: request.replaces,
        ..Default::default()
    };
    let origin = Origin {
        actor: "join".into(),
        channel: Channel::Internal,
        node: core.identity.node_id,
        client_addr: String::new(),
    };
    let op = log_pb::log_entry::Op::NodeAlloc(op);
    match core
        .proposer
        .command(RequestId { client, seq: 1 }, origin, op, left(deadline))
        .await
    {
        CommandAnswer::Applied(result) if result.outcome == ApplyOutcome::Ok => Ok(result),
        CommandAnswer::Applied(result) => Err(Status::permission_denied(result.message)),
        CommandAnswer::Rejected(rejection) => Err(Status::failed_precondition(rejection.message)),
        CommandAnswer::Unknown(rejection) => Err(Status::unavailable(rejection.message)),
        CommandAnswer::NotLeader => Err(Status::unavailable("the leader has changed")),
    }
}
