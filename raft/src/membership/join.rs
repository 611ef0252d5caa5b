//! `join`: makes an empty data directory, or that of a removed satellite, a member of an existing cluster.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use quorumsql_proto::peer::{self as pb, internal_client::InternalClient};
use quorumsql_store::command::random_id;
use quorumsql_store::tables;
use quorumsql_tasks::BoxFuture;
use tokio::net::TcpListener;
use tonic::{Code, transport::ClientTlsConfig};

use super::JoinToken;
use super::callback::{self, Nonce};
use crate::network::introductions::Introductions;
use crate::{
    core::{create_log, left},
    error::StartError,
    identity::{Identity, Layout, new_uuid},
    network::{
        authority::KeyRequest,
        certificates::{AuthorityFiles, Bundle, ServerFiles},
        client::{endpoint, explain},
        tls,
    },
    options::RaftOptions,
    runtime::on_own_runtime,
};

use super::init::{certificate, refuse_formed};

/// How long a join is retried while the cluster has no leader.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of [`join()`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JoinReport {
    /// The cluster's UUID.
    pub cluster_id: String,
    /// This node's id.
    pub node_id: u64,
    /// This node's slot.
    pub slot: u8,
}

/// Joins the cluster that issued `token`, through the member at `peer` (`host:6035`).
///
/// With `replaces`, the new node catches up and then replaces that member in one change. The new node may reuse the
/// member's name and address. The old member is removed, whether running or not.
///
/// # Errors
/// The directory is not empty, the token is refused, `replaces` is not a member, nobody answers, or the leader cannot
/// call this node at the advertised address.
pub fn join<'a>(
    options: &'a RaftOptions,
    token: &'a str,
    peer: &'a str,
    replaces: Option<u64>,
) -> BoxFuture<'a, Result<JoinReport, StartError>> {
    Box::pin(async move {
        let is_back = is_removed_satellite(options, token);
        if !is_back {
            refuse_formed(options)?;
        }
        let listener = match TcpListener::bind(&options.peer_listen).await {
            Ok(listener) => Some(listener),
            // The member that is replaced may still run on this port.
            Err(e) if e.kind() == ErrorKind::AddrInUse && replaces.is_some() && !is_back => None,
            Err(e) => {
                return Err(StartError::Listen {
                    address: options.peer_listen.clone(),
                    reason: e.to_string(),
                });
            }
        };
        join_on(listener.as_ref(), options, token, peer, replaces).await
    })
}

/// Whether the directory belongs to a satellite that the token's cluster has removed. Such a node has
/// never voted, so its log and tables may be discarded.
fn is_removed_satellite(options: &RaftOptions, token: &str) -> bool {
    let layout = Layout::new(&options.data_dir);
    let former = Identity::read(&layout).ok().zip(JoinToken::decode(token));
    layout.removed().exists()
        && former
            .is_some_and(|(node, token)| node.is_satellite && node.cluster_id == token.cluster_id)
}

/// As [`join`], for a checked directory and an open peer port. Without `listener`, the leader does not call back.
pub(super) async fn join_on(
    listener: Option<&TcpListener>,
    options: &RaftOptions,
    token: &str,
    peer: &str,
    replaces: Option<u64>,
) -> Result<JoinReport, StartError> {
    let token =
        JoinToken::decode(token).ok_or_else(|| StartError::Join("this is no join token".into()))?;
    let options = options.clone();
    let peer = peer.to_owned();
    let nonce = random_id().map_err(StartError::Storage)?;
    let entering = on_own_runtime(enter(
        options,
        token,
        peer,
        replaces,
        listener.map(|_| nonce),
    ));
    let Some(listener) = listener else {
        return entering.await;
    };
    tokio::select! {
        report = entering => report,
        never = callback::answer(listener, nonce) => match never {},
    }
}

