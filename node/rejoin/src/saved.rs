//! Copies of the files that pg_rewind overwrites, kept outside the data directory until the rewind
//! is complete.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use quorumsql_host::own_file;
use rustix::fs::Access;
use serde::{Deserialize, Serialize};

use super::archive;
use super::data_directory::{DataDirectory, write_private};
use super::discarded::Discarded;
use super::files::{self, Sizes, copy_all, link_all, names_in, sync_parents};
use super::wal::{self, Lsn, Segment};

/// The extension of the directory for WAL that awaits the archive.
pub(super) const UNARCHIVED: &str = "unarchived";
/// The directories of tables, which pg_rewind copies only in part.
const TABLES: [&str; 3] = ["base", "global", "pg_tblspc"];
const SIZES: &str = "sizes.json";
const PLAN: &str = "plan.json";

/// What the rewind discards and keeps, as found before the rewind began.
#[derive(Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) timeline: u32,
    pub(super) fork: Lsn,
    pub(super) end: Lsn,
    pub(super) commits: Option<usize>,
    pub(super) boot_id: String,
    /// Where the last common checkpoint began; `None` if there is nothing to rewind.
    pub(super) redo: Option<Lsn>,
    pub(super) log_directory: Option<PathBuf>,
    pub(super) unarchived: Option<PathBuf>,
    #[serde(default)]
    pub(super) lost_and_found: Vec<PathBuf>,
}

impl Plan {
    /// Whether pg_rewind, or the recovery after it, reads the file `name` of `pg_wal`.
    pub(super) fn reads(&self, name: &Path, segment_size: u64) -> bool {
        let from = self.redo.unwrap_or(self.fork);
        name.extension().is_some_and(|it| it == "history")
            || wal::is_segment_between(name, segment_size, from, self.end)
    }

    pub(super) fn discards(&self, name: &Path, segment_size: u64) -> bool {
        wal::is_segment_between(name, segment_size, self.fork, self.end)
    }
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

    pub(super) fn parent(&self) -> &Path {
        self.0.parent().unwrap_or(&self.0)
    }

    /// The directory for WAL that awaits the archive, which outlasts the rewind.
    pub(super) fn unarchived(&self, data: &DataDirectory) -> PathBuf {
        archive::noticed(data).unwrap_or_else(|| self.0.with_extension(UNARCHIVED))
    }

    /// The directory of the saved configuration files and logs.
    pub(super) fn files(&self) -> PathBuf {
        self.0.join("files")
    }

    fn wal(&self) -> PathBuf {
        self.0.join("wal")
    }

    /// Saves the files `own` of the data directory, and `wal` of `pg_wal`.
    pub(super) fn save(
        &self,
        data: &DataDirectory,
        plan: &Plan,
        own: &[PathBuf],
        wal: &[PathBuf],
    ) -> anyhow::Result<()> {
        let save = || {
            files::create_private(&self.files())?;
            files::create_private(&self.wal())?;
            link_all(own, data.path(), &self.files())?;
            copy_all(wal, &data.pg_wal(), &self.wal())?;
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
    pub(super) fn keep_wal(
        &self,
        plan: &Plan,
        discarded: &Discarded,
        segment_size: u64,
    ) -> anyhow::Result<PathBuf> {
        let keep = || {
            let incident = format!("timeline-{}-from-{}", plan.timeline, plan.fork);
            let kept = discarded.create(&incident.replace('/', "-"))?;
            let mut bytes = 0;
            let mut names = names_in(&self.wal())?;
            names.retain(|name| plan.discards(name, segment_size));
            for segment in wal::of_last_timelines(names) {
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

    /// Takes back what the last attempt has added to tables, and records their sizes for the next.
    /// pg_rewind trusts the bytes that a table has, but a source that has been replaced meanwhile may
    /// have sent changes that its successor lacks.
    pub(super) fn undo_growth(&self, data: &DataDirectory) -> anyhow::Result<()> {
        let record = self.0.join(SIZES);
        if record.try_exists()? {
            let before: Sizes = serde_json::from_slice(&own_file::read(&record)?)?;
            for (name, size) in table_sizes(data)? {
                let path = data.path().join(&name);
                match before.get(&name) {
                    None => files::remove(&path)?,
                    Some(&old) if old < size => {
                        OpenOptions::new().write(true).open(path)?.set_len(old)?
                    }
                    Some(_) => {}
                }
            }
        }
        let new = record.with_extension("new");
        fs::write(&new, serde_json::to_vec(&table_sizes(data)?)?)?;
        Ok(fs::rename(new, record)?)
    }

    pub(super) fn restore_wal(&self, data: &DataDirectory) -> anyhow::Result<()> {
        copy_all(&names_in(&self.wal())?, &self.wal(), &data.pg_wal())
    }

    /// Puts back the segments before the fork that pg_rewind has removed because the source lacks
    /// them. The server's recovery begins there.
    pub(super) fn restore_common_wal(
        &self,
        data: &DataDirectory,
        plan: &Plan,
        size: u64,
    ) -> anyhow::Result<()> {
        let pg_wal = data.pg_wal();
        let mut names = names_in(&self.wal())?;
        names.retain(|name| {
            Segment::of(name, size).is_some_and(|it| it.number < plan.fork.segment(size))
                && !pg_wal
                    .join(name)
                    .metadata()
                    .is_ok_and(|it| it.len() == size)
        });
        copy_all(&names, &self.wal(), &pg_wal)
    }

    pub(super) fn restore_files(&self, data: &DataDirectory) -> anyhow::Result<()> {
        let mut tree = files::tree(&self.files())?;
        tree.retain(|_, metadata| !metadata.is_dir());
        link_all(
            &Vec::from_iter(tree.into_keys()),
            &self.files(),
            data.path(),
        )
    }

    pub(super) fn remove(&self) -> anyhow::Result<()> {
        files::remove(&self.0)
    }
}

fn table_sizes(data: &DataDirectory) -> anyhow::Result<Sizes> {
    let mut tree = files::tree(data.path())?;
    tree.retain(|name, metadata| {
        metadata.is_file() && TABLES.iter().any(|it| name.starts_with(it))
    });
    Ok(tree
        .into_iter()
        .map(|(name, it)| (name, it.len()))
        .collect())
}

/// An id that changes whenever the host boots.
pub(super) fn boot_id() -> String {
    own_file::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}
