//! Opening a socket to a server, and the options that every socket gets.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::fd::AsFd;
use std::time::Duration;

use quorumsql_descriptors::Share;
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, SocketAddrAny, SocketAddrUnix, SocketFlags, SocketType, connect as open,
    socket_with, sockopt,
};
use tokio::sync::{Semaphore, oneshot};

use super::chunk::ChunkPool;
use super::driver::Driven;
use super::link::Link;

/// The pause between keepalive probes, and the number of probes before the connection is given up.
const KEEPALIVE_PAUSE: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 4;
/// The most concurrent DNS lookups. Each has a thread of its own, so a hanging resolver must not
/// exhaust the process. Further lookups wait.
const MAX_LOOKUPS: usize = 64;

static LOOKUPS: Semaphore = Semaphore::const_new(MAX_LOOKUPS);

/// The idle time after which the kernel probes a peer. Zero = the system's; `None` = it never does.
pub type Keepalive = Option<Duration>;

/// Connects to a port, or to the Unix socket at the path `host` if `port` is 0. Names are resolved off the worker's thread; all their addresses are tried in order.
/// Bounded by the caller's deadline; dropping the future abandons the attempt.
pub async fn connect(
    host: &str,
    port: u16,
    keepalive: Keepalive,
    share: Share,
    chunks: &ChunkPool,
) -> io::Result<Link> {
    if port == 0 {
        let address = SocketAddrUnix::new(host)?;
        return Link::over(
            dial(AddressFamily::UNIX, &address.into(), share).await?,
            chunks.clone(),
        );
    }
    connect_to(&addresses(host, port).await?, keepalive, share, chunks).await
}

/// Connects to the first of `addresses` that accepts. Fails if `share` has no descriptor left.
pub async fn connect_to(
    addresses: &[SocketAddr],
    keepalive: Keepalive,
    share: Share,
    chunks: &ChunkPool,
) -> io::Result<Link> {
    let mut failed = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for &address in addresses {
        let family = if address.is_ipv4() {
            AddressFamily::INET
        } else {
            AddressFamily::INET6
        };
        match dial(family, &address.into(), share).await {
            Ok(socket) => {
                tune(&socket, keepalive);
                return Link::over(socket, chunks.clone());
            }
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// Opens one connection without blocking the thread.
async fn dial(family: AddressFamily, address: &SocketAddrAny, share: Share) -> io::Result<Driven> {
    let socket = socket_with(
        family,
        SocketType::STREAM,
        SocketFlags::NONBLOCK | SocketFlags::CLOEXEC,
        None,
    )?;
    share.check(&socket)?;
    match open(&socket, address) {
        Ok(()) => return Driven::new(socket),
        Err(Errno::INPROGRESS) => {}
        Err(error) => return Err(error.into()),
    }
    let socket = Driven::connecting(socket)?;
    poll_fn(|cx| socket.poll_connected(cx)).await?;
    Ok(socket)
}

/// Resolves a name, off the caller's thread.
pub async fn addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let place = LOOKUPS.acquire().await.map_err(io::Error::other)?;
    let (told, heard) = oneshot::channel();
    let host = host.to_owned();
    std::thread::Builder::new()
        .name("lookup".into())
        .spawn(move || {
            let found = (host.as_str(), port)
                .to_socket_addrs()
                .map(Iterator::collect);
            drop(place);
            // The caller may have given up.
            let _ = told.send(found);
        })?;
    heard
        .await
        .map_err(|_| io::Error::other("the lookup of the name has ended without a word"))?
}

/// Sets the options of a TCP socket. Failures are ignored: if the peer is already gone, the next
/// read reports that.
pub(crate) fn tune(socket: impl AsFd, keepalive: Keepalive) {
    set_inherited(&socket);
    tune_accepted(socket, keepalive);
}

/// Sets the options that a client has not inherited from its [`Listener`](crate::Listener).
pub fn tune_accepted(socket: impl AsFd, keepalive: Keepalive) {
    let Some(idle) = keepalive else { return };
    let _ = sockopt::set_socket_keepalive(&socket, true);
    if !idle.is_zero() {
        let _ = sockopt::set_tcp_keepidle(&socket, idle);
    }
}

/// Sets the options that a listener passes on to its clients: small writes are not delayed, and a
/// peer may leave keepalive probes unanswered only for so long.
///
/// `TCP_USER_TIMEOUT` is off, because it also ends the connection of a live peer that does not
/// read (tcp(7)): a client that works through a large result, or a server that waits for a lock.
pub(crate) fn set_inherited(socket: impl AsFd) {
    let _ = sockopt::set_tcp_nodelay(&socket, true);
    // A listener that an earlier build has handed over has the option set.
    let _ = sockopt::set_tcp_user_timeout(&socket, 0);
    let _ = sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_PAUSE);
    let _ = sockopt::set_tcp_keepcnt(&socket, KEEPALIVE_PROBES);
}
