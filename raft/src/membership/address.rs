//! The only member of a cluster adopts the address in its bootstrap file, so that a node that began
//! alone on loopback can get peers. Once there are further members, an address never changes.

use quorumsql_proto::log as log_pb;
use rusqlite::{Connection, OpenFlags};

use super::change::{propose, set_member};
use crate::{
    core::Core,
    error::StartError,
    identity::{Identity, Layout},
    network::roster::{self, MemberRow, Rows},
    options::RaftOptions,
    type_config::Member,
};

/// The row of `node_id`, if the cluster has no other member.
fn only_member(rows: &Rows, node_id: u64) -> Option<&MemberRow> {
    let mut members = rows.iter().filter(|(_, row)| row.is_member());
    let (id, row) = members.next()?;
    (*id == node_id && members.next().is_none()).then_some(row)
}

/// Whether the data directory belongs to the only member of a cluster. The node may be running.
///
/// # Errors
/// The tables cannot be read.
pub fn is_alone(options: &RaftOptions, identity: &Identity) -> Result<bool, StartError> {
    let state = Layout::new(&options.data_dir).state();
    // A node that has joined has no tables before its first start.
    if !state.exists() {
        return Ok(false);
    }
    let rows = Connection::open_with_flags(state, OpenFlags::SQLITE_OPEN_READ_ONLY)
        .and_then(|connection| roster::read(&connection, &[identity.node_id]))
        .map(Rows::new)
        .map_err(StartError::storage)?;
    Ok(only_member(&rows, identity.node_id).is_some())
}

/// Records the advertised address in the leader's row and in the membership, if the leader is alone.
pub(super) async fn adopt(core: &Core, rows: &Rows) -> Result<(), String> {
    let node_id = core.identity.node_id;
    let advertise = &core.options.advertise;
    let Some(row) = only_member(rows, node_id) else {
        return Ok(());
    };
    if row.member.raft_addr != *advertise {
        let address = log_pb::NodeUpsert {
            node_id,
            raft_addr: Some(advertise.clone()),
            ..Default::default()
        };
        propose(core, log_pb::log_entry::Op::NodeUpsert(address)).await?;
        tracing::info!(
            from = row.member.raft_addr,
            to = advertise,
            "the only member of the cluster has a new address"
        );
    }
    let member = Member {
        raft_addr: advertise.clone(),
        name: row.member.name.clone(),
    };
    set_member(core, node_id, member).await
}
