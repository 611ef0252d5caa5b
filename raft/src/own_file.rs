//! Reads the files that this crate has written: the data directory, and backups.
#![expect(clippy::disallowed_methods, reason = "no user gives us these files")]

use std::io::Read as _;
use std::path::Path;
use std::{fs, io};

const MAX_PEM_BYTES: u64 = 16 << 20;

/// Opens a file or a directory for reading.
pub(crate) fn open(path: impl AsRef<Path>) -> io::Result<fs::File> {
    fs::File::open(path)
}

pub(crate) fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    fs::read(path)
}

pub(crate) fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    fs::read_to_string(path)
}

/// Reads a file of `tls/`, which an operator may have edited. The size limit repeats the limit of
/// `node/host`, which this crate cannot use.
pub(crate) fn read_pem_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?
        .take(MAX_PEM_BYTES + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_PEM_BYTES {
        return Err(io::Error::other("the file is larger than 16 MiB"));
    }
    Ok(bytes)
}

/// Like [`read_pem_bytes`], as text without byte order marks.
pub(crate) fn read_pem(path: &Path) -> io::Result<String> {
    let pem = String::from_utf8(read_pem_bytes(path)?).map_err(io::Error::other)?;
    Ok(pem.replace('\u{feff}', ""))
}
