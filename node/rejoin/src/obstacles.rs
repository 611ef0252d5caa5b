//! Finds what would make pg_rewind fail halfway: missing permissions, and too little room.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use rustix::fs::{Access, access, statvfs};

use super::files::{self, LOST_AND_FOUND, Sizes, Tree};

/// The room left for the WAL of crash recovery, and for the source's growth during the rewind.
const SPARE_BYTES: u64 = 32 << 20;

/// Checks that pg_rewind may change each directory, and each file that `source` has too. The sorted
/// files `own` are moved out of its way, so they may be read-only.
pub(super) fn require_permissions(
    root: &Path,
    tree: &Tree,
    own: &[PathBuf],
    source: &Sizes,
) -> anyhow::Result<()> {
    let user = rustix::process::geteuid().as_raw();
    for (name, metadata) in tree {
        // A copy changes the owner, and PostgreSQL refuses its own key with the mode of root's.
        let is_foreign_key = metadata.uid() != user && metadata.mode() & 0o004 == 0;
        let needed = if metadata.is_symlink() || name.ends_with(LOST_AND_FOUND) {
            continue;
        } else if own.binary_search(name).is_ok() {
            if is_foreign_key {
                Access::READ_OK | Access::WRITE_OK
            } else {
                Access::READ_OK
            }
        } else if metadata.is_dir() || source.contains_key(name) {
            Access::READ_OK | Access::WRITE_OK
        } else {
            continue;
        };
        let path = root.join(name);
        access(&path, needed).with_context(|| {
            format!(
                "let the data directory's owner read and write {}, or move it away",
                path.display()
            )
        })?;
    }
    Ok(())
}

/// Replaces each `lost+found` with one that pg_rewind can list, and returns their names. Removing an
/// empty directory needs no permission on it.
pub(super) fn take_lost_and_found(root: &Path, tree: &Tree) -> anyhow::Result<Vec<PathBuf>> {
    let names = tree.keys().filter(|name| name.ends_with(LOST_AND_FOUND));
    let take = |name: &PathBuf| {
        let path = root.join(name);
        let replaced = fs::remove_dir(&path).and_then(|()| files::create_private(&path));
        replaced.with_context(|| {
            format!(
                "move the files in {} away, or the rewind would delete them",
                path.display()
            )
        })?;
        Ok(name.clone())
    };
    names.map(take).collect()
}

/// The bytes that will be written to each file system, with a directory there.
#[derive(Default)]
pub(super) struct Room(BTreeMap<u64, (PathBuf, u64)>);

impl Room {
    /// The room for pg_rewind, which removes files only after it has copied all others.
    pub(super) fn for_rewind(root: &Path, tree: &Tree, source: &Sizes) -> Self {
        let mut room = Self::default();
        room.add(root, 0);
        room.add(&root.join("pg_wal"), 0);
        for (name, size) in source {
            let present = tree.get(name).map_or(0, fs::Metadata::len);
            if *size > present {
                room.add(&root.join(name), size - present);
            }
        }
        room
    }

    /// Adds `bytes` for `path`, which need not exist yet.
    pub(super) fn add(&mut self, path: &Path, bytes: u64) {
        if let Some((directory, device)) = device_of(path) {
            self.0.entry(device).or_insert((directory.into(), 0)).1 += bytes;
        }
    }

    pub(super) fn require(&self) -> anyhow::Result<()> {
        for (directory, bytes) in self.0.values() {
            let disk = statvfs(directory)?;
            let free = disk.f_bavail.saturating_mul(disk.f_frsize);
            let needed = bytes + SPARE_BYTES;
            ensure!(
                free >= needed,
                "the disk of {} has {} MiB of free space, and the rejoin needs {} MiB: make room there",
                directory.display(),
                free >> 20,
                needed.div_ceil(1 << 20)
            );
        }
        Ok(())
    }
}

pub(super) fn is_same_disk(one: &Path, other: &Path) -> bool {
    let device = |path| device_of(path).map(|(_, device)| device);
    device(one) == device(other)
}

/// The nearest directory at or above `path`, and its file system.
fn device_of(path: &Path) -> Option<(&Path, u64)> {
    let directory = path.ancestors().find(|it| it.is_dir())?;
    Some((directory, directory.metadata().ok()?.dev()))
}
