//! Sockets on epoll. Edge-triggered: the kernel tells once that there is something, and it is there
//! until a read or a write has found the end of it.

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
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use slab::Slab;

use super::socket::{Origin, Waiter};
use super::{LAST_LINGER, LINGER, Signals};
use output::{Outbox, Output};

/// Events taken from the kernel at once.
const EVENTS: usize = 1024;
/// Above all numbers of sockets.
const BELL: Token = Token(usize::MAX);
const CLOCK: Token = Token(usize::MAX - 1);

/// What is known of a socket, and whom it concerns.
struct Watched {
    fd: OwnedFd,
    reactor: Rc<Reactor>,
    number: usize,
    readable: Cell<bool>,
    writable: Cell<bool>,
    /// The other side will send no more: reads never wait again.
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

    /// Sends what has been written and wakes the tasks whose sockets have news; waits for some, for
    /// `patience` at most.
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
        let (end, mut missed) = (Instant::now() + LAST_LINGER, Signals::default());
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

    /// Gives a socket's number back. Closing the descriptor is what makes the kernel forget it.
    fn forget(&self, socket: &Watched) {
        let place = self.all.borrow_mut().try_remove(socket.number);
        drop(place);
    }

    /// An event that comes late concerns another socket of the same number, which then looks once in vain.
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
            // Nobody waits for what is so already; whose waker is left may be another task by now.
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
        // What was there before the watch began is told, too.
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

    pub(super) fn unwatch(&self) -> io::Result<OwnedFd> {
        if !matches!(self.poll_flush(None), Poll::Ready(Ok(()))) {
            return Err(io::Error::other("the connection is not idle"));
        }
        let fd = self.watched.fd.try_clone()?;
        // The kernel would go on telling this driver for as long as any descriptor is open.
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
