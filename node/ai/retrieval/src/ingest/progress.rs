//! The progress and status that a source's task reports.

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// The counts of one manual run, or of the latest automatic pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Progress {
    /// Rows that the server has sent.
    pub rows_read: u64,
    /// Documents that the index did not have.
    pub new: u64,
    /// Documents that were replaced.
    pub changed: u64,
    /// Rows that equal their indexed version.
    pub unchanged: u64,
    /// Documents that were removed.
    pub deleted: u64,
    /// New and changed rows above a cap.
    pub skipped_too_large: u64,
    /// New and changed rows that are not UTF-8 text.
    pub skipped_not_text: u64,
    /// Chunks of the new and changed documents.
    pub chunks: u64,
    /// Texts that got a vector from the model; in a dry run, texts that would be sent.
    pub embedded: u64,
    /// Chunks whose text had a vector already.
    pub reused: u64,
    /// Texts that the model has refused.
    pub refused: u64,
    /// Requests that repeated a failed one.
    pub retries: u64,
    /// Requests to the model.
    pub embedding_calls: u64,
    /// The estimated tokens of those requests.
    pub tokens_est: u64,
    /// Whether the run has stopped at its limit.
    pub is_partial: bool,
}

/// The activity of a source's task.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum State {
    /// The task waits for changes.
    #[default]
    Idle,
    /// The task reads the table.
    Reading,
    /// The task embeds the chunks that lack a vector.
    Embedding,
    /// The data plane is shedding the workload class `rag_ingest`.
    Paused,
    /// The task waits to retry after a failure.
    Failed,
}

impl State {
    /// The name of the state in the status.
    #[must_use]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Reading => "reading",
            Self::Embedding => "embedding",
            Self::Paused => "paused",
            Self::Failed => "failed",
        }
    }
}

/// The ingest status of a source, which only the leader has.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    pub state: State,
    /// All current errors, except the sink's; empty if there are none.
    pub last_error: String,
    /// The index has all changes up to this time, in milliseconds since 1970; 0 before the first
    /// pass ends.
    pub last_ok_ms: u64,
    /// The counts of the current or the latest pass.
    pub progress: Progress,
    /// Why the sink is behind; empty if it is up to date, or if the source has no sink.
    pub sink_error: String,
}

/// Publishes the counts to the status, and to the caller of a run.
pub(super) struct Reporter {
    pub(super) status: watch::Sender<Status>,
    pub(super) caller: Option<watch::Sender<Progress>>,
}

impl Reporter {
    pub(super) fn count(&self, change: impl FnOnce(&mut Progress)) {
        self.status.send_modify(|it| change(&mut it.progress));
        if let Some(caller) = &self.caller {
            caller.send_replace(self.progress());
        }
    }

    pub(super) fn progress(&self) -> Progress {
        self.status.borrow().progress
    }

    pub(super) fn enter(&self, state: State) {
        self.status.send_modify(|status| status.state = state);
    }
}
