//! The session's timer, which limits its present wait.

use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_io::TICK;
use quorumsql_servers::pins::Pin;
use quorumsql_wire::pgsql::backend::TransactionStatus;

use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::phase::Phase;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::frontend::pgsql::transaction::LocalTransaction;
use crate::session::parts::{CANCEL_LIMIT, Idle};
use crate::worker::session::SessionEntry;

/// The wait for which the session's timer is armed.
#[derive(Default)]
pub(crate) struct Deadline(Awaited);

/// The wait that the session's timer limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Awaited {
    /// The timer must be armed anew.
    #[default]
    New,
    /// The session waits for its client.
    Idle(Idle),
    /// A statement runs.
    Query,
    /// A statement has timed out and was cancelled, and the server has not ended it yet.
    Cancel,
    /// The client is idle, and keeps its connection only for a while, or until another needs it.
    Held,
}

/// What the session must do because its timer has expired.
pub(crate) enum Expiry {
    Nothing,
    /// Fail the waiting request, whose ping is not answered.
    Ping,
    /// Cancel the running statement.
    Statement,
    /// Give the connection up, because the server has ignored a cancel request.
    Cancel,
    /// Review why the idle client keeps its connection.
    Held,
    /// End the session with this error.
    Session(NodeError),
}

impl Deadline {
    /// Has the timer armed anew, whatever the next wait is.
    #[inline]
    pub(crate) fn restart(&mut self) {
        self.0 = Awaited::New;
    }

    /// Restarts the timer for new input, unless it limits a statement.
    #[inline]
    pub(crate) fn note_input(&mut self) {
        if !matches!(self.0, Awaited::Query | Awaited::Cancel) {
            self.restart();
        }
    }

    /// Restarts the time limit for the next statement of a batch.
    pub(crate) fn end_statement(&mut self) {
        if self.0 == Awaited::Query {
            self.0 = Awaited::New;
        }
    }

    /// Restarts `wait_timeout`. A listener works without sending anything.
    pub(crate) fn end_idleness(&mut self) {
        if self.0 == Awaited::Idle(Idle::Plain) {
            self.0 = Awaited::New;
        }
    }

    /// Lets an idle session that no longer needs its connection wait for the time that is `left` of
    /// `wait_timeout`.
    pub(crate) fn continue_idle(&mut self, entry: &SessionEntry, left: Duration) {
        self.0 = Awaited::Idle(Idle::Plain);
        entry.timer.arm(left);
    }

    /// Arms the session's timer for its current wait.
    pub(crate) fn arm(
        &mut self,
        core: &PgsqlCore,
        entry: &SessionEntry,
        server: Option<&AttachedServer>,
        phase: &Phase,
        transaction: &LocalTransaction,
    ) {
        let deadline = match server {
            Some(server) if !server.conn.due.is_empty() && self.0 == Awaited::Cancel => {
                return;
            }
            Some(server) if !server.conn.due.is_empty() => Awaited::Query,
            Some(server) => {
                let is_open =
                    server.conn.status != TransactionStatus::Idle || !server.conn.due.is_idle();
                match Idle::of(&server.transaction.slot, is_open) {
                    Idle::Plain if transaction.is_deferred() => Awaited::Idle(Idle::InTransaction),
                    Idle::Plain if server.pins.may_give_way() => Awaited::Held,
                    Idle::Plain if server.pins.has(Pin::Sequence) && !server.pins.has_state() => {
                        Awaited::Held
                    }
                    idle => Awaited::Idle(idle),
                }
            }
            None if phase.queued().is_some() => Awaited::Query,
            None if transaction.is_deferred() => Awaited::Idle(Idle::InTransaction),
            None => Awaited::Idle(Idle::Plain),
        };
        if deadline == self.0 {
            return;
        }
        let config = phase.config(core, server);
        let variables = config.variables(Protocol::Pgsql);
        let limit = match (deadline, server) {
            (Awaited::Query, Some(server)) => server
                .conn
                .due
                .limit()
                .unwrap_or_else(|| server.time_limit(&config)),
            // A stalled pipeline breaks by itself, and the read's second run has the time limit.
            (Awaited::Query, None) => Duration::ZERO,
            (Awaited::Idle(idle), _) => idle.limit(variables),
            (Awaited::Held, _) => TICK,
            _ => variables.wait_timeout,
        };
        self.0 = deadline;
        entry.activity.borrow_mut().0 = core.ctx.ticker().now();
        entry.timer.arm(limit);
    }

    /// Decides what the timer's expiry means.
    #[cold]
    pub(crate) fn expire(
        &mut self,
        entry: &SessionEntry,
        server: Option<&mut AttachedServer>,
        phase: &Phase,
    ) -> Expiry {
        let is_pinging = server
            .as_ref()
            .is_some_and(|server| server.conn.is_pinging());
        match self.0 {
            Awaited::Query if is_pinging && phase.waiting().is_some() => {
                self.restart();
                Expiry::Ping
            }
            Awaited::Query => {
                self.0 = Awaited::Cancel;
                entry.timer.arm(CANCEL_LIMIT);
                Expiry::Statement
            }
            Awaited::Cancel => Expiry::Cancel,
            Awaited::Idle(Idle::WithSlot) => {
                self.restart();
                if let Some(server) = server {
                    server.transaction.slot.release();
                }
                Expiry::Nothing
            }
            Awaited::Held => Expiry::Held,
            Awaited::Idle(_) if phase.is_held() => {
                self.restart();
                Expiry::Nothing
            }
            Awaited::Idle(Idle::InTransaction) => {
                Expiry::Session(NodeError::IdleTransactionTimeout)
            }
            Awaited::Idle(Idle::Plain) | Awaited::New => Expiry::Session(NodeError::IdleTimeout),
        }
    }
}
