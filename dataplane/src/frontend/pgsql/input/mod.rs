//! The client's input: the bytes that are not handled yet. [`messages`] frames them and finds each
//! message's handler, [`deadline`] is the session's timer, and [`cancel`] stops a running statement.

pub(crate) mod cancel;
pub(crate) mod deadline;
mod long;
pub(crate) mod messages;

use quorumsql_io::Chunk;
use quorumsql_policy::pipeline::long::LongScan;
use quorumsql_servers::backend::pgsql::Pgsql;
use quorumsql_servers::pool::Dialect as _;
use quorumsql_wire::pgsql::frame::Header;

use self::messages::{LONGEST, MessageStep};
use super::SMALL_MESSAGE;
use super::attached::AttachedServer;
use crate::frontend::drive::Input;

/// The client's input that is not handled yet.
#[derive(Default)]
pub(crate) struct ClientInput {
    bytes: Option<Chunk>,
    /// The length that `bytes` must reach before the next message can be handled.
    needed: u32,
    /// The rest of a message whose start has been handled.
    passing: Passing,
    /// The client has closed its socket after a Terminate.
    has_closed: bool,
    /// The next dialogue is the wait for `scan`.
    awaits_scan: bool,
    /// The scan of the long text in the first message of `bytes`.
    scan: Option<Box<LongScan>>,
}

/// The bytes of a handled message that remain to be dropped, and then forwarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Passing {
    dropped: u32,
    /// Bytes to forward to the server.
    forwarded: u32,
}

impl Passing {
    /// A message is shorter than 2 GiB, and so is the input that is passed on with it.
    #[inline]
    pub(crate) fn new(dropped: usize, forwarded: usize) -> Self {
        Self {
            dropped: dropped as u32,
            forwarded: forwarded as u32,
        }
    }
}

impl ClientInput {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_none()
    }

    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        self.bytes.as_deref().unwrap_or_default()
    }

    /// The header of the next message, if it has arrived and is valid.
    pub(crate) fn header(&self) -> Option<Header> {
        Header::decode(self.bytes.as_ref()?, LONGEST).ok()?
    }

    /// Whether the client is between two messages, and may send more.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.is_empty() && !self.is_passing() && !self.has_closed
    }

    /// How the event loop is to watch the client.
    #[inline]
    pub(crate) fn wanted(&mut self) -> Input<'_> {
        if self.has_closed {
            Input::Nothing
        } else if self.bytes().len() >= (self.needed as usize).max(SMALL_MESSAGE) {
            Input::Closing
        } else {
            Input::More(&mut self.bytes)
        }
    }

    /// Takes the bytes out while a handler reads them. [`Self::put_back`] must follow.
    #[inline]
    pub(crate) fn take(&mut self) -> Option<Chunk> {
        self.bytes.take()
    }

    #[inline]
    pub(crate) fn put_back(&mut self, chunk: Chunk) {
        debug_assert!(self.bytes.is_none(), "no handler adds to the input");
        self.bytes = Some(chunk);
    }

    /// Notes what the next message waits for, by the `step` of its handler.
    #[inline]
    pub(crate) fn await_step(&mut self, step: &MessageStep) {
        let MessageStep::More(needed) = *step else {
            self.needed = 0;
            return;
        };
        if let Some(bytes) = &mut self.bytes {
            bytes.grow_towards(needed);
        }
        // A message is shorter than 2 GiB.
        self.needed = needed as u32;
    }

    pub(crate) fn note_closed(&mut self) {
        self.has_closed = true;
    }

    /// Whether the last message of the client is Terminate.
    pub(crate) fn has_said_goodbye(&self) -> bool {
        self.bytes
            .as_ref()
            .is_some_and(|input| input.ends_with(Pgsql::quit_message()))
    }

    /// Notes that the next message is handled, and what becomes of its bytes.
    #[inline]
    pub(crate) fn begin_passing(&mut self, passing: Passing) {
        self.passing = passing;
    }

    #[inline]
    pub(crate) fn is_passing(&self) -> bool {
        self.passing != Passing::default()
    }

    /// Drops or forwards the received bytes of a handled message, with which `chunk` begins.
    pub(crate) fn pass(&mut self, mut chunk: Chunk, mut server: Option<&mut AttachedServer>) {
        self.scan = None;
        let dropped = (self.passing.dropped as usize).min(chunk.len());
        let forwarded = (self.passing.forwarded as usize).min(chunk.len() - dropped);
        if let Some(server) = &mut server {
            server.exchange.record(&chunk[..dropped + forwarded]);
        }
        chunk.advance(dropped);
        self.passing = Passing::new(
            self.passing.dropped as usize - dropped,
            self.passing.forwarded as usize - forwarded,
        );
        self.bytes = if let Some(server) = server {
            server.conn.due.set_cut(self.passing.forwarded > 0);
            server.conn.forward(chunk, forwarded)
        } else {
            chunk.advance(forwarded);
            (!chunk.is_empty()).then_some(chunk)
        };
    }

    /// Puts the bytes that were `sent` to a server back in front of the input.
    pub(crate) fn rewind(&mut self, mut sent: Vec<u8>) {
        sent.extend_from_slice(self.bytes());
        self.scan = None;
        self.bytes = Some(Chunk::from_vec(sent));
        self.passing = Passing::default();
    }
}
