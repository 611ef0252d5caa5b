//! The sending side of a socket on epoll.
//!
//! A small write for which nobody waits is queued, and sent at the driver's next turn together with
//! those of other sockets ([`WriteBatch`]). Any other write first sends what is queued, and then
//! goes to the socket directly, so bytes keep their order.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::os::fd::AsFd as _;
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker, ready};
use std::time::Instant;

use quorumsql_ring::WriteBatch;
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{SendFlags, Shutdown, send, shutdown};

use super::{Reactor, Socket, Watched};
use crate::driver::{LINGER, QUEUED, SPARE_BUFFERS};

/// The queued output of one socket.
#[derive(Default)]
pub(super) struct Output {
    /// A writable socket with queued bytes is always listed in [`Outbox::senders`].
    queued: RefCell<Vec<u8>>,
    /// A send has failed, and so does every later write.
    error: Cell<Option<Errno>>,
    /// The sending side will be shut down once the queued bytes are sent.
    is_ending: Cell<bool>,
    /// The socket has been dropped, and will be closed once the queued bytes are sent.
    is_lingering: Cell<bool>,
}

/// The sockets of one reactor that have output to send.
#[derive(Default)]
pub(super) struct Outbox {
    /// The numbers of sockets with queued bytes. A number may be repeated, or be outdated.
    senders: RefCell<Vec<usize>>,
    /// The sends of the turn in progress; kept for its memory.
    sends: RefCell<Vec<(Rc<Watched>, Vec<u8>)>>,
    /// Created when a turn first has several sends; `None` if the system refuses AIO.
    batch: OnceCell<Option<RefCell<WriteBatch>>>,
    spare_buffers: RefCell<Vec<Vec<u8>>>,
    /// Dropped sockets with unsent bytes, each with the time at which it is closed anyway.
    lingering: RefCell<VecDeque<(Instant, Weak<Watched>)>>,
}

impl Outbox {
    fn batch(&self) -> Option<&RefCell<WriteBatch>> {
        let make = || {
            let batch = WriteBatch::new().inspect_err(|error| {
                tracing::info!(%error, "no Linux AIO: this thread sends to one socket at a time");
            });
            batch.ok().map(RefCell::new)
        };
        self.batch.get_or_init(make).as_ref()
    }
}

impl Watched {
    fn has_output(&self) -> bool {
        !self.output.queued.borrow().is_empty()
    }

    fn send(&self, bytes: &[u8]) -> Result<usize, Errno> {
        retry_on_intr(|| send(&self.fd, bytes, SendFlags::NOSIGNAL))
    }

    /// Updates the socket's state from the result of a send, and returns the number of bytes sent.
    fn note_sent(&self, bytes: &[u8], sent: Result<usize, Errno>) -> usize {
        match sent {
            Ok(count) if count == bytes.len() => {}
            Ok(_) | Err(Errno::AGAIN) => self.writable.set(false),
            Err(error) => {
                self.output.error.set(Some(error));
                // Only a broken connection raises an event by itself, and the reader must wake.
                if !matches!(error, Errno::PIPE | Errno::CONNRESET) {
                    let _ = shutdown(&self.fd, Shutdown::Both);
                }
            }
        }
        sent.unwrap_or(0)
    }

    fn shut_down_if_due(&self) {
        if self.output.is_ending.take() {
            // The shutdown fails only if the peer has gone, which the next read reports.
            let _ = shutdown(&self.fd, Shutdown::Write);
        }
    }
}

impl Reactor {
    /// Sends the queued bytes of all writable sockets.
    pub(super) fn send_queued(&self) {
        let sends = &mut *self.outbox.sends.borrow_mut();
        for number in self.outbox.senders.borrow_mut().drain(..) {
            if let Some(socket) = self.all.borrow().get(number)
                && socket.writable.get()
                && socket.has_output()
            {
                sends.push((Rc::clone(socket), socket.output.queued.take()));
            }
        }
        for group in sends.chunks_mut(WriteBatch::CAPACITY) {
            let batch = (group.len() > 1).then(|| self.outbox.batch()).flatten();
            let mut batch = batch.map(RefCell::borrow_mut);
            let writes = (group.iter()).map(|(socket, bytes)| (socket.fd.as_fd(), &bytes[..]));
            let results = batch.as_mut().map_or(&[][..], |batch| batch.write(writes));
            for (at, (socket, bytes)) in group.iter_mut().enumerate() {
                let sent = match results.get(at) {
                    None | Some(Err(Errno::INTR)) => socket.send(bytes),
                    Some(sent) => *sent,
                };
                self.on_sent(socket, std::mem::take(bytes), sent);
            }
        }
        sends.clear();
    }

