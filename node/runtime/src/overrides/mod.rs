//! `SET LOCAL OVERRIDE`: what an operator puts in force on one node that has no quorum.
//!
//! Overrides are in a file, so that a restart does not bring back what the operator has taken away. They end when the quorum returns
//! and the cluster has learnt where this node sent its writes.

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

/// Between two looks for the quorum while there are overrides.
const INTERVAL: Duration = Duration::from_millis(50);
const BARRIER_LIMIT: Duration = Duration::from_secs(1);
const REMIND_AFTER: Duration = Duration::from_secs(60);
/// Of the file: all overrides fit into one message of a restart.
const MAX_BYTES: usize = 64 * 1024;

/// A row of `local_overrides`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LocalOverride {
    /// What is in force.
    pub change: LocalChange,
    /// `user@address`.
    pub author: String,
    /// When it ends by itself.
    pub expires: SystemTime,
}

/// Those of this node.
#[derive(Debug)]
pub struct LocalOverrides {
    /// Locked while they are changed.
    file: Mutex<PathBuf>,
    pub(super) list: watch::Sender<Vec<LocalOverride>>,
}

impl LocalOverrides {
    /// Those that were in force when the node ended, and have not expired.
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

    /// The overrides in force now.
    pub fn list(&self) -> Vec<LocalOverride> {
        self.list.borrow().clone()
    }

    /// Adds one, in place of an earlier one for the same thing. Returns a warning if it could not be saved.
    pub fn set(&self, new: LocalOverride) -> Result<Option<String>, String> {
        let (file, mut list) = (self.file.lock(), self.list());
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

    /// Removes those that are `meant`, and says how many they were.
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

    /// Takes the list of the process that has the data directory now.
    pub fn adopt(&self, list: Vec<LocalOverride>) {
        if *self.list.borrow() != list {
            self.list.send_replace(list);
        }
    }

    /// A full disk may be why the node has no quorum, so the list is in force even if it cannot be saved.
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

    /// Ends overrides when their time is over or the quorum is back, and reminds of the others.
    /// `is_needed` keeps one although the quorum has been back for the given time.
    pub async fn supervise(
        &self,
        consensus: &Consensus,
        is_needed: impl Fn(&LocalOverride, Duration) -> bool,
    ) {
        let (mut list, mut reminded) = (self.list.subscribe(), None::<Instant>);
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
            // After the barrier this node knows all that the others have decided meanwhile.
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
