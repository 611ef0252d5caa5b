//! The status of retrieval. The worker has most of it and may be slow or dead, so a reader asks
//! for a new one, and takes the last one if that does not come in time.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use quorumsql_proto::admin::{RetrievalStatus, SourceStatus};
use tokio::sync::watch;

/// Longer than the node waits for its worker.
pub const STATUS_TIME: Duration = Duration::from_secs(12);

/// Where readers and the node's task meet. Readers that ask at once share one answer.
#[derive(Default)]
pub struct RagStats {
    questions: watch::Sender<u64>,
    /// With the number of questions that were asked before it was begun.
    answer: watch::Sender<(u64, Arc<RetrievalStatus>)>,
}

impl RagStats {
    /// The status now, or the last one if that takes longer than `limit`.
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

    /// Answers readers for as long as it is polled.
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

/// Whether the counts of a source were read from its index, rather than being unknown.
pub fn has_counts(source: &SourceStatus) -> bool {
    source.file_bytes > 0
}

/// The age of the oldest change that a source's index may lack; `None` if it was never whole.
pub fn lag(source: &SourceStatus) -> Option<Duration> {
    let synced = UNIX_EPOCH + Duration::from_millis(source.synced_ms);
    (source.synced_ms > 0).then(|| synced.elapsed().unwrap_or_default())
}
