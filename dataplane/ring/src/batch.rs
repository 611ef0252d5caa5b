//! Writes to many sockets in one system call, through Linux AIO (`io_submit`). Container runtimes
//! that forbid io_uring allow this interface.
//!
//! A write to a socket completes within `io_submit`. The gain over one `send` for each socket is in
//! scheduling: a peer that a write wakes cannot take the core away before the other writes are done.

use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::{io, mem, ptr};

use libc::{c_long, c_ulong};
use rustix::io::Errno;

/// `IOCB_CMD_PWRITE`.
const WRITE: u16 = 1;

/// `struct iocb`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
struct Request {
    number: u64,
    key_and_flags: u64,
    opcode: u16,
    priority: i16,
    descriptor: i32,
    bytes: u64,
    length: u64,
    offset: i64,
    unused: [u64; 2],
}

/// `struct io_event`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
struct Event {
    number: u64,
    request: u64,
    result: i64,
    unused: i64,
}

/// An AIO context. No write is in progress between two calls of [`WriteBatch::write`].
#[derive(Debug)]
pub struct WriteBatch {
    /// 0 once the context is destroyed; the kernel then takes no writes.
    context: c_ulong,
    requests: Vec<Request>,
    pointers: Vec<*mut Request>,
    events: Vec<Event>,
    results: Vec<Result<usize, Errno>>,
}

impl WriteBatch {
    /// The most writes of one call.
    pub const CAPACITY: usize = 64;

    /// # Errors
    /// The kernel or a sandbox refuses AIO, `fs.aio-max-nr` is used up, or the process does not
    /// ignore SIGPIPE, which a write to a closed socket raises.
    pub fn new() -> io::Result<Self> {
        if !ignores_sigpipe() {
            return Err(io::Error::other("the process does not ignore SIGPIPE"));
        }
        let mut context: c_ulong = 0;
        let capacity = Self::CAPACITY as c_long;
        // SAFETY: the kernel writes one `aio_context_t`, which is a `c_ulong`.
        count(unsafe { libc::syscall(libc::SYS_io_setup, capacity, &raw mut context) })?;
        let mut batch = Self {
            context,
            requests: Vec::new(),
            pointers: Vec::new(),
            events: vec![Event::default(); Self::CAPACITY],
            results: Vec::new(),
        };
        // A sandbox may allow one system call and not the others.
        batch.submit()?;
        // gVisor has AIO, but not for sockets.
        let (socket, _peer) = UnixStream::pair()?;
        match batch.write([(socket.as_fd(), &b"x"[..])].into_iter()) {
            [Ok(1)] => {}
            [Err(error)] => return Err((*error).into()),
            _ => return Err(io::ErrorKind::Unsupported.into()),
        }
        Ok(batch)
    }

    /// Writes to sockets that do not block, and returns the results in the same order. There may be
    /// fewer results than writes: the remaining writes were not attempted. `EIO` means that the
    /// outcome is unknown.
    pub fn write<'a>(
        &mut self,
        writes: impl Iterator<Item = (BorrowedFd<'a>, &'a [u8])>,
    ) -> &[Result<usize, Errno>] {
        self.requests.clear();
        for (number, (socket, bytes)) in (0..).zip(writes.take(Self::CAPACITY)) {
            self.requests.push(Request {
                number,
                opcode: WRITE,
                descriptor: socket.as_raw_fd(),
                bytes: bytes.as_ptr().expose_provenance() as u64,
                length: bytes.len() as u64,
                ..Request::default()
            });
        }
        let mut running = self.submit().unwrap_or(0);
        self.results.clear();
        self.results.resize(running, Err(Errno::IO));
        while running > 0 {
            let Ok(ended) = self.await_events(running) else {
                // The outcome of the other writes is unknown, so they count as failed.
                self.destroy();
                break;
            };
            for event in &self.events[..ended] {
                self.results[event.number as usize] = usize::try_from(event.result)
                    .map_err(|_| Errno::from_raw_os_error(-event.result as i32));
            }
            running -= ended;
        }
        &self.results
    }

    /// Starts `requests`, and returns how many the kernel has taken.
    fn submit(&mut self) -> io::Result<usize> {
        self.pointers.clear();
        (self.pointers).extend(self.requests.iter_mut().map(ptr::from_mut));
        let length = self.pointers.len();
        let pointers = self.pointers.as_mut_ptr();
        // SAFETY: the requests outlive the call. Their bytes and descriptors are borrowed by
        // `write`, which returns only when all writes have ended.
        count(unsafe { libc::syscall(libc::SYS_io_submit, self.context, length, pointers) })
    }

    /// Waits for the end of `wanted` writes, and returns how many `events` were filled.
    fn await_events(&mut self, wanted: usize) -> io::Result<usize> {
        let context = self.context;
        let events = self.events[..wanted].as_mut_ptr();
        let call = libc::SYS_io_getevents;
        let no_limit = ptr::null::<libc::timespec>();
        loop {
            // SAFETY: `events` has room for `wanted` entries.
            match count(unsafe { libc::syscall(call, context, wanted, wanted, events, no_limit) }) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                ended => return ended,
            }
        }
    }

    /// Ends the context. The kernel waits for its writes.
    fn destroy(&mut self) {
        // SAFETY: the call touches no memory of ours.
        unsafe { libc::syscall(libc::SYS_io_destroy, mem::take(&mut self.context)) };
    }
}

impl Drop for WriteBatch {
    fn drop(&mut self) {
        self.destroy();
    }
}

fn count(returned: c_long) -> io::Result<usize> {
    usize::try_from(returned).map_err(|_| io::Error::last_os_error())
}

/// True in a Rust program, unless it has changed the signal's action.
fn ignores_sigpipe() -> bool {
    // SAFETY: all zeros are a valid `sigaction`.
    let mut action: libc::sigaction = unsafe { mem::zeroed() };
    // SAFETY: without a new action, the call only fills `action`.
    let failed = unsafe { libc::sigaction(libc::SIGPIPE, ptr::null(), &raw mut action) };
    failed == 0 && action.sa_sigaction == libc::SIG_IGN
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    #[test]
    fn each_write_reaches_its_own_socket_and_has_its_own_result() {
        assert_eq!((size_of::<Request>(), size_of::<Event>()), (64, 32));
        let pair = |_| {
            let (socket, peer) = UnixStream::pair().unwrap();
            socket.set_nonblocking(true).unwrap();
            (socket, peer)
        };
        let (mut sockets, mut peers): (Vec<_>, Vec<_>) =
            (0..=WriteBatch::CAPACITY).map(pair).unzip();
        while sockets[0].write(&[0; 4096]).is_ok() {}
        peers[1].shutdown(std::net::Shutdown::Both).unwrap();
        let texts: Vec<_> = (0..sockets.len())
            .map(|at| vec![at as u8; at + 1])
            .collect();
        let writes = (sockets.iter().zip(&texts)).map(|(socket, text)| (socket.as_fd(), &text[..]));

        let results = WriteBatch::new().unwrap().write(writes).to_vec();

        assert_eq!(results.len(), WriteBatch::CAPACITY);
        assert_eq!(results[..2], [Err(Errno::AGAIN), Err(Errno::PIPE)]);
        drop(sockets);
        for (at, peer) in peers.iter_mut().enumerate().skip(2) {
            let mut arrived = Vec::new();
            peer.read_to_end(&mut arrived).unwrap();
            match results.get(at) {
                Some(result) => assert_eq!((*result, &arrived), (Ok(at + 1), &texts[at])),
                None => assert_eq!(arrived, []),
            }
        }
    }
}
