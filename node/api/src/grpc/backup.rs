//! `ClusterAdmin.Backup`: writes the backup to this node's disk, then streams the file.

use std::sync::Arc;

use futures::stream::{self, BoxStream, StreamExt as _};
use quorumsql_proto::admin::BackupChunk;
use quorumsql_raft::Consensus;
use tokio::io::AsyncReadExt as _;
use tokio::sync::Semaphore;
use tonic::Status;

const CHUNK_BYTES: usize = 256 << 10;
/// The most concurrent backups. Each backup uses as much disk as `state.db` until the caller has
/// read it.
const AT_ONCE: usize = 2;

pub(super) type BackupChunks = BoxStream<'static, Result<BackupChunk, Status>>;

/// The backups that are under way.
pub(super) struct Backups(Arc<Semaphore>);

impl Backups {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(AT_ONCE)))
    }

    /// Makes a backup of the applied state, and returns the file's chunks.
    pub(super) async fn begin(&self, consensus: Consensus) -> Result<BackupChunks, Status> {
        let crowded = |_| {
            Status::resource_exhausted(format!("this node is sending {AT_ONCE} backups already"))
        };
        let place = self.0.clone().try_acquire_owned().map_err(crowded)?;
        let made = quorumsql_tasks::spawn_blocking(move || {
            consensus
                .backup()
                .map(|file| (tokio::fs::File::from_std(file), place))
        })
        .await;
        let made = made
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(|error| Status::internal(error.to_string()))?;
        let chunks = stream::try_unfold(made, |(mut file, place)| async move {
            let mut data = Vec::with_capacity(CHUNK_BYTES);
            let read = file.read_buf(&mut data).await?;
            Ok((read > 0).then_some((BackupChunk { data }, (file, place))))
        });
        Ok(chunks.boxed())
    }
}
