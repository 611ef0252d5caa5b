//! Sockets that a driver watches. Edge-triggered: the kernel tells once that there is something, and it is there until a read
//! or a write has found the end of it.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use slab::Slab;

use super::{Driver, current};

/// What is known of a socket, and whom it concerns.
struct Watched {
    driver: Rc<Driver>,
    number: usize,
    readable: Cell<bool>,
    writable: Cell<bool>,
    /// The other side will send no more: reads never wait again.
    ended: Cell<bool>,
    /// Left in place when woken: whoever waits next is most often the same.
    reader: RefCell<Option<Waker>>,
    writer: RefCell<Option<Waker>>,
}

/// The sockets of one driver by number.
pub(super) struct Sockets {
    registry: Registry,
    all: RefCell<Slab<Rc<Watched>>>,
}

impl Sockets {
    pub(super) fn new(registry: Registry) -> Self {
        Self {
            registry,
            all: RefCell::default(),
        }
    }

    /// An event that comes late concerns another socket of the same number, which then looks once in vain.
    pub(super) fn tell(&self, event: &Event) {
        let all = self.all.borrow();
        let Some(socket) = all.get(event.token().0) else {
            return;
        };
        let failed = event.is_error();
        if event.is_read_closed() || failed {
            socket.ended.set(true);
        }
        if event.is_readable() || socket.ended.get() {
            socket.readable.set(true);
            wake(&socket.reader);
        }
        if event.is_writable() || event.is_write_closed() || failed {
            // Nobody waits for what is so already; whose waker is left may be another task by now.
            if !socket.writable.replace(true) {
                wake(&socket.writer);
            }
        }
    }
}

fn wake(waker: &RefCell<Option<Waker>>) {
    if let Some(waker) = &*waker.borrow() {
        waker.wake_by_ref();
    }
}

#[inline]
fn keep(waker: &RefCell<Option<Waker>>, waiting: &Waker) {
    if !waker
        .borrow()
        .as_ref()
        .is_some_and(|kept| kept.will_wake(waiting))
    {
        waker.replace(Some(waiting.clone()));
    }
}

/// A connected socket that does not block, watched by this thread's driver.
pub(crate) struct Driven {
    fd: OwnedFd,
    watch: Watch,
}

/// Gives the number back at its end. Closing the descriptor is what makes the kernel forget it.
struct Watch(Rc<Watched>);

impl Drop for Watch {
    fn drop(&mut self) {
        let place = self
            .0
            .driver
            .sockets
            .all
            .borrow_mut()
            .try_remove(self.0.number);
        drop(place);
    }
}

impl Driven {
    /// Watches `fd`, which may be written to. Fails outside of a driver, or when the kernel watches no more.
    pub(crate) fn new(fd: OwnedFd) -> io::Result<Self> {
        Self::watch(fd, true)
    }

    /// Watches `fd`, whose connection is being opened.
    pub(crate) fn connecting(fd: OwnedFd) -> io::Result<Self> {
        Self::watch(fd, false)
    }

    fn watch(fd: OwnedFd, writable: bool) -> io::Result<Self> {
        let driver = current().ok_or_else(|| io::Error::other("no driver runs on this thread"))?;
        let mut all = driver.sockets.all.borrow_mut();
        let place = all.vacant_entry();
        let number = place.key();
        // What was there before the watch began is told, too.
        driver.sockets.registry.register(
            &mut SourceFd(&fd.as_raw_fd()),
            Token(number),
            Interest::READABLE | Interest::WRITABLE,
        )?;
        let watched = place.insert(Rc::new(Watched {
            driver: Rc::clone(&driver),
            number,
            readable: Cell::new(false),
            writable: Cell::new(writable),
            ended: Cell::new(false),
            reader: RefCell::default(),
            writer: RefCell::default(),
        }));
        Ok(Self {
            fd,
            watch: Watch(Rc::clone(watched)),
        })
    }

    /// Ends the watch, and returns another descriptor of the socket, which any driver may watch.
    pub(crate) fn unwatch(&self) -> io::Result<OwnedFd> {
        // The kernel would go on telling this driver for as long as any descriptor is open.
        let registry = &self.watch.0.driver.sockets.registry;
        registry.deregister(&mut SourceFd(&self.fd.as_raw_fd()))?;
        self.fd.try_clone()
    }

    /// Whether there is nothing to read as far as the driver knows. `waiting` is woken when there is.
    #[inline]
    pub(crate) fn is_quiet(&self, waiting: Option<&Waker>) -> bool {
        let quiet = !self.watch.0.readable.get();
        if let (true, Some(waiting)) = (quiet, waiting) {
            keep(&self.watch.0.reader, waiting);
        }
        quiet
    }

    /// Reads into `buffer` if there is something as far as the driver knows; 0 = the peer closed (or there was no room). `waiting` is
    /// woken when there is something, or at once if its task has to let others run first.
    #[inline]
    pub(crate) fn poll_read(
        &self,
        waiting: Option<&Waker>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let socket = &*self.watch.0;
        if waiting.is_some_and(|waiting| !socket.driver.spend(waiting)) {
            return Poll::Pending;
        }
        while socket.readable.get() {
            match recv(&self.fd, &mut *buffer, RecvFlags::empty()) {
                Ok((count, _)) => {
                    // Less than there was room for: that was all, and the next byte makes a new edge.
                    if count > 0 && count < buffer.len() {
                        socket.readable.set(socket.ended.get());
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => socket.readable.set(false),
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
        if let Some(waiting) = waiting {
            keep(&socket.reader, waiting);
        }
        Poll::Pending
    }

    /// Writes from the front of `bytes`. `waiting` as for a read.
    pub(crate) fn poll_write(
        &self,
        waiting: Option<&Waker>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let socket = &*self.watch.0;
        if waiting.is_some_and(|waiting| !socket.driver.spend(waiting)) {
            return Poll::Pending;
        }
        while socket.writable.get() {
            match send(&self.fd, bytes, SendFlags::NOSIGNAL) {
                Ok(count) => {
                    if count < bytes.len() {
                        socket.writable.set(false);
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => socket.writable.set(false),
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
        if let Some(waiting) = waiting {
            keep(&socket.writer, waiting);
        }
        Poll::Pending
    }

    /// Ready when a connection that is being opened stands or has failed.
    pub(crate) fn poll_connected(&self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        if self.watch.0.writable.get() {
            let outcome = rustix::net::sockopt::socket_error(&self.fd)?;
            return Poll::Ready(outcome.map_err(Into::into));
        }
        keep(&self.watch.0.writer, cx.waker());
        Poll::Pending
    }
}

impl AsFd for Driven {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl fmt::Debug for Driven {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Driven")
            .field("fd", &self.fd)
            .field("number", &self.watch.0.number)
            .finish_non_exhaustive()
    }
}
