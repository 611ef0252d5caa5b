//! A worker's buffers, which `Link::recv` returns and `Link::send` consumes.
//!
//! A buffer belongs to its worker's [`ChunkPool`], and returns there when the chunk is dropped. Two
//! sizes are pooled: 16 KiB for requests and small answers, and 64 KiB for answers that have filled
//! two small buffers. Larger sizes, such as 256 KiB, fall out of the processor's cache. Buffers
//! stay initialised, so no byte is cleared for each use.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::ops::{Deref, DerefMut, Range};
use std::rc::Rc;

/// Size of a buffer for requests and small answers.
pub(crate) const SMALL: usize = 16 * 1024;
/// Size of a buffer for answers that have filled two small ones.
pub(crate) const LARGE: usize = 64 * 1024;
/// Small buffers that a worker keeps for reuse (4 MiB); more are freed when they come back.
const KEEP_SMALL: usize = 256;
/// Large buffers that a worker keeps for reuse (2 MiB).
const KEEP_LARGE: usize = 32;
/// The largest factor by which a chunk grows for bytes that a peer has only announced.
const GROWTH: usize = 32;

/// The buffers of one worker. Cheap to clone.
#[derive(Clone, Default)]
pub struct ChunkPool {
    shelves: Rc<Shelves>,
}

#[derive(Default)]
struct Shelves {
    small: RefCell<Vec<Box<[u8]>>>,
    large: RefCell<Vec<Box<[u8]>>>,
    lent: Cell<usize>,
}

impl ChunkPool {
    /// An empty pool; buffers are allocated at first use.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty chunk with room for 16 KiB, to write an answer or a command into.
    #[must_use]
    #[inline]
    pub fn take(&self) -> Chunk {
        self.take_from(&self.shelves.small, SMALL)
    }

    /// An empty chunk with room for 64 KiB.
    #[must_use]
    pub fn take_large(&self) -> Chunk {
        self.take_from(&self.shelves.large, LARGE)
    }

    /// A chunk that holds a copy of `bytes`.
    #[must_use]
    pub fn copy_of(&self, bytes: &[u8]) -> Chunk {
        let mut chunk = if bytes.len() > SMALL {
            self.take_large()
        } else {
            self.take()
        };
        chunk.extend_from_slice(bytes);
        chunk
    }

    /// Pooled buffers that are in a chunk now. A waiting session owns none.
    #[must_use]
    pub fn lent(&self) -> usize {
        self.shelves.lent.get()
    }

    #[inline]
    fn take_from(&self, shelf: &RefCell<Vec<Box<[u8]>>>, size: usize) -> Chunk {
        let buffer = take_buffer(shelf, size);
        self.shelves.lent.set(self.shelves.lent.get() + 1);
        Chunk {
            buffer,
            start: 0,
            end: 0,
            home: Some(Rc::clone(&self.shelves)),
        }
    }
}

#[inline]
fn take_buffer(shelf: &RefCell<Vec<Box<[u8]>>>, size: usize) -> Box<[u8]> {
    let kept = shelf.borrow_mut().pop();
    kept.unwrap_or_else(|| vec![0; size].into_boxed_slice())
}

impl fmt::Debug for ChunkPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChunkPool")
            .field("lent", &self.lent())
            .finish_non_exhaustive()
    }
}

impl Shelves {
    #[inline]
    fn put_back(&self, buffer: Box<[u8]>) {
        self.lent.set(self.lent.get().saturating_sub(1));
        let (shelf, keep) = match buffer.len() {
            SMALL => (&self.small, KEEP_SMALL),
            LARGE => (&self.large, KEEP_LARGE),
            _ => return,
        };
        let mut shelf = shelf.borrow_mut();
        if shelf.len() < keep {
            shelf.push(buffer);
        }
    }
}

/// An owned buffer that derefs to its filled bytes, which may be changed in place. An empty chunk
/// from `recv` means the end of the stream.
pub struct Chunk {
    buffer: Box<[u8]>,
    start: usize,
    end: usize,
    home: Option<Rc<Shelves>>,
}

