//! What a member needs of the authorities after its join: their keys when it is promoted, and a signature when it rotates its own key.

use std::{sync::Arc, time::Duration};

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

/// For the answer of one voter, and between two rounds of asking.
const PATIENCE: Duration = Duration::from_secs(2);

/// Runs until this node has the keys, which it fetches as soon as its row says `voter`: as a leader it must let nodes in.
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

/// The keys, for a member that may vote.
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

/// A certificate for the next key of node `id`. It opens nothing until that key is in the node's row.
pub(crate) fn certify(core: &Core, id: u64, request_pem: &str) -> Result<String, Status> {
    Authority::load(&core.layout)
        .map_err(unable)?
        .issue_peer(request_pem, id, &core.identity.cluster_id)
        .map_err(unable)
}

/// A certificate for this node's next key; a learner has a voter sign it.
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

/// The first answer of another voter, or the last reason why there is none.
async fn ask_voters<T, F>(
    core: &Core,
    call: impl Fn(InternalClient<PeerChannel>) -> F,
) -> Result<T, String>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let mut voters = core.status().members;
    voters.retain(|member| member.voter && member.node_id != core.identity.node_id);
    let mut reason = "there is no other voter".to_owned();
    for voter in voters {
        let client = core
            .peers
            .internal(voter.node_id, &voter.raft_addr)
            .map_err(|status| explain(&status))?;
        reason = match tokio::time::timeout(PATIENCE, call(client)).await {
            Ok(Ok(answer)) => return Ok(answer.into_inner()),
            Ok(Err(status)) => format!("node {}: {}", voter.node_id, explain(&status)),
            Err(_) => format!("node {} does not answer", voter.node_id),
        };
    }
    Err(reason)
}

fn unable(cause: impl std::fmt::Display) -> Status {
    Status::failed_precondition(cause.to_string())
}
