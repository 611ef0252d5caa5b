//! The buffers into which the kernel receives ("provided buffers").
//!
//! A buffer is either offered to the kernel, which alone touches it then, or it is one [`Buffer`].

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::cell::Cell;
use std::ops::Deref;
use std::ptr::NonNull;
use std::rc::Rc;
use std::{fmt, io};

use io_uring::Submitter;
use io_uring::types::BufRingEntry;

/// Bytes of a buffer. Only the pages that have been written to are resident.
pub const BUFFER_SIZE: usize = 16 * 1024;
/// The distance between two buffers. At a multiple of the page size, all buffers would compete for
/// the same cache lines.
const STRIDE: usize = BUFFER_SIZE + 192;
/// Most buffers of a ring: a power of two.
pub const BUFFERS: u16 = 256;
/// The number of buffers that are offered at first, and added whenever the kernel has found none.
/// The kernel takes them in turn, so with fewer buffers the next is more likely in the processor's
/// cache.
const BATCH: u16 = 32;
/// The id of the buffer group, which each receive names.
pub(crate) const GROUP: u16 = 0;

/// The alignment of the list of offers. The kernel pins the list, which must begin a page, and
/// pages have up to 64 KiB.
const OFFERS: usize = 64 * 1024;
const _: () = assert!(BUFFERS as usize * size_of::<BufRingEntry>() <= OFFERS);
const _: () = assert!(BUFFERS.is_power_of_two() && BUFFER_SIZE <= u16::MAX as usize);

/// Zeroed memory that no reference covers as a whole, since the kernel writes to parts of it.
struct Memory(NonNull<u8>, Layout);

impl Memory {
    fn new(size: usize, alignment: usize) -> io::Result<Self> {
        let layout = Layout::from_size_align(size.max(1), alignment).map_err(io::Error::other)?;
        // SAFETY: the size is not zero.
        let start = unsafe { alloc_zeroed(layout) };
        let start = NonNull::new(start).unwrap_or_else(|| handle_alloc_error(layout));
        Ok(Self(start, layout))
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        // SAFETY: `new` allocated it with this layout. `Ring` keeps it for as long as the kernel
        // may use it.
        unsafe { dealloc(self.0.as_ptr(), self.1) }
    }
}

/// The buffers of one ring.
pub(crate) struct Buffers {
    offers: Memory,
    bytes: Memory,
    /// Offers made so far, modulo 2^16, as the kernel counts them.
    tail: Cell<u16>,
    /// Buffers with lower numbers are in use.
    used: Cell<u16>,
    /// The number of buffers in use that no [`Buffer`] owns.
    free: Cell<u16>,
}

impl Buffers {
    /// Offers the first buffers to a ring.
    ///
    /// # Safety
    /// The result must be kept until that ring has no receive left and starts none.
    pub(crate) unsafe fn register(ring: &Submitter<'_>) -> io::Result<Rc<Self>> {
        let buffers = Self {
            offers: Memory::new(OFFERS, OFFERS)?,
            bytes: Memory::new(usize::from(BUFFERS) * STRIDE, 1)?,
            tail: Cell::new(0),
            used: Cell::new(0),
            free: Cell::new(0),
        };
        let offers = buffers.offers.0.as_ptr() as u64;
        // SAFETY: the memory has room for so many entries, and the caller keeps it.
        unsafe { ring.register_buf_ring_with_flags(offers, BUFFERS, GROUP, 0) }?;
        buffers.grow();
        Ok(Rc::new(buffers))
    }

    /// Whether a buffer is offered to the kernel, or can be.
    pub(crate) fn has_free(&self) -> bool {
        self.free.get() > 0 || self.used.get() < BUFFERS
    }

    /// Offers further buffers, if there are any.
    pub(crate) fn grow(&self) {
        let first = self.used.replace((self.used.get() + BATCH).min(BUFFERS));
        (first..self.used.get()).for_each(|id| self.offer(id));
    }

    /// The first `length` bytes of a buffer.
    ///
    /// # Safety
    /// A completion of this ring has handed over the buffer `id`, and it is taken once for that.
    #[inline]
    pub(crate) unsafe fn take(self: &Rc<Self>, id: u16, length: usize) -> Buffer {
        assert!(id < BUFFERS && length <= BUFFER_SIZE);
        self.free.set(self.free.get() - 1);
        Buffer {
            home: Rc::clone(self),
            id,
            start: 0,
            end: length as u16,
        }
    }

    #[inline]
    fn address(&self, id: u16) -> *mut u8 {
        (self.bytes.0.as_ptr()).wrapping_add(usize::from(id) * STRIDE)
    }

    #[inline]
    fn offer(&self, id: u16) {
        let offers = self.offers.0.as_ptr().cast::<BufRingEntry>();
        let tail = self.tail.get();
        // SAFETY: the entry is within the zeroed list. The kernel is done with it: there are as many
        // entries as buffers, and this buffer is not among those offered. It reads the list only
        // within this thread's system calls.
        let entry = unsafe { &mut *offers.wrapping_add(usize::from(tail % BUFFERS)) };
        entry.set_addr(self.address(id) as u64);
        entry.set_len(BUFFER_SIZE as u32);
        entry.set_bid(id);
        self.tail.set(tail.wrapping_add(1));
        self.free.set(self.free.get() + 1);
        // SAFETY: `offers` is the first entry of the list, and no reference to an entry is left.
        unsafe { BufRingEntry::publish_tail(offers, self.tail.get()) }
    }
}

/// Received bytes. Dropping the value offers its buffer to the kernel again.
pub struct Buffer {
    home: Rc<Buffers>,
    id: u16,
    start: u16,
    end: u16,
}

impl Buffer {
    /// Moves bytes from the front of the buffer into `room`, and returns their number.
    #[inline]
    pub fn read(&mut self, room: &mut [u8]) -> usize {
        let count = self.len().min(room.len());
        room[..count].copy_from_slice(&self[..count]);
        self.start += count as u16;
        count
    }
}

impl Deref for Buffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        let first = self.home.address(self.id).wrapping_add(self.start.into());
        // SAFETY: `take` has checked that the bytes are within the initialised memory that `home`
        // keeps. The kernel does not write to them before `drop` offers the buffer again.
        unsafe { std::slice::from_raw_parts(first, usize::from(self.end - self.start)) }
    }
}

impl Drop for Buffer {
    #[inline]
    fn drop(&mut self) {
        self.home.offer(self.id);
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Buffer of {} bytes", self.len())
    }
}
