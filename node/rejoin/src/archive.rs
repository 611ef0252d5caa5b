//! Archives the WAL that a former primary has left. With `archive_mode = on`, no other server
//! archives that WAL, and a restore would silently end at the hole.
//!
//! An archive that fails must not keep the server away. The files are then kept in a directory with
//! the layout of `pg_wal`, and a notice in `pg_wal` makes the executor list the problem.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorumsql_host::own_file;
use quorumsql_topology::rejoin::UNARCHIVED_NOTICE;

use super::control::Control;
use super::data_directory::{DataDirectory, write_private};
use super::obstacles::Room;
use super::saved::UNARCHIVED;
use super::settings::Settings;
use super::wal::{self, Lsn, Segment};
use super::{files, shell};

const STATUS: &str = "archive_status";
/// The failures after which the archive counts as unavailable.
const MAX_FAILURES: usize = 2;

pub(super) struct Archive<'a> {
    pub(super) data: &'a DataDirectory,
    pub(super) settings: &'a Settings,
    /// The directory for the files that the archive has not taken.
    pub(super) kept: PathBuf,
}

impl Archive<'_> {
    /// Archives or keeps each file in `pg_wal` that a restore needs.
    pub(super) fn secure(&self, control: &Control, fork: Lsn) -> anyhow::Result<()> {
        let pg_wal = self.data.pg_wal();
        let Err(error) = self.push_all(&pg_wal, &self.awaited(control, fork)?) else {
            return Ok(());
        };
        eprintln!("{error:#}");
        self.keep(&self.awaited(control, fork)?).with_context(|| {
            format!(
                "{} has WAL that the archive lacks ({error:#}), and it cannot be kept",
                pg_wal.display()
            )
        })
    }

    /// Archives the kept files, and removes the notice once none is left.
    pub(super) fn push_kept(&self) -> anyhow::Result<()> {
        let names = ready_in(&self.kept)?;
        let pushed = self.push_all(&self.kept, &names);
        for name in names
            .iter()
            .filter(|name| status(&self.kept, name, "done").exists())
        {
            files::remove(&self.kept.join(name))?;
        }
        self.update_notice()?;
        pushed?;
        files::remove(&self.kept)
    }

    /// Corrects the marks that pg_rewind has copied or removed. Otherwise the server's next promotion
    /// would archive those files again, and a command that refuses to overwrite would fail for ever.
    pub(super) fn end_rewind(&self, old_timeline: u32, segment_size: u64) -> anyhow::Result<()> {
        let pg_wal = self.data.pg_wal();
        let mut names = files::names_in(&pg_wal)?;
        names.retain(|name| {
            Segment::of(name, segment_size).is_some_and(|it| it.timeline <= old_timeline)
        });
        if self.settings.archive_mode.as_deref() != Some("always") {
            names.extend(ready_in(&pg_wal)?);
        }
        names.iter().try_for_each(|name| mark_done(&pg_wal, name))?;
        self.update_notice()
    }

    /// The files that await the archive. Segments from the fork on are left out: the new timeline
    /// begins with a copy of the fork's segment, and the old one could lead a standby past the fork.
    pub(super) fn awaited(&self, control: &Control, fork: Lsn) -> anyhow::Result<Vec<PathBuf>> {
        let pg_wal = self.data.pg_wal();
        let size = control.segment_size;
        let mode = self.settings.archive_mode.as_deref();
        if mode == Some("off") {
            return Ok(Vec::new());
        }
        let mut names = files::names_in(&pg_wal)?;
        names.retain(|name| {
            let has = |mark| status(&pg_wal, name, mark).exists();
            let Some(segment) = Segment::of(name, size) else {
                return wal::is_archivable(name) && has("ready");
            };
            // A loss of power can take the mark of a complete segment.
            let is_unmarked = mode.is_some()
                && segment.timeline == control.timeline
                && !self.data.is_standby()
                && !has("done");
            segment.number < fork.segment(size) && (has("ready") || is_unmarked)
        });
        Ok(names)
    }

    fn push_all(&self, directory: &Path, names: &[PathBuf]) -> anyhow::Result<()> {
        let mut failures = Vec::new();
        for name in names {
            if let Err(error) = self.push(directory, name) {
                let hangs = shell::is_timeout(&error);
                failures.push(error.context(format!("cannot archive {}", name.display())));
                if hangs || failures.len() == MAX_FAILURES {
                    break;
                }
            }
        }
        failures.into_iter().next().map_or(Ok(()), Err)
    }

    fn push(&self, directory: &Path, name: &Path) -> anyhow::Result<()> {
        let command = self.settings.archive_command.as_deref();
        let command = command.context("the server has no archive_command")?;
        // An asynchronous archiver takes only the files with this mark.
        fs::write(status(directory, name, "ready"), "")?;
        let path = directory.join(name);
        if let Err(error) = shell::run(command, self.data, name, &path) {
            // The crash may have come between the copy and its mark.
            if shell::is_timeout(&error) || !self.has_copy(name, &path).unwrap_or(false) {
                return Err(error);
            }
        }
        mark_done(directory, name)
    }

    /// Whether the archive returns the same bytes as are in `path`.
    fn has_copy(&self, name: &Path, path: &Path) -> anyhow::Result<bool> {
        let Some(command) = &self.settings.restore_command else {
            return Ok(false);
        };
        let copy = self.data.pg_wal().join("quorumsql_restored");
        files::remove(&copy)?;
        let is_equal = shell::run(command, self.data, name, &copy)
            .and_then(|()| Ok(own_file::read(&copy)? == own_file::read(path)?));
        files::remove(&copy)?;
        is_equal
    }

    fn keep(&self, names: &[PathBuf]) -> anyhow::Result<()> {
        let pg_wal = self.data.pg_wal();
        let mut room = Room::default();
        room.add(&self.kept, files::bytes_of(names, &pg_wal));
        room.require()?;
        files::create_private(&self.kept.join(STATUS))?;
        for name in names {
            // Only a whole copy has a mark.
            let mark = status(&self.kept, name, "ready");
            files::remove(&mark)?;
            files::remove(&status(&self.kept, name, "done"))?;
            files::copy_all(std::slice::from_ref(name), &pg_wal, &self.kept)?;
            write_private(&mark, b"")?;
            files::sync_parents(&mark)?;
        }
        self.update_notice()?;
        names.iter().try_for_each(|name| mark_done(&pg_wal, name))
    }

    fn update_notice(&self) -> anyhow::Result<()> {
        let notice = self.data.path().join(UNARCHIVED_NOTICE);
        let text = self.kept.as_os_str().as_encoded_bytes();
        if ready_in(&self.kept)?.is_empty() {
            files::remove(&notice)?;
        } else if !own_file::read(&notice).is_ok_and(|old| old == text) {
            files::remove(&notice)?;
            write_private(&notice, text)?;
        }
        Ok(files::sync_parents(&notice)?)
    }
}

/// The directory of kept files that the notice names, which an earlier `--save-in` has chosen.
pub(super) fn noticed(data: &DataDirectory) -> Option<PathBuf> {
    let path = PathBuf::from(own_file::read_to_string(data.path().join(UNARCHIVED_NOTICE)).ok()?);
    (path.is_absolute() && path.extension()? == UNARCHIVED).then_some(path)
}

/// The files of a directory like `pg_wal` that are marked for the archive, oldest first.
pub(super) fn ready_in(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if !directory.try_exists()? {
        return Ok(Vec::new());
    }
    let mut names = files::names_in(directory)?;
    names.retain(|name| wal::is_archivable(name) && status(directory, name, "ready").exists());
    Ok(names)
}

fn status(directory: &Path, name: &Path, mark: &str) -> PathBuf {
    directory.join(format!("{STATUS}/{}.{mark}", name.display()))
}

fn mark_done(directory: &Path, name: &Path) -> anyhow::Result<()> {
    let [ready, done] = ["ready", "done"].map(|mark| status(directory, name, mark));
    (fs::rename(ready, &done).or_else(|_| fs::write(&done, "")))
        .with_context(|| format!("cannot write {}", done.display()))
}
