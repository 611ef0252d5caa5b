//! The session of a logged-in client: its features, and the views of them that the steps get.

use std::cell::RefCell;
use std::rc::Rc;

use quorumsql_errors::NodeError;
use quorumsql_io::{Link, driver};
use quorumsql_servers::backend::pgsql::Pgsql;
use quorumsql_servers::pool::BriefClaim;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};

use super::acquire::Acquiring;
use super::answer::Answering;
use super::attached::{AttachedServer, required};
use super::client::ClientSide;
use super::input::deadline::Deadline;
use super::login::identity::PgsqlIdentity;
use super::phase::Phase;
use super::plan::Planning;
use super::plan::drain::Work;
use super::plan::sender::Planner;
use super::send::Sending;
use super::state::SessionState;
use super::transaction::LocalTransaction;
use super::worker::PgsqlWorker;
use crate::frontend::drive::drive;
use crate::session::parts::{Log, SessionCore};
use crate::worker::moves::{Departure, Resume};
use crate::worker::session::SessionGuard;

pub(crate) type PgsqlCore = SessionCore<Pgsql, Box<AttachedServer>>;

/// The session of a logged-in client.
pub(crate) struct PgsqlSession {
    pub(crate) client: ClientSide,
    pub(crate) entry: SessionGuard,
    pub(crate) core: PgsqlCore,
    pub(crate) identity: PgsqlIdentity,
    pub(crate) state: SessionState,
    pub(crate) phase: Phase,
    /// The server connection, boxed so that an idle session stays small.
    pub(crate) server: Option<Box<AttachedServer>>,
    pub(crate) transaction: LocalTransaction,
    /// The connection with the session's last sequence values, while a question for them may come.
    last_id: BriefClaim<Pgsql>,
    pub(crate) deadline: Deadline,
}

/// How a session ends.
#[derive(Debug)]
pub(crate) enum End {
    /// The client gets no error: it has disconnected or sent Terminate.
    Quiet,
    /// The client gets this error.
    Fatal(ErrorFields),
}

/// The error for a client whose session is told to stop.
pub(crate) fn shutdown() -> ErrorFields {
    ErrorFields::fatal(NodeError::Shutdown)
}

/// Ends a session whose BEGIN or SET has failed. These never fail on a server, so clients such as
/// Npgsql and libpq's pipelines send further statements without waiting. Those statements would
/// commit one by one, or run with the previous role, and the proxy cannot tell them from statements
/// that were sent after the error was read.
#[cold]
pub(crate) fn failed_context(fields: &ErrorFields) -> End {
    End::Fatal(ErrorFields {
        severity: Severity::Fatal,
        ..fields.clone()
    })
}

/// Ends a session whose request may have committed. A client that took the request as failed would
/// write twice.
#[cold]
pub(crate) fn outcome_unknown(cause: String) -> End {
    End::Fatal(ErrorFields::fatal(NodeError::OutcomeUnknown).detail(cause))
}

impl PgsqlSession {
    /// A session that waits for its client's next message.
    pub(crate) fn new(
        link: Link,
        entry: SessionGuard,
        core: PgsqlCore,
        identity: PgsqlIdentity,
        state: SessionState,
    ) -> Self {
        let mut session = Self {
            client: ClientSide::new(link),
            entry,
            core,
            identity,
            state,
            phase: Phase::Serving,
            server: None,
            transaction: LocalTransaction::default(),
            last_id: BriefClaim::default(),
            deadline: Deadline::default(),
        };
        session.arm_timer();
        session
    }

