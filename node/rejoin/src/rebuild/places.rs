//! The directories that hold a server's data, and how their content is set aside and put back.
//!
//! The directories themselves stay, because they may be mount points. Their entries are only renamed,
//! and no rename replaces anything. So each entry is in exactly one of two places at every moment.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use quorumsql_host::own_file;
use serde::{Deserialize, Serialize};

use crate::files::{self, LOST_AND_FOUND};

/// Part of the name of each directory that a rebuild makes. MySQL ignores names that begin with a dot.
const MARK: &str = ".quorumsql-";
/// Without these, no server starts. They leave first, and arrive last.
const KEY_FILES: [&str; 4] = ["PG_VERSION", "ibdata1", "mysql.ibd", "mysql"];
/// The room for the logs that the source writes during the copy.
const SPARE_BYTES: u64 = 64 << 20;

/// A directory with data of the server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) path: PathBuf,
    /// The directory for the old data: beside `path`, or within a mount point.
    pub(crate) aside: PathBuf,
    /// The beginnings of the server's names in a shared directory. Empty if all is the server's.
    pub(super) prefixes: Vec<String>,
    /// The link to this place in PostgreSQL's data directory.
    pub(super) link: Option<PathBuf>,
    /// The expected size of the copy.
    pub(crate) needed: u64,
    /// The [`identity`] of the old data.
    pub(super) identity: Option<(u64, SystemTime)>,
}

/// The findings about a server before its rebuild.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// The data directory comes first.
    pub(crate) places: Vec<Place>,
    /// The configuration files, keys and logs in the data directory, which the copy gets too.
    pub(super) own_files: Vec<PathBuf>,
    /// Why the old data may be wanted.
    pub(crate) doubt: Option<String>,
    /// The server is a former primary whose last commits the writer may lack. Nothing tells a commit
    /// that waited in vain for a replica from a write that a client has made there directly.
    #[serde(default)]
    pub(crate) may_have_writes: bool,
}

impl Place {
    pub(super) fn new(path: &Path, id: u64) -> anyhow::Result<Self> {
        let path = path
            .canonicalize()
            .with_context(|| format!("cannot open {}", path.display()))?;
        files::require_writable_mount(&path)?;
        let beside = Self::beside(&path, id);
        let within = path.join(format!("{MARK}old-{id}"));
        // Linux compares the mounts before it looks for the file. Devices would hide a bind mount.
        let probe = fs::rename(path.join(format!("{MARK}absent")), &beside);
        let can_leave = probe.is_err_and(|error| error.kind() == ErrorKind::NotFound)
            && path.metadata()?.uid() == rustix::process::geteuid().as_raw();
        let aside = if can_leave { beside } else { within };
        Ok(Self {
            identity: identity(&path),
            path,
            aside,
            prefixes: Vec::new(),
            link: None,
            needed: 0,
        })
    }

    /// The name of the directory beside `path` for the order `id`.
    pub(crate) fn beside(path: &Path, id: u64) -> PathBuf {
        let mut name = path.as_os_str().to_owned();
        name.push(format!("{MARK}old-{id}"));
        name.into()
    }

    pub(crate) fn keeps_within(&self) -> bool {
        self.aside.starts_with(&self.path)
    }

    /// A directory for a copy that is not complete yet.
    pub(super) fn staging(&self) -> PathBuf {
        self.path.join(format!("{MARK}new"))
    }

    fn owns(&self, name: &Path) -> bool {
        let name = name.to_string_lossy();
        let is_log = |rest: &str| {
            ["index", "state"].contains(&rest)
                || rest.trim_end_matches(".idx").parse::<u32>().is_ok()
        };
        let fits = |prefix: &String| {
            name.strip_prefix(prefix.as_str())
                .is_some_and(|rest| !prefix.ends_with('.') || is_log(rest))
        };
        name != LOST_AND_FOUND
            && !name.contains(MARK)
            && (self.prefixes.is_empty() || self.prefixes.iter().any(fits))
    }

