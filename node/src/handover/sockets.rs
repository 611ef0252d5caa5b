//! The listening sockets that pass from one process to the next, identified by their configured
//! addresses.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use parking_lot::Mutex;
use quorumsql_host::channel::LentSockets;
use quorumsql_host::ctl_socket;
use quorumsql_io::Listener;
use rustix::net::getsockname;
use rustix::net::sockopt::set_socket_reuseport;
use tokio::net::TcpSocket;

/// An address on which the node is to listen.
pub(crate) struct Wanted {
    /// The key or variable that names the address.
    setting: String,
    pub(super) address: String,
}

impl Wanted {
    pub(crate) fn new(setting: &str, address: &str) -> Self {
        Self {
            setting: setting.into(),
            address: address.into(),
        }
    }
}

/// The listening sockets of this process, except the traffic ports, which the data plane owns.
#[derive(Debug, Default)]
pub(crate) struct Sockets {
    /// Sockets that are not in use yet: from the old process, or bound ahead of a restart.
    pub(super) inherited: HashMap<String, OwnedFd>,
    /// Duplicate descriptors of the admin, HTTP and peer ports. The duplicates keep the ports open
    /// while nobody accepts, so clients wait in the kernel.
    pub(super) kept: Vec<(String, OwnedFd)>,
    pub(super) lent: Vec<LentSockets>,
}

impl Sockets {
    /// Binds each wanted address for which there is no socket yet.
    pub(super) fn hold(&mut self, wanted: &[Wanted]) -> anyhow::Result<()> {
        for (at, Wanted { setting, address }) in wanted.iter().enumerate() {
            let twin = wanted[..at].iter().find(|one| one.address == *address);
            if let Some(twin) = twin.filter(|_| !address.ends_with(":0")) {
                bail!("{} and {setting} both name {address}", twin.setting);
            }
            if self.inherited.contains_key(address) || has(&self.kept, address) {
                continue;
            }
            let retiring: Vec<_> = (self.inherited.iter())
                .filter(|(old, _)| wanted.iter().all(|one| one.address != **old))
                .map(|(_, socket)| socket)
                .collect();
            let socket = bind(address, &retiring)
                .with_context(|| format!("{setting}: cannot listen on {address}"))?;
            self.inherited.insert(address.clone(), socket);
        }
        Ok(())
    }

    /// Whether MCP or the console listens on `address`.
    pub(super) fn is_lent(&self, address: &str) -> bool {
        self.lent.iter().any(|list| has(&list.lock(), address))
    }

    /// Duplicate descriptors of all sockets in use.
    pub(super) fn share(&self) -> io::Result<Vec<(String, OwnedFd)>> {
        let lent: Vec<_> = self.lent.iter().map(|list| list.lock()).collect();
        let all = lent.iter().flat_map(|list| list.iter()).chain(&self.kept);
        all.map(|(address, socket)| Ok((address.clone(), socket.try_clone()?)))
            .collect()
    }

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

fn has(sockets: &[(String, OwnedFd)], address: &str) -> bool {
    sockets.iter().any(|(other, _)| other == address)
}

/// A non-blocking listener, whose address may overlap those of the `retiring` sockets.
fn bind(address: &str, retiring: &[&OwnedFd]) -> io::Result<OwnedFd> {
    if address.starts_with('/') {
        return Ok(Listener::open(address, None)?.share()?.1);
    }
    let mut last = io::ErrorKind::AddrNotAvailable.into();
    for candidate in address.to_socket_addrs()? {
        match bind_beside(candidate, retiring) {
            Ok(socket) => return Ok(socket),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Linux lets `0.0.0.0:P` listen beside `127.0.0.1:P` only while both sockets have `SO_REUSEPORT`.
/// The option is set just for that moment.
fn bind_beside(address: SocketAddr, retiring: &[&OwnedFd]) -> io::Result<OwnedFd> {
    let port =
        |socket: &OwnedFd| Some(SocketAddr::try_from(getsockname(socket).ok()?).ok()?.port());
    let mut old = retiring.to_vec();
    old.retain(|socket| port(socket) == Some(address.port()));
    let set_sharing = |is_on| {
        old.iter()
            .try_for_each(|socket| set_socket_reuseport(socket, is_on))
    };
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(!old.is_empty())?;
    set_sharing(true)?;
    let listener = socket
        .bind(address)
        .and_then(|()| socket.listen(i32::MAX as u32));
    set_sharing(false)?;
    let listener = listener?.into_std()?;
    set_socket_reuseport(&listener, false)?;
    Ok(listener.into())
}