    #[inline]
    pub(crate) fn log(&self) -> Log<'_> {
        self.core.log(&self.entry)
    }

    /// The configuration of the waiting or running request, or the newest if there is no request.
    pub(crate) fn config(&self) -> Rc<Snapshot> {
        self.phase.config(&self.core, self.server.as_deref())
    }

    #[inline]
    pub(crate) fn status(&self) -> TransactionStatus {
        self.transaction.status(self.server.as_deref())
    }

    #[inline]
    pub(crate) fn arm_timer(&mut self) {
        self.deadline.arm(
            &self.core,
            &self.entry,
            self.server.as_deref(),
            &self.phase,
            &self.transaction,
        );
    }

    /// Appends a ReadyForQuery that no server has sent.
    pub(crate) fn write_ready(&mut self) {
        let status = self.status();
        self.client.write_ready(&self.core.ctx, status);
    }

    #[inline]
    pub(crate) fn planner<'a>(&'a self, config: &'a Snapshot) -> Planner<'a> {
        Planner {
            config,
            client: &self.client,
            entry: &self.entry,
            core: &self.core,
            identity: &self.identity,
            state: &self.state,
            transaction: &self.transaction,
            server: self.server.as_deref(),
        }
    }

    #[inline]
    pub(crate) fn planning<'a>(&'a mut self, config: &'a Snapshot) -> Planning<'a> {
        Planning {
            config,
            client: &mut self.client,
            entry: &self.entry,
            core: &mut self.core,
            identity: &self.identity,
            state: &mut self.state,
            transaction: &mut self.transaction,
            server: self.server.as_deref(),
        }
    }

    #[inline]
    pub(crate) fn work(&self) -> Work<'_> {
        Work {
            entry: &self.entry,
            core: &self.core,
            phase: &self.phase,
            transaction: &self.transaction,
            server: self.server.as_deref(),
        }
    }

    #[inline]
    pub(crate) fn acquiring(&mut self) -> Acquiring<'_> {
        self.split_for_acquire().0
    }

    /// The view of the acquire step, beside the parts that only some of its methods take.
    #[inline]
    pub(crate) fn split_for_acquire(&mut self) -> (Acquiring<'_>, &mut ClientSide, &mut Phase) {
        let acquiring = Acquiring {
            server: &mut self.server,
            last_id: &mut self.last_id,
            core: &mut self.core,
            identity: &mut self.identity,
            state: &mut self.state,
            deadline: &mut self.deadline,
            entry: &self.entry,
            transaction: &self.transaction,
        };
        (acquiring, &mut self.client, &mut self.phase)
    }

    /// The view of the send step, for which a connection is [`required`].
    #[inline]
    #[track_caller]
    pub(crate) fn sending(&mut self) -> Sending<'_> {
        Sending {
            server: required(self.server.as_deref_mut()),
            state: &mut self.state,
            core: &mut self.core,
            deadline: &mut self.deadline,
            identity: &self.identity,
            entry: &self.entry,
            client: &self.client,
            phase: &self.phase,
            transaction: &self.transaction,
        }
    }

    /// The view of the answer step, for which a connection is [`required`].
    #[inline]
    #[track_caller]
    pub(crate) fn answering(&mut self) -> Answering<'_> {
        Answering {
            server: required(self.server.as_deref_mut()),
            state: &mut self.state,
            core: &mut self.core,
            deadline: &mut self.deadline,
            client: &mut self.client,
            transaction: &mut self.transaction,
            identity: &self.identity,
            entry: &self.entry,
            phase: &self.phase,
        }
    }

    /// Sends the session to another worker.
    pub(crate) fn move_to(self, departure: Departure<'_>) {
        // The patterns name every field, so that a new field cannot be left behind unnoticed.
        let Self {
            client,
            entry,
            core,
            identity,
            state,
            phase: _,
            server: _,
            transaction: _,
            last_id: _,
            deadline: _,
        } = self;
        let PgsqlIdentity {
            start,
            told,
            tunnel,
            _permits,
            worker: _,
        } = identity;
        let core = core.detach();
        let state = state.detach();
        let resume: Resume = Box::new(move |link, entry, ctx, worker| {
            let worker: Rc<PgsqlWorker> = worker.downcast().expect("the handler is PostgreSQL's");
            let state = state(&ctx, &worker);
            let start = start.shared(&mut worker.parameters.borrow_mut());
            let identity = PgsqlIdentity {
                worker,
                start,
                told,
                tunnel,
                _permits,
            };
            let core = core.attach(ctx, &entry);
            let session = Self::new(link, entry, core, identity, state);

            driver::spawn(drive(Rc::new(RefCell::new(session)), None));
        });
        departure.send(client.link, entry, resume);
    }
}
