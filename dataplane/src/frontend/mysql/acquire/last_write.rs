//! Keeps a write's connection for the statement that may ask for its `ROW_COUNT()`.
//!
//! The session answers a lone `SELECT ROW_COUNT()` itself, and restores `LAST_INSERT_ID()` on any
//! connection. But no command gives another connection a count, which `SET @n = ROW_COUNT()` needs.

use std::cell::RefCell;
use std::time::Duration;

use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::PinSet;
use quorumsql_servers::pins::mysql::{ConnectionAffinity, SelectCount};
use quorumsql_servers::pool::{BriefClaim, ConnectionRequest, Dialect as _, PooledConnection};
use quorumsql_wire::sql::{MysqlCommand, StatementClass};

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::request::Request;
use crate::session::parts::last_id::{QUESTION_WAIT, Question, WriteId, Writes};

/// How long the connection waits after a write that a client has asked about before.
const LIKELY_WAIT: Duration = Duration::from_millis(500);

/// A session's last write outside a transaction, while its count is the session's.
#[derive(Default)]
pub(crate) struct LastWrite {
    id: Option<WriteId>,
    claim: BriefClaim<Mysql>,
}

impl LastWrite {
    /// Teaches the worker's `writes` if `request` asks for the count of the write before it.
    #[inline]
    pub(crate) fn note_question(&mut self, writes: &RefCell<Writes>, request: &Request) {
        if let Some(write) = self.id.take_if(|_| request.command.runs())
            && request.needs_row_count()
            && !matches!(
                request.facts.command.as_deref(),
                Some(MysqlCommand::Select(..))
            )
        {
            writes.borrow_mut().note_question(write);
        }
    }

    /// How long the connection of an answered `request` waits for a question, if one may come.
    #[inline]
    pub(crate) fn question_wait(
        &mut self,
        writes: &RefCell<Writes>,
        core: &MysqlCore,
        pins: PinSet,
        request: &Request,
    ) -> Option<Duration> {
        if pins.in_transaction() {
            return None;
        }
        // A driver may prepare the question first.
        if !request.command.runs() {
            let is_question = request.needs_row_count() && self.id.is_some();
            return is_question.then_some(LIKELY_WAIT);
        }
        if request.traits.class != StatementClass::Write {
            return None;
        }
        let write = WriteId::of(core.account.key.hash(), request.facts.digest);
        self.id = Some(write);
        match writes.borrow_mut().note_run(write) {
            Question::Possible => Some(QUESTION_WAIT),
            Question::Likely => Some(LIKELY_WAIT),
            Question::Unlikely => None,
        }
    }

    /// Keeps a connection that could be released, for a question within `wait`. Returns any other
    /// connection: a hold keeps it as long, and a pin for at least a tick.
    pub(crate) fn await_question(
        &mut self,
        core: &mut MysqlCore,
        affinity: &mut ConnectionAffinity,
        mut server: PooledConnection<Mysql>,
        wait: Duration,
    ) -> Option<PooledConnection<Mysql>> {
        // Stored code's residue needs its owner's end.
        let is_free = affinity.pins.is_empty()
            && affinity.count != SelectCount::Unreported
            && Mysql::evidence(&mut server).judge().is_ok()
            && !server.is_reserved()
            && !server.state.residue.exists();
        if core.hold.keep_for(wait) || !is_free {
            return Some(server);
        }
        affinity.tickets.retain(affinity.pins);
        self.claim.keep(server, wait);
        None
    }

    /// The connection that waits for a question, if it is one that is `wanted`.
    #[inline]
    pub(super) fn take_connection(
        &mut self,
        wanted: &ConnectionRequest<'_, Mysql>,
    ) -> Option<PooledConnection<Mysql>> {
        self.claim.take(wanted)
    }

    #[inline]
    pub(super) fn is_turn_over(&self) -> bool {
        self.claim.is_turn_over()
    }

    #[inline]
    pub(crate) fn release_connection(&mut self) {
        self.claim.release();
    }
}