async fn enter(
    options: RaftOptions,
    token: JoinToken,
    peer: String,
    replaces: Option<u64>,
    nonce: Option<Nonce>,
) -> Result<JoinReport, StartError> {
    let layout = Layout::new(&options.data_dir);
    let peer_key = KeyRequest::new().map_err(certificate)?;
    let server_key = KeyRequest::new().map_err(certificate)?;
    let incarnation = new_uuid().map_err(StartError::storage)?;
    let request = pb::JoinRequest {
        secret: token.secret.to_vec().into(),
        name: options.name.clone(),
        raft_addr: options.advertise.clone(),
        build: options.build.clone(),
        incarnation: incarnation.clone(),
        peer_csr: peer_key.request_pem,
        server_csr: server_key.request_pem,
        feature_level: tables::newest_level(),
        protocol: 1,
        request_id: random_id().map_err(StartError::Storage)?.to_vec().into(),
        replaces: replaces.unwrap_or(0),
        callback_nonce: nonce.map(Vec::from).unwrap_or_default().into(),
    };
    let answer = ask(&request, &token, &peer).await?;
    if answer.cluster_id != token.cluster_id {
        return Err(StartError::Join(
            "the answer is not that of the token's cluster".into(),
        ));
    }
    let slot = u8::try_from(answer.slot)
        .ok()
        .filter(|slot| (1..=127).contains(slot))
        .ok_or_else(|| StartError::Join("no valid slot given".into()))?;
    let identity = Identity {
        cluster_id: answer.cluster_id.clone(),
        node_id: answer.node_id,
        slot,
        name: options.name,
        incarnation,
        is_satellite: answer.satellite,
    };
    // The marker of the removal goes last, so that an interrupted join can be repeated.
    let was_removed = layout.removed().exists();
    if was_removed {
        layout.discard_state().map_err(StartError::storage)?;
    }
    let bundle = bundle(&answer, peer_key.key_pem, server_key.key_pem);
    layout
        .create()
        .and_then(|()| bundle.write(&layout))
        .and_then(|()| crate::network::login_secret::store(&layout, &answer.login_secret))
        .map_err(StartError::storage)?;
    Introductions::write(&layout, &answer.members.unwrap_or_default())
        .map_err(StartError::storage)?;
    create_log(&layout, options.log_store, &identity).await?;
    identity.write(&layout).map_err(StartError::storage)?;
    if was_removed {
        std::fs::remove_file(layout.removed()).map_err(StartError::storage)?;
    }
    tracing::info!(
        cluster = identity.cluster_id,
        node = identity.node_id,
        slot,
        name = identity.name,
        "joined"
    );
    Ok(JoinReport {
        cluster_id: identity.cluster_id,
        node_id: identity.node_id,
        slot,
    })
}

/// The certificates of the leader's answer, with the private keys that never left this node.
fn bundle(answer: &pb::JoinResponse, peer_key_pem: String, server_key_pem: String) -> Bundle {
    let given = |pem: &str| (!pem.is_empty()).then(|| pem.to_owned());
    Bundle {
        ca: AuthorityFiles {
            cert_pem: answer.ca_pem.clone(),
            key_pem: given(&answer.ca_key_pem),
        },
        client_ca: given(&answer.client_ca_pem).map(|cert_pem| AuthorityFiles {
            cert_pem,
            key_pem: given(&answer.client_ca_key_pem),
        }),
        peer_cert_pem: answer.peer_cert_pem.clone(),
        peer_key_pem,
        server: ServerFiles {
            cert_pem: answer.server_cert_pem.clone(),
            key_pem: server_key_pem,
        },
    }
}

/// Repeats the request until a leader decides. Each attempt has the same request id, and so gets the same node id.
async fn ask(
    request: &pb::JoinRequest,
    token: &JoinToken,
    peer: &str,
) -> Result<pb::JoinResponse, StartError> {
    let tls = |e: tonic::transport::Error| StartError::Join(format!("{peer}: {e}"));
    let verifier = tls::joining(token.pins.clone());
    // The verifier ignores the name. By default tonic takes the host, and refuses the brackets of an IPv6 address.
    let config = ClientTlsConfig::new().domain_name("join.quorumsql.internal");
    let channel = endpoint(peer)
        .map_err(tls)?
        .tls_config_with_verifier(config, verifier)
        .map_err(tls)?
        .connect_lazy();
    let mut client = InternalClient::new(channel);
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        let status = match tokio::time::timeout(left(deadline), client.join(request.clone())).await
        {
            Ok(Ok(answer)) => return Ok(answer.into_inner()),
            Ok(Err(status)) => status,
            Err(_) => return Err(StartError::Join(format!("{peer} does not answer"))),
        };
        let again = matches!(
            status.code(),
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled
        );
        if !again || left(deadline) < Duration::from_secs(1) {
            return Err(StartError::Join(format!("{peer}: {}", explain(&status))));
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
