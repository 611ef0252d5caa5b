//! A MySQL request: a client's command that a server must answer.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::mysql::prepared::{BoundStatement, StatementText};
use quorumsql_servers::fence::UNSEEN_WRITES;
use quorumsql_servers::pins::mysql::{ConnectionAffinity, StatementTraits, Writes};
use quorumsql_servers::pool::pipelining::PlainRead;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::sharing::View;
use quorumsql_wire::mysql::scanner::ResponseKind;
use quorumsql_wire::sql::{
    Effects, MysqlCommand, MysqlSet, SettingChanges, StatementClass, Transaction,
};

use super::MysqlCore;
use super::input::packet::CommandPacket;
use super::observe::mirror::Mirrored;
use super::plan::sharing::Verdict;
use super::send::nearest::NearestForm;
use super::send::statements::Statements;
use super::state::SessionState;
use crate::session::parts::{self, Admission, Attempts, Cache, Commits, Log, Route};

/// The offset of the flags in COM_STMT_EXECUTE, after the command byte and the statement id.
pub(crate) const EXECUTE_FLAGS: usize = 5;

/// The effects of PREPARE, EXECUTE and DEALLOCATE.
pub(crate) const OF_PREPARED: Effects = Effects::PREPARE_TEXT
    .with(Effects::EXECUTE_TEXT)
    .with(Effects::DEALLOCATE_TEXT);

/// A client's command for a server, with the state of each part that it passes.
pub(crate) struct Request {
    pub(crate) command: ServerCommand,
    pub(crate) packet: CommandPacket,
    /// The scan of the statement's text.
    pub(crate) facts: Rc<KnownStatement>,
    pub(crate) traits: StatementTraits,
    /// The configuration under which the request was planned, kept until it is answered.
    pub(crate) config: Rc<Snapshot>,
    /// Whether the request runs on the connection that the session holds.
    pub(crate) on_held: bool,
    /// The start time on the clock of [`quorumsql_io::ticker::micros`], if the request counts in
    /// the statistics.
    pub(crate) started: Option<u64>,
    /// A drain has let the request begin its transaction.
    pub(crate) has_passed: bool,
    pub(crate) verdict: Verdict,
    pub(crate) nearest: NearestForm,
    pub(crate) route: Route,
    pub(crate) attempts: Attempts,
    pub(crate) proof: parts::ProofWait,
    /// Dropped before `cache`, so that a statement which waits for this result finds the slot free.
    pub(crate) admission: Admission,
    pub(crate) cache: Cache,
    pub(crate) mirrored: Option<Box<Mirrored>>,
    /// Set as long as nothing keeps the request out of a pipeline.
    pub(crate) read: Option<PlainRead>,
}

impl Request {
    /// How long the request may run on its server.
    pub(crate) fn time_limit(&self) -> Duration {
        self.attempts
            .time_limit(&self.config.mysql, self.route.hostgroup())
    }

    /// Whether the rules let the request go to one more connection after `failure`.
    pub(crate) fn has_retry(&self, failure: Failure) -> bool {
        self.attempts
            .has_retry(&self.config.mysql.variables, failure)
    }

    /// Treats the request as a write, whatever its text says, because a reader has refused it.
    pub(crate) fn assume_write(&mut self) {
        self.traits.class = StatementClass::Other;
        self.cache.leave();
    }

    /// Whether the request is a read that may write through a view or the like.
    pub(crate) fn writes_implicitly(&self) -> bool {
        self.traits.effects.contains(Effects::WRITES_IMPLICITLY)
    }

    /// The settings that the request changes, if the session can remember all of them.
    pub(crate) fn changes(&self) -> Option<&SettingChanges> {
        match self.running()? {
            MysqlCommand::Set(MysqlSet::Settings(changes)) => Some(changes),
            _ => None,
        }
    }

    /// The changes of a SET that the session answers itself, because the hostgroup ignores them.
    #[inline]
    pub(crate) fn ignored_changes(&self) -> Option<&SettingChanges> {
        self.changes()
            .filter(|changes| self.hostgroup_ignores(changes))
    }

    /// Whether a SET changes only variables in the hostgroup's `ignore_session_variables`.
    fn hostgroup_ignores(&self, changes: &SettingChanges) -> bool {
        let hostgroups = &self.config.mysql.hostgroups;
        let Some(setup) = &hostgroups.of(self.route.hostgroup()).setup else {
            return false;
        };
        changes.autocommit.is_none()
            && !changes.sql_mode
            && changes.computed.is_empty()
            && changes.user_variables.is_empty()
            && self.facts.statements == 1
            && changes
                .variables
                .iter()
                .all(|(name, _)| setup.ignores(name))
    }

