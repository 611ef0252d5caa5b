//! The client's side of a session: its socket, and the bytes from and for it.

use quorumsql_io::{Chunk, Link};
use quorumsql_wire::pgsql::backend::{self, TransactionStatus};

use super::input::ClientInput;
use super::session::PgsqlCore;
use crate::worker::WorkerContext;

pub(crate) struct ClientSide {
    pub(crate) link: Link,
    pub(crate) input: ClientInput,
    /// The bytes that the present event has collected for the client.
    output: Option<Chunk>,
}

impl ClientSide {
    pub(crate) fn new(link: Link) -> Self {
        Self {
            link,
            input: ClientInput::default(),
            output: None,
        }
    }

    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        self.output.is_some()
    }

    /// The number of bytes that the client has not taken yet.
    pub(crate) fn backlog(&self) -> usize {
        self.link.unsent() + self.output.as_ref().map_or(0, |output| output.len())
    }

    /// Appends bytes for the client.
    pub(crate) fn write(&mut self, ctx: &WorkerContext, bytes: &[u8]) {
        self.output
            .get_or_insert_with(|| ctx.chunks().take())
            .extend_from_slice(bytes);
    }

    /// Makes `chunk` the output without a copy.
    #[inline]
    pub(crate) fn write_whole(&mut self, chunk: Chunk) {
        debug_assert!(self.output.is_none(), "earlier output would be lost");
        self.output = (!chunk.is_empty()).then_some(chunk);
    }

    /// Appends messages for the client.
    #[cold]
    pub(crate) fn encode(&mut self, ctx: &WorkerContext, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = Vec::with_capacity(128);
        encode(&mut bytes);
        self.write(ctx, &bytes);
    }

    /// Appends a ReadyForQuery that no server has sent.
    pub(crate) fn write_ready(&mut self, ctx: &WorkerContext, status: TransactionStatus) {
        self.encode(ctx, |out| backend::ready_for_query(out, status));
    }

    /// Sends the collected bytes.
    #[inline]
    pub(crate) fn flush(&mut self, core: &PgsqlCore) {
        if let Some(output) = self.output.take() {
            core.stats().bytes_sent.add(output.len() as u64);
            self.link.send(output);
        }
    }

    /// The socket whose closing ends a wait. `None` after a Terminate, because the requests before
    /// it run even if the client is gone.
    pub(crate) fn watched(&mut self) -> Option<&mut Link> {
        (!self.input.has_said_goodbye()).then_some(&mut self.link)
    }
}
