//! The status of retrieval. Most of the status comes from the worker, which may be slow or dead. A
//! reader therefore asks for a new status, and falls back to the last status after a timeout.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use quorumsql_proto::admin::{RetrievalStatus, SourceStatus};
use tokio::sync::watch;

/// The wait for a new status, which is longer than the node's wait for its worker.
pub const STATUS_TIME: Duration = Duration::from_secs(12);

/// Passes the status from the node's task to readers. Concurrent readers share one answer.
#[derive(Default)]
pub struct RagStats {
    questions: watch::Sender<u64>,
    /// The newest status, with the number of requests that came before work on that status began.
    answer: watch::Sender<(u64, Arc<RetrievalStatus>)>,
}

impl RagStats {
    /// The current status, or the last status if the current one takes longer than `limit`.
    pub async fn status(&self, limit: Duration) -> Arc<RetrievalStatus> {
        let mut own = 0;
        self.questions.send_modify(|count| {
            *count += 1;
            own = *count;
        });
        let mut answer = self.answer.subscribe();
        let fresh = answer.wait_for(|(covered, _)| *covered >= own);
        let _late = tokio::time::timeout(limit, fresh).await.is_err();
        self.last()
    }

    /// The status that was made last.
    pub fn last(&self) -> Arc<RetrievalStatus> {
        self.answer.borrow().1.clone()
    }

    /// Answers readers for as long as the future is polled.
    pub async fn answer<F: Future<Output = RetrievalStatus>>(&self, make: impl Fn() -> F) {
        let mut questions = self.questions.subscribe();
        loop {
            let covered = *questions.borrow_and_update();
            self.answer.send_replace((covered, Arc::new(make().await)));
            if questions.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Whether the counts of a source are known, because they were read from the source's index.
pub fn has_counts(source: &SourceStatus) -> bool {
    source.file_bytes > 0
}

/// The age of the oldest change that a source's index may lack; `None` if the index was never
/// complete.
pub fn lag(source: &SourceStatus) -> Option<Duration> {
    let synced = UNIX_EPOCH + Duration::from_millis(source.synced_ms);
    (source.synced_ms > 0).then(|| synced.elapsed().unwrap_or_default())
}
