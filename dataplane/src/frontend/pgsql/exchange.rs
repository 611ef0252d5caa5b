//! The state of the request in flight, and of its answer.

use std::rc::Rc;

use quorumsql_config::MAX_PACKET;
use quorumsql_servers::backend::pgsql::pending::{Expects, OnSuccess, PendingResponse};
use quorumsql_servers::consistency::EarlyRead;
use quorumsql_wire::pgsql::frontend;
use quorumsql_wire::sql::exclusive_database;

use super::connection::Connection;
use super::phase::Phase;
use crate::worker::WorkerContext;
use crate::worker::vacate::Vacating;

/// The most bytes of a request that are kept for a retry: the longest statement that the default of
/// `max_allowed_packet` admits, and the messages that run it.
const LIMIT: usize = MAX_PACKET as usize + (1 << 20);

/// The state of the request in flight. An error or ReadyForQuery resets the state to `Plain`.
#[derive(Default)]
pub(crate) enum Exchange {
    /// Messages and answers are passed on.
    #[default]
    Plain,
    /// The client has read nothing of the answer, so the request can run again.
    Repeatable(Replay),
    /// The request needs exclusive use of a database.
    Vacating { _guard: Vacating },
    /// A COPY in the batch may ask for data.
    CopyExpected,
    /// The server accepts COPY data. With `has_early_sync`, a Sync that came before the first data
    /// was held back, and must be sent if the COPY fails.
    Copying { has_early_sync: bool },
    /// The request cancels or terminates a process id that the server does not know. The server's
    /// warning is held back while the proxy looks for a session with that id.
    Killing {
        session: u32,
        query_only: bool,
        warning: Box<[u8]>,
    },
    /// The id named a session of the proxy, so the next row must be changed to `true`.
    Killed,
}

/// The data that is needed to run the request in flight again.
pub(crate) struct Replay {
    /// The bytes that were taken from the client's input.
    pub(crate) sent: Vec<u8>,
    /// The names of the statements that the request has prepared.
    pub(crate) prepared: Vec<Box<[u8]>>,
}

impl Exchange {
    /// The exchange of a request that has just been sent, and may have to run again.
    #[inline]
    pub(crate) fn repeatable() -> Self {
        Self::Repeatable(Replay {
            sent: Vec::with_capacity(256),
            prepared: Vec::new(),
        })
    }

    #[inline]
    pub(crate) fn is_repeatable(&self) -> bool {
        matches!(self, Self::Repeatable(_))
    }

    /// Copies further bytes of the request for a retry.
    pub(crate) fn record(&mut self, bytes: &[u8]) {
        match &mut *self {
            Self::Repeatable(replay) if replay.sent.len() + bytes.len() <= LIMIT => {
                replay.sent.extend_from_slice(bytes)
            }
            _ => self.end_replay(),
        }
    }

    /// Records what a retry would have to undo of a successful message's `effect`.
    #[inline]
    pub(crate) fn note_for_replay(&mut self, effect: &OnSuccess) {
        match (effect, &mut *self) {
            (
                OnSuccess::Define {
                    name, number: 1.., ..
                },
                Self::Repeatable(replay),
            ) => {
                replay.prepared.push(name.clone());
            }
            (OnSuccess::Forget(_), _) => self.end_replay(),
            _ => {}
        }
    }

    /// Rules out a retry of the request in flight.
    pub(crate) fn end_replay(&mut self) {
        if let Self::Repeatable(_) = self {
            *self = Self::Plain;
        }
    }

    /// Whether the server accepts COPY data from the client.
    pub(crate) fn is_copying(&self) -> bool {
        matches!(self, Self::Copying { .. })
    }

    /// Closes the pooled connections to a database if the DDL in `sql` needs exclusive use of that
    /// database.
    #[cold]
    pub(crate) fn vacate_for(&mut self, ctx: &Rc<WorkerContext>, session: u32, sql: &[u8]) {
        if let Some(database) = exclusive_database(sql) {
            *self = Self::Vacating {
                _guard: Vacating::start(ctx, database, session),
            };
        }
    }