    fn contains(&self, file: &Path) -> bool {
        let name = file
            .strip_prefix(&self.path)
            .ok()
            .and_then(|it| it.iter().next());
        name.is_some_and(|name| self.owns(name.as_ref()))
    }

    /// The server's entries in `directory`, the key files first.
    pub(super) fn names_in(&self, directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
        if !directory.try_exists()? {
            return Ok(Vec::new());
        }
        let mut names = files::names_in(directory)?;
        names.retain(|name| self.owns(name));
        names.sort_by_key(|name| !KEY_FILES.iter().any(|key| name == Path::new(key)));
        Ok(names)
    }

    pub(crate) fn has_data(&self) -> bool {
        !self
            .names_in(&self.path)
            .is_ok_and(|names| names.is_empty())
    }

    pub(crate) fn has_old_data(&self) -> bool {
        !self
            .names_in(&self.aside)
            .is_ok_and(|names| names.is_empty())
    }

    /// The size of the server's data here, with that of an incomplete copy.
    pub(crate) fn bytes(&self) -> u64 {
        let names = self.names_in(&self.path).unwrap_or_default();
        let paths = names
            .iter()
            .map(|name| self.path.join(name))
            .chain([self.staging()]);
        let files = paths.flat_map(|path| walk(&path, |_| true));
        files
            .filter_map(|file| file.symlink_metadata().ok())
            .map(|it| it.len())
            .sum()
    }

    /// Moves the server's entries of `directory` here.
    pub(super) fn fill_from(&self, directory: &Path) -> anyhow::Result<()> {
        for name in self.names_in(directory)?.iter().rev() {
            rename(&directory.join(name), &self.path.join(name))?;
        }
        Ok(())
    }

    fn clear(&self, directory: &Path) -> anyhow::Result<()> {
        self.names_in(directory)?
            .iter()
            .try_for_each(|name| files::remove(&directory.join(name)))
    }

    /// Removes the directory for the old data, if it is empty and the caller may.
    pub(crate) fn remove_empty_aside(&self) {
        let _stays_otherwise = fs::remove_dir(&self.aside);
    }
}

impl Plan {
    pub(super) fn data(&self) -> anyhow::Result<&Place> {
        self.places
            .first()
            .context("the plan has no data directory")
    }

    /// Fails if setting one place aside would move another, or the directory `work`.
    pub(super) fn require_separate(&self, work: &Path) -> anyhow::Result<()> {
        for inner in self.places.iter().map(|it| &*it.path).chain([work]) {
            for outer in &self.places {
                let top = inner
                    .strip_prefix(&outer.path)
                    .ok()
                    .and_then(|it| it.iter().next());
                ensure!(
                    !top.is_some_and(|top| outer.owns(top.as_ref())),
                    "{} is within {}: move it out, or make the copy by hand",
                    inner.display(),
                    outer.path.display()
                );
            }
        }
        Ok(())
    }

    /// Fails if one of the `mounts`, as in `/proc/self/mounts`, lies within the data. It would move
    /// with its parent, and be emptied with the old data.
    pub(super) fn require_no_inner_mount(&self, mounts: &str) -> anyhow::Result<()> {
        for point in mounts.lines().filter_map(|line| line.split(' ').nth(1)) {
            self.require_separate(Path::new(&point.replace("\\040", " ")))
                .context("a rebuild cannot set a mount point aside")?;
        }
        Ok(())
    }

    /// Checks the room for the copy on each disk. `freed` gives the bytes that will be deleted first.
    pub(crate) fn require_room(&self, freed: fn(&Place) -> u64) -> anyhow::Result<()> {
        let mut disks = BTreeMap::<u64, Vec<&Place>>::new();
        for place in &self.places {
            disks
                .entry(place.path.metadata()?.dev())
                .or_default()
                .push(place);
        }
        for places in disks.values() {
            let path = &places[0].path;
            let mut needed = SPARE_BYTES;
            let disk = rustix::fs::statvfs(path)?;
            let mut room = disk.f_bavail.saturating_mul(disk.f_frsize);
            for place in places {
                (room, needed) = (
                    room.saturating_add(freed(place)),
                    needed.saturating_add(place.needed),
                );
            }
            ensure!(
                room >= needed,
                "no room: the disk of {} has {} MiB of space, and the copy needs {} MiB",
                path.display(),
                room >> 20,
                needed.div_ceil(1 << 20)
            );
        }
        Ok(())
    }

