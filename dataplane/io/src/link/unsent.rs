//! The bytes of a link that its socket has not taken yet.

use std::collections::VecDeque;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;

use crate::chunk::{Chunk, ChunkPool};

/// A queue of buffers. The sender may hold them too, for another attempt.
pub(super) struct Unsent {
    first: Buffer,
    /// The bytes of `first` that the socket has taken.
    sent: usize,
    later: VecDeque<Buffer>,
    /// The bytes in `later`.
    later_len: usize,
}

pub(super) enum Buffer {
    Chunk(Rc<Chunk>),
    /// Bytes whose sender may move to another thread.
    Shared(Arc<Vec<u8>>),
}

impl Unsent {
    pub(super) fn new(first: Buffer, sent: usize) -> Self {
        Self {
            first,
            sent,
            later: VecDeque::new(),
            later_len: 0,
        }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.first.len() - self.sent + self.later_len
    }

    /// The bytes to write next. Empty only if all have been written.
    pub(super) fn front(&self) -> &[u8] {
        &self.first[self.sent..]
    }

    pub(super) fn advance(&mut self, count: usize) {
        self.sent += count;
        if self.sent == self.first.len()
            && let Some(next) = self.later.pop_front()
        {
            self.later_len -= next.len();
            (self.first, self.sent) = (next, 0);
        }
    }

    pub(super) fn push(&mut self, buffer: Buffer) {
        if !buffer.is_empty() {
            self.later_len += buffer.len();
            self.later.push_back(buffer);
        }
    }

    /// Copies `bytes` into the last buffer, or into a new one if the sender holds the last.
    pub(super) fn append(&mut self, bytes: &[u8], chunks: &ChunkPool) {
        let is_first = self.later.is_empty();
        if let Buffer::Chunk(last) = self.later.back_mut().unwrap_or(&mut self.first)
            && let Some(own) = Rc::get_mut(last)
        {
            if is_first {
                own.advance(std::mem::take(&mut self.sent));
            } else {
                self.later_len += bytes.len();
            }
            own.extend_from_slice(bytes);
        } else {
            self.push(Buffer::Chunk(Rc::new(chunks.copy_of(bytes))));
        }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Chunk(chunk) => chunk,
            Self::Shared(bytes) => bytes,
        }
    }
}
