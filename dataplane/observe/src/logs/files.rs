//! The numbered files of one log: creation, rotation, and the check for free disk space.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use quorumsql_config::logs::FileSettings;

/// Logs leave this many bytes of their disk free, or a tenth of a small disk, because the Raft log
/// may be on the same disk.
const RESERVE: u64 = 1 << 30;

/// The file that is being written.
pub(super) struct LogFile {
    settings: FileSettings,
    file: File,
    length: u64,
}

impl LogFile {
    /// Creates the file with the next number. An existing file is never opened, so neither a chosen
    /// name nor a symbolic link can make the log write into one.
    pub(super) fn create(directory: &Path, settings: &FileSettings) -> io::Result<Self> {
        let mut number = highest_number(directory, &settings.name)?;
        loop {
            number += 1;
            let path = directory.join(format!("{}.{number:08}", settings.name));
            let mut options = OpenOptions::new();
            match options.append(true).create_new(true).mode(0o640).open(path) {
                // The other process of a restart, or another log with the same name, took this
                // number.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                file => {
                    return Ok(Self {
                        settings: settings.clone(),
                        file: file?,
                        length: 0,
                    });
                }
            }
        }
    }

    /// Whether the file can take records with these `settings`: name and format match, and the file
    /// is neither full nor deleted.
    pub(super) fn takes(&self, settings: &FileSettings) -> bool {
        self.settings.name == settings.name
            && self.settings.format == settings.format
            && self.length < settings.max_bytes
            && self.file.metadata().is_ok_and(|file| file.nlink() > 0)
    }

    /// Appends all records or none, so that a full disk leaves no partial record.
    pub(super) fn append(&mut self, records: &[u8]) -> io::Result<()> {
        if let Err(error) = self.file.write_all(records) {
            if self.file.set_len(self.length).is_err() {
                // Mark the file as full, so that the next records start a new one.
                self.length = u64::MAX;
            }
            return Err(error);
        }
        self.length += records.len() as u64;
        Ok(())
    }
}

/// Fails if writing `bytes` would leave less than the reserve free.
pub(super) fn check_room(directory: &Path, bytes: usize) -> io::Result<()> {
    let disk = rustix::fs::statvfs(directory)?;
    let [size, free] =
        [disk.f_blocks, disk.f_bavail].map(|blocks| blocks.saturating_mul(disk.f_frsize));
    if has_room(size, free, bytes as u64) {
        Ok(())
    } else {
        Err(io::Error::other(format!(
            "the disk has only {} MiB free",
            free >> 20
        )))
    }
}

/// A file system without a size limit reports a size of 0.
pub(super) fn has_room(size: u64, free: u64, bytes: u64) -> bool {
    size == 0 || free >= RESERVE.min(size / 10) + bytes
}

/// The highest file number of the log `name`. Compressed files count too, so that no number is
/// reused.
fn highest_number(directory: &Path, name: &str) -> io::Result<u64> {
    let number_of = |file: &str| {
        let suffix = file.strip_prefix(name)?.strip_prefix('.')?;
        let digits = suffix
            .split('.')
            .next()
            .filter(|digits| digits.len() >= 8)?;
        digits.parse::<u32>().ok()
    };
    let mut highest = 0;
    for entry in fs::read_dir(directory)? {
        let number = entry?.file_name().to_str().and_then(number_of);
        highest = highest.max(number.unwrap_or(0));
    }
    Ok(highest.into())
}
