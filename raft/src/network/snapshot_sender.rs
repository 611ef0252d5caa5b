//! Sends a snapshot, for as long as the transfer makes progress.

use std::{
    os::unix::fs::FileExt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::StreamExt as _;
use quorumsql_proto::peer::{self as pb, snapshot_chunk::Part};
use tonic::Status;

use super::{CHUNK_BYTES, SNAPSHOT_STALL, client::Transport};
use crate::{
    convert, snapshots,
    type_config::{Snapshot, Vote},
};

/// The time that the receiver has to say whether the snapshot is still arriving.
const ASK_TIMEOUT: Duration = Duration::from_secs(20);

/// Sends `snapshot` over `client`. `beside` is a second connection to the same node, so that a question about progress
/// does not wait behind the snapshot.
pub(super) async fn send(
    mut client: Transport,
    beside: Transport,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<pb::SnapshotResponse, Status> {
    let has_moved = Arc::new(AtomicBool::new(false));
    let moves = has_moved.clone();
    let chunks = chunks(vote, snapshot).inspect(move |_| moves.store(true, Ordering::Relaxed));
    // Network buffers hold a megabyte, so on a slow link only the receiver sees each chunk arrive.
    let receiver_is_busy = move || {
        let mut client = beside.clone();
        async move {
            let asked = tokio::time::timeout(ASK_TIMEOUT, client.read_snapshot_state(pb::Blank {}));
            matches!(asked.await, Ok(Ok(state)) if state.get_ref().is_in_progress)
        }
    };
    tokio::select! {
        answer = client.install_snapshot(chunks) => answer.map(tonic::Response::into_inner),
        () = stall(&has_moved, receiver_is_busy) => Err(Status::unavailable(format!(
            "no progress for {} s",
            SNAPSHOT_STALL.as_secs()
        ))),
    }
}

/// Completes when neither the sender nor the receiver has seen progress for [`SNAPSHOT_STALL`].
async fn stall<F: Future<Output = bool>>(
    has_moved: &AtomicBool,
    mut receiver_is_busy: impl FnMut() -> F,
) {
    let moved = || has_moved.swap(false, Ordering::Relaxed);
    loop {
        tokio::time::sleep(SNAPSHOT_STALL).await;
        if !(moved() || receiver_is_busy().await || moved()) {
            return;
        }
    }
}

/// Streams the header, then the file in chunks. A read error ends the stream early; the receiver then refuses the
/// snapshot.
fn chunks(
    vote: Vote,
    snapshot: Snapshot,
) -> impl futures::Stream<Item = pb::SnapshotChunk> + Send + 'static {
    let header = pb::SnapshotHeader {
        vote: Some(convert::vote_to(&vote)),
        ..snapshots::header(&snapshot)
    };
    let first = futures::stream::iter([pb::SnapshotChunk {
        part: Some(Part::Header(header)),
    }]);
    let rest = futures::stream::unfold((snapshot.snapshot, 0), |(data, at)| async move {
        let file = data.file.clone();
        let read = move || {
            let mut buffer = vec![0; CHUNK_BYTES];
            file.read_at(&mut buffer, at).map(|read| {
                buffer.truncate(read);
                buffer
            })
        };
        match quorumsql_tasks::spawn_blocking(read).await {
            Ok(Ok(chunk)) if chunk.is_empty() => None,
            Ok(Ok(chunk)) => {
                let next = at + chunk.len() as u64;
                Some((
                    pb::SnapshotChunk {
                        part: Some(Part::Data(chunk.into())),
                    },
                    (data, next),
                ))
            }
            Ok(Err(e)) => {
                tracing::error!(error = %e, file = %data.path.display(), "snapshot cannot be read");
                None
            }
            Err(_) => None,
        }
    });
    futures::StreamExt::chain(first, rest)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_transfer_goes_on_while_either_end_sees_progress() {
        let day = Duration::from_secs(86_400);
        let has_moved = AtomicBool::new(false);
        let stalls = async |receiver_is_busy: bool| {
            let stall = stall(&has_moved, || ready(receiver_is_busy));
            tokio::time::timeout(day, stall).await.is_ok()
        };
        assert!(stalls(false).await);
        assert!(!stalls(true).await);
        let chunks_leave = async {
            loop {
                has_moved.store(true, Ordering::Relaxed);
                tokio::time::sleep(SNAPSHOT_STALL / 2).await;
            }
        };
        tokio::select! {
            has_stalled = stalls(false) => assert!(!has_stalled),
            () = chunks_leave => {}
        }
    }
}
