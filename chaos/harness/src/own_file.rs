//! Reads a test's fixtures, and files that the test's processes or the kernel have written.
#![expect(clippy::disallowed_methods, reason = "no user gives us these files")]

use std::path::Path;
use std::{fs, io};

/// All bytes of a file.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    fs::read(path)
}

/// The whole text of a file, untrimmed.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    fs::read_to_string(path)
}
