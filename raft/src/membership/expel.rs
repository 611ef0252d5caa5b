//! Detects that this node is no longer a member, from the node's own tables or from the peers' refusals.

use std::{fs, io::Write, sync::atomic::Ordering, time::Duration};

use futures::future::join_all;
use quorumsql_proto::peer as pb;

use crate::network::roster::{Rows, incarnation_text, removed_text};
use crate::own_file;
use crate::{
    core::Core,
    error::StartError,
    identity::{Identity, Layout},
    network::{client::Peers, metadata},
    type_config::StoredMembership,
};

/// How long a starting node waits for peers to report its removal.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

impl Core {
    /// Stops consensus, and marks the data directory so that the node cannot start again.
    pub(crate) fn expelled(&self, reason: &str) {
        if let Err(e) = mark(&self.layout, reason) {
            tracing::error!(error = %e, "cannot write {}", self.layout.removed().display());
        }
        self.expelled.store(true, Ordering::Relaxed);
        self.stop(reason);
    }

    /// Expels this node if a peer's refusal says so. Returns whether the node was expelled.
    pub(crate) fn heed(&self, status: &tonic::Status) -> bool {
        let expelled = metadata::is_expelled(status);
        if expelled {
            self.expelled(status.message());
        }
        expelled
    }
}

fn mark(layout: &Layout, reason: &str) -> std::io::Result<()> {
    if layout.removed().exists() {
        return Ok(());
    }
    let mut file = fs::File::create(layout.removed())?;
    writeln!(file, "{reason}")?;
    file.sync_all()?;
    own_file::open(layout.root())?.sync_all()
}

/// Fails with [`StartError::Removed`] if a marker file, the node's own row or a peer says that this node is no longer a
/// member. Runs before consensus starts. Returns the answers of the voters that were reached.
pub(crate) async fn refuse_expelled(
    layout: &Layout,
    identity: &Identity,
    membership: &StoredMembership,
    rows: &Rows,
    peers: &Peers,
) -> Result<Vec<pb::ReportAnswer>, StartError> {
    match own_file::read_to_string(layout.removed()) {
        Ok(text) => return Err(StartError::Removed(text.trim_end().to_owned())),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
        Err(e) => {
            return Err(StartError::Storage(format!(
                "{}: {e}",
                layout.removed().display()
            )));
        }
    }
    if let Err(removed) = own_row(rows, identity) {
        // `join` takes a satellite's directory back only with the marker.
        if identity.is_satellite {
            mark(layout, &removed.to_string()).map_err(StartError::storage)?;
        }
        return Err(removed);
    }
    let asked =
        membership
            .voter_ids()
            .filter(|id| *id != identity.node_id)
            .filter_map(|id| {
                let address = &membership.get_node(&id)?.raft_addr;
                let mut client = peers.internal(id, address).ok()?;
                let report = pb::NodeReport {
                    node_id: identity.node_id,
                    incarnation: identity.incarnation.clone(),
                    ..Default::default()
                };
                Some(async move {
                    tokio::time::timeout(ASK_TIMEOUT, client.report_status(report)).await
                })
            });
    let mut answers = Vec::new();
    for answer in join_all(asked).await.into_iter().flatten() {
        match answer {
            Ok(answer) => answers.push(answer.into_inner()),
            Err(status) if metadata::is_expelled(&status) => {
                mark(layout, status.message()).map_err(StartError::storage)?;
                return Err(StartError::Removed(status.message().to_owned()));
            }
            Err(_) => {}
        }
    }
    Ok(answers)
}

/// Checks this node's row in its own `cluster_nodes`.
fn own_row(rows: &Rows, identity: &Identity) -> Result<(), StartError> {
    let Identity {
        cluster_id,
        node_id,
        incarnation,
        ..
    } = identity;
    match rows.get(node_id) {
        Some(row) if row.incarnation != *incarnation => Err(StartError::Removed(incarnation_text(
            cluster_id,
            *node_id,
            &row.incarnation,
        ))),
        Some(row) if row.gone => Err(StartError::Removed(removed_text(cluster_id, *node_id, row))),
        _ => Ok(()),
    }
}
