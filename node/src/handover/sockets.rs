//! The listening sockets that pass from one process to the next, identified by their configured
//! addresses.

use std::collections::HashMap;
use std::io;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use quorumsql_host::ctl_socket;

/// The listeners of MCP or of the console, which are opened and closed while the node runs.
pub(crate) type LentSockets = Arc<Mutex<Vec<(String, OwnedFd)>>>;

/// The listening sockets of this process, except the traffic ports, which the data plane owns.
#[derive(Debug, Default)]
pub(crate) struct Sockets {
    /// Sockets from the old process that are not in use yet.
    pub(super) inherited: HashMap<String, OwnedFd>,
    /// Duplicate descriptors of the admin and HTTP ports. The duplicates keep the ports open while
    /// nobody accepts, so clients wait in the kernel.
    pub(super) kept: Vec<(String, OwnedFd)>,
    pub(super) lent: Vec<LentSockets>,
}

impl Sockets {
    /// The old process's socket for `address`.
    pub(crate) fn take(&mut self, address: &str) -> Option<OwnedFd> {
        self.inherited.remove(address)
    }

    /// Creates a [`LentSockets`] list that holds the old process's sockets for `addresses`.
    pub(crate) fn lend(&mut self, addresses: &[String]) -> LentSockets {
        let inherited = addresses
            .iter()
            .filter_map(|one| self.inherited.remove_entry(one));
        let list = Arc::new(Mutex::new(inherited.collect()));
        self.lent.push(Arc::clone(&list));
        list
    }

    /// A non-blocking listener for `address`, inherited or new.
    pub(crate) fn listen(&mut self, address: &str) -> io::Result<TcpListener> {
        let listener = self
            .take(address)
            .map_or_else(|| TcpListener::bind(address), |socket| Ok(socket.into()))?;
        // Use the longest backlog that the system allows.
        rustix::net::listen(&listener, i32::MAX)?;
        listener.set_nonblocking(true)?;
        self.kept
            .push((address.into(), listener.try_clone()?.into()));
        Ok(listener)
    }

    /// The socket for `ctl` in the data directory, inherited or new.
    pub(crate) fn listen_for_ctl(&mut self, data_dir: &Path) -> io::Result<UnixListener> {
        let path = ctl_socket::path(data_dir);
        let address = path.display().to_string();
        let listener = match self.take(&address) {
            Some(socket) if path.exists() => socket.into(),
            _ => ctl_socket::bind(data_dir)?,
        };
        listener.set_nonblocking(true)?;
        self.kept.push((address, listener.try_clone()?.into()));
        Ok(listener)
    }
}