/// The buffer of a [`Chunk`], which any thread may read.
pub struct DetachedChunk(Box<[u8]>, Range<usize>);

impl Deref for DetachedChunk {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0[self.1.clone()]
    }
}

impl fmt::Debug for DetachedChunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DetachedChunk").field(&self.1).finish()
    }
}

impl Chunk {
    /// A chunk around bytes that no pool owns (tests, rare large messages).
    #[must_use]
    pub fn from_vec(bytes: Vec<u8>) -> Self {
        let end = bytes.len();
        Self {
            buffer: bytes.into_boxed_slice(),
            start: 0,
            end,
            home: None,
        }
    }

    /// Drops the first `count` filled bytes.
    ///
    /// # Panics
    /// If fewer bytes are filled.
    #[inline]
    pub fn advance(&mut self, count: usize) {
        assert!(
            count <= self.end - self.start,
            "advance beyond the filled bytes"
        );
        self.start += count;
    }

    /// Keeps only the first `length` filled bytes; does nothing if there are fewer.
    #[inline]
    pub fn truncate(&mut self, length: usize) {
        self.end = self.end.min(self.start.saturating_add(length));
    }

    /// Forgets the filled bytes.
    pub fn clear(&mut self) {
        self.start = 0;
        self.end = 0;
    }

    /// The size of the buffer, filled or not.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.buffer.len()
    }

    /// Bytes that fit behind the filled ones without moving or growing.
    #[must_use]
    pub fn spare(&self) -> usize {
        self.buffer.len() - self.end
    }

    /// Appends `bytes`; moves the filled bytes to the front or grows (out of the pool) if there is no room.
    #[inline]
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        self.buffer[self.end..self.end + bytes.len()].copy_from_slice(bytes);
        self.end += bytes.len();
    }

    /// Makes room for `additional` bytes behind the filled ones.
    #[inline]
    pub fn reserve(&mut self, additional: usize) {
        if self.spare() < additional {
            self.make_room(additional);
        }
    }

    #[cold]
    fn make_room(&mut self, additional: usize) {
        let filled = self.end - self.start;
        if filled + additional > self.buffer.len() {
            return self.grow((filled + additional).next_power_of_two());
        }
        self.buffer.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, filled);
    }

    /// Grows a nearly full chunk that holds the start of a message of `length` bytes. The last
    /// growth copies only a small part of the message, where doubling would copy half of it.
    #[cold]
    pub fn grow_towards(&mut self, mut length: usize) {
        // TLS may append more than `LARGE` bytes at once.
        let has_room = self.spare() > (self.capacity() / 2).min(2 * LARGE);
        if length <= self.capacity() || has_room {
            return;
        }
        while length > self.capacity().max(SMALL) * GROWTH {
            length /= GROWTH;
        }
        // Shorter messages often follow, and arrive with this one.
        self.grow(if length < LARGE {
            LARGE
        } else {
            length + LARGE
        });
    }

    /// Moves the filled bytes to the front of a buffer of at least `size` bytes.
    fn grow(&mut self, size: usize) {
        let filled = self.len();
        let mut grown = match &self.home {
            Some(home) if size <= LARGE => take_buffer(&home.large, LARGE),
            _ => vec![0; size].into_boxed_slice(),
        };
        grown[..filled].copy_from_slice(self);
        let old = std::mem::replace(&mut self.buffer, grown);
        if let Some(home) = &self.home {
            // The grown buffer is counted as lent in the old one's place.
            home.put_back(old);
            home.lent.set(home.lent.get() + 1);
        }
        (self.start, self.end) = (0, filled);
    }

    /// Takes the buffer out for another thread. The chunk is empty until [`Self::attach`].
    pub fn detach(&mut self) -> DetachedChunk {
        let filled = self.start..self.end;
        self.clear();
        DetachedChunk(std::mem::take(&mut self.buffer), filled)
    }

    /// Puts back the buffer that [`Self::detach`] has taken. Its bytes have kept their address.
    pub fn attach(&mut self, DetachedChunk(buffer, filled): DetachedChunk) {
        (self.buffer, self.start, self.end) = (buffer, filled.start, filled.end);
    }

    /// The unfilled end of the buffer, to read into. Call [`Self::filled`] afterwards.
    pub fn spare_mut(&mut self) -> &mut [u8] {
        &mut self.buffer[self.end..]
    }

    /// Counts `count` bytes of the spare room as filled.
    pub fn filled(&mut self, count: usize) {
        debug_assert!(count <= self.spare());
        self.end += count;
    }
}

