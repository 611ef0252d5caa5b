//! Takes root's `lost+found` directories out of the way of pg_rewind, which must list every directory
//! of both servers.

use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context as _;
use rustix::fs::{CWD, Mode, OFlags, openat};

use super::host::Host;
use super::state::State;
use crate::files::{self, LOST_AND_FOUND};
use crate::programs;

/// The mode that lets the server list a directory. The parent keeps other users out.
const LISTABLE: u32 = 0o755;

/// Lets the server list the empty directories, as the source of a rewind must.
pub(super) fn open_empty(host: &Host<'_>) {
    for (path, directory) in find(host) {
        let is_closed = directory
            .metadata()
            .is_ok_and(|it| it.mode() & LISTABLE != LISTABLE);
        // After a failure, the other server's rejoin names the directory.
        if is_closed
            && files::names_in(&path_of(&directory)).is_ok_and(|names| names.is_empty())
            && directory
                .set_permissions(Permissions::from_mode(LISTABLE))
                .is_ok()
        {
            tracing::info!(
                "the server may now list {}, which a rewind needs",
                path.display()
            );
        }
    }
}

/// Moves the files that `fsck` has found into the state directory. A rewind would delete them.
pub(super) fn move_files(host: &Host<'_>, state: &State) -> anyhow::Result<()> {
    let kept = state.path(LOST_AND_FOUND);
    for (path, directory) in find(host) {
        for name in files::names_in(&path_of(&directory))? {
            files::create_private(&kept)?;
            let mut command = Command::new("mv");
            command.current_dir(path_of(&directory));
            command
                .args(["--backup=numbered", "--"])
                .arg(&name)
                .arg(&kept);
            let what = format!("{} to {}", path.join(name).display(), kept.display());
            programs::run(&mut command).with_context(|| format!("cannot move {what}"))?;
            tracing::warn!("moved {what}");
        }
    }
    Ok(())
}

/// Opens the directories of the data, the WAL and the tablespaces. The server's owner controls the
/// links, so each parent must be the owner's, and only root may be able to change the directory.
fn find(host: &Host<'_>) -> impl Iterator<Item = (PathBuf, File)> {
    let data = &host.config.data_dir;
    let user = host.user;
    let tablespaces = fs::read_dir(data.join("pg_tblspc"))
        .into_iter()
        .flatten()
        .flatten();
    let parents = tablespaces
        .map(|entry| entry.path())
        .chain([data.clone(), data.join("pg_wal")]);
    parents.filter_map(move |path| {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let parent = File::from(openat(CWD, &path, flags, Mode::empty()).ok()?);
        let directory = openat(
            &parent,
            LOST_AND_FOUND,
            flags | OFlags::NOFOLLOW,
            Mode::empty(),
        );
        let directory = File::from(directory.ok()?);
        let own = directory.metadata().ok()?;
        let is_roots = own.uid() == 0 && own.mode() & 0o022 == 0;
        (is_roots && parent.metadata().ok()?.uid() == user)
            .then(|| (path.join(LOST_AND_FOUND), directory))
    })
}

/// A path that names the open directory, even if a link is changed.
fn path_of(directory: &File) -> PathBuf {
    format!("/proc/self/fd/{}", directory.as_raw_fd()).into()
}
