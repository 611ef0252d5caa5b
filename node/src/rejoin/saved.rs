//! Copies of the files that pg_rewind overwrites, kept outside the data directory until the rewind
//! is complete.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use quorumsql_host::own_file;
use rustix::fs::Access;
use serde::{Deserialize, Serialize};

use super::data_directory::{COMMAND_LINE, DataDirectory, write_private};
use super::discarded::Discarded;
use super::wal::{self, Lsn};

/// The extensions of a server's own configuration files, certificates and keys.
const EXTENSIONS: [&str; 5] = ["conf", "crt", "key", "pem", "crl"];
const PLAN: &str = "plan.json";

/// The WAL that the rewind discards, as found before the rewind began.
#[derive(Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) timeline: u32,
    pub(super) fork: Lsn,
    pub(super) end: Lsn,
    pub(super) commits: Option<usize>,
    pub(super) boot_id: String,
}

/// The directory `NAME.rejoin` for the data directory `NAME`.
pub(super) struct Saved(PathBuf);

impl Saved {
    pub(super) fn new(data: &DataDirectory, parent: Option<&Path>) -> anyhow::Result<Self> {
        let parent = parent.or(data.path().parent()).unwrap_or(data.path());
        let shown = parent.display();
        let parent = fs::canonicalize(parent).with_context(|| format!("cannot open {shown}"))?;
        let is_writable = rustix::fs::access(&parent, Access::WRITE_OK).is_ok();
        ensure!(
            is_writable && !parent.starts_with(data.path()),
            "the configuration files cannot be saved in {shown}: give --save-in a writable \
             directory outside the data directory"
        );
        let mut name = data.path().file_name().unwrap_or_default().to_owned();
        name.push(".rejoin");
        Ok(Self(parent.join(name)))
    }

    /// The directory of the saved configuration files.
    pub(super) fn files(&self) -> PathBuf {
        self.0.join("files")
    }

    fn wal(&self) -> PathBuf {
        self.0.join("wal")
    }

    /// Saves the configuration, and the WAL after the fork, which a repeated pg_rewind must read.
    pub(super) fn save(
        &self,
        data: &DataDirectory,
        plan: &Plan,
        segment_size: u64,
    ) -> anyhow::Result<()> {
        let save = || {
            if self.0.exists() {
                self.remove()?;
            }
            for directory in [&self.0, &self.files(), &self.wal()] {
                DirBuilder::new().mode(0o700).create(directory)?;
            }
            copy_all(&own_files(data.path())?, data.path(), &self.files())?;
            let pg_wal = data.path().join("pg_wal");
            let mut segments = names_in(&pg_wal)?;
            segments.retain(|name| {
                wal::is_segment_between(&name.to_string_lossy(), segment_size, plan.fork, plan.end)
            });
            copy_all(&segments, &pg_wal, &self.wal())?;
            write_private(&self.0.join(PLAN), &serde_json::to_vec(plan)?)?;
            sync_parents(&self.0.join(PLAN))?;
            anyhow::Ok(())
        };
        save().with_context(|| format!("cannot save files in {}", self.0.display()))
    }

    /// The plan of an interrupted run.
    pub(super) fn resume(&self) -> anyhow::Result<Plan> {
        let path = self.0.join(PLAN);
        let bytes = own_file::read(&path).with_context(|| {
            format!(
                "an earlier rejoin was interrupted, and {} cannot be read. Give the same --save-in \
                 as then, or rebuild the server with pg_basebackup",
                path.display()
            )
        })?;
        let plan: Plan = serde_json::from_slice(&bytes)?;
        // pg_rewind flushes its files only at the end, and would not copy a lost block again.
        ensure!(
            plan.boot_id == boot_id(),
            "the host has restarted during an earlier rejoin, so the data files may be damaged. \
             Rebuild the server with pg_basebackup; its configuration files are in {}",
            self.files().display()
        );
        Ok(plan)
    }