impl Drop for Chunk {
    #[inline]
    fn drop(&mut self) {
        if let Some(home) = self.home.take() {
            home.put_back(std::mem::take(&mut self.buffer));
        }
    }
}

impl Deref for Chunk {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }
}

impl DerefMut for Chunk {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.buffer[self.start..self.end]
    }
}

impl fmt::Debug for Chunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Chunk")
            .field("len", &self.len())
            .field("capacity", &self.buffer.len())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_message_is_hardly_copied_and_its_announcement_takes_little_memory() {
        for length in [SMALL + 1, LARGE, 1 << 20, 13_000_000] {
            let mut chunk = ChunkPool::new().copy_of(b"start");
            let mut copied = 0;
            while chunk.len() < length {
                let before = chunk.capacity();
                chunk.grow_towards(length);
                copied += if chunk.capacity() == before {
                    0
                } else {
                    chunk.len()
                };
                assert!(chunk.capacity() <= chunk.len() * GROWTH + LARGE);
                assert!(chunk.spare() > 0);
                chunk.filled(chunk.spare());
            }
            assert!(
                copied <= length / GROWTH + 2 * LARGE,
                "{copied} of {length}"
            );
            assert!(chunk.starts_with(b"start"));
        }
    }

    #[test]
    fn a_dropped_chunk_is_used_again() {
        let pool = ChunkPool::new();
        let mut chunk = pool.take();
        chunk.extend_from_slice(b"abc");
        let place = chunk.as_ptr();
        assert_eq!((&chunk[..], pool.lent()), (&b"abc"[..], 1));
        drop(chunk);
        assert_eq!(pool.lent(), 0);
        let again = pool.take();
        assert!(again.is_empty());
        assert_eq!(again.buffer.as_ptr(), place);
    }

    #[test]
    fn advance_truncate_and_patch_work_on_the_filled_bytes() {
        let mut chunk = Chunk::from_vec(b"0123456789".to_vec());
        chunk.advance(2);
        chunk.truncate(5);
        chunk[0] = b'x';
        assert_eq!(&chunk[..], b"x3456");
        chunk.truncate(100);
        assert_eq!(chunk.len(), 5);
        chunk.clear();
        assert!(chunk.is_empty());
    }

    #[test]
    fn room_is_made_by_moving_then_by_growing() {
        let pool = ChunkPool::new();
        let mut chunk = pool.take();
        chunk.extend_from_slice(&[1; SMALL]);
        chunk.advance(SMALL - 4);
        chunk.extend_from_slice(&[2; 100]);
        assert_eq!(
            (chunk.buffer.len(), chunk.len(), pool.lent()),
            (SMALL, 104, 1)
        );
        chunk.extend_from_slice(&[3; SMALL]);
        assert_eq!(
            (chunk.buffer.len(), chunk.len(), pool.lent()),
            (LARGE, SMALL + 104, 1)
        );
        assert_eq!((chunk[3], chunk[4], chunk[104]), (1, 2, 3));
        drop(chunk);
        assert_eq!(pool.lent(), 0);
        assert_eq!(pool.shelves.small.borrow().len(), 1);
    }

    #[test]
    fn the_pool_keeps_a_bounded_number() {
        let pool = ChunkPool::new();
        let chunks: Vec<Chunk> = (0..KEEP_SMALL + 10).map(|_| pool.take()).collect();
        let large: Vec<Chunk> = (0..KEEP_LARGE + 10).map(|_| pool.take_large()).collect();
        drop((chunks, large));
        assert_eq!(
            (
                pool.shelves.small.borrow().len(),
                pool.shelves.large.borrow().len()
            ),
            (KEEP_SMALL, KEEP_LARGE)
        );
    }
}
