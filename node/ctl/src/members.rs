//! `ctl remove`, `leave`, `promote`, `demote`, `replace`, `transfer-leadership` and `rotate-peer-key`.

use anyhow::bail;
use quorumsql_proto::admin::{
    LeaveRequest, Member, MemberRequest, RemoveRequest, ReplaceRequest, RotatePeerKeyRequest,
    StatusRequest, TransferLeadershipRequest,
};

use super::{cluster_admin, refused, warn};
use crate::args::GrpcArgs;
use crate::args::members::MemberVerb;
use crate::output::Format;

pub(super) async fn run(
    connection: &GrpcArgs,
    verb: &MemberVerb,
    format: Format,
) -> anyhow::Result<()> {
    let mut client = cluster_admin(connection).await?;
    let cluster = client
        .status(StatusRequest {})
        .await
        .map_err(refused)?
        .into_inner();
    let id = |node: &str| resolve(&cluster.members, node);
    let report = |node_id: u64, what: &str, index: u64, warnings: &[String]| {
        warn(warnings);
        let answer =
            serde_json::json!({ "node_id": node_id, "index": index, "warnings": warnings });
        format.print(&answer, |_| {
            format!("node {node_id} {what} at index {index}\n")
        })
    };
    match verb {
        MemberVerb::Remove { node, force } => {
            let done = client
                .remove(RemoveRequest {
                    node_id: id(node)?,
                    force: *force,
                })
                .await
                .map_err(refused)?
                .into_inner();
            report(id(node)?, "removed", done.index, &done.warnings)
        }
        MemberVerb::Leave => {
            let done = client
                .leave(LeaveRequest {})
                .await
                .map_err(refused)?
                .into_inner();
            report(cluster.node_id, "removed", done.index, &done.warnings)
        }
        MemberVerb::Promote { node } => {
            let done = client
                .promote(MemberRequest { node_id: id(node)? })
                .await
                .map_err(refused)?
                .into_inner();
            report(id(node)?, "promoted", done.index, &done.warnings)
        }
        MemberVerb::Demote { node } => {
            let done = client
                .demote(MemberRequest { node_id: id(node)? })
                .await
                .map_err(refused)?
                .into_inner();
            report(id(node)?, "demoted", done.index, &done.warnings)
        }
        MemberVerb::Replace { node, with } => {
            let old_node_id = id(node)?;
            let new_node_id = id(with)?;
            let done = client
                .replace(ReplaceRequest {
                    old_node_id,
                    new_node_id,
                })
                .await
                .map_err(refused)?
                .into_inner();
            report(
                old_node_id,
                &format!("replaced by node {new_node_id}"),
                done.index,
                &done.warnings,
            )
        }
        MemberVerb::TransferLeadership { to } => {
            let request = TransferLeadershipRequest {
                to: to.as_deref().map_or(Ok(0), id)?,
                timeout_ms: 0,
            };
            let done = client
                .transfer_leadership(request)
                .await
                .map_err(refused)?
                .into_inner();
            format.print(&done, |done| {
                format!(
                    "node {} leads, after {} ms\n",
                    done.new_leader, done.took_ms
                )
            })
        }
        MemberVerb::RotatePeerKey => {
            let done = client
                .rotate_peer_key(RotatePeerKeyRequest {})
                .await
                .map_err(refused)?
                .into_inner();
            report(cluster.node_id, "got a new key", done.index, &done.warnings)
        }
    }
}

/// Finds a member by id if `node` is a number, otherwise by name.
fn resolve(members: &[Member], node: &str) -> anyhow::Result<u64> {
    let named: Vec<u64> = members
        .iter()
        .filter(|member| member.name == node)
        .map(|member| member.node_id)
        .collect();
    match (node.parse(), &named[..]) {
        (Ok(id), &[other, ..]) if id != other => {
            bail!(
                "{node} is the name of node {other}, and may be an id, too: give a name or id that is not both"
            )
        }
        (Ok(id), _) | (_, &[id]) => Ok(id),
        (_, []) => bail!("no member is called {node}: quorumsql ctl status lists them"),
        (_, ids) => bail!(
            "the nodes {ids:?} are called {node}, because one replaces the other: give the id"
        ),
    }
}
