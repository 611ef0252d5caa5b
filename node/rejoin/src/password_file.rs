//! Writes the password file with which a PostgreSQL standby logs in to its primary.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use quorumsql_topology::promotion::password_file::{MAX_BYTES, NAME, line, serves};
use rustix::fs::{AtFlags, Mode, OFlags};

/// Backups and rewinds skip files with this prefix, so they never meet one that root still owns.
const TEMPORARY: &str = "pgsql_tmp.pgpass";
/// libpq ignores a file with any of these permissions.
const FOR_OTHERS: u32 = 0o077;

/// The file that a data directory already has.
struct Present {
    text: String,
    is_private: bool,
    modified: SystemTime,
}

/// Makes the file in the open data `directory` serve `user`, and returns whether that took a change.
/// `known_at` is the age of a password that has not just been tried. A file that has changed since
/// then keeps its lines, because its password may be the newer.
///
/// Root calls this in a directory of the server's owner, so no link is followed.
pub(crate) fn provide(
    directory: &File,
    user: &str,
    password: &str,
    known_at: Option<SystemTime>,
) -> anyhow::Result<bool> {
    ensure!(!password.is_empty(), "the password of {user} is empty");
    ensure!(
        !password.contains(['\n', '\r', '\0']),
        "{NAME} cannot hold a password with a line break or a zero byte"
    );
    let own_line = line(user, password) + "\n";
    let is_newer = |present: &Present| known_at.is_some_and(|time| present.modified > time);
    let text = match read(directory) {
        Some(present) if serves(&present.text, user, password) || is_newer(&present) => {
            if present.is_private {
                return Ok(false);
            }
            present.text
        }
        Some(present) => {
            let outdated = line(user, "");
            let others = (present.text.lines()).filter(|other| !other.starts_with(&outdated));
            others.fold(own_line, |text, other| text + other + "\n")
        }
        None => own_line,
    };
    write(directory, &text).with_context(|| format!("cannot write {NAME}"))?;
    Ok(true)
}

fn read(directory: &File) -> Option<Present> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::openat(directory, NAME, flags, Mode::empty()).ok()?);
    let metadata = file.metadata().ok()?;
    if !metadata.is_file() || metadata.uid() != directory.metadata().ok()?.uid() {
        return None;
    }
    let mut text = String::new();
    file.take(MAX_BYTES as u64).read_to_string(&mut text).ok()?;
    Some(Present {
        text,
        is_private: metadata.mode() & FOR_OTHERS == 0,
        modified: metadata.modified().ok()?,
    })
}

fn write(directory: &File, text: &str) -> std::io::Result<()> {
    let _is_absent = rustix::fs::unlinkat(directory, TEMPORARY, AtFlags::empty());
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mode = Mode::RUSR | Mode::WUSR;
    let mut file = File::from(rustix::fs::openat(directory, TEMPORARY, flags, mode)?);
    let owner = directory.metadata()?.uid();
    if file.metadata()?.uid() != owner {
        fchown(&file, Some(owner), Some(directory.metadata()?.gid()))?;
    }
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    rustix::fs::renameat(directory, TEMPORARY, directory, NAME)?;
    directory.sync_all()
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    use std::time::Duration;

    use quorumsql_host::own_file;

    use super::*;

    #[test]
    fn the_newer_password_wins_and_other_lines_and_files_stay() {
        let root = tempfile::tempdir().unwrap();
        let directory = own_file::open(root.path()).unwrap();
        let path = root.path().join(NAME);
        let text = || own_file::read_to_string(&path).unwrap();
        let later = Some(SystemTime::now() + Duration::from_secs(3600));

        let other = root.path().join("other");
        fs::write(&other, "secret").unwrap();
        symlink(&other, &path).unwrap();
        assert!(provide(&directory, "e", "a:b", later).unwrap());
        assert_eq!(text(), "*:*:*:e:a\\:b\n");
        assert_eq!(own_file::read_to_string(&other).unwrap(), "secret");
        assert!(!provide(&directory, "e", "a:b", later).unwrap());

        let by_hand = "db:*:*:backup:x\n*:*:*:e:newer\n";
        fs::write(&path, by_hand).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        assert!(provide(&directory, "e", "a:b", Some(SystemTime::UNIX_EPOCH)).unwrap());
        assert_eq!(text(), by_hand);
        assert_eq!(path.metadata().unwrap().mode() & FOR_OTHERS, 0);

        assert!(provide(&directory, "e", "newest", later).unwrap());
        assert_eq!(text(), "*:*:*:e:newest\ndb:*:*:backup:x\n");
        for wrong in ["", "a\nb"] {
            assert!(provide(&directory, "e", wrong, later).is_err());
        }
        assert!(text().contains("newest"));
    }
}
