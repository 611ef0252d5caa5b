//! Reads files that a node or the kernel has written. Files that a person has written go through
//! [`user_file`](crate::user_file). `clippy.toml` makes every reader choose between the two
//! modules.
#![expect(clippy::disallowed_methods, reason = "no user gives us these files")]

use std::path::Path;
use std::{fs, io};

/// Opens a file or a directory for reading.
pub fn open(path: impl AsRef<Path>) -> io::Result<fs::File> {
    fs::File::open(path)
}

/// All bytes of a file.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    fs::read(path)
}

/// The whole text of a file, unchanged.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    fs::read_to_string(path)
}
