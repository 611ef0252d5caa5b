//! `raft-rebuild`: replaces the damaged log of a cluster's only voter.
//!
//! `state.db` has all applied entries. The next start finds the state ahead of the new log, and writes a snapshot first
//! (R4). With other voters a rebuild is unsafe, because this node may have acknowledged entries that are now lost. Such
//! a node must be removed and join again.

use std::{fs, path::PathBuf};

use openraft::storage::RaftLogStorage;
use quorumsql_store::state_machine::StateMachine;
use quorumsql_tasks::BoxFuture;

use crate::{
    convert,
    core::owner,
    error::StartError,
    full_disk,
    identity::{Identity, Layout},
    log_store::LogStore,
    options::RaftOptions,
    runtime::on_own_runtime,
    type_config::Vote,
};

/// The result of [`rebuild()`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RebuildReport {
    /// The index of the last change that the node still has.
    pub applied_index: u64,
    /// The directory to which the damaged log was moved.
    pub damaged: PathBuf,
}

/// Moves the damaged log of a stopped node aside, and creates an empty log.
///
/// # Errors
/// The log is intact or in use, or the node is not the only voter; nothing is changed then. Storage may fail too.
pub fn rebuild(options: &RaftOptions) -> BoxFuture<'_, Result<RebuildReport, StartError>> {
    Box::pin(async move {
        let options = options.clone();
        on_own_runtime(async move { renew(&options).await }).await
    })
}

async fn renew(options: &RaftOptions) -> Result<RebuildReport, StartError> {
    let layout = Layout::new(&options.data_dir);
    let identity = Identity::read(&layout)?;
    let _peer_port = options.reserve_peer_port()?;
    let directory = layout.raft();
    let kind = options.log_store;
    let owned_by = owner(&identity);
    match quorumsql_tasks::spawn_blocking(move || {
        LogStore::reopen(&directory, kind, &owned_by).map(|log| log.map(drop))
    })
    .await
    {
        Err(_) | Ok(Err(StartError::Storage(_) | StartError::LogUnreadable(_)))
            if full_disk::is_full(layout.root()) =>
        {
            return Err(StartError::DiskFull {
                directory: layout.root().display().to_string(),
                cause: "the raft log cannot be opened".into(),
            });
        }
        // The outer error is a panic of sled on an inconsistent file.
        Err(_) | Ok(Ok(None) | Err(StartError::LogDamaged { .. })) => {}
        Ok(Err(StartError::LogInUse(_))) => {
            return Err(StartError::Options(
                "the node is running (its raft log is in use): stop it first".into(),
            ));
        }
        Ok(Err(StartError::Storage(_) | StartError::LogUnreadable(_))) => {}
        Ok(Err(e)) => return Err(e),
        Ok(Ok(Some(()))) => {
            return Err(StartError::Options(
                "the raft log is not damaged: nothing was changed".into(),
            ));
        }
    }
    let state = StateMachine::open(&layout.state()).map_err(StartError::storage)?;
    let applied = state.applied();
    let membership =
        convert::decode_membership(&applied.membership).map_err(StartError::storage)?;
    if membership
        .voter_ids()
        .any(|voter| voter != identity.node_id)
        || membership.voter_ids().count() != 1
    {
        let reason = format!(
            "node {} is not the only voter: remove this member and join it again",
            identity.node_id
        );
        return Err(StartError::Options(reason));
    }

    let damaged = layout
        .root()
        .join(format!("raft-damaged-at-{}", applied.index));
    if damaged.exists() {
        return Err(StartError::Options(format!(
            "{} is in the way",
            damaged.display()
        )));
    }
    fs::create_dir_all(layout.raft())
        .and_then(|()| fs::rename(layout.raft(), &damaged))
        .map_err(storage)?;
    layout.create().map_err(storage)?;
    let mut log = LogStore::open(&layout.raft(), options.log_store, &owner(&identity))?;
    // The next election must have a later term than any applied entry.
    log.save_vote(&Vote::new(applied.term, identity.node_id))
        .await
        .map_err(storage)?;
    log.close().await.map_err(storage)?;
    Ok(RebuildReport {
        applied_index: applied.index,
        damaged,
    })
}

fn storage(e: std::io::Error) -> StartError {
    StartError::Storage(e.to_string())
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use quorumsql_store::command::Outcome;

    use super::*;
    use crate::{
        LogStoreKind,
        tests::cluster::{Node, PATIENCE, cluster},
    };

    async fn insert(node: &mut Node, host: &str) {
        let outcome = node
            .submit(format!(
                "INSERT INTO mysql_servers (hostgroup_id, hostname) VALUES (1, '{host}')"
            ))
            .await;
        assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
    }

    /// Kills the node, and waits until the last thread has released the port.
    async fn stop(node: &mut Node) {
        node.kill();
        let begin = Instant::now();
        while node.options.reserve_peer_port().is_err() {
            assert!(
                begin.elapsed() < PATIENCE,
                "{} still listens",
                node.options.name
            );
            tokio::task::yield_now().await;
        }
    }

    /// Deletes an entry from the middle of a stopped node's log.
    fn damage(node: &Node) {
        let file =
            rusqlite::Connection::open(node.options.data_dir.join("raft/log.sqlite")).unwrap();
        let sql = "DELETE FROM log WHERE idx = (SELECT max(idx) - 2 FROM log)";
        assert_eq!(file.execute(sql, []).unwrap(), 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_only_voter_goes_on_with_what_it_had_applied() {
        let mut nodes = cluster(1, LogStoreKind::Sqlite).await;
        for host in ["a", "b", "c", "d"] {
            insert(&mut nodes[0], host).await;
        }
        let before = nodes[0].on().status();
        let options = nodes[0].options.clone();
        assert!(
            rebuild(&options)
                .await
                .unwrap_err()
                .to_string()
                .contains("the node is running")
        );
        stop(&mut nodes[0]).await;
        assert!(
            rebuild(&options)
                .await
                .unwrap_err()
                .to_string()
                .contains("not damaged")
        );
        damage(&nodes[0]);
        let report = rebuild(&options).await.unwrap();
        assert_eq!(report.applied_index, before.applied_index);
        assert!(report.damaged.join("log.sqlite").exists());
        nodes[0].start().await;
        nodes[0]
            .await_status("leading", |status| {
                status.leader_id.is_some() && status.term > before.term
            })
            .await;
        insert(&mut nodes[0], "e").await;
        assert_eq!(nodes[0].hosts(), ["a", "b", "c", "d", "e"]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn one_of_several_voters_is_told_to_join_again() {
        let mut nodes = cluster(2, LogStoreKind::Sqlite).await;
        stop(&mut nodes[1]).await;
        damage(&nodes[1]);
        let refused = rebuild(&nodes[1].options).await.unwrap_err().to_string();
        assert!(
            refused.ends_with("is not the only voter: remove this member and join it again"),
            "{refused}"
        );
        fs::remove_dir_all(nodes[1].options.data_dir.join("raft")).unwrap();
        assert_eq!(
            rebuild(&nodes[1].options).await.unwrap_err().to_string(),
            refused,
            "a log that is gone is not made anew"
        );
    }
}
