//! Detects a crash from a server's binary log, and copies the part that MariaDB's recovery would
//! delete.
//!
//! A copy has the size of the original, with a hole after the first events. Positions thus stay
//! valid for `mariadb-binlog --start-position`, even in an encrypted log.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use quorumsql_host::user_file;
use rustix::fs::FallocateFlags;

use super::host::Host;
use crate::discarded::Discarded;

/// The first bytes of a binary log. MySQL's encrypted log starts differently, and hides its flags.
const MAGIC: [u8; 4] = *b"\xfebin";
/// The offset of the first event's flags, in which a shutdown clears `LOG_EVENT_BINLOG_IN_USE_F`.
const FLAGS_OFFSET: usize = 21;
const IN_USE: u8 = 1;
/// The length of a file's head, which holds the events that describe the format and the encryption.
const HEAD_BYTES: u64 = 4096;
/// The number of files that recovery can affect: at most two groups of commits wait, and the log
/// may rotate after each group.
const FILES: usize = 3;
const MAX_INDEX_BYTES: usize = 16 << 20;
/// The incident's name until the recovery has shown where the log is truncated.
const PENDING: &str = "pending";

/// The files of the log, the oldest first.
fn files(host: &Host<'_>, index: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let text = user_file::read_from(host.open(index)?, MAX_INDEX_BYTES)?;
    let names = text.lines();
    Ok(names.map(|name| host.config.data_dir.join(name)).collect())
}

/// The files that a recovery can affect, the oldest first.
fn last_files(host: &Host<'_>, index: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = files(host, index)?;
    Ok(files.split_off(files.len().saturating_sub(FILES)))
}

fn last_file(host: &Host<'_>, index: &Path) -> anyhow::Result<PathBuf> {
    let last = files(host, index)?.pop();
    last.with_context(|| format!("{} names no binary log", index.display()))
}

/// Whether the server has ended without closing its log.
pub(super) fn is_in_use(host: &Host<'_>, index: &Path) -> anyhow::Result<bool> {
    let last = last_file(host, index)?;
    let mut head = [0; FLAGS_OFFSET + 1];
    match host.open(&last)?.read_exact_at(&mut head, 0) {
        // The server crashed while creating the file.
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(true),
        read => read?,
    }
    Ok(head.starts_with(&MAGIC) && head[FLAGS_OFFSET] & IN_USE != 0)
}

/// The copies for one recovery.
pub(super) struct Copies<'a> {
    host: &'a Host<'a>,
    index: &'a Path,
    discarded: &'a Discarded,
}

impl<'a> Copies<'a> {
    pub(super) fn new(host: &'a Host<'a>, index: &'a Path, discarded: &'a Discarded) -> Self {
        Self {
            host,
            index,
            discarded,
        }
    }

    /// Copies what a recovery can truncate, as far as the cap allows.
    pub(super) fn make(&self) -> anyhow::Result<()> {
        // An interrupted recovery may have truncated the log already.
        if self.discarded.path(PENDING).exists() {
            self.trim()?;
        }
        let pending = self.discarded.create(PENDING)?;
        let mut room = self.discarded.cap_bytes;
        for path in last_files(self.host, self.index)?.iter().rev() {
            let copy = pending.join(path.file_name().unwrap_or_default());
            room -= copy_end(&self.host.open(path)?, &copy, room)?;
        }
        Ok(quorumsql_host::own_file::open(&pending)?.sync_all()?)
    }

    /// Reduces the copies to the part that the log has lost since [`Self::make`]. Returns a line
    /// for the service's log.
    pub(super) fn trim(&self) -> anyhow::Result<String> {
        let pending = self.discarded.path(PENDING);
        let last = last_files(self.host, self.index)?.pop().unwrap_or_default();
        let copies = fs::read_dir(&pending)?.map(|entry| Ok(entry?.path()));
        let mut copies = copies.collect::<io::Result<Vec<_>>>()?;
        copies.sort();
        for copy in copies {
            let name = copy.file_name().unwrap_or_default();
            let left = fs::metadata(last.with_file_name(name)).map_or(0, |it| it.len());
            if left >= fs::metadata(&copy)?.len() {
                fs::remove_file(&copy)?;
                continue;
            }
            // The recovery removes all later files, so their copies stay whole.
            punch_hole(&copy, left)?;
            let time = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
            let name = name.display();
            let incident = format!("{time}-from-{left}");
            let kept = self.discarded.path(&incident);
            fs::rename(&pending, &kept)?;
            self.discarded.prune(&kept)?;
            return Ok(format!(
                "discarded the binary log from {name}, position {left}; kept in {}",
                kept.display()
            ));
        }
        fs::remove_dir(&pending)?;
        Ok("discarded nothing".into())
    }
}

/// Copies the head of a file, and at most `room` bytes of the end. Returns the room used.
fn copy_end(mut from: &File, to: &Path, room: u64) -> io::Result<u64> {
    let mut options = OpenOptions::new();
    let mut copy = options.write(true).create_new(true).mode(0o600).open(to)?;
    let size = from.metadata()?.len();
    let start = size.saturating_sub(room);
    io::copy(&mut from.take(HEAD_BYTES.min(start)), &mut copy)?;
    from.seek(SeekFrom::Start(start))?;
    copy.seek(SeekFrom::Start(start))?;
    io::copy(&mut from.take(size - start), &mut copy)?;
    copy.set_len(size)?;
    copy.sync_all()?;
    Ok(size - start)
}

/// Frees the space between the head of a copy and `position`.
fn punch_hole(copy: &Path, position: u64) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(copy)?;
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    let length = position.saturating_sub(HEAD_BYTES);
    // If holes are unsupported, the copy only uses more of the cap.
    let _is_unsupported = rustix::fs::fallocate(&file, flags, HEAD_BYTES, length);
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorumsql_host::own_file;

    use super::*;

    #[test]
    fn a_log_beyond_the_cap_keeps_its_head_and_its_end_at_their_positions() {
        let root = tempfile::tempdir().unwrap();
        let log = root.path().join("log");
        let copy = root.path().join("copy");
        fs::write(&log, vec![7; 20_000]).unwrap();
        let taken = copy_end(&own_file::open(&log).unwrap(), &copy, 5000).unwrap();
        let expected = [vec![7; 4096], vec![0; 10_904], vec![7; 5000]].concat();
        assert!(taken == 5000 && own_file::read(&copy).unwrap() == expected);
    }
}