    /// The text of the query, or of the prepared statement that the request executes.
    pub(crate) fn text<'a>(&'a self, statements: &'a Statements) -> &'a [u8] {
        self.command.text(statements, &self.packet)
    }

    /// The text of a COM_QUERY.
    pub(crate) fn sql(&self) -> Option<&[u8]> {
        matches!(self.command, ServerCommand::Query).then(|| &self.packet.payload()[1..])
    }

    /// Whether the session is pinned afterwards, or a check may find that it is.
    #[inline]
    pub(crate) fn may_leave_state(&self) -> bool {
        self.verdict.pin.is_some() || !self.verdict.code.suspects.is_empty()
    }

    /// Whether the request may run stored code on which there is no verdict yet.
    #[inline]
    pub(crate) fn may_run_unjudged_code(&self) -> bool {
        self.verdict.may_pin
            && (self.facts.names_table || self.facts.writes || self.traits.is_opaque())
    }

    /// Whether warnings or an error keep the connection for the session's next statement.
    pub(crate) fn handles_warnings(&self) -> bool {
        let hostgroups = &self.config.mysql.hostgroups;
        hostgroups.of(self.route.hostgroup()).handle_warnings
    }

    /// The schema to which the request changes.
    pub(crate) fn schema(&self) -> Option<&str> {
        match self.running()? {
            MysqlCommand::Use(schema) => Some(schema),
            _ => None,
        }
    }

    /// Whether code that is not visible in the text could read the `ROW_COUNT()` or `FOUND_ROWS()`
    /// that another client left on the connection. See `Counts::has_own_count`.
    pub(crate) fn may_read_counts_of_others(&self, has_own_count: bool) -> bool {
        let may_read = self.verdict.pin.is_some()
            || self.verdict.code.suspects.has_dynamic_sql()
            || self.verdict.code.earlier.row_count
            || self.verdict.may_pin && !self.facts.needs_row_count;
        // The code may be after the count of the session's last write.
        let keeps_count = has_own_count
            && (self.traits.is_opaque() || self.needs_row_count() || self.may_run_unjudged_code());
        let runs_unjudged_text = self.has_lost(Effects::PREPARE_TEXT)
            || self.has_lost(Effects::EXECUTE_TEXT)
            || self.has_lost(Effects::AMBIGUOUS);
        !self.on_held && may_read && !keeps_count || runs_unjudged_text
    }

    /// Whether the text, or stored code that it runs, reads the `ROW_COUNT()` of an earlier text.
    #[inline]
    pub(crate) fn needs_row_count(&self) -> bool {
        self.facts.needs_row_count
            || self.verdict.code.earlier.row_count && self.facts.statements == 1
    }

    /// Like [`Self::needs_row_count`], for `FOUND_ROWS()`.
    #[inline]
    pub(crate) fn needs_found_rows(&self) -> bool {
        self.facts.needs_select
            || self.verdict.code.earlier.found_rows && self.facts.statements == 1
    }

    /// Whether the request may read the counts or warnings of the last one, also in code that is unread.
    pub(crate) fn may_ask_about_last(&self) -> bool {
        let effects = self.traits.effects;
        self.needs_row_count()
            || self.needs_found_rows()
            || effects.contains(Effects::SHOW_WARNINGS)
            || effects.contains(Effects::FOUND_ROWS) && self.facts.statements == 1
            || self.traits.is_opaque() && (self.verdict.may_pin || self.verdict.pin.is_some())
    }

    /// Whether the request has `effect`, which reads state of an earlier statement, but does not
    /// run on the held connection.
    pub(crate) fn has_lost(&self, effect: Effects) -> bool {
        self.command.runs() && !self.on_held && self.traits.effects.contains(effect)
    }

    /// The command that the scan recognized in the text, such as SET or USE. `None` if the text is
    /// only prepared.
    fn running(&self) -> Option<&MysqlCommand> {
        self.facts
            .command
            .as_deref()
            .filter(|_| self.command.runs())
    }

    /// The failure after which the request's statement may run again, if there is one.
    pub(crate) fn retry_after(&self) -> Option<Failure> {
        parts::retry_after(Protocol::Mysql, self.traits.class, self.traits.effects)
    }

    /// Whether the request is safe to run twice. With autocommit off, a read begins a transaction.
    #[inline]
    pub(crate) fn is_harmless(&self, autocommit: bool) -> bool {
        self.retry_after() == Some(Failure::Lost) && (autocommit || !self.is_plain_read())
            || matches!(self.command, ServerCommand::Prepare { .. })
    }

