//! Sockets on io_uring. In each turn, one system call sends the bytes of all tasks and receives for
//! all sockets.
//!
//! ```text
//! task ─► poll_write ─► Output::queued ─► turn ─► Ring::enter ─► Input::received ─► poll_read ─► task
//! ```
//! Only small messages go this way. Large messages, and those that find no buffer, are read and
//! written directly, as on epoll. That spares a copy, and lets a slow reader hold its peer back.

mod input;
mod output;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use quorumsql_descriptors::Share;
use quorumsql_ring::{Completion, Outcome, Ring};
use rustix::net::Shutdown;

use super::socket::Origin;
use super::{LAST_LINGER, LINGER, SPARE_BUFFERS, Signals};
use input::Input;
use output::Output;

/// The most extra polls of the ring before a tick is reported. Each poll yields at least 20
/// completions, if that many exist.
const LOOKS_BEFORE_TICK: usize = 64;

/// The state that all operations on one descriptor share. The descriptor is closed when the last
/// operation ends.
struct Channel {
    fd: OwnedFd,
    input: Input,
    output: Output,
    /// Another descriptor has taken the connection over.
    is_unwatched: Cell<bool>,
}

impl Channel {
    fn new(fd: OwnedFd) -> Rc<Self> {
        Rc::new(Self {
            fd,
            input: Input::default(),
            output: Output::default(),
            is_unwatched: Cell::new(false),
        })
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// The ring of one driver, and the work for its next turn.
pub(super) struct Reactor {
    ring: RefCell<Ring<Channel>>,
    bell: Rc<Channel>,
    clock: Rc<Channel>,
    /// Signals that have arrived and are not reported yet.
    signals: Cell<Signals>,
    /// Sockets with bytes to send.
    senders: RefCell<Vec<Rc<Channel>>>,
    spare_buffers: RefCell<Vec<Vec<u8>>>,
    /// Closed sockets with unsent bytes, each with the time at which it is given up.
    lingering: RefCell<VecDeque<(Instant, Rc<Channel>)>>,
}

impl Reactor {
    pub(super) fn new(bell: &OwnedFd, clock: &OwnedFd) -> io::Result<Self> {
        let mut ring = Ring::new()?;
        let bell = Channel::new(bell.try_clone()?);
        let clock = Channel::new(clock.try_clone()?);
        ring.watch(&bell);
        ring.watch(&clock);
        Ok(Self {
            ring: RefCell::new(ring),
            bell,
            clock,
            signals: Cell::default(),
            senders: RefCell::default(),
            spare_buffers: RefCell::default(),
            lingering: RefCell::default(),
        })
    }

    /// Sends the queued bytes, waits for completions for at most `patience`, and wakes their tasks.
    pub(super) fn turn(&self, patience: Option<Duration>) -> io::Result<Signals> {
        let has_news = self.signals.get() != Signals::default();
        self.enter(if has_news {
            Some(Duration::ZERO)
        } else {
            patience
        })?;
        if self.signals.get().clock {
            // The kernel hands completions over a few at a time. An answer that came before its
            // deadline must not wait there while the deadline passes.
            for _ in 0..LOOKS_BEFORE_TICK {
                if self.enter(Some(Duration::ZERO))? == 0 {
                    break;
                }
            }
            self.end_lingering(Instant::now());
        }
        Ok(self.signals.take())
    }

    /// Sends the last bytes of sockets that have been closed, and closes their descriptors.
    pub(super) fn finish(&self) {
        let end = Instant::now() + LAST_LINGER;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            self.end_lingering(Instant::now());
            if self.lingering.borrow().is_empty() || self.enter(Some(left)).is_err() {
                break;
            }
        }
        self.end_lingering(end + LINGER);
        // Without a ring the descriptors close with the process.
        let _ = self.enter(Some(Duration::ZERO));
    }

    /// Submits operations and handles completions, in one system call unless the submission queue
    /// overflows. Returns the number of completions.
    fn enter(&self, mut patience: Option<Duration>) -> io::Result<usize> {
        for channel in self.senders.borrow_mut().drain(..) {
            channel.start_send(self);
            // The completion of a send ends no wait, but this one is followed by a shutdown.
            if channel.is_ending() {
                patience = Some(Duration::ZERO);
            }
        }
        let mut count = 0;
        loop {
            self.ring.borrow_mut().enter(patience)?;
            let is_submitted = self.ring.borrow_mut().is_submitted();
            while let Some(completion) = self.next_completion() {
                self.complete(completion);
                count += 1;
            }
            if is_submitted {
                return Ok(count);
            }
            patience = Some(Duration::ZERO);
        }
    }

    fn next_completion(&self) -> Option<Completion<Channel>> {
        self.ring.borrow_mut().completion()
    }

    fn complete(&self, completion: Completion<Channel>) {
        let channel = &completion.socket;
        let is_last = completion.is_last;
        match completion.outcome {
            Outcome::Received(received) => channel.on_received(self, received, is_last),
            Outcome::Sent(bytes, sent) => channel.on_sent(self, bytes, sent),
            Outcome::Writable => channel.on_writable(self),
            Outcome::Readable => {
                let mut signals = self.signals.get();
                if Rc::ptr_eq(channel, &self.bell) {
                    signals.bell = true;
                } else if Rc::ptr_eq(channel, &self.clock) {
                    signals.clock = true;
                } else {
                    return channel.on_readable();
                }
                self.signals.set(signals);
                if is_last {
                    self.ring.borrow_mut().watch(channel);
                }
            }
        }
    }

    fn end_lingering(&self, now: Instant) {
        self.lingering.borrow_mut().retain(|(end, channel)| {
            let stays = *end > now && channel.has_output();
            if !stays {
                channel.stop_output(self);
            }
            stays
        });
    }

    #[inline]
    fn recycle(&self, mut buffer: Vec<u8>) {
        let mut spare = self.spare_buffers.borrow_mut();
        if spare.len() < SPARE_BUFFERS && buffer.capacity() > 0 {
            buffer.clear();
            spare.push(buffer);
        }
    }
}

/// A socket of a [`Reactor`]. Its methods are described at [`super::Driven`].
pub(super) struct Socket {
    reactor: Rc<Reactor>,
    channel: Rc<Channel>,
}

impl Socket {
    pub(super) fn new(reactor: &Rc<Reactor>, fd: OwnedFd, origin: Origin) -> Self {
        let channel = Channel::new(fd);
        // On a socket that is still connecting, a receive would consume the error that
        // `poll_connected` must report.
        channel.await_input(reactor, origin == Origin::Connected);
        if origin == Origin::Connecting {
            channel.await_room(reactor);
        }
        Self {
            reactor: Rc::clone(reactor),
            channel,
        }
    }

