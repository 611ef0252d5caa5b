//! Fetches the certificate authorities' keys after a promotion, and gets a certificate for a key rotation.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorumsql_proto::peer::{self as pb, internal_client::InternalClient};
use tonic::{Response, Status};

use crate::{
    core::Core,
    network::{
        authority::Authority,
        certificates,
        client::{PeerChannel, explain},
    },
};

/// The timeout for one voter's answer, and the pause between two rounds.
const PATIENCE: Duration = Duration::from_secs(2);

/// Fetches the authorities' keys as soon as this node's row says `voter`, because a leader needs the keys to admit
/// nodes. Ends when this node has the keys.
pub(crate) async fn fetch_when_promoted(core: Arc<Core>) {
    let mut applied = core.state.watch();
    while Authority::load(&core.layout).is_err() {
        while !is_voter(&core, core.identity.node_id) {
            if applied.changed().await.is_err() {
                return;
            }
        }
        let given = ask_voters(&core, |mut voter| async move {
            voter.read_authorities(pb::AuthoritiesRequest {}).await
        })
        .await;
        match given.and_then(|given| {
            certificates::write_authorities(&core.layout, given).map_err(|e| e.to_string())
        }) {
            Ok(()) => tracing::info!(
                "this node is promoted and has fetched the keys of the cluster's authorities"
            ),
            Err(reason) => tracing::warn!(
                reason,
                "this node is promoted and lacks the keys of the cluster's authorities; it asks again"
            ),
        }
        tokio::time::sleep(PATIENCE).await;
    }
}

fn is_voter(core: &Core, id: u64) -> bool {
    core.refresh_roster().is_ok_and(|rows| {
        rows.get(&id)
            .is_some_and(|row| row.voter && row.is_member())
    })
}

/// Returns the authorities' keys, if node `to` is a voter.
pub(crate) fn hand_out(core: &Core, to: u64) -> Result<pb::Authorities, Status> {
    if !is_voter(core, to) {
        return Err(Status::permission_denied(format!(
            "node {to} is not a voter"
        )));
    }
    let clients = Authority::load_for_clients(&core.layout).map_err(unable)?;
    let (client_ca_pem, client_ca_key_pem) = clients
        .map(|clients| (clients.cert_pem, clients.key_pem))
        .unwrap_or_default();
    Ok(pb::Authorities {
        ca_key_pem: Authority::load(&core.layout).map_err(unable)?.key_pem,
        client_ca_pem,
        client_ca_key_pem,
    })
}

/// Issues a certificate for the next key of node `id`. Peers accept the certificate only once the key is in the node's
/// row.
pub(crate) fn certify(core: &Core, id: u64, request_pem: &str) -> Result<String, Status> {
    Authority::load(&core.layout)
        .map_err(unable)?
        .issue_peer(request_pem, id, &core.identity.cluster_id)
        .map_err(unable)
}

/// Gets a certificate for this node's next key. A learner asks a voter to sign.
pub(super) async fn certificate_for(core: &Core, request_pem: &str) -> Result<String, String> {
    if let Ok(certificate) = certify(core, core.identity.node_id, request_pem) {
        return Ok(certificate);
    }
    Ok(ask_voters(core, |mut voter| async move {
        voter
            .certify_key(pb::Pem {
                text: request_pem.into(),
            })
            .await
    })
    .await?
    .text)
}

/// Calls the other voters in turn, and returns the first answer or else the last error.
async fn ask_voters<T, F>(
    core: &Core,
    call: impl Fn(InternalClient<PeerChannel>) -> F,
) -> Result<T, String>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let voters = (core.status().members.into_iter())
        .filter(|member| member.voter && member.node_id != core.identity.node_id)
        .map(|member| (member.node_id, member.raft_addr))
        .collect();
    ask_in_turn(voters, |id, address| core.peers.internal(id, address), call).await
}

/// As [`ask_voters`], for `voters` with these ids and addresses.
pub(super) async fn ask_in_turn<T, F>(
    voters: BTreeMap<u64, String>,
    connect: impl Fn(u64, &str) -> Result<InternalClient<PeerChannel>, Status>,
    call: impl Fn(InternalClient<PeerChannel>) -> F,
) -> Result<T, String>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let mut reason = "there is no other voter".to_owned();
    for (id, address) in voters {
        let client = connect(id, &address).map_err(|status| explain(&status))?;
        reason = match tokio::time::timeout(PATIENCE, call(client)).await {
            Ok(Ok(answer)) => return Ok(answer.into_inner()),
            Ok(Err(status)) => format!("node {id}: {}", explain(&status)),
            Err(_) => format!("node {id} does not answer"),
        };
    }
    Err(reason)
}

fn unable(cause: impl std::fmt::Display) -> Status {
    Status::failed_precondition(cause.to_string())
}
