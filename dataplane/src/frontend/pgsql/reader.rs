//! A session and the readers: what a reader refuses, and the session's own writes.

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_policy::pipeline::Run;
use quorumsql_policy::pipeline::reader::ReaderFacts;
use quorumsql_servers::fence::UNSEEN_WRITES;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::sqlstate;
use quorumsql_wire::sql::{Effects, StatementClass, StatementFacts};

use super::run::Unit;
use super::{Exchange, PgsqlSession, Phase};

/// The unit in flight is taken back, and runs on the writer.
#[derive(Debug, thiserror::Error)]
#[error("a reader cannot answer it")]
pub(super) struct RunOnWriter;

/// Why a reader does not answer what the writer would.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Refusal {
    /// The statement writes, or reads what only the writer has.
    Statement,
    /// The account's transactions are serializable by default.
    Isolation,
    /// Replay has cancelled the statement; the next execution may succeed.
    Conflict,
}

impl Refusal {
    /// By an error and its `body`. Texts may be translated, the names of routines are not.
    fn of(code: &str, body: &[u8], is_standby: bool) -> Option<Self> {
        let mut fields = body.split(|byte| *byte == 0);
        let routine = fields.find_map(|field| field.strip_prefix(b"R"));
        match (code, routine.unwrap_or_default()) {
            (sqlstate::READ_ONLY_SQL_TRANSACTION, _) => Some(Self::Statement),
            _ if !is_standby => None,
            (sqlstate::SERIALIZATION_FAILURE, _) => Some(Self::Conflict),
            (sqlstate::FEATURE_NOT_SUPPORTED, b"GetSerializableTransactionSnapshot") => {
                Some(Self::Isolation)
            }
            // A materialized view that is not populated, which the writer refuses as well.
            ("55000", b"ExecOpenScanRelation") => None,
            // "recovery is in progress"; an unlogged table; what asks for an id or writes WAL.
            ("55000", _)
            | (sqlstate::FEATURE_NOT_SUPPORTED, b"get_relation_info")
            | ("XX000", b"GetNewTransactionId" | b"GetNewObjectId" | b"XLogBeginInsert") => {
                Some(Self::Statement)
            }
            _ => None,
        }
    }
}

/// Whether a RowDescription is that of `SELECT * FROM` a sequence, whose text does not show it. A
/// standby's sequences are up to 32 numbers ahead.
pub(super) fn describes_sequence(body: &[u8]) -> bool {
    body.starts_with(b"\0\x03last_value\0") && body.windows(8).any(|name| name == b"log_cnt\0")
}

impl Unit {
    /// Takes over the plan of its first statement.
    pub(super) fn follow(&mut self, run: &mut Run, facts: &StatementFacts) {
        (self.hostgroup, self.read, self.digest) =
            (run.destination.hostgroup, run.read, facts.digest);
        (self.workload, self.ticket) = (run.class, run.ticket.take());
        if run.read.may_write {
            self.assume_write();
        }
    }

    /// It goes to `writer` after all.
    pub(super) fn move_to_writer(&mut self, writer: HostgroupId) {
        (self.hostgroup, self.read) = (writer, self.read.on_writer());
    }

    pub(super) fn assume_write(&mut self) {
        (self.class, self.repeat_on, self.cache) = (StatementClass::Other, None, None);
    }
}

/// Whether a text only sets parameters, though it is no SET.
pub(super) fn only_sets(facts: &StatementFacts) -> bool {
    facts.effects.contains(Effects::SET_CONFIG)
        && facts.statements == 1
        && !facts.writes
        && !facts.effects.intersects(UNSEEN_WRITES)
}

impl PgsqlSession {
    pub(super) fn reader_facts(&self) -> ReaderFacts {
        let isolation = self.state.settings.get("default_transaction_isolation");
        ReaderFacts {
            is_serializable: isolation
                .is_some_and(|level| level.eq_ignore_ascii_case("serializable")),
            keeps_connection: false,
            consistency: self.identity.default_hostgroup.read_consistency(),
            wrote: self.last_write.time(),
            wrote_in: self.last_write.hostgroup(),
        }
    }

    /// The server has sent an error; `true` = the unit runs on the writer instead.
    #[cold]
    pub(super) fn on_reader_error(&mut self, fields: &ErrorFields, body: &[u8]) -> bool {
        let role = self.server.as_ref();
        let role = role.and_then(|server| server.conn.state.reported("in_hot_standby"));
        // Servers before PostgreSQL 14 do not say.
        Refusal::of(&fields.code, body, role != Some("off"))
            .is_some_and(|refusal| self.on_refusal(refusal))
    }

    /// Remembers what a reader cannot answer; `true` = the unit runs on the writer instead. One
    /// that was not sent yet has left its connection; one in flight is to be taken back.
    #[cold]
    pub(super) fn on_refusal(&mut self, refusal: Refusal) -> bool {
        let Some(server) = self.server.as_deref_mut() else {
            return false;
        };
        let running = server.conn.due.running().map(|facts| facts.digest);
        let (unit, is_sent) = match &mut self.phase {
            Phase::Waiting(unit) => (&mut **unit, false),
            _ => (&mut server.unit, true),
        };
        let Some(writer) = unit.read.after_refusal() else {
            return false;
        };
        let refusals = &self.ctx.shared().refusals[Protocol::Pgsql.index()];
        let origin = &self.identity.origin;
        match refusal {
            Refusal::Statement if !is_sent => return false,
            Refusal::Statement => refusals.add_statement(origin, running.unwrap_or(unit.digest)),
            Refusal::Isolation => refusals.add_account(origin),
            Refusal::Conflict => {}
        }
        if is_sent && !matches!(server.exchange, Exchange::Repeatable(_)) {
            return false;
        }
        self.ctx.stats(Protocol::Pgsql).refused_reads.add(1);
        unit.move_to_writer(writer);
        if refusal == Refusal::Statement {
            unit.assume_write();
        }
        if !is_sent {
            self.server = None;
        }
        true
    }

    /// The unit in flight is answered, and may have written on a server of `hostgroup`.
    pub(super) fn note_write(&self, hostgroup: HostgroupId) {
        let (config, own) = (self.config(), &self.identity.default_hostgroup);
        let side = (Protocol::Pgsql, &*config.pgsql);
        self.last_write.note(
            &self.ctx.shared().domains,
            side,
            hostgroup,
            own.read_consistency(),
        );
    }
}
