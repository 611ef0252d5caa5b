//! Opens the log, the state and the snapshots of a data directory, and checks that all belong to the same node.

use std::{sync::Arc, time::Duration};

use quorumsql_store::state_machine::{StateMachine, StorageError};

use crate::{
    divergence,
    error::StartError,
    identity::{Identity, Layout},
    log_store::LogStore,
    machine::Machine,
    network::roster,
    options::{LogStoreKind, RaftOptions},
    snapshots::Snapshots,
};

/// Opens a read-only connection to `state.db`. TEMP tables can still be written.
pub(crate) fn open_reader(layout: &Layout) -> rusqlite::Result<rusqlite::Connection> {
    let flags = rusqlite::OpenFlags::SQLITE_OPEN_READ_ONLY
        | rusqlite::OpenFlags::SQLITE_OPEN_NO_MUTEX
        | rusqlite::OpenFlags::SQLITE_OPEN_URI;
    let connection = rusqlite::Connection::open_with_flags(layout.state(), flags)?;
    connection.busy_timeout(Duration::from_secs(1))?;
    Ok(connection)
}

type Storage = (LogStore, Arc<StateMachine>, Arc<Snapshots>);

pub(super) async fn open_storage(
    layout: &Layout,
    options: &RaftOptions,
    identity: &Identity,
) -> Result<Storage, StartError> {
    layout.create().map_err(StartError::storage)?;
    let layout = layout.clone();
    let kind = options.log_store;
    let raft = layout.raft();
    let owner = owner(identity);
    let cluster_id = identity.cluster_id.clone();
    let node_id = identity.node_id;
    let open = move || {
        divergence::refuse_contradicted(layout.root(), node_id)?;
        let lost = || StartError::Removed(roster::lost_log_text(&cluster_id, node_id));
        let log = LogStore::reopen(&layout.raft(), kind, &owner)?.ok_or_else(lost)?;
        let state = StateMachine::open(&layout.state()).map_err(|e| match e {
            StorageError::Altered { .. } => {
                StartError::Diverged(format!("{e}; replace this node, or restore a backup"))
            }
            StorageError::NewerState { .. } => StartError::NewerState(e.to_string()),
            e => StartError::Storage(e.to_string()),
        })?;
        let snapshots = Snapshots::open(&layout.snapshots()).map_err(StartError::storage)?;
        check_cluster(&layout, &cluster_id)?;
        Ok((log, Arc::new(state), Arc::new(snapshots)))
    };
    // sled panics on an inconsistent file.
    quorumsql_tasks::spawn_blocking(open)
        .await
        .map_err(|e| StartError::LogUnreadable(format!("{}: {e}", raft.display())))?
}

/// The text by which a log records the node that owns the log.
pub(crate) fn owner(identity: &Identity) -> String {
    format!(
        "cluster {} node {} incarnation {}",
        identity.cluster_id, identity.node_id, identity.incarnation
    )
}

/// Creates the log of a new node. A later start takes an identity without a log for a lost disk.
pub(crate) async fn create_log(
    layout: &Layout,
    kind: LogStoreKind,
    identity: &Identity,
) -> Result<(), StartError> {
    let directory = layout.raft();
    let owner = owner(identity);
    let open = quorumsql_tasks::spawn_blocking(move || LogStore::open(&directory, kind, &owner));
    let log = open.await.map_err(StartError::storage)??;
    log.close().await.map_err(StartError::storage)
}

/// Checks that `state.db` belongs to the cluster in the `identity` file. A node that has applied nothing has no cluster
/// id yet.
fn check_cluster(layout: &Layout, expected: &str) -> Result<(), StartError> {
    let read = |connection: rusqlite::Connection| {
        connection.query_row("SELECT cluster_id FROM raft_meta", [], |row| row.get(0))
    };
    let found: String = open_reader(layout)
        .and_then(read)
        .map_err(|e| StartError::Storage(format!("state.db: {e}")))?;
    if found.is_empty() || found == expected {
        return Ok(());
    }
    Err(StartError::Identity(format!(
        "state.db belongs to cluster {found}, the identity file says {expected}"
    )))
}

/// Writes a snapshot if the state is ahead of the log (R4). openraft purges the log up to the applied index, which is
/// allowed only up to a snapshot.
pub(crate) async fn snapshot_if_ahead(machine: &Machine, log: &LogStore) -> Result<(), StartError> {
    let (applied, _) = machine.applied().map_err(StartError::storage)?;
    if applied > log.last()
        && machine
            .snapshots()
            .current()
            .is_none_or(|current| current.meta.last_log_id < applied)
    {
        tracing::warn!(?applied, last = ?log.last(), "state.db is ahead of the raft log: writing a snapshot first");
        machine.snapshot().await.map_err(StartError::storage)?;
    }
    Ok(())
}

/// Refuses a log whose term is older than the applied state. Such a node has lost its vote and could vote twice in one
/// term, which is harmless only for the sole voter.
pub(super) fn refuse_lost_vote(
    log: &LogStore,
    state: &StateMachine,
    mut voters: impl Iterator<Item = u64>,
    identity: &Identity,
) -> Result<(), StartError> {
    if log.term() < state.applied().term && voters.any(|voter| voter != identity.node_id) {
        return Err(StartError::Removed(roster::lost_log_text(
            &identity.cluster_id,
            identity.node_id,
        )));
    }
    Ok(())
}
