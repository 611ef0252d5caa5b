//! What a source's task tells about its work.

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// The counts of one run, or of the latest pass that ran by itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Progress {
    /// Rows that the server has sent.
    pub rows_read: u64,
    /// Documents that the index did not have.
    pub new: u64,
    /// Documents that were replaced.
    pub changed: u64,
    /// Rows that are as the index has them.
    pub unchanged: u64,
    /// Documents that were removed.
    pub deleted: u64,
    /// New and changed rows above a cap.
    pub skipped_too_large: u64,
    /// New and changed rows that are not UTF-8 text.
    pub skipped_not_text: u64,
    /// Chunks of the new and changed documents.
    pub chunks: u64,
    /// Texts that got a vector from the model; in a dry run, that would be sent to it.
    pub embedded: u64,
    /// Chunks whose text had a vector already.
    pub reused: u64,
    /// Texts that the model has refused.
    pub refused: u64,
    /// Requests that repeated a failed one.
    pub retries: u64,
    /// Requests to the model.
    pub embedding_calls: u64,
    /// Their tokens, estimated.
    pub tokens_est: u64,
    /// Whether the run has stopped at its limit.
    pub is_partial: bool,
}

/// What a source's task is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum State {
    /// It waits for changes.
    #[default]
    Idle,
    /// It reads the table.
    Reading,
    /// It gets the vectors that the index lacks.
    Embedding,
    /// Its class is shed.
    Paused,
    /// It waits to try again.
    Failed,
}

impl State {
    /// The word in the status.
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

/// A source as the leader sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    /// What it is doing.
    pub state: State,
    /// All that is broken now, apart from the sink; empty if nothing is.
    pub last_error: String,
    /// The index has the changes up to this time, in milliseconds since 1970; 0 if it never had.
    pub last_ok_ms: u64,
    /// Of the present or the latest pass.
    pub progress: Progress,
    /// Why the sink is behind; empty if it is not, or if there is none.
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
