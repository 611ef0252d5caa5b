//! The optional layers between a link and its socket: TLS, and above that a [`Codec`].

use std::io;
use std::task::{Poll, Waker, ready};

use crate::chunk::{Chunk, ChunkPool, LARGE};
use crate::driver::Driven;
use crate::tls::TlsSession;

/// A read stops decoding frames once it has this many plain bytes.
const DECODED_AT_ONCE: usize = LARGE / 2;
/// A read that decodes more than this yields to other tasks, because a few compressed bytes can
/// hold megabytes.
const LONG_DECODE: usize = 4 * LARGE;

/// A framing of the bytes in both directions, such as a protocol's compression.
pub trait Codec: Send {
    /// Appends the frames for the next plain bytes to `out`. The codec may keep the beginning of a
    /// message until the rest comes.
    fn encode(&mut self, plain: &[u8], out: &mut Vec<u8>);

    /// Decodes the first frame of `arrived`, and returns its length, or 0 if the frame is
    /// incomplete. The codec caps the size of a frame. After an error, `last_words` may hold a
    /// message for the peer.
    fn decode(
        &mut self,
        arrived: &[u8],
        plain: &mut Vec<u8>,
        last_words: &mut Vec<u8>,
    ) -> io::Result<usize>;
}

#[derive(Default)]
pub(super) struct Layers {
    pub(super) tls: Option<TlsSession>,
    pub(super) coded: Option<Box<Coded>>,
}

/// A codec with its buffered frames. Owns no buffer while the link is idle.
pub(super) struct Coded {
    codec: Box<dyn Codec>,
    /// Received bytes that are not decoded yet.
    arrived: Vec<u8>,
    /// `arrived` may begin with a whole frame.
    has_frame: bool,
    must_yield: bool,
    /// Frames that the socket has not taken yet.
    encoded: Vec<u8>,
    /// The number of plain bytes in `encoded` that no write has reported as sent yet.
    owed: usize,
    /// The number of unsent bytes from before the codec began, which are sent unchanged.
    uncoded: usize,
}

/// The socket, with TLS if there is any.
struct Below<'a> {
    socket: &'a Driven,
    tls: &'a mut Option<TlsSession>,
    waiting: Option<&'a Waker>,
}

impl Below<'_> {
    #[inline]
    fn poll_read(&mut self, chunk: &mut Chunk, chunks: &ChunkPool) -> Poll<io::Result<usize>> {
        if let Some(tls) = self.tls {
            return tls.poll_read(self.socket, self.waiting, chunk, chunks);
        }
        let count = ready!(self.socket.poll_read(self.waiting, chunk.spare_mut()))?;
        chunk.filled(count);
        Poll::Ready(Ok(count))
    }

    #[inline]
    fn poll_write(&mut self, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.tls {
            None => self.socket.poll_write(self.waiting, bytes),
            Some(tls) => tls.poll_write(self.socket, self.waiting, bytes),
        }
    }
}

impl Layers {
    /// Whether a read would return without new bytes from the socket.
    pub(super) fn has_news(&self) -> bool {
        self.tls.as_ref().is_some_and(TlsSession::has_ended)
            || self.coded.as_ref().is_some_and(|coded| coded.has_frame)
    }

    /// Appends plain bytes to `chunk`, which grows if it must; 0 = the peer closed.
    #[inline(never)]
    pub(super) fn poll_read(
        &mut self,
        socket: &Driven,
        waiting: Option<&Waker>,
        chunk: &mut Chunk,
        chunks: &ChunkPool,
    ) -> Poll<io::Result<usize>> {
        let tls = &mut self.tls;
        let mut below = Below {
            socket,
            tls,
            waiting,
        };
        match &mut self.coded {
            None => below.poll_read(chunk, chunks),
            Some(coded) => coded.poll_read(&mut below, chunk, chunks),
        }
    }

    /// Sends bytes from the front of `bytes`, and returns their number. After `Pending`, the caller
    /// must pass the same bytes again.
    #[inline(never)]
    pub(super) fn poll_write(
        &mut self,
        socket: &Driven,
        waiting: Option<&Waker>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let tls = &mut self.tls;
        let mut below = Below {
            socket,
            tls,
            waiting,
        };
        match &mut self.coded {
            None => below.poll_write(bytes),
            Some(coded) => coded.poll_write(&mut below, bytes),
        }
    }
}

impl Coded {
    pub(super) fn new(codec: Box<dyn Codec>, arrived: Vec<u8>, uncoded: usize) -> Self {
        Self {
            codec,
            has_frame: !arrived.is_empty(),
            arrived,
            must_yield: false,
            encoded: Vec::new(),
            owed: 0,
            uncoded,
        }
    }

    #[inline(never)]
    fn poll_read(
        &mut self,
        below: &mut Below<'_>,
        chunk: &mut Chunk,
        chunks: &ChunkPool,
    ) -> Poll<io::Result<usize>> {
        if let Some(waiting) = below.waiting
            && std::mem::take(&mut self.must_yield)
        {
            crate::driver::wake_at_next_turn(waiting);
            return Poll::Pending;
        }
        loop {
            let plain = self.decode(below)?;
            if !plain.is_empty() {
                self.must_yield = plain.len() > LONG_DECODE;
                chunk.extend_from_slice(&plain);
                return Poll::Ready(Ok(plain.len()));
            }
            let mut more = chunks.take_large();
            if ready!(below.poll_read(&mut more, chunks))? == 0 {
                return Poll::Ready(Ok(0));
            }
            self.arrived.extend_from_slice(&more);
        }
    }

    /// Decodes some complete frames. A bad frame stays in the buffer, and fails every later read.
    fn decode(&mut self, below: &mut Below<'_>) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        let mut last_words = Vec::new();
        let mut used = 0;
        self.has_frame = true;
        while self.has_frame && plain.len() < DECODED_AT_ONCE {
            let arrived = &self.arrived[used..];
            match self.codec.decode(arrived, &mut plain, &mut last_words) {
                Ok(length) => (used, self.has_frame) = (used + length, length > 0),
                Err(_) if !plain.is_empty() => break,
                Err(error) => {
                    self.arrived.drain(..used);
                    if self.owed == 0 && self.uncoded == 0 && !last_words.is_empty() {
                        // The connection is given up whatever the result is.
                        let _ = below.poll_write(&last_words);
                    }
                    return Err(error);
                }
            }
        }
        self.arrived.drain(..used);
        if self.arrived.is_empty() {
            (self.arrived, self.has_frame) = (Vec::new(), false);
        }
        Ok(plain)
    }

    #[inline(never)]
    fn poll_write(&mut self, below: &mut Below<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.uncoded > 0 {
            let count = ready!(below.poll_write(&bytes[..self.uncoded.min(bytes.len())]))?;
            self.uncoded -= count;
            return Poll::Ready(Ok(count));
        }
        if self.owed == 0 {
            self.owed = bytes.len().min(LARGE);
            self.codec.encode(&bytes[..self.owed], &mut self.encoded);
        }
        while !self.encoded.is_empty() {
            let count = ready!(below.poll_write(&self.encoded))?;
            self.encoded.drain(..count);
        }
        self.encoded = Vec::new();
        Poll::Ready(Ok(std::mem::take(&mut self.owed)))
    }
}
