//! The Unix socket in the data directory, through which `ctl` reaches the node on the same host.
//!
//! Only root and the node's user can open the socket. Both can read the node's tables and keys
//! anyway, so they need no password, and `ctl` holds no secret that could be sent to a wrong port.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use crate::own_file;

const NAME: &str = "ctl.sock";

/// The socket's path.
pub fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(NAME)
}

/// A short path to the socket, valid until this value is dropped. A socket's address holds only
/// 107 bytes, and the path of a data directory may be longer.
#[derive(Debug)]
pub struct Address(File);

impl Address {
    /// Opens the data directory. Fails for users who may not read the directory.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        own_file::open(data_dir).map(Self)
    }

    /// The path for `bind` and `connect`.
    pub fn path(&self) -> String {
        format!("/proc/self/fd/{}/{NAME}", self.0.as_raw_fd())
    }
}

/// Replaces the socket of any earlier process, and listens. The caller holds the lock of the data
/// directory.
pub fn bind(data_dir: &Path) -> io::Result<UnixListener> {
    remove(data_dir);
    let listener = UnixListener::bind(Address::open(data_dir)?.path())?;
    fs::set_permissions(path(data_dir), Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Removes the socket, so that the directory of a stopped node holds only files.
pub fn remove(data_dir: &Path) {
    let _absent = fs::remove_file(path(data_dir));
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_stale_socket_is_replaced_at_any_depth_and_is_its_owners_alone() {
        let directory = tempfile::tempdir().unwrap();
        let deep = directory.path().join("d".repeat(200));
        fs::create_dir(&deep).unwrap();
        let connect = || UnixStream::connect(Address::open(&deep)?.path());
        drop(bind(&deep).unwrap());
        let _listener = bind(&deep).unwrap();
        connect().unwrap();
        let mode = fs::metadata(path(&deep)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
