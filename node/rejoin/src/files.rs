//! Lists, copies and flushes files.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use quorumsql_host::own_file;
use rustix::fs::StatVfsMountFlags;

use crate::own_files;

/// The directory for `fsck` at the top of a file system.
pub(super) const LOST_AND_FOUND: &str = "lost+found";
/// The directories that `ProtectSystem=full` makes read-only (systemd.exec(5)).
const PROTECTED: [&str; 4] = ["/usr", "/etc", "/boot", "/efi"];

/// The entries of a directory tree, by relative path.
pub(super) type Tree = BTreeMap<PathBuf, Metadata>;
/// The lengths of files, by relative path.
pub(super) type Sizes = BTreeMap<PathBuf, u64>;

/// Lists a data directory as pg_rewind does, which follows only the links to the WAL and to
/// tablespaces. Does not look into `lost+found`.
pub(super) fn tree(root: &Path) -> anyhow::Result<Tree> {
    let mut tree = Tree::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for name in names_in(&root.join(&directory))? {
            let name = directory.join(name);
            let path = root.join(&name);
            let metadata = if name == Path::new("pg_wal") || directory == Path::new("pg_tblspc") {
                fs::metadata(&path)
            } else {
                fs::symlink_metadata(&path)
            };
            let metadata = metadata.with_context(|| format!("cannot read {}", path.display()))?;
            if metadata.is_dir() && !name.ends_with(LOST_AND_FOUND) {
                directories.push(name.clone());
            }
            tree.insert(name, metadata);
        }
    }
    Ok(tree)
}

/// The names in a directory, in order.
pub(super) fn names_in(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let list = || -> io::Result<Vec<PathBuf>> {
        let entries = fs::read_dir(directory)?;
        entries.map(|entry| Ok(entry?.file_name().into())).collect()
    };
    let mut names = list().with_context(|| format!("cannot list {}", directory.display()))?;
    names.sort();
    Ok(names)
}

/// Whether a data directory has more than `lost+found` and a new host's configuration.
pub(super) fn has_data(directory: &Path) -> bool {
    let is_data = |name: &Path| name != Path::new(LOST_AND_FOUND) && !own_files::is_own(name, None);
    let names = names_in(directory).unwrap_or_default();
    names.iter().any(|name| is_data(name.as_ref()))
}

/// The total length of the files `names`.
pub(super) fn bytes_of(names: &[PathBuf], directory: &Path) -> u64 {
    let each = names
        .iter()
        .map(|name| directory.join(name).symlink_metadata());
    each.flatten().map(|metadata| metadata.len()).sum()
}

/// Creates the missing directories of `path`, for their owner only.
pub(super) fn create_private(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Fails if `directory` is on a read-only mount, and says what to do.
pub(super) fn require_writable_mount(directory: &Path) -> anyhow::Result<()> {
    let unreadable = || format!("cannot open {}", directory.display());
    let directory = directory.canonicalize().with_context(unreadable)?;
    let mount = rustix::fs::statvfs(&directory).with_context(unreadable)?;
    let is_read_only = mount.f_flag.contains(StatVfsMountFlags::RDONLY);
    ensure!(!is_read_only, read_only_problem(&directory));
    Ok(())
}

fn read_only_problem(directory: &Path) -> String {
    let shown = directory.display();
    if !PROTECTED.iter().any(|top| directory.starts_with(top)) {
        return format!("{shown} is read-only for the agent. To do: mount it for writing");
    }
    // With the parent, the old data can be set aside next to the directory.
    let parent = directory.parent().unwrap_or(directory).display();
    format!(
        "{shown} is read-only for the agent, whose units have ProtectSystem=full. To do: add \
         ReadWritePaths={parent} to the section [Service] with `systemctl edit quorumsql-rejoin@.service \
         quorumsql-before-start@.service`, and restart the agent"
    )
}

/// Removes a file or a directory tree, if there is one.
pub(super) fn remove(path: &Path) -> anyhow::Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    };
    removed.with_context(|| format!("cannot remove {}", path.display()))
}

/// Copies files durably, with their permissions and times. A symbolic link is copied as a link.
pub(super) fn copy_all(names: &[PathBuf], from: &Path, to: &Path) -> anyhow::Result<()> {
    place_all(names, from, to, copy)
}

/// Like [`copy_all`], but takes no room within a file system. Only for files that nobody overwrites.
pub(super) fn link_all(names: &[PathBuf], from: &Path, to: &Path) -> anyhow::Result<()> {
    place_all(names, from, to, |from, to| {
        fs::hard_link(from, to).or_else(|_| copy(from, to))
    })
}

fn place_all(
    names: &[PathBuf],
    from: &Path,
    to: &Path,
    place: fn(&Path, &Path) -> io::Result<()>,
) -> anyhow::Result<()> {
    names.iter().try_for_each(|name| {
        let from = from.join(name);
        let to = to.join(name);
        remove(&to)?;
        (to.parent().map_or(Ok(()), create_private))
            .and_then(|()| place(&from, &to))
            .and_then(|()| sync_parents(&to))
            .with_context(|| format!("cannot copy {} to {}", from.display(), to.display()))
    })
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_symlink() {
        return std::os::unix::fs::symlink(fs::read_link(from)?, to);
    }
    fs::copy(from, to)?;
    let file = own_file::open(to)?;
    file.set_modified(fs::metadata(from)?.modified()?)?;
    file.sync_all()
}

/// Flushes the directory of a new file, and also the parent, because the directory may be new.
pub(super) fn sync_parents(file: &Path) -> io::Result<()> {
    let parents = file.ancestors().skip(1).take(2);
    // The parent of a data directory may be unreadable.
    let mut readable = parents.filter_map(|parent| own_file::open(parent).ok());
    readable.try_for_each(|parent| parent.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_under_usr_local_is_told_to_admit_its_parent() {
        let problem = read_only_problem(Path::new("/usr/local/pgsql/data"));
        assert!(
            problem.contains("add ReadWritePaths=/usr/local/pgsql to"),
            "{problem}"
        );
        for other in ["/var/lib/mysql", "/usrdata/mysql"] {
            assert!(read_only_problem(Path::new(other)).ends_with("mount it for writing"));
        }
    }
}
