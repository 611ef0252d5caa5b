//! A socket as links see it, whichever kind of driver watches it.

use std::cell::RefCell;
use std::fmt;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::task::{Context, Poll, Waker};

use rustix::net::sockopt;

use super::{Reactor, current, epoll, spend, uring};

/// The task that waits for one direction of a socket. It stays when woken: whoever waits next is
/// most often the same.
#[derive(Default)]
pub(super) struct Waiter(RefCell<Option<Waker>>);

impl Waiter {
    #[inline]
    pub(super) fn keep(&self, waiting: Option<&Waker>) {
        let Some(waiting) = waiting else { return };
        if !(self.0.borrow().as_ref()).is_some_and(|kept| kept.will_wake(waiting)) {
            self.0.replace(Some(waiting.clone()));
        }
    }

    #[inline]
    pub(super) fn wake(&self) {
        if let Some(waker) = &*self.0.borrow() {
            waker.wake_by_ref();
        }
    }

    /// Wakes it and forgets it, so that later sends, for which nobody waits, wake nobody.
    #[inline]
    pub(super) fn wake_once(&self) {
        if let Some(waker) = self.0.take() {
            waker.wake();
        }
    }
}

/// What a descriptor is when its watch begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Connected,
    Connecting,
    /// No socket: only its readiness is of interest.
    Other,
}

/// A connected socket that does not block, watched by this thread's driver.
pub(crate) struct Driven(Socket);

enum Socket {
    Epoll(epoll::Socket),
    Uring(uring::Socket),
}

impl Driven {
    /// Watches `fd`, which may be written to. Fails outside of a driver, or when the kernel watches no more.
    pub(crate) fn new(fd: OwnedFd) -> io::Result<Self> {
        Self::watch(fd, Origin::Connected)
    }

    /// Watches `fd`, whose connection is being opened.
    pub(crate) fn connecting(fd: OwnedFd) -> io::Result<Self> {
        Self::watch(fd, Origin::Connecting)
    }

    /// Watches `fd` only for [`Self::poll_readable`].
    pub(crate) fn readiness(fd: OwnedFd) -> io::Result<Self> {
        Self::watch(fd, Origin::Other)
    }

    fn watch(fd: OwnedFd, origin: Origin) -> io::Result<Self> {
        let driver = current().ok_or_else(|| io::Error::other("no driver runs on this thread"))?;
        Ok(Self(match &driver.reactor {
            Reactor::Epoll(epoll) => Socket::Epoll(epoll::Socket::new(epoll, fd, origin)?),
            Reactor::Uring(uring) => Socket::Uring(uring::Socket::new(uring, fd, origin)),
        }))
    }

    /// Ends the watch, and returns another descriptor of the socket, which any driver may watch.
    /// Fails if this driver holds bytes of it; the socket then stays usable here.
    pub(crate) fn unwatch(&self) -> io::Result<OwnedFd> {
        match &self.0 {
            Socket::Epoll(socket) => socket.unwatch(),
            Socket::Uring(socket) => socket.unwatch(),
        }
    }

    /// Whether there is nothing to read as far as the driver knows. `waiting` is woken when there is.
    #[inline]
    pub(crate) fn is_quiet(&self, waiting: Option<&Waker>) -> bool {
        match &self.0 {
            Socket::Epoll(socket) => socket.is_quiet(waiting),
            Socket::Uring(socket) => socket.is_quiet(waiting),
        }
    }

    /// Ready while there may be something to read, unless its task has to let others run first.
    pub(crate) fn poll_readable(&self, cx: &Context<'_>) -> Poll<()> {
        if self.is_quiet(Some(cx.waker())) || !spend(cx.waker()) {
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Its user has found nothing to read.
    pub(crate) fn clear_readiness(&self) {
        match &self.0 {
            Socket::Epoll(socket) => socket.clear_readiness(),
            Socket::Uring(socket) => socket.clear_readiness(),
        }
    }

    /// Reads into `buffer` if there is something as far as the driver knows; 0 = the peer closed (or there was no room). `waiting` is
    /// woken when there is something, or at once if its task has to let others run first.
    #[inline]
    pub(crate) fn poll_read(
        &self,
        waiting: Option<&Waker>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        match &self.0 {
            _ if waiting.is_some_and(|waiting| !spend(waiting)) => Poll::Pending,
            Socket::Epoll(socket) => socket.poll_read(waiting, buffer),
            Socket::Uring(socket) => socket.poll_read(waiting, buffer),
        }
    }

    /// Writes from the front of `bytes`. `waiting` as for a read. If nobody waits, the driver may
    /// keep a few bytes until its next turn; what fails then is told by a later write.
    #[inline]
    pub(crate) fn poll_write(
        &self,
        waiting: Option<&Waker>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &self.0 {
            _ if waiting.is_some_and(|waiting| !spend(waiting)) => Poll::Pending,
            Socket::Epoll(socket) => socket.poll_write(waiting, bytes),
            Socket::Uring(socket) => socket.poll_write(waiting, bytes),
        }
    }

    /// Ready when the kernel has all that was written.
    #[inline]
    pub(crate) fn poll_flush(&self, waiting: &Waker) -> Poll<io::Result<()>> {
        match &self.0 {
            Socket::Epoll(socket) => socket.poll_flush(Some(waiting)),
            Socket::Uring(socket) => socket.poll_flush(Some(waiting)),
        }
    }

    /// Whether the socket has certainly refused the end of what was written.
    pub(crate) fn has_refused_output(&self) -> bool {
        let flushed = match &self.0 {
            Socket::Epoll(socket) => socket.poll_flush(None),
            Socket::Uring(socket) => socket.poll_flush(None),
        };
        let is_refusal = |kind| matches!(kind, ErrorKind::BrokenPipe | ErrorKind::ConnectionReset);
        matches!(flushed, Poll::Ready(Err(error)) if is_refusal(error.kind()))
    }

    /// Tells the peer, behind all that was written, that nothing more comes.
    pub(crate) fn end_output(&self) {
        match &self.0 {
            Socket::Epoll(socket) => socket.end_output(),
            Socket::Uring(socket) => socket.end_output(),
        }
    }

    /// Ready when a connection that is being opened stands or has failed.
    pub(crate) fn poll_connected(&self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        let is_writable = match &self.0 {
            Socket::Epoll(socket) => socket.is_writable(cx.waker()),
            Socket::Uring(socket) => socket.is_writable(cx.waker()),
        };
        if !is_writable {
            return Poll::Pending;
        }
        Poll::Ready(sockopt::socket_error(self)?.map_err(Into::into))
    }
}

impl AsFd for Driven {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.0 {
            Socket::Epoll(socket) => socket.as_fd(),
            Socket::Uring(socket) => socket.as_fd(),
        }
    }
}

impl fmt::Debug for Driven {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Driven").field(&self.as_fd()).finish()
    }
}
