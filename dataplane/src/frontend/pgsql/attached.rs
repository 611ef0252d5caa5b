//! A session that is known to hold a server connection.
//!
//! A session has a connection in three stretches of code, which therefore use [`required`]:
//!
//! 1. From the end of the acquire step, or from any message of an open batch, until the client's
//!    message is handled. A step that gives the connection up breaks.
//! 2. While one message of the server is handled, and the request that it ends is settled. Only an
//!    ErrorResponse drops the connection, and nothing of the answer is handled after that.
//! 3. In a dialogue that the connection's state has asked for, until it handles a signal.
//!
//! Timers, signals and the end of a session come at any time, so their code takes both cases.

use quorumsql_servers::backend::pgsql::pending::{Expects, PendingResponse};

use super::input::deadline::Deadline;
use super::{AttachedServer, PgsqlCore, PgsqlIdentity, PgsqlSession, SessionState};
use crate::worker::session::SessionEntry;

/// The session's connection, in code that cannot be reached without one.
#[inline]
#[track_caller]
pub(crate) fn required<T>(server: Option<T>) -> T {
    server.expect("the session holds a server connection")
}

/// The parts of a session that holds a connection.
pub(crate) struct Attached<'a> {
    pub(crate) server: &'a mut AttachedServer,
    pub(crate) state: &'a mut SessionState,
    pub(crate) core: &'a mut PgsqlCore,
    pub(crate) deadline: &'a mut Deadline,
    pub(crate) identity: &'a PgsqlIdentity,
    pub(crate) entry: &'a SessionEntry,
}

impl PgsqlSession {
    /// The session's parts, where its connection is [`required`].
    #[inline]
    #[track_caller]
    pub(crate) fn attached(&mut self) -> Attached<'_> {
        Attached {
            server: required(self.server.as_deref_mut()),
            state: &mut self.state,
            core: &mut self.core,
            deadline: &mut self.deadline,
            identity: &self.identity,
            entry: &self.entry,
        }
    }
}

impl Attached<'_> {
    /// Queues the response to a client's message that has no effect on the session.
    #[inline]
    pub(crate) fn expect(&mut self, expects: Expects) {
        self.server.conn.due.push(PendingResponse::new(expects));
    }
}