    pub(super) fn unwatch(&self, share: Share) -> io::Result<OwnedFd> {
        let Self { reactor, channel } = self;
        // Wait for the receive's last completion: until then it could take bytes that belong to the
        // next driver.
        while channel.awaits_input() {
            channel.cancel_input(reactor);
            reactor.enter(None)?;
        }
        // Flush only now, or the peer's answer to these bytes would reach the receive.
        let is_flushed = matches!(self.poll_flush(None), Poll::Ready(Ok(())));
        if !is_flushed || channel.holds_input() {
            return Err(io::Error::other("the connection is not idle"));
        }
        let fd = channel.fd.try_clone()?;
        share.check(&fd)?;
        channel.is_unwatched.set(true);
        Ok(fd)
    }

    #[inline]
    pub(super) fn is_quiet(&self, waiting: Option<&Waker>) -> bool {
        self.channel.is_quiet(waiting)
    }

    #[inline]
    pub(super) fn poll_read(
        &self,
        waiting: Option<&Waker>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        self.channel.poll_read(&self.reactor, waiting, buffer)
    }

    #[inline]
    pub(super) fn poll_write(
        &self,
        waiting: Option<&Waker>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.channel.poll_write(&self.reactor, waiting, bytes)
    }

    pub(super) fn poll_flush(&self, waiting: Option<&Waker>) -> Poll<io::Result<()>> {
        self.channel.poll_flush(&self.reactor, waiting)
    }

    pub(super) fn end_output(&self) {
        self.channel.shut_down(&self.reactor, Shutdown::Write);
    }

    pub(super) fn clear_readiness(&self) {
        if !self.channel.awaits_input() {
            self.channel.await_input(&self.reactor, false);
        }
    }

    pub(super) fn is_writable(&self, waiting: &Waker) -> bool {
        self.channel.is_writable(waiting)
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.channel.as_fd()
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let Self { reactor, channel } = &*self;
        channel.close_input(reactor);
        if channel.is_unwatched.get() {
            return;
        }
        // Shut down now, so that the peer sees the end. The descriptor is closed only when its
        // operations have ended.
        channel.shut_down(reactor, Shutdown::Both);
        if channel.has_output() {
            let end = Instant::now() + LINGER;
            (reactor.lingering.borrow_mut()).push_back((end, Rc::clone(channel)));
        } else {
            channel.stop_output(reactor);
        }
    }
}