    /// Keeps the first segments after the fork, as many as fit the cap. Returns the directory of
    /// the copies.
    pub(super) fn keep_wal(&self, plan: &Plan, discarded: &Discarded) -> anyhow::Result<PathBuf> {
        let keep = || {
            let incident = format!("timeline-{}-from-{}", plan.timeline, plan.fork);
            let kept = discarded.create(&incident.replace('/', "-"))?;
            let mut bytes = 0;
            for segment in wal::of_last_timelines(names_in(&self.wal())?) {
                bytes += fs::metadata(self.wal().join(&segment))?.len();
                if bytes > discarded.cap_bytes {
                    break;
                }
                copy_all(&[segment], &self.wal(), &kept)?;
            }
            discarded.prune(&kept)?;
            anyhow::Ok(kept)
        };
        keep().context("cannot keep the WAL that the rewind would discard")
    }

    pub(super) fn restore_wal(&self, data: &DataDirectory) -> anyhow::Result<()> {
        let pg_wal = data.path().join("pg_wal");
        copy_all(&names_in(&self.wal())?, &self.wal(), &pg_wal)
    }

    /// Replaces the source's configuration files with the saved files.
    pub(super) fn restore_files(&self, data: &DataDirectory) -> anyhow::Result<()> {
        let saved = own_files(&self.files())?;
        for name in own_files(data.path())? {
            fs::remove_file(data.path().join(name))?;
        }
        copy_all(&saved, &self.files(), data.path())
    }

    pub(super) fn remove(&self) -> anyhow::Result<()> {
        fs::remove_dir_all(&self.0).with_context(|| format!("cannot remove {}", self.0.display()))
    }
}

/// An id that changes whenever the host boots.
pub(super) fn boot_id() -> String {
    own_file::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

/// The files that belong to one server instead of its cluster, relative to `root`. The files are in
/// `root` or in a subdirectory such as `conf.d`.
fn own_files(root: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut names = Vec::new();
    for name in names_in(root)? {
        let text = name.to_string_lossy();
        let holds_data =
            text.starts_with("pg_") || ["base", "global", "lost+found"].contains(&&*text);
        if !fs::symlink_metadata(root.join(&name))?.is_dir() {
            names.push(name);
        } else if !holds_data {
            let inner = names_in(&root.join(&name))?;
            names.extend(inner.iter().map(|inner| name.join(inner)));
        }
    }
    names.retain(|name| {
        let extension = name.extension().unwrap_or_default();
        let is_own =
            name == Path::new(COMMAND_LINE) || EXTENSIONS.iter().any(|it| extension == *it);
        is_own && !root.join(name).is_dir()
    });
    Ok(names)
}

fn names_in(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let list = || -> io::Result<_> {
        let entries = fs::read_dir(directory)?;
        entries.map(|entry| Ok(entry?.file_name().into())).collect()
    };
    list().with_context(|| format!("cannot list {}", directory.display()))
}

/// Copies files durably, with their permissions. A symbolic link is copied as a link.
fn copy_all(names: &[PathBuf], from: &Path, to: &Path) -> anyhow::Result<()> {
    let copy = |from: &Path, to: &Path| {
        if let Some(parent) = to.parent() {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(parent)?;
        }
        if from.is_symlink() {
            std::os::unix::fs::symlink(fs::read_link(from)?, to)?;
        } else {
            fs::copy(from, to)?;
            own_file::open(to)?.sync_all()?;
        }
        sync_parents(to)
    };
    names.iter().try_for_each(|name| {
        let (from, to) = (from.join(name), to.join(name));
        copy(&from, &to)
            .with_context(|| format!("cannot copy {} to {}", from.display(), to.display()))
    })
}

/// Flushes the directory of a new file, and also the parent, because the directory may be new.
fn sync_parents(file: &Path) -> io::Result<()> {
    let parents = file.ancestors().skip(1).take(2);
    // The parent of a data directory may be unreadable.
    let mut readable = parents.filter_map(|parent| own_file::open(parent).ok());
    readable.try_for_each(|parent| parent.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_and_keys_are_a_servers_own_files_and_data_is_not() {
        let root = tempfile::tempdir().unwrap();
        let own = [
            "conf.d/a.conf",
            "pg_hba.conf",
            "postmaster.opts",
            "server.key",
        ];
        let others = ["PG_VERSION", "backup_label", "base/x.conf", "log/a.log"];
        for name in own.iter().chain(&others) {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let mut found = own_files(root.path()).unwrap();
        found.sort();
        assert_eq!(found, own.map(PathBuf::from));
    }
}
