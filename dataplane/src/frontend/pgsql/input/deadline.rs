//! The session's timer and signals, which end a wait from outside.

use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_io::TICK;
use quorumsql_policy::cache::TimeoutKind;
use quorumsql_servers::backend::pgsql::{ack_wait_in_pool, send_cancel};
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frontend;

use crate::frontend::pgsql::{AttachedServer, End, PgsqlSession, shutdown};
use crate::session::parts::{CANCEL_LIMIT, Cache, IDLE_HOLD, Idle, UNACKNOWLEDGED};
use crate::worker::session::Signal;

/// How long a sequence's state pins an idle session's connection. This is the default of ProxySQL's
/// `auto_increment_delay_multiplex_timeout_ms`.
const SEQUENCE_LIMIT: Duration = Duration::from_secs(10);
/// The default time limit. A limit this long is not worth a Flush after each statement of a batch.
const WHOLE_BATCH_LIMIT: Duration = Duration::from_secs(24 * 3600);

/// The wait that the session's timer limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Deadline {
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

impl Deadline {
    /// Restarts the time limit for the next statement of a batch.
    pub(crate) fn end_statement(&mut self) {
        if *self == Self::Query {
            *self = Self::New;
        }
    }

    /// Restarts `wait_timeout`. A listener works without sending anything.
    pub(crate) fn end_idleness(&mut self) {
        if *self == Self::Idle(Idle::Plain) {
            *self = Self::New;
        }
    }
}

impl AttachedServer {
    /// The time limit of the request's latest statement.
    fn time_limit(&self, config: &Snapshot) -> Duration {
        self.request
            .attempts
            .time_limit(&config.pgsql, self.conn.hostgroup())
    }

    /// Sends a Flush before the next statement of a batch if a time limit depends on when the
    /// previous one ends. A server otherwise buffers its answers until the Sync.
    #[inline]
    pub(crate) fn separate_statements(&mut self, config: &Snapshot) {
        if self.needs_separation(config) {
            self.write(frontend::flush);
        }
        self.request.last_limit = None;
    }

    /// Whether [`Self::separate_statements`] would send a Flush.
    #[inline]
    pub(crate) fn needs_separation(&self, config: &Snapshot) -> bool {
        self.request
            .last_limit
            .is_some_and(|before| before != self.time_limit(config) || before < WHOLE_BATCH_LIMIT)
    }
}

impl PgsqlSession {
    /// Arms the session's timer for its current wait.
    pub(crate) fn arm_timer(&mut self) {
        let deadline = match &self.server {
            Some(server) if !server.conn.due.is_empty() && self.deadline == Deadline::Cancel => {
                return;
            }
            Some(server) if !server.conn.due.is_empty() => Deadline::Query,
            Some(server) => {
                let is_open =
                    server.conn.status != TransactionStatus::Idle || !server.conn.due.is_idle();
                match Idle::of(&server.transaction.slot, is_open) {
                    Idle::Plain if self.begin.is_some() => Deadline::Idle(Idle::InTransaction),
                    Idle::Plain if server.pins.may_give_way() => Deadline::Held,
                    Idle::Plain if server.pins.has(Pin::Sequence) && !server.pins.has_state() => {
                        Deadline::Held
                    }
                    idle => Deadline::Idle(idle),
                }
            }
            None if self.phase.queued().is_some() => Deadline::Query,
            None if self.begin.is_some() => Deadline::Idle(Idle::InTransaction),
            None => Deadline::Idle(Idle::Plain),
        };
        if deadline == self.deadline {
            return;
        }
        let config = self.config();
        let variables = config.variables(Protocol::Pgsql);
        let limit = match (deadline, &self.server) {
            (Deadline::Query, Some(server)) => server
                .conn
                .due
                .limit()
                .unwrap_or_else(|| server.time_limit(&config)),
            // A stalled pipeline breaks by itself, and the read's second run has the time limit.
            (Deadline::Query, None) => Duration::ZERO,
            (Deadline::Idle(idle), _) => idle.limit(variables),
            (Deadline::Held, _) => TICK,
            _ => variables.wait_timeout,
        };
        self.deadline = deadline;
        self.entry.activity.borrow_mut().0 = self.core.ctx.ticker().now();
        self.entry.timer.arm(limit);
    }

