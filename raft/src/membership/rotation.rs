//! `ctl rotate-peer-key`: changes the peer key of a running member.
//!
//! ```text
//! its row has both keys ─► every member confirms that ─► files and connections change ─► its row has the new key alone
//! ```
//! Wherever a rotation is interrupted, all members accept the key in the node's files. Every member must confirm the
//! first step: a member that missed the step would refuse the node, and so get no entries while the node leads.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use quorumsql_proto::peer as pb;
use quorumsql_store::command::{
    NodeChange, Op, Origin, Outcome, Rejection, Request, RequestId, random_id,
};
use tonic::Status;

use super::authorities;
use crate::own_file;
use crate::{
    blocking,
    core::{Core, left},
    network::{
        authority::{KeyRequest, key_of_request},
        client::explain,
        tls::KeyHash,
    },
};

/// The time limit of each step.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before a member is asked again.
const PAUSE: Duration = Duration::from_millis(50);

/// Rotates the key, and returns the index from which the old key is refused.
pub(crate) async fn rotate(core: &Core, origin: Origin) -> Result<u64, Rejection> {
    let _turn = core
        .rotation_turn
        .try_lock()
        .map_err(|_| failed("another rotation is under way on this node"))?;
    let request = KeyRequest::new().map_err(failed)?;
    let next = key_of_request(&request.request_pem).map_err(failed)?;
    let certificate = authorities::certificate_for(core, &request.request_pem)
        .await
        .map_err(failed)?;
    record(core, &origin, [core.key().0, next.0].concat()).await?;

    let rows = core.refresh_roster().map_err(failed)?;
    if rows
        .get(&core.identity.node_id)
        .is_none_or(|row| row.next_key != Some(next))
    {
        return Err(failed("this node lags behind the leader"));
    }
    let mut members = core.roster.members().members;
    members.retain(|member| member.node_id != core.identity.node_id);
    try_join_all(
        members
            .into_iter()
            .map(|member| confirmed_by(core, member, next)),
    )
    .await?;

    let tls = core.tls.clone();
    blocking::run(move || tls.replace_key(certificate, request.key_pem))
        .await
        .map_err(failed)?
        .map_err(failed)?;
    let index = record(core, &origin, next.0.to_vec())
        .await
        .map_err(|rejection| {
            let message = format!(
                "the new key is in use, but the old one may still be accepted; rotate again: {}",
                rejection.message
            );
            Rejection {
                message,
                ..rejection
            }
        })?;
    tracing::info!(
        index,
        "this node has a new key for its peers; the old one is refused from now on"
    );
    Ok(index)
}

async fn record(core: &Core, origin: &Origin, hashes: Vec<u8>) -> Result<u64, Rejection> {
    let id = RequestId {
        client: random_id().map_err(failed)?,
        seq: 1,
    };
    let op = Op::ChangeNode {
        node_id: core.identity.node_id,
        change: NodeChange::Keys(hashes),
    };
    match core
        .submit(Request {
            id,
            origin: origin.clone(),
            op,
            timeout: TIMEOUT,
        })
        .await
    {
        Outcome::Committed(committed) => Ok(committed.index),
        Outcome::Rejected(rejection) | Outcome::Unknown(rejection) => Err(rejection),
    }
}

async fn confirmed_by(
    core: &Core,
    member: pb::KnownMember,
    next: KeyHash,
) -> Result<(), Rejection> {
    let deadline = Instant::now() + TIMEOUT;
    let id = member.node_id;
    let mut client = core.peers.internal(id, &member.raft_addr).map_err(failed)?;
    let mut reason = "no answer".to_owned();
    while !left(deadline).is_zero() {
        match tokio::time::timeout(
            left(deadline),
            client.confirm_key(pb::NextKey {
                sha256: next.0.to_vec().into(),
            }),
        )
        .await
        {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(status)) => reason = explain(&status),
            Err(_) => break,
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(failed(format!(
        "node {id} does not confirm the new one ({reason}); start it or remove it first"
    )))
}

/// Succeeds if this node durably accepts `sha256` as the next key of node `id`.
pub(crate) async fn confirm(core: &Core, id: u64, sha256: &[u8]) -> Result<(), Status> {
    let rows = core
        .refresh_roster()
        .map_err(|e| Status::unavailable(e.to_string()))?;
    if rows
        .get(&id)
        .and_then(|row| row.next_key)
        .is_none_or(|next| next.0 != sha256)
    {
        return Err(Status::unavailable("it has not applied the entry yet"));
    }
    // Commits of `state.db` are not synced. After a power loss, this node would apply the entry again only if it
    // accepted the leader's key.
    let wal = core.layout.state().with_extension("db-wal");
    Ok(blocking::run(move || own_file::open(wal)?.sync_data()).await??)
}

fn failed(reason: impl std::fmt::Display) -> Rejection {
    Rejection::admin(format!("the key is not rotated: {reason}"))
}
