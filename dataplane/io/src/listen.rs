//! Listening sockets, each with a thread that accepts. Another process may share the socket, so it is never shut down, only closed.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use rustix::io::{Errno, ioctl_fionbio};
use rustix::net::{SocketFlags, accept_with, getsockname, listen};

/// Connections that the kernel may hold for us: a storm of logins after a failover is normal.
const BACKLOG: i32 = 4096;
/// Pause after a failed accept (no descriptors left), so that the thread does not spin.
const PAUSE: Duration = Duration::from_millis(50);

/// A listening socket with its thread. Dropping it stops accepting.
#[derive(Debug)]
pub struct Acceptor {
    address: String,
    stopped: Arc<AtomicBool>,
    waker: Waker,
    running: Option<(Arc<OwnedFd>, JoinHandle<()>)>,
}

impl Acceptor {
    /// Listens on `address` (`ip:port`, port 0 = any; or `/path` of a Unix socket), with the socket of another process if there is an
    /// `inherited` one. `take` gets each client.
    pub fn start(
        address: &str,
        inherited: Option<OwnedFd>,
        mut take: impl FnMut(io::Result<OwnedFd>) + Send + 'static,
    ) -> io::Result<Self> {
        let socket = Arc::new(inherited.map_or_else(|| bind(address), Ok)?);
        let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(2));
        poll.registry().register(
            &mut SourceFd(&socket.as_raw_fd()),
            Token(0),
            Interest::READABLE,
        )?;
        let (waker, stopped) = (
            Waker::new(poll.registry(), Token(1))?,
            Arc::new(AtomicBool::new(false)),
        );
        let (listener, ends) = (Arc::clone(&socket), Arc::clone(&stopped));
        let thread = thread::Builder::new()
            .name(format!("accept-{address}"))
            .spawn(move || {
                while !ends.load(Ordering::Acquire) {
                    match accept_with(&listener, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC) {
                        Ok(socket) => take(Ok(socket)),
                        // Only a signal makes the wait fail.
                        Err(Errno::AGAIN) => drop(poll.poll(&mut events, None)),
                        // The client gave up while it was queued.
                        Err(Errno::CONNABORTED) => {}
                        Err(error) => {
                            take(Err(error.into()));
                            thread::sleep(PAUSE);
                        }
                    }
                }
            })?;
        Ok(Self {
            address: address.into(),
            stopped,
            waker,
            running: Some((socket, thread)),
        })
    }

    /// The address as it was given, and a second descriptor of the socket.
    pub fn share(&self) -> io::Result<(String, OwnedFd)> {
        let (socket, _) = self.running.as_ref().ok_or(ErrorKind::NotConnected)?;
        Ok((self.address.clone(), socket.try_clone()?))
    }

    /// The address that is really listened on.
    pub fn bound(&self) -> io::Result<String> {
        let (address, socket) = self.share()?;
        Ok(SocketAddr::try_from(getsockname(socket)?).map_or(address, |bound| bound.to_string()))
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Release);
        if let (Some((_socket, thread)), Ok(())) = (self.running.take(), self.waker.wake()) {
            // A panic of the thread has been reported by the panic hook.
            let _ = thread.join();
        }
        let _ = remove_if_stale(&self.address);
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
