//! Keeps a write's connection for the statement that may ask for its `ROW_COUNT()`.
//!
//! The session answers a lone `SELECT ROW_COUNT()` itself, and restores `LAST_INSERT_ID()` on any
//! connection. But no command gives another connection a count, which `SET @n = ROW_COUNT()` needs.

use std::time::Duration;

use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::mysql::SelectCount;
use quorumsql_servers::pool::{BriefClaim, Dialect as _, PooledConnection};
use quorumsql_wire::sql::{MysqlCommand, StatementClass};

use crate::frontend::drive::Next;
use crate::frontend::mysql::MysqlSession;
use crate::frontend::mysql::request::Request;
use crate::session::parts::last_id::{QUESTION_WAIT, Question, WriteId};

/// How long the connection waits after a write that a client has asked about before.
const LIKELY_WAIT: Duration = Duration::from_millis(500);

/// A session's last write outside a transaction, while its count is the session's.
#[derive(Default)]
pub(crate) struct LastWrite {
    id: Option<WriteId>,
    pub(crate) claim: BriefClaim<Mysql>,
}

impl MysqlSession {
    /// Teaches the worker if `request` asks for the count of the write before it.
    #[inline]
    pub(crate) fn note_question(&mut self, request: &Request) {
        if let Some(write) = self.last_write.id.take_if(|_| request.command.runs())
            && request.needs_row_count()
            && !matches!(
                request.facts.command.as_deref(),
                Some(MysqlCommand::Select(..))
            )
        {
            self.worker.writes.borrow_mut().note_question(write);
        }
    }

    /// How long the connection of an answered `request` waits for a question, if one may come.
    #[inline]
    pub(crate) fn question_wait(&mut self, request: &Request) -> Option<Duration> {
        if self.state.affinity.pins.in_transaction() {
            return None;
        }
        // A driver may prepare the question first.
        if !request.command.runs() {
            let is_question = request.needs_row_count() && self.last_write.id.is_some();
            return is_question.then_some(LIKELY_WAIT);
        }
        if request.traits.class != StatementClass::Write {
            return None;
        }
        let write = WriteId::of(self.core.account.key.hash(), request.facts.digest);
        self.last_write.id = Some(write);
        match self.worker.writes.borrow_mut().note_run(write) {
            Question::Possible => Some(QUESTION_WAIT),
            Question::Likely => Some(LIKELY_WAIT),
            Question::Unlikely => None,
        }
    }

    /// Like [`Self::keep_or_release`], but a connection that could be released waits for a question.
    /// Any pin keeps its connection for at least a tick anyway.
    pub(crate) fn await_question(
        &mut self,
        mut server: PooledConnection<Mysql>,
        wait: Duration,
    ) -> Next {
        let affinity = &mut self.state.affinity;
        // A hold keeps the connection anyway, and stored code's residue needs its owner's end.
        let is_free = affinity.pins.is_empty()
            && affinity.count != SelectCount::Unreported
            && Mysql::evidence(&mut server).judge().is_ok()
            && !self.core.hold.is_active()
            && !server.is_reserved()
            && !server.state.residue.exists();
        if !is_free {
            return self.keep_or_release(server);
        }
        affinity.tickets.retain(affinity.pins);
        self.last_write.claim.keep(server, wait);
        Next::Wait
    }
}
