//! Sockets on edge-triggered epoll. The kernel reports readiness once, so a socket counts as ready
//! until a read or a write would block.

mod output;

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Events, Interest, Registry, Token};
use quorumsql_descriptors::Share;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use slab::Slab;

use super::socket::{Origin, Waiter};
use super::{LAST_LINGER, LINGER, Signals};
use output::{Outbox, Output};

/// The most events that one call takes from the kernel.
const EVENTS: usize = 1024;
/// Reserved tokens, higher than that of any socket.
const BELL: Token = Token(usize::MAX);
const CLOCK: Token = Token(usize::MAX - 1);

/// A socket's readiness, and the tasks that wait for it.
struct Watched {
    fd: OwnedFd,
    reactor: Rc<Reactor>,
    number: usize,
    readable: Cell<bool>,
    writable: Cell<bool>,
    /// The peer has closed its side, so reads never wait again.
    ended: Cell<bool>,
    reader: Waiter,
    writer: Waiter,
    output: Output,
}

/// The sockets of one driver by number.
pub(super) struct Reactor {
    poll: RefCell<(mio::Poll, Events)>,
    registry: Registry,
    all: RefCell<Slab<Rc<Watched>>>,
    outbox: Outbox,
    /// Signals that came during [`Self::finish`]. The kernel does not repeat them.
    missed: Cell<Signals>,
}

impl Reactor {
    pub(super) fn new(bell: &OwnedFd, clock: &OwnedFd) -> io::Result<Self> {
        let poll = mio::Poll::new()?;
        let registry = poll.registry().try_clone()?;
        for (fd, token) in [(bell, BELL), (clock, CLOCK)] {
            registry.register(&mut SourceFd(&fd.as_raw_fd()), token, Interest::READABLE)?;
        }
        Ok(Self {
            poll: RefCell::new((poll, Events::with_capacity(EVENTS))),
            registry,
            all: RefCell::default(),
            outbox: Outbox::default(),
            missed: Cell::default(),
        })
    }

    /// Sends the queued bytes, waits for events for at most `patience`, and wakes their tasks.
    pub(super) fn turn(&self, mut patience: Option<Duration>) -> io::Result<Signals> {
        self.send_queued();
        let (poll, events) = &mut *self.poll.borrow_mut();
        let mut signals = self.missed.take();
        if signals != Signals::default() {
            patience = Some(Duration::ZERO);
        }
        match poll.poll(events, patience) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(signals),
            polled => polled?,
        }
        for event in &*events {
            match event.token() {
                BELL => signals.bell = true,
                CLOCK => signals.clock = true,
                _ => self.tell(event),
            }
        }
        if signals.clock {
            self.end_lingering(Instant::now());
        }
        Ok(signals)
    }

    /// Sends the last bytes of sockets that have been closed, and closes their descriptors.
    pub(super) fn finish(&self) {
        let end = Instant::now() + LAST_LINGER;
        let mut missed = Signals::default();
        self.send_queued();
        while self.has_lingering()
            && let Some(left) = end.checked_duration_since(Instant::now())
            && let Ok(signals) = self.turn(Some(left))
        {
            missed.bell |= signals.bell;
            missed.clock |= signals.clock;
            self.send_queued();
        }
        if missed != Signals::default() {
            self.missed.set(missed);
        }
        self.end_lingering(end + LINGER);
    }

    /// Frees a socket's number. The kernel stops watching the socket when its descriptor is closed.
    fn forget(&self, socket: &Watched) {
        let place = self.all.borrow_mut().try_remove(socket.number);
        drop(place);
    }

    /// Wakes the tasks that wait for this event. A late event may reach a new socket with the same
    /// number, which costs one needless read.
    fn tell(&self, event: &Event) {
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
            socket.reader.wake();
        }
        if event.is_writable() || event.is_write_closed() || failed {
            // Wake only on a change: no task waits for a socket that was writable, and the stored
            // waker may be stale.
            if !socket.writable.replace(true) {
                socket.writer.wake();
                self.on_writable(socket);
            }
        }
    }
}

/// A socket of a [`Reactor`]. Its methods are described at [`super::Driven`].
pub(super) struct Socket {
    watched: Rc<Watched>,
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.poll_flush(None).is_pending() {
            self.watched.reactor.linger(&self.watched);
        } else {
            self.watched.reactor.forget(&self.watched);
        }
    }
}

impl Socket {
    pub(super) fn new(reactor: &Rc<Reactor>, fd: OwnedFd, origin: Origin) -> io::Result<Self> {
        let mut all = reactor.all.borrow_mut();
        let place = all.vacant_entry();
        let number = place.key();
        // The kernel also reports readiness from before the registration.
        reactor.registry.register(
            &mut SourceFd(&fd.as_raw_fd()),
            Token(number),
            Interest::READABLE | Interest::WRITABLE,
        )?;
        let watched = Rc::clone(place.insert(Rc::new(Watched {
            fd,
            reactor: Rc::clone(reactor),
            number,
            readable: Cell::new(false),
            writable: Cell::new(origin == Origin::Connected),
            ended: Cell::new(false),
            reader: Waiter::default(),
            writer: Waiter::default(),
            output: Output::default(),
        })));
        Ok(Self { watched })
    }

    pub(super) fn unwatch(&self, share: Share) -> io::Result<OwnedFd> {
        if !matches!(self.poll_flush(None), Poll::Ready(Ok(()))) {
            return Err(io::Error::other("the connection is not idle"));
        }
        let fd = self.watched.fd.try_clone()?;
        share.check(&fd)?;
        // Without this, the kernel would report events to this driver while any descriptor of the
        // socket is open.
        let registry = &self.watched.reactor.registry;
        registry.deregister(&mut SourceFd(&self.watched.fd.as_raw_fd()))?;
        Ok(fd)
    }

    #[inline]
    pub(super) fn is_quiet(&self, waiting: Option<&Waker>) -> bool {
        let quiet = !self.watched.readable.get();
        if quiet {
            self.watched.reader.keep(waiting);
        }
        quiet
    }

    #[inline]
    pub(super) fn poll_read(
        &self,
        waiting: Option<&Waker>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let socket = &*self.watched;
        while socket.readable.get() {
            match recv(&self.watched.fd, &mut *buffer, RecvFlags::empty()) {
                Ok((count, _)) => {
                    // A short read has emptied the socket, and the next byte raises a new event.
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
        socket.reader.keep(waiting);
        Poll::Pending
    }

    pub(super) fn clear_readiness(&self) {
        self.watched.readable.set(false);
    }

    pub(super) fn is_writable(&self, waiting: &Waker) -> bool {
        self.watched.writer.keep(Some(waiting));
        self.watched.writable.get()
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.watched.fd.as_fd()
    }
}
