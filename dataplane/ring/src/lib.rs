//! io_uring for the sockets of one thread, behind a safe interface, and [`WriteBatch`] for threads
//! without io_uring. All unsafe code of the project is in this crate.
//!
//! One rule makes the interface safe: until its last completion, an operation owns everything that
//! the kernel may touch. That includes the bytes of a send, and the descriptor. A closed
//! descriptor's number is soon reused, and an operation that still named the number would reach
//! another client.

mod batch;
mod buffers;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::os::fd::{AsFd, AsRawFd as _};
use std::rc::Rc;
use std::time::Duration;
use std::{fmt, io, mem};

use io_uring::types::{Fd, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue};
use rustix::event::PollFlags;
use rustix::io::Errno;
use rustix::net::SendFlags;
use slab::Slab;

pub use batch::WriteBatch;
pub use buffers::{BUFFER_SIZE, BUFFERS, Buffer};
use buffers::{Buffers, GROUP};

/// Operations that one system call submits.
const SUBMISSIONS: u32 = 256;
/// Completions that fit into the ring; the kernel keeps further ones aside.
const COMPLETIONS: u32 = 2048;
/// The user data of all cancellations, whose own completions are ignored.
const CANCELLATION: u64 = u64::MAX;
/// How often and how long a dropped ring waits for its cancelled operations.
const LAST_WAITS: (u32, Duration) = (100, Duration::from_millis(10));

/// Names an operation until its last completion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OperationId(u32);

/// The result of an operation.
#[derive(Debug)]
pub enum Outcome {
    /// The result of [`Ring::receive`]; `None` if the peer has closed.
    Received(Result<Option<Buffer>, Errno>),
    /// The buffer of a [`Ring::send`], and the number of bytes that the socket has taken.
    Sent(Vec<u8>, Result<usize, Errno>),
    /// The result of [`Ring::await_readable`] and [`Ring::watch`], also after a failure or
    /// cancellation.
    Readable,
    /// The result of [`Ring::await_writable`], also after a failure or cancellation.
    Writable,
}

/// One completion of an operation on `socket`.
#[derive(Debug)]
pub struct Completion<S> {
    /// The socket that the operation was started with.
    pub socket: Rc<S>,
    /// The operation's result.
    pub outcome: Outcome,
    /// The operation is over.
    pub is_last: bool,
}

enum Kind {
    Receive,
    Send(Vec<u8>),
    Readable,
    Writable,
}

struct Operation<S> {
    socket: Rc<S>,
    kind: Kind,
}

/// An io_uring of the thread that made it. Operations begin at the next [`Ring::enter`], and the
/// kernel works on them only within that call.
pub struct Ring<S> {
    ring: IoUring,
    buffers: Rc<Buffers>,
    operations: Slab<Operation<S>>,
    /// Entries that are not in the submission queue yet, in order.
    waiting: VecDeque<squeue::Entry>,
    /// The number of sends in `waiting`. A send completes at once, which must not end a wait.
    sends: usize,
}

impl<S> Ring<S> {
    /// # Errors
    /// The kernel is older than 6.1, it or a sandbox forbids io_uring, or there is no memory left
    /// that may be locked.
    pub fn new() -> io::Result<Self> {
        let ring = IoUring::builder()
            .setup_cqsize(COMPLETIONS)
            .setup_submit_all()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .build(SUBMISSIONS)?;
        // SAFETY: `drop` waits for the end of all operations, or leaks the buffers.
        let buffers = unsafe { Buffers::register(&ring.submitter()) }?;
        let mut ring = Self {
            ring,
            buffers,
            operations: Slab::new(),
            waiting: VecDeque::new(),
            sends: 0,
        };
        // A sandbox may allow one system call and not the other.
        ring.enter(Some(Duration::ZERO))?;
        Ok(ring)
    }

    /// Whether the kernel counts a thread that waits here as waiting for a disk, as some before 6.15 do.
    #[must_use]
    pub fn counts_as_iowait(&self) -> bool {
        !self.ring.params().is_feature_no_iowait()
    }

    /// Whether a receive would find a buffer. Without one it ends with `ENOBUFS`.
    #[must_use]
    pub fn has_buffers(&self) -> bool {
        self.buffers.has_free()
    }

    /// Ends an operation soon. Its last completion still comes, and others may come before that.
    /// The cancellation itself ends a wait in [`Ring::enter`].
    pub fn cancel(&mut self, operation: OperationId) {
        // A later operation with the same number is queued after this cancellation, and so is not
        // hit.
        let cancel = opcode::AsyncCancel::new(operation.0.into()).build();
        self.waiting.push_back(cancel.user_data(CANCELLATION));
    }

