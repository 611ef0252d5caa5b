//! The data directory of the server that rejoins.
//!
//! pg_rewind deletes every file that the source lacks, `standby.signal` included, but ignores named
//! pipes. PostgreSQL only checks that the name exists. So `standby.signal` is a named pipe during
//! the rewind: the server can never start as a primary, and the pipe tells the next run that the
//! last run was interrupted.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use quorumsql_host::{own_file, user_file};
use rustix::fs::{CWD, FileType, FlockOperation, Mode};

use super::password_file;
use super::wal::History;

const STANDBY_SIGNAL: &str = "standby.signal";
pub(super) const AUTO_CONF: &str = "postgresql.auto.conf";
/// The file in which the server records its command line.
pub(super) const COMMAND_LINE: &str = "postmaster.opts";
/// The largest `postgresql.auto.conf`.
const MAX_CONF_BYTES: usize = 16 << 20;

pub(super) struct DataDirectory {
    path: PathBuf,
    version: String,
    /// The open directory, locked against a second `rejoin`.
    handle: File,
}

impl DataDirectory {
    /// Checks that this process's user owns the directory, and locks the directory.
    pub(super) fn lock(path: &Path) -> anyhow::Result<Self> {
        let shown = path.display();
        let user = rustix::process::geteuid();
        ensure!(
            !user.is_root(),
            "PostgreSQL's programs do not run as root: run the command as the owner of {shown}, \
             such as with sudo -u postgres"
        );
        let unreadable = || format!("cannot open --pgdata {shown}");
        let owner = fs::metadata(path).with_context(unreadable)?.uid();
        ensure!(
            owner == user.as_raw(),
            "{shown} belongs to the user with id {owner}: run the command as that user"
        );
        let path = fs::canonicalize(path).with_context(unreadable)?;
        let version = own_file::read_to_string(path.join("PG_VERSION"))
            .with_context(|| format!("{shown} is not a data directory: cannot read PG_VERSION"))?;
        let handle = own_file::open(&path).with_context(unreadable)?;
        let locked = rustix::fs::flock(&handle, FlockOperation::NonBlockingLockExclusive);
        // Some network file systems cannot lock a directory.
        ensure!(
            locked != Err(rustix::io::Errno::WOULDBLOCK),
            "another rejoin, or its pg_rewind, is still working on {shown}"
        );
        Ok(Self {
            path,
            version: version.trim().to_owned(),
            handle,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn pg_wal(&self) -> PathBuf {
        self.path.join("pg_wal")
    }

    /// The major version of PostgreSQL that the directory is for.
    pub(super) fn version(&self) -> &str {
        &self.version
    }

    /// A descriptor that keeps the directory locked while it is open.
    pub(super) fn share_lock(&self) -> io::Result<File> {
        self.handle.try_clone()
    }

    pub(super) fn is_standby(&self) -> bool {
        self.path.join(STANDBY_SIGNAL).exists()
    }

    /// Whether the directory is a copy that has not been started yet.
    pub(super) fn is_backup(&self) -> bool {
        self.path.join("backup_label").exists()
    }

    /// Runs `work` on a standby as on a primary. Single-user mode refuses a standby
    /// (`readRecoverySignalFile` in `xlogrecovery.c`).
    pub(super) fn without_standby_signal(
        &self,
        work: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if !self.is_standby() {
            return work();
        }
        fs::remove_file(self.path.join(STANDBY_SIGNAL))
            .with_context(|| format!("cannot remove {STANDBY_SIGNAL}"))?;
        let outcome = work();
        self.replace(STANDBY_SIGNAL, |path| write_private(path, b""))?;
        outcome
    }

    /// Whether a rewind has begun and not ended.
    pub(super) fn is_rewinding(&self) -> bool {
        fs::metadata(self.path.join(STANDBY_SIGNAL)).is_ok_and(|it| it.file_type().is_fifo())
    }

    pub(super) fn history(&self, timeline: u32) -> anyhow::Result<History> {
        let read = |name| {
            own_file::read(self.path.join(&name)).with_context(|| format!("cannot read {name}"))
        };
        let bytes = History::path(timeline).map(read).transpose()?;
        let bytes = bytes.unwrap_or_default();
        Ok(History::parse(timeline, &String::from_utf8_lossy(&bytes)))
    }

    /// The `name=value` settings on the command line of the server's last start. On Debian, these
    /// settings name the configuration file.
    pub(super) fn command_line_settings(&self) -> Vec<String> {
        let line = own_file::read_to_string(self.path.join(COMMAND_LINE));
        settings_of(&line.unwrap_or_default())
    }

    /// The configuration file, unless a setting names another. The server's `-D` may have named a
    /// directory with only the configuration.
    pub(super) fn default_config(&self) -> Option<PathBuf> {
        let line = own_file::read_to_string(self.path.join(COMMAND_LINE)).unwrap_or_default();
        let given = line
            .split_once("\"-D\" \"")
            .and_then(|(_, rest)| rest.split('"').next());
        let given = given
            .map(Path::new)
            .filter(|it| it.is_absolute() && !it.join("PG_VERSION").exists());
        let directories = given.into_iter().chain([self.path()]);
        directories
            .map(|it| it.join("postgresql.conf"))
            .find(|it| it.exists())
    }

    pub(super) fn begin_rewind(&self) -> anyhow::Result<()> {
        let mode = Mode::RUSR | Mode::WUSR;
        self.replace(STANDBY_SIGNAL, |path| {
            Ok(rustix::fs::mknodat(CWD, path, FileType::Fifo, mode, 0)?)
        })
    }

    /// Puts a password that has just worked into the password file.
    pub(super) fn provide_password(&self, user: &str, password: &str) -> anyhow::Result<()> {
        password_file::provide(&self.handle, user, password, None).map(drop)
    }

    /// Makes the server an ordinary standby that connects with `conninfo`.
    pub(super) fn end_rewind(&self, conninfo: &str) -> anyhow::Result<()> {
        let path = self.path.join(AUTO_CONF);
        let old = if path.exists() {
            user_file::read_bytes(&path, MAX_CONF_BYTES).context(AUTO_CONF)?
        } else {
            Vec::new()
        };
        let new = with_primary_conninfo(&old, conninfo);
        self.replace(AUTO_CONF, |path| write_private(path, &new))?;
        self.remove_slots().context("cannot empty pg_replslot")?;
        self.replace(STANDBY_SIGNAL, |path| write_private(path, b""))
    }

    /// Removes the replication slots. pg_rewind leaves slots in place if there is nothing to
    /// rewind, and they would keep WAL for ever.
    fn remove_slots(&self) -> io::Result<()> {
        let slots = self.path.join("pg_replslot");
        for slot in fs::read_dir(&slots)? {
            let slot = slot?;
            if slot.file_type()?.is_dir() {
                fs::remove_dir_all(slot.path())?;
            }
        }
        own_file::open(slots)?.sync_all()
    }

    /// Replaces a file atomically and durably with the file that `create` makes.
    fn replace(&self, name: &str, create: impl Fn(&Path) -> io::Result<()>) -> anyhow::Result<()> {
        let temporary = self.path.join(format!("{name}.new"));
        let replace = || {
            if temporary.exists() {
                fs::remove_file(&temporary)?;
            }
            create(&temporary)?;
            fs::rename(&temporary, self.path.join(name))?;
            self.handle.sync_all()
        };
        replace().with_context(|| format!("cannot write {name} in {}", self.path.display()))
    }
}

/// Whether `path` holds a backup that awaits its recovery as a primary. Its control file looks like
/// that of a crashed server.
pub(super) fn is_restored(path: &Path) -> bool {
    let has = |name| path.join(name).exists();
    !has(STANDBY_SIGNAL) && (has("backup_label") || has("recovery.signal"))
}

/// Quotes a value for a configuration file.
pub(super) fn quote_setting(value: &str) -> String {
    let escaped = value.replace('\\', "\\\\").replace('\'', "''");
    format!("'{}'", escaped.replace('\n', "\\n"))
}

/// Writes and flushes a new file that only its owner can read.
pub(super) fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Extracts the settings from `line`, which holds the program and then each argument in double
/// quotes.
fn settings_of(line: &str) -> Vec<String> {
    let arguments = line
        .split_once(" \"")
        .map_or("", |(_, rest)| rest.trim_end());
    let mut arguments = arguments
        .strip_suffix('"')
        .unwrap_or_default()
        .split("\" \"");
    let mut settings = Vec::new();
    while let Some(argument) = arguments.next() {
        let setting = match argument {
            "-c" => arguments.next(),
            _ => argument.strip_prefix("--").or(argument.strip_prefix("-c")),
        };
        settings.extend(setting.filter(|it| it.contains('=')).map(str::to_owned));
    }
    settings
}

/// Sets `primary_conninfo`, and clears `primary_slot_name`: the server's former slot may not exist
/// on the new source.
fn with_primary_conninfo(conf: &[u8], conninfo: &str) -> Vec<u8> {
    let lines = conf.split(|byte| *byte == b'\n');
    let is_replaced = |line: &[u8]| {
        line.starts_with(b"primary_conninfo") || line.starts_with(b"primary_slot_name")
    };
    let kept = lines.filter(|line| !line.is_empty() && !is_replaced(line));
    let value = quote_setting(conninfo);
    let setting = format!("primary_slot_name = ''\nprimary_conninfo = {value}");
    let lines = kept.chain([setting.as_bytes()]);
    lines.flat_map(|line| [line, b"\n"].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_from_the_recorded_command_line() {
        let line =
            r#"/bin/postgres "-D" "/d" "-c" "config_file=/etc/a b.conf" "-p" "1" "--x=1" "-cy=2""#;
        assert_eq!(
            settings_of(&format!("{line}\n")),
            ["config_file=/etc/a b.conf", "x=1", "y=2"]
        );
        assert!(settings_of("/bin/postgres\n").is_empty());
    }

    #[test]
    fn primary_conninfo_replaces_the_old_one_and_stays_one_value() {
        let conf = with_primary_conninfo(b"primary_conninfo = 'old'\na = '\xfc'", "p='\\'\nb'");
        assert_eq!(
            conf,
            b"a = '\xfc'\nprimary_slot_name = ''\nprimary_conninfo = 'p=''\\\\''\\nb'''\n"
        );
    }
}
