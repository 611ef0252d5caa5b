//! The listening sockets that pass from one process to the next, known by their configured addresses.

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

/// Those of this process. The data plane keeps the traffic ports' own.
#[derive(Debug, Default)]
pub(crate) struct Sockets {
    /// From the old process, and not in use yet.
    pub(super) inherited: HashMap<String, OwnedFd>,
    /// Second descriptors of the admin and HTTP ports: they stay open while nobody accepts, and clients wait in the kernel.
    pub(super) kept: Vec<(String, OwnedFd)>,
    pub(super) lent: Vec<LentSockets>,
}

impl Sockets {
    /// The old process's socket for `address`.
    pub(crate) fn take(&mut self, address: &str) -> Option<OwnedFd> {
        self.inherited.remove(address)
    }

    /// A new list of such listeners, with the old process's sockets for `addresses` in it.
    pub(crate) fn lend(&mut self, addresses: &[String]) -> LentSockets {
        let inherited = addresses
            .iter()
            .filter_map(|one| self.inherited.remove_entry(one));
        let list = Arc::new(Mutex::new(inherited.collect()));
        self.lent.push(Arc::clone(&list));
        list
    }

    /// A listener that does not block: the old process's, or a new one.
    pub(crate) fn listen(&mut self, address: &str) -> io::Result<TcpListener> {
        let listener = self
            .take(address)
            .map_or_else(|| TcpListener::bind(address), |socket| Ok(socket.into()))?;
        // As long a queue as the system allows.
        rustix::net::listen(&listener, i32::MAX)?;
        listener.set_nonblocking(true)?;
        self.kept
            .push((address.into(), listener.try_clone()?.into()));
        Ok(listener)
    }

    /// The socket for `ctl` in the data directory: the old process's, or a new one.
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