    #[cold]
    pub(crate) fn on_deadline(&mut self) -> Result<(), End> {
        let cache = self.server.as_ref().map(|server| &server.request.cache);
        let timed_out = Some(cache.map_or(TimeoutKind::Node, Cache::timeout_kind));
        let error = match self.deadline {
            Deadline::Query if self.awaits_ping() => {
                self.deadline = Deadline::New;
                self.fail(&ErrorFields::error(NodeError::QueryTimeout));
                return Ok(());
            }
            Deadline::Query => {
                self.deadline = Deadline::Cancel;
                self.entry.timer.arm(CANCEL_LIMIT);
                return self.cancel_statement(timed_out);
            }
            Deadline::Cancel => {
                // Cancel again: a server ignores a cancel request that arrives before it has read
                // the statement, and closing the connection does not stop the statement.
                self.cancel_statement(timed_out)?;
                if self.server.is_none() {
                    // The connection is lost already, as after a commit that waited for a standby.
                    return Ok(());
                }
                return self.lose("the server did not answer a cancel request".into());
            }
            Deadline::Idle(Idle::WithSlot) => {
                self.deadline = Deadline::New;
                if let Some(server) = &mut self.server {
                    server.transaction.slot.release();
                }
                return Ok(());
            }
            Deadline::Held => return self.on_held_tick(),
            Deadline::Idle(_) if self.is_held_by_cutover() => {
                self.deadline = Deadline::New;
                return Ok(());
            }
            Deadline::Idle(Idle::InTransaction) => NodeError::IdleTransactionTimeout,
            Deadline::Idle(Idle::Plain) | Deadline::New => NodeError::IdleTimeout,
        };
        Err(End::Fatal(ErrorFields::fatal(error)))
    }

    /// Ends the reasons to keep the connection whose time is over. [`Self::advance`] then looks for
    /// waiting clients, and releases the connection if it is free.
    fn on_held_tick(&mut self) -> Result<(), End> {
        let left = |limit| self.entry.idle_time_left(self.core.ctx.ticker(), limit);
        let Some(idle_time) = left(self.core.variables().wait_timeout) else {
            return Err(End::Fatal(ErrorFields::fatal(NodeError::IdleTimeout)));
        };
        let Some(server) = &mut self.server else {
            self.deadline = Deadline::New;
            return Ok(());
        };
        // A waiting client must get the connection well before its own time limit.
        let may_yield = self.state.sequences.is_answered || left(SEQUENCE_LIMIT / 2).is_none();
        if left(SEQUENCE_LIMIT).is_none() || may_yield && server.conn.is_wanted() {
            server.pins.remove(Pin::Sequence);
        }
        if left(IDLE_HOLD).is_none() {
            server.end_idle_hold();
        }
        if server.pins.is_empty() {
            // The time with the connection counts towards `wait_timeout`.
            self.deadline = Deadline::Idle(Idle::Plain);
            self.entry.timer.arm(idle_time);
        } else {
            self.entry.timer.arm(TICK);
        }
        Ok(())
    }

    #[cold]
    pub(crate) fn on_signal(&mut self, signal: Signal) -> Result<(), End> {
        match signal {
            Signal::Kill if self.entry.is_overdue.get() => {
                return Err(End::Fatal(ErrorFields::fatal(
                    NodeError::TransactionTimeout,
                )));
            }
            Signal::Kill | Signal::Drain => return Err(End::Fatal(shutdown())),
            // The client's statement is over.
            Signal::KillQuery
                if self
                    .server
                    .as_deref()
                    .is_some_and(AttachedServer::is_checking) => {}
            Signal::KillQuery if self.phase.waiting().is_none() => self.cancel_statement(None)?,
            // The statement is not sent yet, so fail it here. Only internal commands can be
            // running.
            Signal::KillQuery => self.fail(&ErrorFields::error(NodeError::Canceled)),
            Signal::Stalled => {
                if let Some(server) = &self.server {
                    server.explain_stall(&self.core);
                }
            }
            Signal::Review => {
                self.follow_cutovers(self.core.default_hostgroup.get())?;
                self.review_mapping()?;
                self.follow_verdict();
            }
            // `advance` checks the connection after each event.
            Signal::ServerGone => {}
        }
        Ok(())
    }

    /// Cancels the session's running statement, if there is one; `timeout` picks the error.
    /// Nothing else is sent until the cancel request has arrived. A commit that waits for its
    /// standby is not cancelled ([`crate::session::parts::CommitWatch`]).
    pub(crate) fn cancel_statement(&mut self, timeout: Option<TimeoutKind>) -> Result<(), End> {
        let running = self
            .server
            .as_deref_mut()
            .filter(|server| !server.conn.due.is_empty());
        let Some((key, server)) =
            running.and_then(|server| Some((server.conn.state.key.clone()?, server)))
        else {
            // No statement runs, or its server accepts no cancel requests.
            return Ok(());
        };
        let asked = (self.core).ask_before_cancel(key.clone(), ack_wait_in_pool(&server.conn));
        server.end_replay();
        server.request.cache.abandon();
        let may_commit = server.may_commit();
        let cancellation = server.cancellation.get_or_insert_default();
        if cancellation.commit.is_waiting() {
            return self.lose(UNACKNOWLEDGED.into());
        }
        cancellation.timeout = timeout;
        let gate = may_commit.then(|| cancellation.commit.gate(self.entry.entry()));
        // Send one cancel request at a time: the session can wait for only one.
        if server.conn.has_no_pending_cancel() {
            let is_wanted = async move {
                if let Some(may_go_on) = gate {
                    may_go_on(asked.await)
                } else {
                    true
                }
            };
            server.conn.cancel = Some(send_cancel(&self.core.ctx, key, is_wanted));
        }
        Ok(())
    }
}
