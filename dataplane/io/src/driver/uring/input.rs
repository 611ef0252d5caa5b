//! The receiving side of a socket on io_uring.
//!
//! While there is nothing to read, one operation waits for the socket: a multishot receive, or a
//! poll for a large stream. When that operation ends, for whatever reason, the socket is read
//! directly until it is empty, and only then does the next operation begin. So bytes keep their
//! order, and a socket that nobody reads stops receiving.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::task::{Poll, Waker};

use quorumsql_ring::{BUFFER_SIZE, Buffer, OperationId};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use super::{Channel, Reactor};
use crate::chunk::LARGE;
use crate::driver::socket::Waiter;

/// The number of unread buffers at which a receive is cancelled. More may arrive until the
/// cancellation takes effect. If no buffer is left, other sockets are read directly.
const HELD: usize = 4;
/// After a direct read of at least this size, the next read is direct too.
const STREAM: usize = BUFFER_SIZE / 2;
/// After a read of [`LARGE`] bytes, so many short reads are direct too. Long answers begin and end
/// with a short read, and a receive would copy most of the next answer twice.
const SHORT_READS: u8 = 4;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum State {
    /// No operation waits; the socket may have bytes.
    #[default]
    Readable,
    Waiting(OperationId),
    /// A receive has consumed the socket's error, which the next read reports.
    Failed(Errno),
    /// The peer sends nothing more.
    Ended,
}

#[derive(Default)]
pub(super) struct Input {
    state: Cell<State>,
    /// Received bytes, which are read before the state applies.
    received: RefCell<VecDeque<Buffer>>,
    is_stream: Cell<bool>,
    /// The rest of [`SHORT_READS`].
    short_reads: Cell<u8>,
    /// Nobody will read any more.
    is_closed: Cell<bool>,
    reader: Waiter,
}

impl Channel {
    /// Starts the operation that waits for the socket.
    pub(super) fn await_input(self: &Rc<Self>, reactor: &Reactor, may_receive: bool) {
        let mut ring = reactor.ring.borrow_mut();
        let operation = if may_receive && ring.has_buffers() {
            ring.receive(self)
        } else {
            ring.await_readable(self)
        };
        self.input.state.set(State::Waiting(operation));
    }

    pub(super) fn awaits_input(&self) -> bool {
        matches!(self.input.state.get(), State::Waiting(_))
    }

    /// Whether received bytes or an error are waiting for a read.
    pub(super) fn holds_input(&self) -> bool {
        !self.input.received.borrow().is_empty()
            || matches!(self.input.state.get(), State::Failed(_))
    }

    /// Cancels the waiting operation. May be repeated, because the kernel can miss an operation
    /// that is about to run.
    pub(super) fn cancel_input(&self, reactor: &Reactor) {
        if let State::Waiting(operation) = self.input.state.get() {
            reactor.ring.borrow_mut().cancel(operation);
        }
    }

    pub(super) fn close_input(&self, reactor: &Reactor) {
        self.cancel_input(reactor);
        self.input.is_closed.set(true);
        self.input.received.take();
    }

    #[inline]
    pub(super) fn is_quiet(&self, waiting: Option<&Waker>) -> bool {
        let quiet = self.awaits_input() && self.input.received.borrow().is_empty();
        if quiet {
            self.input.reader.keep(waiting);
        }
        quiet
    }

    #[inline]
    pub(super) fn poll_read(
        self: &Rc<Self>,
        reactor: &Reactor,
        waiting: Option<&Waker>,
        room: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut received = self.input.received.borrow_mut();
        if received.is_empty() {
            return self.poll_read_directly(reactor, waiting, room);
        }
        let mut count = 0;
        while let Some(first) = received.front_mut() {
            count += first.read(&mut room[count..]);
            if !first.is_empty() {
                break;
            }
            received.pop_front();
        }
        Poll::Ready(Ok(count))
    }

    #[inline(never)]
    fn poll_read_directly(
        self: &Rc<Self>,
        reactor: &Reactor,
        waiting: Option<&Waker>,
        room: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let input = &self.input;
        loop {
            match input.state.get() {
                State::Waiting(_) => {
                    input.reader.keep(waiting);
                    return Poll::Pending;
                }
                State::Failed(error) => {
                    input.state.set(State::Ended);
                    return Poll::Ready(Err(error.into()));
                }
                State::Ended => return Poll::Ready(Ok(0)),
                State::Readable => {}
            }
            match recv(self, &mut *room, RecvFlags::empty()) {
                Ok((count, _)) => {
                    if count >= LARGE {
                        input.short_reads.set(SHORT_READS);
                    }
                    if count == room.len() {
                        input.is_stream.set(true);
                    } else if count > 0 {
                        let left = input.short_reads.get();
                        input
                            .short_reads
                            .set(left.saturating_sub((count < STREAM).into()));
                        input.is_stream.set(count >= STREAM || left > 0);
                        self.await_input(reactor, !input.is_stream.get());
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => self.await_input(reactor, !input.is_stream.get()),
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
    }

    pub(super) fn on_received(
        &self,
        reactor: &Reactor,
        received: Result<Option<Buffer>, Errno>,
        is_last: bool,
    ) {
        let input = &self.input;
        if is_last {
            input.state.set(match &received {
                Ok(Some(_)) | Err(Errno::CANCELED | Errno::NOBUFS) => State::Readable,
                Ok(None) => State::Ended,
                Err(error) => State::Failed(*error),
            });
        }
        if input.is_closed.get() {
            return self.cancel_input(reactor);
        }
        if let Ok(Some(buffer)) = received {
            let is_full = buffer.len() == BUFFER_SIZE;
            let mut all = input.received.borrow_mut();
            all.push_back(buffer);
            if is_full || all.len() >= HELD {
                input.is_stream.set(is_full);
                self.cancel_input(reactor);
            }
        }
        input.reader.wake();
    }

    pub(super) fn on_readable(&self) {
        self.input.state.set(State::Readable);
        self.input.reader.wake();
    }
}
