//! A server connection with the bytes that the present event has collected for it, and the proxy's
//! own commands.

use std::ops::{Deref, DerefMut};
use std::rc::Rc;

use quorumsql_io::{Chunk, ChunkPool, driver};
use quorumsql_policy::pipeline::long::LONG_TEXT;
use quorumsql_servers::backend::pgsql::Pgsql;
use quorumsql_servers::backend::pgsql::pending::{Expects, OnSuccess, PendingResponse};
use quorumsql_servers::backend::pgsql::prepared::{ServerName, StatementMap, next_id};
use quorumsql_servers::backend::pgsql::settings::{SET, encode_step};
use quorumsql_servers::pool::{Owner, PooledConnection, Residue};
use quorumsql_wire::pgsql::frontend::{self, Target};

use super::SMALL_MESSAGE;

pub(crate) struct Connection {
    pooled: PooledConnection<Pgsql>,
    tenure: Tenure,
    output: Option<Chunk>,
    /// The worker's buffers, for `output`.
    chunks: ChunkPool,
}

/// For how long a session may hold a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Tenure {
    Own,
    /// The connection is a pipeline's, so its next bytes may be another session's answer. It is lent
    /// for one poll: to send one plain read, or to relay one whole answer.
    Lent,
}

impl Deref for Connection {
    type Target = PooledConnection<Pgsql>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &self.pooled
    }
}

impl DerefMut for Connection {
    #[inline]
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.pooled
    }
}

impl Connection {
    #[inline]
    pub(crate) fn new(pooled: PooledConnection<Pgsql>, chunks: &ChunkPool) -> Self {
        let tenure = if pooled.is_pipelined() {
            Tenure::Lent
        } else {
            Tenure::Own
        };
        Self {
            pooled,
            tenure,
            output: None,
            chunks: chunks.clone(),
        }
    }

    #[inline]
    pub(crate) fn into_pooled(self) -> PooledConnection<Pgsql> {
        self.pooled
    }