    /// Handles the result of sending `bytes`, which were taken from the socket's queue.
    fn on_sent(&self, socket: &Watched, mut bytes: Vec<u8>, sent: Result<usize, Errno>) {
        let count = socket.note_sent(&bytes, sent);
        if count < bytes.len() && socket.output.error.get().is_none() {
            bytes.drain(..count);
            socket.output.queued.replace(bytes);
            return;
        }
        let mut spare = self.outbox.spare_buffers.borrow_mut();
        if spare.len() < SPARE_BUFFERS {
            bytes.clear();
            spare.push(bytes);
        }
        socket.shut_down_if_due();
        if socket.output.is_lingering.take() {
            self.forget(socket);
        }
    }

    pub(super) fn on_writable(&self, socket: &Watched) {
        if socket.has_output() {
            self.outbox.senders.borrow_mut().push(socket.number);
        }
    }

    /// Keeps a dropped socket open until it has taken its last bytes, for [`LINGER`] at most.
    pub(super) fn linger(&self, socket: &Rc<Watched>) {
        socket.output.is_lingering.set(true);
        let entry = (Instant::now() + LINGER, Rc::downgrade(socket));
        self.outbox.lingering.borrow_mut().push_back(entry);
    }

    pub(super) fn has_lingering(&self) -> bool {
        let lingering = self.outbox.lingering.borrow();
        (lingering.iter()).any(|(_, socket)| socket.strong_count() > 0)
    }

    /// Closes the lingering sockets whose time is over.
    pub(super) fn end_lingering(&self, now: Instant) {
        self.outbox.lingering.borrow_mut().retain(|(end, socket)| {
            let Some(socket) = socket.upgrade() else {
                return false;
            };
            if *end <= now {
                self.forget(&socket);
            }
            *end > now
        });
    }
}

impl Socket {
    #[inline]
    pub(in crate::driver) fn poll_write(
        &self,
        waiting: Option<&Waker>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let socket = &*self.watched;
        let outbox = &self.watched.reactor.outbox;
        if waiting.is_none() && socket.writable.get() && socket.output.error.get().is_none() {
            let mut queued = socket.output.queued.borrow_mut();
            if queued.len() + bytes.len() <= QUEUED {
                if queued.is_empty() {
                    *queued = outbox.spare_buffers.borrow_mut().pop().unwrap_or_default();
                    outbox.senders.borrow_mut().push(socket.number);
                }
                queued.extend_from_slice(bytes);
                return Poll::Ready(Ok(bytes.len()));
            }
        }
        self.poll_write_directly(waiting, bytes)
    }

    #[inline(never)]
    fn poll_write_directly(
        &self,
        waiting: Option<&Waker>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let socket = &*self.watched;
        ready!(self.poll_flush(waiting))?;
        if socket.writable.get() {
            let count = socket.note_sent(bytes, socket.send(bytes));
            if let Some(error) = socket.output.error.get() {
                return Poll::Ready(Err(error.into()));
            }
            if count > 0 || bytes.is_empty() {
                return Poll::Ready(Ok(count));
            }
        }
        socket.writer.keep(waiting);
        Poll::Pending
    }

    /// Sends the queued bytes without waiting for the driver's turn.
    pub(in crate::driver) fn poll_flush(&self, waiting: Option<&Waker>) -> Poll<io::Result<()>> {
        let socket = &*self.watched;
        if socket.has_output() && socket.writable.get() {
            let bytes = socket.output.queued.take();
            let sent = socket.send(&bytes);
            socket.reactor.on_sent(socket, bytes, sent);
        }
        if socket.has_output() {
            socket.writer.keep(waiting);
            return Poll::Pending;
        }
        let error = socket.output.error.get();
        Poll::Ready(error.map_or(Ok(()), |error| Err(error.into())))
    }

    pub(in crate::driver) fn end_output(&self) {
        self.watched.output.is_ending.set(true);
        if self.poll_flush(None).is_ready() {
            self.watched.shut_down_if_due();
        }
    }
}
