//! A session that is known to hold a server connection.

use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_servers::backend::pgsql::pending::{Expects, PendingResponse};

use super::deadline::Deadline;
use super::lost::outcome_unknown;
use super::messages::MessageStep;
use super::{AttachedServer, PgsqlCore, PgsqlIdentity, PgsqlSession, SessionState};
use crate::worker::session::SessionEntry;

/// The parts of a session whose request is being sent.
pub(super) struct Attached<'a> {
    pub(super) server: &'a mut AttachedServer,
    pub(super) state: &'a mut SessionState,
    pub(super) core: &'a mut PgsqlCore,
    pub(super) deadline: &'a mut Deadline,
    pub(super) identity: &'a PgsqlIdentity,
    pub(super) entry: &'a SessionEntry,
}

impl PgsqlSession {
    /// The session's parts, for a message of a request that has passed the send step. Without a
    /// connection the session ends, because its client would wait for ever.
    #[inline]
    pub(super) fn attached(&mut self) -> ControlFlow<MessageStep, Attached<'_>> {
        let Some(server) = self.server.as_deref_mut() else {
            return Break(no_connection());
        };
        Continue(Attached {
            server,
            state: &mut self.state,
            core: &mut self.core,
            deadline: &mut self.deadline,
            identity: &self.identity,
            entry: &self.entry,
        })
    }
}

impl Attached<'_> {
    /// Queues the response to a client's message that has no effect on the session.
    #[inline]
    pub(super) fn expect(&mut self, expects: Expects) {
        self.server.conn.due.push(PendingResponse::new(expects));
    }
}

#[cold]
fn no_connection() -> MessageStep {
    let cause = "the request has no server connection";
    MessageStep::End(outcome_unknown(cause.into()))
}
