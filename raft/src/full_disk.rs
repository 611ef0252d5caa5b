//! Tells a full disk from damage. The log stores report both in many ways, SQLite as a bare
//! "disk I/O error", and the remedy for damage would throw a sound node away.

use std::{
    fs::{self, File},
    io::{ErrorKind, Write as _},
    path::Path,
};

use crate::error::StartError;

/// A disk counts as full if a file of this size cannot be written.
const PROBE_BYTES: usize = 4 << 20;

/// Turns a failure of storage into [`StartError::DiskFull`] if `directory` has no room.
pub(crate) fn explain(directory: &Path, error: StartError) -> StartError {
    match error {
        StartError::Storage(cause) | StartError::LogUnreadable(cause) if is_full(directory) => {
            StartError::DiskFull {
                directory: directory.display().to_string(),
                cause,
            }
        }
        other => other,
    }
}

/// Probes the disk by writing a file, because the count of free blocks ignores quotas and inodes.
pub(crate) fn is_full(directory: &Path) -> bool {
    let path = directory.join("room-probe");
    let written = File::create(&path).and_then(|mut file| file.write_all(&vec![1; PROBE_BYTES]));
    // There is nothing to remove if the file could not be created.
    let _ = fs::remove_file(path);
    written.is_err_and(|e| matches!(e.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
}