    /// Whether a disk lacks even the spare room.
    pub(crate) fn is_full(&self) -> bool {
        self.require_room(|place| place.needed).is_err()
    }

    /// Sets the old data aside, and puts the server's own files into `saved` too.
    pub(super) fn set_aside(&self, saved: &Path) -> anyhow::Result<()> {
        for place in &self.places {
            for name in place.names_in(&place.path)? {
                files::create_private(&place.aside)?;
                // A second file of that name was made by a start after an interruption.
                if !exists(&place.aside.join(&name)) {
                    rename(&place.path.join(&name), &place.aside.join(&name))?;
                }
            }
        }
        self.flush()?;
        self.copy_own_files(&self.data()?.aside, saved)
    }

    pub(super) fn copy_own_files(&self, from: &Path, to: &Path) -> anyhow::Result<()> {
        let mut names = self.own_files.clone();
        names.retain(|name| exists(&from.join(name)));
        files::link_all(&names, from, to)
    }

    /// Undoes [`Self::set_aside`]. After [`Self::discard`], only the files in `saved` return.
    pub(super) fn put_back(&self, saved: &Path) -> anyhow::Result<()> {
        for place in self.places.iter().rev() {
            files::remove(&place.staging())?;
            place.fill_from(&place.aside)?;
            place.remove_empty_aside();
        }
        let data = &self.data()?.path;
        let mut names = self.own_files.clone();
        names.retain(|name| exists(&saved.join(name)) && !exists(&data.join(name)));
        files::link_all(&names, saved, data)?;
        self.flush()?;
        files::remove(saved)
    }

    /// Fails if an operator has moved the old data back, where it would pass for an incomplete copy.
    pub(crate) fn require_not_moved_back(&self) -> anyhow::Result<()> {
        let data = self.data()?;
        ensure!(
            data.identity.is_none() || data.identity != identity(&data.path),
            "the old data is back in {}. To do: withdraw the order with FAILOVER RELEASE",
            data.path.display()
        );
        Ok(())
    }

    /// Fails if data outside the stopped server's data directory is still open. The links of a copied
    /// data directory, or a shared setting, can lead to the files of another server.
    pub(crate) fn require_not_in_use(&self) -> anyhow::Result<()> {
        let entries = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
        let inode = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
        for process in entries("/proc".into()) {
            for open in entries(process.path().join("fd")) {
                let file = fs::read_link(open.path()).unwrap_or_default();
                let is_ours = self.places.iter().skip(1).any(|it| it.contains(&file));
                // In a container, the same path may be another file.
                ensure!(
                    !is_ours || inode(&file).is_none_or(|it| Some(it) != inode(&open.path())),
                    "process {} uses {}, which may belong to another server",
                    process.file_name().display(),
                    file.display()
                );
            }
        }
        Ok(())
    }

    /// Removes the new copy.
    pub(super) fn wipe(&self) -> anyhow::Result<()> {
        self.require_not_moved_back()?;
        self.places.iter().try_for_each(|place| {
            place.clear(&place.path)?;
            files::remove(&place.staging())
        })
    }

    /// Deletes the old data. Its links, which lead to the new copy, are not followed.
    pub(super) fn discard(&self) -> anyhow::Result<()> {
        for place in &self.places {
            place.clear(&place.aside)?;
            place.remove_empty_aside();
        }
        self.flush()
    }

    pub(super) fn flush(&self) -> anyhow::Result<()> {
        for place in &self.places {
            rustix::fs::syncfs(own_file::open(&place.path)?)?;
        }
        Ok(())
    }
}