    #[inline]
    pub(crate) fn tenure(&self) -> Tenure {
        self.tenure
    }

    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        self.output.is_some()
    }

    /// Sends the collected bytes.
    #[inline]
    pub(crate) fn flush(&mut self) {
        let Some(output) = self.output.take() else {
            return;
        };
        self.cells().bytes_sent.add(output.len() as u64);
        self.traffic().bytes_sent.add(output.len() as u64);
        if output.len() > driver::SLICE {
            self.link().send_in_slices(Rc::new(output));
        } else {
            self.link().send(output);
        }
    }

    /// Forwards the first `length` bytes of the client's `chunk`, and returns the others. No copy is
    /// made if those bytes fill the chunk and no output waits before them.
    #[inline]
    pub(crate) fn forward(&mut self, mut chunk: Chunk, length: usize) -> Option<Chunk> {
        match &mut self.output {
            _ if length == 0 => {}
            None if length == chunk.len() => {
                self.output = Some(chunk);
                return None;
            }
            // Copy what follows a long message, and not the message.
            None if length > LONG_TEXT.max(chunk.len() / 2) => {
                let following = self.chunks.copy_of(&chunk[length..]);
                chunk.truncate(length);
                self.output = Some(chunk);
                return Some(following);
            }
            Some(waiting) => waiting.extend_from_slice(&chunk[..length]),
            none => {
                // The rest of the input is likely to follow.
                let output = none.insert(if chunk.len() > SMALL_MESSAGE / 4 {
                    self.chunks.take_large()
                } else {
                    self.chunks.take()
                });
                output.extend_from_slice(&chunk[..length]);
            }
        }
        chunk.advance(length);
        (!chunk.is_empty()).then_some(chunk)
    }

    /// The buffer for the server's next bytes.
    #[inline]
    pub(crate) fn output(&mut self) -> &mut Chunk {
        self.output.get_or_insert_with(|| self.chunks.take())
    }

    /// Queues the response to a client's message that has no effect on the session.
    #[inline]
    pub(crate) fn expect(&mut self, expects: Expects) {
        self.due.push(PendingResponse::new(expects));
    }

    /// Appends the proxy's own messages for the server.
    pub(crate) fn write(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = Vec::with_capacity(128);
        encode(&mut bytes);
        self.output().extend_from_slice(&bytes);
    }

    /// Lets `map` turn a message into bytes for the server, and into the responses that are due.
    #[inline]
    pub(crate) fn map<T>(&mut self, map: impl FnOnce(StatementMap<'_>, &mut Vec<u8>) -> T) -> T {
        let mut bytes = Vec::new();
        let mapped = map(self.statements(), &mut bytes);
        if !bytes.is_empty() {
            self.output().extend_from_slice(&bytes);
        }
        mapped
    }

    /// Sends an internal statement in the extended protocol. Unlike a Query, this leaves the
    /// client's unnamed portal open.
    #[cold]
    pub(crate) fn send_own_statement(&mut self, sql: &str) {
        let name = ServerName::of(next_id());
        self.send_internal_command(OnSuccess::Nothing, |out| {
            frontend::parse(out, &name, sql.as_bytes(), b"");
            frontend::bind(out, &name, &name, &[0; 6]);
            frontend::execute(out, &name, 0);
            frontend::close(out, Target::Portal, &name);
            frontend::close(out, Target::Statement, &name);
            frontend::sync(out);
        });
    }

    /// Sends a statement without rows in `portal`, and no Sync. If the statement fails, the server
    /// skips all messages up to the next Sync, even a Query.
    pub(crate) fn send_command(&mut self, sql: &str, portal: &[u8], on_success: OnSuccess) {
        let name = ServerName::of(next_id());
        self.write(|out| {
            frontend::parse(out, &name, sql.as_bytes(), b"");
            frontend::bind(out, portal, &name, &[0; 6]);
            frontend::execute(out, portal, 0);
            frontend::close(out, Target::Portal, portal);
            frontend::close(out, Target::Statement, &name);
        });
        // Each CloseComplete ends one response.
        for effect in [OnSuccess::Nothing, on_success] {
            (self.due).push(PendingResponse::own(Expects::Command, effect));
        }
    }

    /// Sends internal commands, which must yield exactly one ReadyForQuery. The client does not see
    /// their answer.
    #[cold]
    pub(crate) fn send_internal_command(
        &mut self,
        on_success: OnSuccess,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        self.write(encode);
        self.due
            .push(PendingResponse::own(Expects::OwnCommands, on_success));
    }

    /// Sends an internal Query.
    #[cold]
    pub(crate) fn send_question(&mut self, on_success: OnSuccess, sql: &str) {
        self.send_internal_command(on_success, |out| frontend::query(out, sql.as_bytes()));
    }

    /// Sends a Parse for the statement with this `key`, and returns its new name. A key of 0 means
    /// that the statement is used only once.
    pub(crate) fn parse(&mut self, key: u64, sql: &[u8], types: &[u8]) -> ServerName {
        self.map(|mut map, out| map.parse_own(out, key, sql, types))
    }

    /// Sets parameters within the client's batch.
    pub(crate) fn set_all(&mut self, steps: Vec<(&str, Option<&str>)>) {
        for step in steps {
            self.run_in_batch(SET, |out, name| encode_step(out, name, step));
        }
    }

    /// Runs an internal statement within the client's batch, which fails with it. `execute` appends
    /// the Bind and the Execute, given the unique name of the statement and its portal.
    pub(crate) fn run_in_batch(&mut self, sql: &[u8], execute: impl FnOnce(&mut Vec<u8>, &[u8])) {
        let name = ServerName::of(next_id());
        self.write(|out| {
            frontend::parse(out, &name, sql, b"");
            execute(out, &name);
            frontend::close(out, Target::Statement, &name);
        });
        for expects in [
            Expects::Parse,
            Expects::Bind,
            Expects::Execute,
            Expects::Close,
        ] {
            self.due
                .push(PendingResponse::own(expects, OnSuccess::Nothing));
        }
    }

    /// Whether the server owes the answer to a ping. Nothing is sent behind a ping.
    pub(crate) fn is_pinging(&self) -> bool {
        let head = self.due.head();
        head.is_some_and(|head| matches!(head.on_success, OnSuccess::Ping))
    }

    /// Whether the server works on the check, and on nothing of the client's.
    pub(crate) fn is_checking(&self) -> bool {
        let head = self.due.head();
        head.is_some_and(|head| matches!(head.on_success, OnSuccess::Check(_)))
    }

    /// Marks the connection for a reset before another client, if the code that is sent `needs_reset`.
    #[inline]
    pub(crate) fn mark_if(&mut self, needs_reset: bool, owner: &Owner) {
        if needs_reset {
            self.state.residue = Residue::of(owner);
        }
    }

    /// Resets a connection on which another client's stored code has run. The reset has waited for this
    /// moment because it then travels with the next statement, and replaces `DISCARD SEQUENCES`.
    #[inline]
    pub(crate) fn reset_if_foreign(&mut self, owner: &Owner) {
        if self.state.residue.is_foreign_to(owner) {
            for sql in self.state.begin_reset() {
                self.send_question(OnSuccess::Nothing, &sql);
            }
        }
    }
}
