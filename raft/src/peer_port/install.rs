//! Hands a received snapshot to openraft, and answers the leader only when the snapshot's entries
//! are on disk.

use openraft::raft::SnapshotResponse;

use crate::machine::Raft;
use crate::type_config::{Snapshot, TypeConfig, Vote};

/// Installs `snapshot` from the leader with `vote`. The error says why consensus has ended.
///
/// The leader takes the answer to mean that this node has stored the snapshot's entries. openraft
/// answers at once if the entries are known to be committed, although this node's copy may not be
/// flushed yet. An entry is applied only after its flush (R2), so this function waits until the
/// entries are applied.
pub(crate) async fn install_snapshot(
    raft: &Raft,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<SnapshotResponse<TypeConfig>, String> {
    let last = snapshot.meta.last_log_id.map(|id| id.index);
    let response = raft.install_full_snapshot(vote, snapshot).await;
    let response = response.map_err(|e| e.to_string())?;
    if response.vote == vote {
        let wait = raft.wait(None);
        let applied = wait.applied_index_at_least(last, "the snapshot's entries");
        applied.await.map_err(|e| e.to_string())?;
    }
    Ok(response)
}