    /// Whether the server may commit something while the request runs.
    pub(crate) fn may_commit(&self, session: &SessionState) -> bool {
        let in_transaction = session.affinity.pins.in_transaction() || !session.settings.autocommit;
        let may_write = self.command.runs()
            && session.affinity.writes != Writes::No
            && !self.traits.only_reads();
        let commits = if !may_write {
            Commits::Never
        } else if self.traits.cannot_commit() {
            Commits::WithoutTransaction
        } else {
            Commits::Always
        };
        commits.is_possible(in_transaction)
    }

    /// Whether the request's success may tell the client that a write is stored.
    pub(crate) fn may_confirm_write(&self, session: &SessionState) -> bool {
        let ends_nothing = matches!(
            self.traits.class,
            StatementClass::Transaction(Transaction::Begin { .. } | Transaction::Rollback)
        ) && !session.affinity.pins.in_transaction();
        session.affinity.writes > Writes::Nominal && self.may_commit(session) && !ends_nothing
    }

    /// Whether the request itself may change data.
    pub(crate) fn may_change_data(&self) -> bool {
        let is_harmless = self.traits.class.changes_no_data() || self.facts.is_harmless_mix;
        !is_harmless || self.traits.effects.intersects(UNSEEN_WRITES)
    }

    /// Counts a request that has not run. Its time does not count for its class.
    pub(crate) fn count_unsent(&mut self, log: Log<'_>) {
        let statement = (&*self.facts, self.admission.class());
        log.count_local(&self.config, statement, self.started.take());
    }

    /// The catalog by which the request is judged.
    #[inline]
    pub(crate) fn view(&self, core: &MysqlCore) -> Option<Rc<View>> {
        core.view(&self.config.mysql, self.route.hostgroup())
    }

    /// Updates whether the open transaction has written, after a request that may have written.
    pub(crate) fn note_write(&self, affinity: &mut ConnectionAffinity) {
        let sent = self.traits;
        if self.command.runs() {
            let has_written = affinity.writes == Writes::Certain && !sent.ends_transaction()
                || self.facts.writes
                || sent.class == StatementClass::Call;
            affinity.writes = if has_written && affinity.pins.in_transaction() {
                Writes::Certain
            } else {
                affinity.writes.min(Writes::Possible)
            };
        }
    }

    /// Whether the request is a read without side effects.
    pub(crate) fn is_plain_read(&self) -> bool {
        self.traits.class == StatementClass::Read && self.retry_after().is_some()
    }
}

/// The protocol command of a request.
pub(crate) enum ServerCommand {
    /// COM_QUERY, COM_INIT_DB, COM_REFRESH.
    Query,
    /// COM_FIELD_LIST.
    FieldList,
    /// COM_STMT_PREPARE. The client will know the statement by `id`.
    Prepare { id: u32, text: Arc<StatementText> },
    /// COM_STMT_EXECUTE or COM_STMT_BULK_EXECUTE. `types_follow` is true if the packet contains the
    /// parameter types.
    Execute { id: u32, types_follow: bool },
    /// COM_STMT_FETCH.
    Fetch { id: u32 },
    /// COM_STMT_RESET of a statement with an open cursor.
    CloseCursor { id: u32 },
    /// COM_PING of a session that depends on its connection, or on a token.
    Ping,
}

impl ServerCommand {
    /// Whether the command runs a statement.
    pub(crate) const fn runs(&self) -> bool {
        matches!(self, Self::Query | Self::Execute { .. })
    }

    /// Whether the command asks for a cursor, which keeps its connection until the last row is
    /// fetched.
    pub(crate) fn asks_for_cursor(&self, packet: &CommandPacket) -> bool {
        /// The only kind of cursor that servers open.
        const READ_ONLY: u8 = 1;
        let asks = |flags: &u8| flags & READ_ONLY != 0;
        matches!(self, Self::Execute { .. })
            && packet.payload().get(EXECUTE_FLAGS).is_some_and(asks)
    }

    /// The prepared statement that the command executes.
    pub(crate) fn statement<'a>(&self, statements: &'a Statements) -> Option<&'a BoundStatement> {
        let Self::Execute { id, .. } = self else {
            return None;
        };
        statements.get(*id).map(|statement| &statement.bound)
    }

    /// The text of the query in `packet`, or of the prepared statement that the command executes.
    pub(crate) fn text<'a>(
        &self,
        statements: &'a Statements,
        packet: &'a CommandPacket,
    ) -> &'a [u8] {
        let prepared = self.statement(statements);
        prepared.map_or_else(|| &packet.payload()[1..], |bound| &bound.text.sql)
    }

    pub(crate) const fn response(&self) -> ResponseKind {
        match self {
            Self::Query | Self::Execute { .. } => ResponseKind::Results,
            Self::Prepare { .. } => ResponseKind::Prepare,
            Self::FieldList | Self::Fetch { .. } => ResponseKind::Rows,
            Self::CloseCursor { .. } | Self::Ping => ResponseKind::Simple,
        }
    }
}
