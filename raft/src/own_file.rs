//! Reads what this crate has written: the data directory, and backups.
#![expect(clippy::disallowed_methods, reason = "no user gives us these files")]

use std::path::Path;
use std::{fs, io};

/// Opens a file or a directory for reading.
pub(crate) fn open(path: impl AsRef<Path>) -> io::Result<fs::File> {
    fs::File::open(path)
}

/// All bytes of a file.
pub(crate) fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    fs::read(path)
}

/// The whole text of a file, as it is.
pub(crate) fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    fs::read_to_string(path)
}
