//! `SET LOCAL OVERRIDE`: changes that an operator makes on a single node that has no quorum.
//!
//! Overrides are saved in a file, so that a restart does not undo them. They end when the quorum
//! returns and the cluster has learnt where this node sent its writes.

mod change;

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context as _;
use parking_lot::Mutex;
use quorumsql_host::own_file;
use quorumsql_raft::Consensus;
use quorumsql_store::command::ReadLevel;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use self::change::LocalChange;

/// The time between two checks for the quorum while overrides exist.
const INTERVAL: Duration = Duration::from_millis(50);
const BARRIER_LIMIT: Duration = Duration::from_secs(1);
const REMIND_AFTER: Duration = Duration::from_secs(60);
/// The largest size of the file. All overrides must fit into one handover message of a restart.
const MAX_BYTES: usize = 64 * 1024;

/// A row of `local_overrides`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LocalOverride {
    /// The overridden variable, status or writer.
    pub change: LocalChange,
    /// The operator who set the override, as `user@address`.
    pub author: String,
    /// When the override ends at the latest.
    pub expires: SystemTime,
}

/// The local overrides of this node.
#[derive(Debug)]
pub struct LocalOverrides {
    /// The file's path. The lock serializes changes of the list.
    file: Mutex<PathBuf>,
    pub(super) list: watch::Sender<Vec<LocalOverride>>,
}

impl LocalOverrides {
    /// Loads the overrides that were in force when the node stopped and have not expired.
    pub fn load(data_dir: &Path) -> anyhow::Result<Self> {
        let file = data_dir.join("local-overrides.json");
        let read = || {
            anyhow::Ok(if file.exists() {
                serde_json::from_slice(&own_file::read(&file)?)?
            } else {
                Vec::new()
            })
        };
        let mut list: Vec<LocalOverride> = read()
            .with_context(|| format!("{}: remove it to start without overrides", file.display()))?;
        list.retain(|one| one.expires > SystemTime::now());
        Ok(Self {
            file: Mutex::new(file),
            list: watch::Sender::new(list),
        })
    }

    /// The overrides in force.
    pub fn list(&self) -> Vec<LocalOverride> {
        self.list.borrow().clone()
    }

    /// Adds an override, which replaces an earlier override of the same subject. Returns a warning
    /// if the file could not be saved.
    pub fn set(&self, new: LocalOverride) -> Result<Option<String>, String> {
        let file = self.file.lock();
        let mut list = self.list();
        list.retain(|old| old.change.subject() != new.change.subject());
        list.push(new.clone());
        if serde_json::to_vec(&list).map_or(true, |bytes| bytes.len() > MAX_BYTES) {
            return Err(format!(
                "the overrides of a node may have {} KiB together",
                MAX_BYTES / 1024
            ));
        }
        tracing::error!(
            author = new.author,
            "LOCAL OVERRIDE {}: this node now differs from the cluster",
            new.change
        );
        Ok(self.replace(&file, list))
    }

    /// Removes the overrides for which `meant` is true, and returns their number.
    pub fn remove(&self, why: &str, meant: impl Fn(&LocalOverride) -> bool) -> usize {
        let file = self.file.lock();
        let (gone, kept): (Vec<_>, _) = self.list().into_iter().partition(meant);
        for one in &gone {
            tracing::warn!("LOCAL OVERRIDE {} is dropped: {why}", one.change);
        }
        if !gone.is_empty() {
            self.replace(&file, kept);
        }
        gone.len()
    }

    /// Takes over the list of the process that owns the data directory, during a restart.
    pub fn adopt(&self, list: Vec<LocalOverride>) {
        if *self.list.borrow() != list {
            self.list.send_replace(list);
        }
    }

    /// Puts `list` in force even if it cannot be saved, because a full disk may be why the node has
    /// no quorum.
    fn replace(&self, file: &Path, list: Vec<LocalOverride>) -> Option<String> {
        let unsaved = tokio::task::block_in_place(|| save(file, &list)).err();
        self.list.send_replace(list);
        let warning = unsaved.map(|error| {
            format!(
                "{}: {error}: a restart would undo this change of the overrides",
                file.display()
            )
        });
        warning.inspect(|warning| tracing::error!("{warning}"))
    }

    /// Ends overrides when they expire or the quorum returns, and logs reminders of the remaining
    /// overrides. `is_needed` is told how long the quorum has been back, and can keep an override.
    pub async fn supervise(
        &self,
        consensus: &Consensus,
        is_needed: impl Fn(&LocalOverride, Duration) -> bool,
    ) {
        let mut list = self.list.subscribe();
        let mut reminded = None::<Instant>;
        let mut back_since = None::<Instant>;
        while list.wait_for(|list| !list.is_empty()).await.is_ok() {
            if reminded.is_none_or(|at| at.elapsed() >= REMIND_AFTER) {
                reminded = Some(Instant::now());
                self.list().iter().for_each(|one| {
                    tracing::warn!(
                        author = one.author,
                        "LOCAL OVERRIDE {} is in force",
                        one.change
                    )
                });
            }
            self.remove("its time is over", |one| one.expires <= SystemTime::now());
            let back_for = back_since.map_or(Duration::ZERO, |since| since.elapsed());
            let mut over = self.list();
            over.retain(|one| !is_needed(one, back_for));
            // After the barrier, this node has applied all decisions that the other nodes made
            // meanwhile.
            if consensus.status().read_only_reason.is_none()
                && consensus
                    .barrier(ReadLevel::Linearizable, BARRIER_LIMIT)
                    .await
                    .is_ok()
            {
                self.remove("the quorum is back", |one| over.contains(one));
                back_since =
                    (!self.list().is_empty()).then(|| back_since.unwrap_or_else(Instant::now));
            } else {
                back_since = None;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

fn save(file: &Path, list: &[LocalOverride]) -> io::Result<()> {
    let directory = file.parent().ok_or(io::ErrorKind::NotFound)?;
    if list.is_empty() {
        fs::remove_file(file)?;
    } else {
        let mut draft = tempfile::NamedTempFile::new_in(directory)?;
        draft.write_all(&serde_json::to_vec(list)?)?;
        draft.as_file().sync_all()?;
        draft.persist(file)?;
    }
    own_file::open(directory)?.sync_all()
}