    /// Submits the started operations, and waits for at most `patience` until one other than a send
    /// has completed. May return sooner.
    ///
    /// # Errors
    /// The kernel refuses the ring itself.
    pub fn enter(&mut self, patience: Option<Duration>) -> io::Result<()> {
        let mut queue = self.ring.submission();
        while let Some(entry) = self.waiting.front() {
            // SAFETY: what the entry names belongs to its `Operation`, which stays until its last
            // completion. The bytes of a `Vec` do not move with it.
            if unsafe { queue.push(entry) }.is_err() {
                break;
            }
            self.waiting.pop_front();
        }
        let submitted = queue.len() as u32;
        drop(queue);
        let sends = mem::take(&mut self.sends).min(submitted as usize) as u32;
        let waits = self.waiting.is_empty() && patience != Some(Duration::ZERO);
        let wanted = if waits { sends + 1 } else { 0 };
        let mut flags = EnterFlags::GETEVENTS | EnterFlags::EXT_ARG;
        flags.set(EnterFlags::NO_IOWAIT, !self.counts_as_iowait());
        let limit = patience.filter(|_| waits).map(Timespec::from);
        let arguments = match &limit {
            Some(limit) => SubmitArgs::new().timespec(limit),
            None => SubmitArgs::new(),
        };
        // The crate's safe calls leave GETEVENTS out when they do not wait, and the kernel then
        // receives nothing.
        // SAFETY: with EXT_ARG the kernel expects `SubmitArgs`, which outlives the call.
        let entered = unsafe {
            (self.ring.submitter()).enter(submitted, wanted, flags.bits(), Some(&arguments))
        };
        match entered.map_err(|error| (Errno::from_io_error(&error), error)) {
            Ok(_) => Ok(()),
            // Entries that were not submitted stay in the queue.
            Err((Some(Errno::INTR | Errno::TIME | Errno::BUSY | Errno::AGAIN), _)) => Ok(()),
            Err((_, error)) => Err(error),
        }
    }

    /// Whether everything that was started has been submitted.
    pub fn is_submitted(&mut self) -> bool {
        self.waiting.is_empty() && self.ring.submission().is_empty()
    }

    /// The next completion that [`Ring::enter`] has brought.
    pub fn completion(&mut self) -> Option<Completion<S>> {
        let entry = (self.ring.completion()).find(|entry| entry.user_data() != CANCELLATION)?;
        let number = entry.user_data() as usize;
        let is_last = !cqueue::more(entry.flags());
        let count =
            usize::try_from(entry.result()).map_err(|_| Errno::from_raw_os_error(-entry.result()));
        let buffer = cqueue::buffer_select(entry.flags()).map(|id| {
            // SAFETY: the entry names this buffer, and has just left the queue.
            unsafe { self.buffers.take(id, count.unwrap_or(0)) }
        });
        if count == Err(Errno::NOBUFS) {
            self.buffers.grow();
        }
        let operation = &mut self.operations[number];
        let outcome = match &mut operation.kind {
            Kind::Receive => Outcome::Received(count.map(|count| buffer.filter(|_| count > 0))),
            // A send has one completion.
            Kind::Send(bytes) => Outcome::Sent(mem::take(bytes), count),
            Kind::Readable => Outcome::Readable,
            Kind::Writable => Outcome::Writable,
        };
        let socket = if is_last {
            self.operations.remove(number).socket
        } else {
            Rc::clone(&operation.socket)
        };
        Some(Completion {
            socket,
            outcome,
            is_last,
        })
    }
}

impl<S: AsFd> Ring<S> {
    /// Starts a multishot receive, which fills one buffer after the other until the end of the
    /// stream, an error or a cancellation. The kernel may also end the receive without a reason.
    pub fn receive(&mut self, socket: &Rc<S>) -> OperationId {
        let entry = opcode::RecvMulti::new(descriptor(socket), GROUP).build();
        self.start(socket, Kind::Receive, entry)
    }

    /// Sends as much of `bytes` as the socket takes without waiting.
    pub fn send(&mut self, socket: &Rc<S>, bytes: Vec<u8>) {
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        let entry = opcode::Send::new(descriptor(socket), bytes.as_ptr(), length)
            .flags(flags.bits().cast_signed())
            .build();
        self.sends += 1;
        self.start(socket, Kind::Send(bytes), entry);
    }

    /// Completes once, when there is something to read.
    pub fn await_readable(&mut self, socket: &Rc<S>) -> OperationId {
        self.start(socket, Kind::Readable, poll(socket, PollFlags::IN).build())
    }

    /// Completes once, when there is room to write.
    pub fn await_writable(&mut self, socket: &Rc<S>) -> OperationId {
        self.start(socket, Kind::Writable, poll(socket, PollFlags::OUT).build())
    }

    /// Completes each time something new is there to read. The kernel may end it without a reason.
    pub fn watch(&mut self, socket: &Rc<S>) -> OperationId {
        let entry = poll(socket, PollFlags::IN).multi(true).build();
        self.start(socket, Kind::Readable, entry)
    }

    fn start(&mut self, socket: &Rc<S>, kind: Kind, entry: squeue::Entry) -> OperationId {
        let socket = Rc::clone(socket);
        let number = self.operations.insert(Operation { socket, kind });
        self.waiting.push_back(entry.user_data(number as u64));
        // A process has fewer than 2^31 descriptors.
        OperationId(number as u32)
    }
}

fn descriptor(socket: &Rc<impl AsFd>) -> Fd {
    Fd(socket.as_fd().as_raw_fd())
}

fn poll(socket: &Rc<impl AsFd>, events: PollFlags) -> opcode::PollAdd {
    opcode::PollAdd::new(descriptor(socket), events.bits().into())
}

impl<S> Drop for Ring<S> {
    fn drop(&mut self) {
        let running: Vec<usize> = self.operations.iter().map(|(number, _)| number).collect();
        for number in running {
            self.cancel(OperationId(number as u32));
        }
        let (mut waits, patience) = LAST_WAITS;
        while !self.operations.is_empty() && waits > 0 && self.enter(Some(patience)).is_ok() {
            if std::iter::from_fn(|| self.completion()).count() == 0 {
                waits -= 1;
            }
        }
        if !self.operations.is_empty() {
            // Leak the operations and buffers: the kernel ends the operations at an unknown time
            // after the ring is closed.
            mem::forget((mem::take(&mut self.operations), Rc::clone(&self.buffers)));
        }
    }
}

impl<S> fmt::Debug for Ring<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ring")
            .field("operations", &self.operations.len())
            .finish_non_exhaustive()
    }
}