    /// Whether the relay is paused after the warning, until the target session's node has answered.
    pub(crate) fn is_killing(&self) -> bool {
        matches!(self, Self::Killing { .. })
    }

    /// Resets the exchange after a failure, and sends a Sync that was held back during COPY.
    pub(crate) fn fail(&mut self, conn: &mut Connection, phase: &mut Phase) {
        if let Self::Copying {
            has_early_sync: true,
        } = std::mem::take(self)
        {
            *phase = Phase::Serving;
            conn.write(frontend::sync);
            conn.due.push(PendingResponse::new(Expects::Sync));
        }
    }
}

/// Whether the answer in flight may be read, and what must happen before the client gets its end.
#[derive(Default)]
pub(crate) struct AnswerState {
    gate: Gate,
    write: WriteStage,
}

/// What the server's bytes wait for before they are read.
#[derive(Default)]
enum Gate {
    #[default]
    Open,
    /// The read was sent early, and waits for the writer's position. If its batch was planned again
    /// at the send, it may need the writer's proof afterwards.
    Position { read: EarlyRead, then_proof: bool },
    /// The answer waits for the proof of the writer.
    Proof,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum WriteStage {
    /// The request is no write, or has ended or failed.
    #[default]
    Nothing,
    /// The fence counts the request as a write, so its success is checked.
    Running,
    /// The write has ended, and its ReadyForQuery waits for the answer to a confirmation.
    Confirming,
}

impl AnswerState {
    /// Holds the answer of a read that is sent before the writer's position is known.
    pub(crate) fn await_position(&mut self, read: EarlyRead) {
        debug_assert!(self.is_readable(), "only a new connection is used early");
        self.gate = Gate::Position {
            read,
            then_proof: false,
        };
    }

    #[inline]
    pub(crate) fn is_early(&self) -> bool {
        matches!(self.gate, Gate::Position { .. })
    }

    /// Takes the early read out, for its confirmation.
    pub(crate) fn take_early(&mut self) -> EarlyRead {
        let Gate::Position { read, then_proof } = std::mem::take(&mut self.gate) else {
            unreachable!("the read is unconfirmed");
        };
        if then_proof {
            self.await_proof();
        }
        read
    }

    pub(crate) fn await_proof(&mut self) {
        match &mut self.gate {
            Gate::Position { then_proof, .. } => *then_proof = true,
            gate => *gate = Gate::Proof,
        }
    }

    #[inline]
    pub(crate) fn lacks_proof(&self) -> bool {
        matches!(self.gate, Gate::Proof)
    }

    pub(crate) fn note_proof(&mut self) {
        debug_assert!(self.lacks_proof());
        self.gate = Gate::Open;
    }

    #[inline]
    pub(crate) fn is_readable(&self) -> bool {
        matches!(self.gate, Gate::Open)
    }

    /// Notes whether the request that is being sent is a write.
    #[inline]
    pub(crate) fn expect_write(&mut self, is_write: bool) {
        debug_assert!(
            !self.is_confirming(),
            "nothing is sent behind a confirmation"
        );
        self.write = if is_write {
            WriteStage::Running
        } else {
            WriteStage::Nothing
        };
    }

    #[inline]
    pub(crate) fn is_of_write(&self) -> bool {
        self.write != WriteStage::Nothing
    }

    #[inline]
    pub(crate) fn is_confirming(&self) -> bool {
        self.write == WriteStage::Confirming
    }

    pub(crate) fn begin_confirmation(&mut self) {
        debug_assert!(self.write == WriteStage::Running);
        self.write = WriteStage::Confirming;
    }

    pub(crate) fn end_confirmation(&mut self) {
        debug_assert!(self.is_confirming());
        self.write = WriteStage::Running;
    }

    #[inline]
    pub(crate) fn end_write(&mut self) {
        self.write = WriteStage::Nothing;
    }
}
