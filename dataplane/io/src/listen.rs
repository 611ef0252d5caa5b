//! Listening sockets. Another process may share one, so it is never shut down, only closed.
//!
//! A worker accepts between its other tasks: a thread for that would be woken for each client, and
//! would then wake the worker.

use std::fs;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;

use parking_lot::Mutex;
use quorumsql_descriptors::Position;
use rustix::event::epoll;
use rustix::io::{Errno, ioctl_fionbio};
use rustix::net::{SocketFlags, accept_with, getsockname, listen};
use tokio::sync::Notify;

use crate::connect::set_inherited;
use crate::driver::Driven;

/// The most connections that the kernel queues, if `net.core.somaxconn` allows as many. After a
/// restart, all clients of a node come at once.
const BACKLOG: i32 = 65_535;

/// A listening socket. Once it is dropped, the socket is closed and no client is accepted any more.
#[derive(Debug)]
pub struct Listener {
    address: String,
    backlog: Arc<Backlog>,
}

/// The clients that wait at a [`Listener`].
#[derive(Debug)]
pub struct Backlog {
    socket: Mutex<Option<OwnedFd>>,
    /// An epoll instance that is readable while clients wait. The driver watches this instance,
    /// because a watched socket would stay open until the driver's next turn.
    waiting: OwnedFd,
    closed: Notify,
}

/// Accepts the clients of a [`Backlog`] on one thread. A backlog has at most one acceptor at a
/// time.
#[derive(Debug)]
pub struct Acceptor {
    backlog: Arc<Backlog>,
    waiting: Driven,
    /// Closed when the process has no descriptor left, so that a client can still be told so.
    spare: Option<OwnedFd>,
}

impl Listener {
    /// Listens on `address` (`ip:port`, port 0 = any; or `/path` of a Unix socket), with the socket of another process if there is an
    /// `inherited` one.
    pub fn open(address: &str, inherited: Option<OwnedFd>) -> io::Result<Self> {
        let socket = inherited.map_or_else(|| bind(address), Ok)?;
        set_inherited(&socket);
        let waiting = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let unused = epoll::EventData::new_u64(0);
        epoll::add(&waiting, &socket, unused, epoll::EventFlags::IN)?;
        Ok(Self {
            address: address.into(),
            backlog: Arc::new(Backlog {
                socket: Mutex::new(Some(socket)),
                waiting,
                closed: Notify::new(),
            }),
        })
    }

    /// The handle for the thread that accepts clients.
    #[must_use]
    pub fn backlog(&self) -> Arc<Backlog> {
        Arc::clone(&self.backlog)
    }

    /// The address as it was given, and a second descriptor of the socket.
    pub fn share(&self) -> io::Result<(String, OwnedFd)> {
        let socket = self.backlog.socket.lock();
        let socket = socket.as_ref().ok_or(ErrorKind::NotConnected)?;
        Ok((self.address.clone(), socket.try_clone()?))
    }

    /// The bound address, with the port that the kernel has chosen.
    pub fn bound(&self) -> io::Result<String> {
        let (address, socket) = self.share()?;
        Ok(SocketAddr::try_from(getsockname(socket)?).map_or(address, |bound| bound.to_string()))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        drop(self.backlog.socket.lock().take());
        self.backlog.closed.notify_one();
        let _ = remove_if_stale(&self.address);
    }
}

impl Backlog {
    /// Whether the [`Listener`] has been dropped.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.socket.lock().is_none()
    }
}

impl Acceptor {
    /// Fails outside of a driver, or if there are no descriptors left.
    pub fn new(backlog: &Arc<Backlog>) -> io::Result<Self> {
        Ok(Self {
            waiting: Driven::readiness(backlog.waiting.try_clone()?)?,
            backlog: Arc::clone(backlog),
            spare: None,
        })
    }

    /// Waits for a client and passes it to `take`; `None` if the listener has been dropped.
    /// Dropping the listener waits for a running `take`, so `take` can count the client.
    pub async fn accept<T>(
        &mut self,
        take: impl FnOnce(OwnedFd, Position) -> T,
    ) -> Option<io::Result<T>> {
        loop {
            if self.spare.is_none() {
                self.spare = self.backlog.waiting.try_clone().ok();
            }
            tokio::select! {
                biased;
                () = poll_fn(|cx| self.waiting.poll_readable(cx)) => {}
                () = self.backlog.closed.notified() => {}
            }
            let socket = self.backlog.socket.lock();
            let socket = socket.as_ref()?;
            let accept = || accept_with(socket, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC);
            let accepted = match accept() {
                Ok(client) => Ok((Position::of(&client), client)),
                Err(Errno::MFILE | Errno::NFILE) if self.spare.is_some() => {
                    self.spare = None;
                    accept().map(|client| (Position::EXHAUSTED, client))
                }
                Err(error) => Err(error),
            };
            match accepted {
                Ok((position, client)) => return Some(Ok(take(client, position))),
                Err(Errno::AGAIN) => self.waiting.clear_readiness(),
                // The client gave up while it was queued.
                Err(Errno::CONNABORTED | Errno::INTR) => {}
                Err(error) => return Some(Err(error.into())),
            }
        }
    }
}

fn bind(address: &str) -> io::Result<OwnedFd> {
    let socket: OwnedFd = if address.starts_with('/') {
        remove_if_stale(address)?;
        let listener = UnixListener::bind(address)?;
        fs::set_permissions(address, fs::Permissions::from_mode(0o777))?;
        listener.into()
    } else {
        TcpListener::bind(address)?.into()
    };
    // The standard library listens with a short backlog; a second `listen` replaces it.
    listen(&socket, BACKLOG)?;
    ioctl_fionbio(&socket, true)?;
    Ok(socket)
}

/// Removes the file of a Unix socket on which nobody listens any more.
fn remove_if_stale(path: &str) -> io::Result<()> {
    let stale = fs::symlink_metadata(path).is_ok_and(|meta| meta.file_type().is_socket())
        && UnixStream::connect(path)
            .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
    if stale { fs::remove_file(path) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use rustix::net::sockopt::{tcp_keepcnt, tcp_keepintvl, tcp_nodelay, tcp_user_timeout};

    use super::*;
    use crate::connect::tune;
    use crate::driver::block_on;

    #[test]
    fn a_client_inherits_the_options_that_a_server_connection_is_given() {
        let options = |socket: OwnedFd| {
            let probes = (tcp_keepintvl(&socket), tcp_keepcnt(&socket));
            // Any such limit would end the connection of a peer that only pauses its reading.
            assert_eq!(tcp_user_timeout(&socket), Ok(0));
            (tcp_nodelay(&socket), probes)
        };
        let listener = Listener::open("127.0.0.1:0", None).unwrap();
        let dialed = TcpStream::connect(listener.bound().unwrap()).unwrap();
        tune(&dialed, None);
        let accepted = block_on(async {
            let mut acceptor = Acceptor::new(&listener.backlog()).unwrap();
            acceptor.accept(|socket, _| socket).await.unwrap().unwrap()
        });
        assert_eq!(options(accepted), options(dialed.into()));
    }
}