/// The inode and birth of a key file in `directory`. A move keeps them, and no copy has them.
fn identity(directory: &Path) -> Option<(u64, SystemTime)> {
    let key = KEY_FILES
        .iter()
        .filter_map(|name| directory.join(name).symlink_metadata().ok())
        .find(|it| !it.is_symlink())?;
    Some((key.ino(), key.created().ok()?))
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    let what = || format!("cannot move {} to {}", from.display(), to.display());
    ensure!(!exists(to), "{}, which exists", what());
    fs::rename(from, to).with_context(what)
}

/// The files and links at and below `root`, without a rebuild's directories and those relative paths
/// that fail `enters`. Files may vanish meanwhile, because the server may run.
pub(super) fn walk(root: &Path, enters: fn(&Path) -> bool) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut paths = vec![root.to_owned()];
    while let Some(path) = paths.pop() {
        if !path.symlink_metadata().is_ok_and(|it| it.is_dir()) {
            found.push(path);
            continue;
        }
        let names = files::names_in(&path).unwrap_or_default().into_iter();
        let names = names.filter(|name| {
            !name.to_string_lossy().contains(MARK) && !name.ends_with(LOST_AND_FOUND)
        });
        paths.extend(
            names
                .map(|name| path.join(name))
                .filter(|it| it.strip_prefix(root).is_ok_and(enters)),
        );
    }
    found
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tempfile::TempDir;

    use super::*;

    const OLD: [&str; 6] = [
        "data/PG_VERSION",
        "data/a.conf",
        "data/base/1",
        "shared/PG_15_1/2",
        "shared/bin.000001",
        "shared/bin.index",
    ];
    const OTHERS: [&str; 3] = ["data/lost+found/3", "shared/PG_14_1/2", "shared/bin.log"];
    /// The entries that are moved, with a link.
    const ENTRIES: usize = 7;

    struct Disk {
        root: TempDir,
        plan: Plan,
        saved: PathBuf,
    }

    impl Disk {
        fn new(keeps_within: bool) -> Self {
            let root = tempfile::tempdir().unwrap();
            let mut disk = Self {
                saved: root.path().join("saved"),
                root,
                plan: Plan::default(),
            };
            disk.write(&OLD, "old");
            disk.write(&OTHERS, "other");
            symlink(disk.path("shared"), disk.path("data/link")).unwrap();
            for name in ["data", "shared"] {
                let mut place = Place::new(&disk.path(name), 7).unwrap();
                assert!(!place.keeps_within());
                if keeps_within {
                    place.aside = place.path.join(".quorumsql-old-7");
                }
                disk.plan.places.push(place);
            }
            disk.plan.places[1].prefixes = vec!["PG_15_".into(), "bin.".into()];
            disk.plan.own_files = vec!["a.conf".into()];
            disk
        }

        fn path(&self, name: &str) -> PathBuf {
            self.root.path().join(name)
        }

        fn write(&self, names: &[&str], text: &str) {
            for path in names.iter().map(|name| self.path(name)) {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
        }

        /// Leaves the first `count` entries aside, as an interruption of either direction does.
        fn interrupt(&self, count: usize) {
            let entries = self.plan.places.iter().flat_map(|place| {
                place
                    .names_in(&place.path)
                    .unwrap()
                    .into_iter()
                    .map(move |name| (place, name))
            });
            for (place, name) in entries.take(count) {
                files::create_private(&place.aside).unwrap();
                rename(&place.path.join(&name), &place.aside.join(&name)).unwrap();
            }
            assert_eq!(self.path(OLD[0]).exists(), count == 0);
        }

        fn require(&self, names: &[&str], text: &str) {
            let read = |name: &&str| own_file::read_to_string(self.path(name)).unwrap();
            assert!(names.iter().map(read).all(|it| it == text));
            assert!(OTHERS.iter().map(read).all(|it| it == "other"));
            assert!(
                self.plan
                    .places
                    .iter()
                    .all(|it| !it.aside.exists() && !it.staging().exists())
            );
        }
    }

    fn at_every_interruption(test: fn(&Disk, usize)) {
        for keeps_within in [false, true] {
            for count in 0..=ENTRIES {
                let disk = Disk::new(keeps_within);
                disk.interrupt(count);
                test(&disk, count);
            }
        }
    }

    #[test]
    fn an_interrupted_move_is_undone() {
        at_every_interruption(|disk, _| {
            disk.plan.put_back(&disk.saved).unwrap();
            disk.require(&OLD, "old");
        });
    }

    #[test]
    fn the_old_data_outlasts_a_stray_start_and_an_interrupted_copy() {
        at_every_interruption(|disk, count| {
            disk.write(&OLD[..count.min(1)], "stray");
            disk.plan.set_aside(&disk.saved).unwrap();
            disk.write(&OLD[..count.clamp(1, OLD.len())], "new");
            disk.write(&["data/.quorumsql-new/4"], "new");
            disk.plan.wipe().unwrap();
            assert!(!disk.plan.places.iter().any(Place::has_data));
            disk.plan.put_back(&disk.saved).unwrap();
            disk.require(&OLD, "old");
        });
    }

    #[test]
    fn an_interrupted_deletion_spares_the_copy_and_the_configuration() {
        at_every_interruption(|disk, count| {
            disk.plan.set_aside(&disk.saved).unwrap();
            disk.write(&OLD, "new");
            assert!(disk.plan.put_back(&disk.saved).is_err());
            let old = disk
                .plan
                .places
                .iter()
                .flat_map(|it| walk(&it.aside, |_| true));
            old.take(count)
                .for_each(|file| files::remove(&file).unwrap());
            disk.plan.discard().unwrap();
            disk.require(&OLD, "new");
            disk.plan.wipe().unwrap();
            disk.plan.put_back(&disk.saved).unwrap();
            disk.require(&["data/a.conf"], "old");
        });
    }

    #[test]
    fn old_data_that_is_moved_back_by_hand_is_not_wiped() {
        let disk = Disk::new(false);
        disk.plan.set_aside(&disk.saved).unwrap();
        disk.plan.put_back(&disk.saved).unwrap();
        let knows_births = disk.path(OLD[0]).metadata().unwrap().created().is_ok();
        assert_eq!(disk.plan.wipe().is_err(), knows_births);
        assert_eq!(disk.path(OLD[0]).exists(), knows_births);
    }

    #[test]
    fn files_that_another_server_has_open_are_refused() {
        let disk = Disk::new(false);
        disk.plan.require_not_in_use().unwrap();
        let shared = &disk.plan.places[1];
        let name = &shared.names_in(&shared.path).unwrap()[0];
        let _open = fs::OpenOptions::new()
            .read(true)
            .open(shared.path.join(name))
            .unwrap();
        assert!(disk.plan.require_not_in_use().is_err());
    }

    #[test]
    fn only_a_mount_within_the_data_is_refused() {
        let disk = Disk::new(false);
        let root = disk.root.path().canonicalize().unwrap();
        for (point, is_ok) in [("data", true), ("shared/a", true), ("data/a/b", false)] {
            let mounts = format!("a / ext4\nb {} nfs\n", root.join(point).display());
            assert_eq!(disk.plan.require_no_inner_mount(&mounts).is_ok(), is_ok);
        }
    }

    #[test]
    fn too_little_room_and_nested_places_are_refused() {
        let mut disk = Disk::new(false);
        assert!(
            disk.plan
                .require_separate(&disk.path("shared/work"))
                .is_ok()
        );
        assert!(
            disk.plan
                .require_separate(&disk.plan.places[0].path.join("work"))
                .is_err()
        );
        disk.plan.places[1].needed = 1 << 60;
        assert!(disk.plan.require_room(Place::bytes).is_err());
        assert!(disk.plan.require_room(|_| 1 << 60).is_ok());
    }
}
