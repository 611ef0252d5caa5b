//! Detects that two nodes have different tables at the same index, and lets the majority decide which is wrong. A root
//! is one hash over all tables.
//!
//! ```text
//!  apply: `expect` or a row contradicts ─┐
//!                                        ├─► Doubt ─► inquiry: (index, root) to all voters ─► verdict ─► go on | stop
//!  a peer reports another root ──────────┘                │
//!                                                         └─► each voter that is contradicted doubts itself, too
//! ```
//!
//! [`crate::core::inquiry`] asks the voters. An entry that contradicts this node's tables waits for the majority's
//! decision (the verdict):
//!
//! - The majority has this node's root: the leader was wrong, and the entry is applied if it fits.
//! - The majority has another root: this node saves its tables as `state.db.diverged-<index>` and stops consensus. The
//!   process exits with 79 if more than one other voter remains.
//! - No root has a majority: consensus stops on every node that is asked. The data planes go on.

pub(crate) mod verdict;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

use crate::error::StartError;

/// The exit code of a build that cannot decode an entry of the log.
pub(crate) const EXIT_UNDECODABLE: u8 = 78;

/// The length of the queue of doubts. Further reports are dropped, and the peers repeat the reports.
const MAX_QUEUED_DOUBTS: usize = 16;

/// Why this process must exit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leave {
    /// 78: this build does not understand the log. 79: a majority contradicts this node's tables.
    pub exit_code: u8,
    /// The message to log.
    pub reason: String,
}

/// Evidence that this node's tables differ from another node's.
#[derive(Debug)]
pub(crate) struct Doubt {
    /// The index at which the tables differ.
    pub(crate) at: u64,
    /// The source and nature of the difference.
    pub(crate) reason: String,
    /// Receives the verdict if apply is waiting. An error is the reason why apply must stop.
    pub(crate) reply: Option<oneshot::Sender<Result<(), String>>>,
}

/// The queue of doubts and the state of their verdicts. Clones share both.
#[derive(Clone)]
pub(crate) struct Divergence {
    doubts: mpsc::Sender<Doubt>,
    shared: Arc<DivergenceState>,
}

#[derive(Default)]
struct DivergenceState {
    /// The doubt that is being judged. Until the verdict, this node does not serve its tables as
    /// current.
    pending: Mutex<Option<String>>,
    /// A majority contradicts this node, or no root has a majority.
    confirmed: AtomicBool,
    /// A majority contradicts this node, which therefore never starts again.
    outvoted: AtomicBool,
    /// The index and root of the last peer that the majority found wrong.
    dismissed: Mutex<Option<(u64, u128)>>,
    leave: watch::Sender<Option<Leave>>,
}

impl Divergence {
    /// Returns the handle, and the receiver for [`crate::core::inquiry::run`].
    pub(crate) fn new() -> (Self, mpsc::Receiver<Doubt>) {
        let (doubts, waiting) = mpsc::channel(MAX_QUEUED_DOUBTS);
        (
            Self {
                doubts,
                shared: Arc::default(),
            },
            waiting,
        )
    }

    /// Reports an entry that contradicts this node's tables at `at`, and waits for the verdict. An
    /// error is the reason why this node must stop.
    pub(crate) async fn judge(&self, at: u64, reason: String) -> Result<(), String> {
        let (reply, verdict) = oneshot::channel();
        let ended = || "consensus has ended".to_owned();
        self.doubts
            .send(Doubt {
                at,
                reason,
                reply: Some(reply),
            })
            .await
            .map_err(|_| ended())?;
        verdict.await.map_err(|_| ended())?
    }

    /// Reports that a peer has a different `root` at the index `at`.
    pub(crate) fn reported(&self, at: u64, root: u128, peer: u64) {
        if *self.shared.dismissed.lock() == Some((at, root)) {
            return;
        }
        let reason = format!("node {peer} reports the root {root:032x} at index {at}");
        // A full queue drops the doubt; the peer asks again until it has a verdict.
        let _ = self.doubts.try_send(Doubt {
            at,
            reason,
            reply: None,
        });
    }

    /// Describes the doubt that is being judged, if there is one.
    pub(crate) fn pending(&self) -> Option<String> {
        self.shared.pending.lock().clone()
    }

    /// Sets or clears the reason that [`Self::pending`] returns.
    pub(crate) fn set_pending(&self, reason: Option<String>) {
        *self.shared.pending.lock() = reason;
    }

    /// Notes the index and root of a peer that the majority found wrong, so that further reports
    /// of the same root start no inquiry.
    pub(crate) fn dismiss(&self, foreign_root: Option<(u64, u128)>) {
        *self.shared.dismissed.lock() = foreign_root;
    }

    /// Notes that a majority contradicts this node, or that no root has a majority.
    pub(crate) fn confirm(&self) {
        self.shared.confirmed.store(true, Ordering::Relaxed);
    }

    /// Whether a majority contradicts this node's tables, or no root has a majority.
    pub(crate) fn confirmed(&self) -> bool {
        self.shared.confirmed.load(Ordering::Relaxed)
    }

    /// As [`Self::confirm`], for tables that a majority contradicts.
    pub(crate) fn outvote(&self) {
        self.confirm();
        self.shared.outvoted.store(true, Ordering::Relaxed);
    }

    /// Whether a majority contradicts this node's tables.
    pub(crate) fn is_outvoted(&self) -> bool {
        self.shared.outvoted.load(Ordering::Relaxed)
    }

    /// Asks the process to exit. Only the first call counts.
    pub(crate) fn leave(&self, exit_code: u8, reason: String) {
        self.shared.leave.send_if_modified(|leave| {
            let first = leave.is_none();
            leave.get_or_insert(Leave { exit_code, reason });
            first
        });
    }

    /// Watches for a request to exit.
    pub(crate) fn leaving(&self) -> watch::Receiver<Option<Leave>> {
        self.shared.leave.subscribe()
    }
}

/// The path `state.db.diverged-<index>` beside `state.db`.
pub(crate) fn copy_name(state: &Path, index: u64) -> PathBuf {
    state.with_file_name(format!("{DIVERGED}{index}"))
}

const DIVERGED: &str = "state.db.diverged-";

/// Refuses to start a node that a majority has contradicted. Such a node must be replaced.
pub(crate) fn refuse_contradicted(directory: &Path, node_id: u64) -> Result<(), StartError> {
    let entries = std::fs::read_dir(directory)
        .map_err(|e| StartError::Storage(format!("{}: {e}", directory.display())))?;
    let found = entries
        .flatten()
        .find(|entry| entry.file_name().to_string_lossy().starts_with(DIVERGED));
    match found {
        None => Ok(()),
        Some(entry) => Err(StartError::Diverged(format!(
            "a majority of voters has contradicted the tables of this node ({}); replace it: quorumsql join --replace {node_id} in an \
             empty data directory",
            entry.path().display()
        ))),
    }
}
