//! `raft-inspect` and `force-new-cluster`, which work on a stopped member of a cluster that has lost its majority for
//! good.

use std::{
    fs, io,
    net::TcpListener,
    path::{Path, PathBuf},
};

use openraft::{RaftLogReader, storage::RaftLogStorage};
use quorumsql_store::command::now_ms;
use quorumsql_store::state_machine::{ApplyEntry, StateMachine};
use quorumsql_tasks::BoxFuture;

use super::{
    Purpose, backup,
    restore::{self, NewCluster},
};
use crate::own_file;
use crate::{
    convert,
    core::owner,
    divergence,
    error::StartError,
    identity::{Identity, Layout},
    log_store::LogStore,
    machine::to_apply,
    options::RaftOptions,
    type_config::log_id,
};

/// The files of the old cluster. The identity is moved first, so that the node cannot start with only some of the
/// files.
const OLD_FILES: [&str; 10] = [
    "identity",
    "raft",
    "snapshots",
    "state.db",
    "state.db-wal",
    "state.db-shm",
    "tls",
    "introductions",
    "locations",
    "removed",
];

/// The log position and peers of a stopped node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SurvivorReport {
    /// The node's identity.
    pub identity: Identity,
    /// The term and index of the last entry. The survivor with the highest pair has the most recent log.
    pub last: (u64, u64),
    /// The index of the last entry that is applied to the tables.
    pub applied_index: u64,
    /// Name and peer address of the other members.
    pub others: Vec<(String, String)>,
}

struct Survivor {
    identity: Identity,
    state: StateMachine,
    unapplied: Vec<ApplyEntry>,
    /// The bound peer port, which keeps the node from starting meanwhile.
    peer_port: Option<TcpListener>,
}

/// Reads the data directory of a stopped node. Blocks.
///
/// # Errors
/// The node is running, or the files are damaged.
pub fn inspect(options: &RaftOptions) -> BoxFuture<'_, Result<SurvivorReport, StartError>> {
    Box::pin(async move {
        let Survivor {
            identity,
            state,
            unapplied,
            ..
        } = open(options).await?;
        let applied = state.applied();
        let membership =
            convert::decode_membership(&applied.membership).map_err(StartError::storage)?;
        let others = membership
            .nodes()
            .filter(|(id, _)| **id != identity.node_id);
        let others = others
            .map(|(_, node)| (node.name.clone(), node.raft_addr.clone()))
            .collect();
        let last = unapplied
            .last()
            .map_or((applied.term, applied.index), |entry| {
                (entry.term, entry.index)
            });
        Ok(SurvivorReport {
            identity,
            last,
            applied_index: applied.index,
            others,
        })
    })
}

/// Creates a new cluster from this node's state and log. Also returns the directory that keeps the old files. Blocks.
///
/// # Errors
/// As for [`inspect`], or storage fails. Once any file is moved, the directory of the old files has a `backup` for
/// [`super::restore()`].
pub fn force_new_cluster(
    options: &RaftOptions,
) -> BoxFuture<'_, Result<(NewCluster, PathBuf), StartError>> {
    Box::pin(async move {
        let Survivor {
            identity,
            state,
            unapplied,
            peer_port: _held,
        } = open(options).await?;
        let kept = options.data_dir.join(format!("old-cluster-{}", now_ms()));
        fs::create_dir(&kept).map_err(StartError::storage)?;
        let file = kept.join("backup");
        back_up(state, unapplied, &Layout::new(&options.data_dir), &file)?;
        set_aside(&options.data_dir, &kept).map_err(StartError::storage)?;
        let purpose = if identity.is_drill() {
            Purpose::Drill
        } else {
            Purpose::Recovery
        };
        let unfinished = |e| {
            StartError::Backup(format!(
                "{e}; go on with quorumsql restore {} into an empty data directory",
                file.display()
            ))
        };
        Ok((
            restore::found(options, &file, purpose, Some(identity.node_id))
                .await
                .map_err(unfinished)?,
            kept,
        ))
    })
}

async fn open(options: &RaftOptions) -> Result<Survivor, StartError> {
    let layout = Layout::new(&options.data_dir);
    let identity = Identity::read(&layout)?;
    let peer_port = options.reserve_peer_port()?;
    divergence::refuse_contradicted(layout.root(), identity.node_id)?;
    let state = StateMachine::open(&layout.state()).map_err(StartError::storage)?;
    let applied = state.applied();
    let mut entries = Vec::new();
    if let Some(mut log) = LogStore::salvage(&layout.raft(), options.log_store, &owner(&identity))?
    {
        entries = log
            .get_log_reader()
            .await
            .try_get_log_entries(applied.index + 1..)
            .await
            .map_err(StartError::storage)?;
        log.close().await.map_err(StartError::storage)?;
    }
    let unapplied = entries
        .iter()
        .take_while(|entry| entry.log_id > log_id(applied.term, applied.index))
        .map(to_apply)
        .collect();
    Ok(Survivor {
        identity,
        state,
        unapplied,
        peer_port,
    })
}

/// Writes a backup that includes the unapplied entries, as an election would: the old leader may have acknowledged
/// entries whose commit this node never heard of. The entries are applied to a copy, so that the old files stay valid.
fn back_up(
    state: StateMachine,
    unapplied: Vec<ApplyEntry>,
    layout: &Layout,
    file: &Path,
) -> Result<(), StartError> {
    let scratch = file.with_extension("db");
    let copy = state
        .copy_to(&scratch)
        .and_then(|()| StateMachine::open(&scratch))
        .map_err(StartError::storage)?;
    copy.apply(unapplied).map_err(StartError::storage)?;
    backup::write(&copy, layout, file)?;
    drop(copy);
    fs::remove_file(scratch).map_err(StartError::storage)
}

fn set_aside(data_dir: &Path, kept: &Path) -> io::Result<()> {
    for name in OLD_FILES.iter().filter(|name| data_dir.join(name).exists()) {
        fs::rename(data_dir.join(name), kept.join(name))?;
    }
    own_file::open(kept)?.sync_all()?;
    own_file::open(data_dir)?.sync_all()
}
