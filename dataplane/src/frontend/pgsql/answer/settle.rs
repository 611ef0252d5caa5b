//! The settle step: applies the server's answers to a session and its connection.
//!
//! A statement changes the session's state only when the server has answered it, because the
//! statement may fail.

use std::rc::Rc;

use quorumsql_errors::NodeError;
use quorumsql_io::ticker::micros;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_servers::backend::pgsql::pending::{Audience, Expects, OnSuccess, PendingResponse};
use quorumsql_servers::backend::pgsql::prepared::{
    ChangedRows, ParsedStatement, PreparedStatement, StatementMap,
};
use quorumsql_servers::pool::Owner;
use quorumsql_servers::pool::pipelining::MAX_ROWS;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::sql::Effects;

use super::Answering;
use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::deferred::command::Command;
use crate::frontend::pgsql::exchange::Exchange;
use crate::frontend::pgsql::login::identity::PgsqlIdentity;
use crate::frontend::pgsql::observe::log::count;
use crate::frontend::pgsql::observe::mirror::end_mirror;
use crate::frontend::pgsql::request::{Opening, Writes};
use crate::frontend::pgsql::session::PgsqlCore;
use crate::frontend::pgsql::state::SessionState;
use crate::session::parts::{PinSource, note_answer};
use crate::worker::session::{SessionEntry, Signal};

impl Answering<'_> {
    /// Handles a response that has completed without an error.
    pub(crate) fn on_success(&mut self, done: PendingResponse) {
        if done.limit.is_some() {
            self.deadline.end_statement();
        }
        if done.is_logged {
            self.entry.log.with(|trace| trace.finish());
        }
        if let Some(timer) = &done.timer {
            let server = &*self.server;
            let ended = count(
                self.core.log(self.entry),
                Some(server),
                &self.config(),
                timer,
            );
            note_answer(&server.conn, ended);
            self.server
                .conn
                .state
                .prepared
                .note_time(ended - timer.started);
        }
        if let Some(capture) = done.mirrored {
            end_mirror(
                self.server,
                self.core,
                self.state,
                &self.identity.worker,
                &self.config(),
                *capture,
            );
        }
        let server = &mut *self.server;
        server.exchange.note_for_replay(&done.on_success);
        let names = &mut self.state.statements;
        let effect = (server.conn.statements()).on_success(names, done.expects, done.on_success);
        if !matches!(effect, OnSuccess::Nothing) {
            self.take_effect(effect);
        }
    }

    /// Applies an effect that does not concern prepared statements.
    #[inline(never)]
    fn take_effect(&mut self, effect: OnSuccess) {
        let server = &mut *self.server;
        match effect {
            OnSuccess::Nothing
            | OnSuccess::Define { .. }
            | OnSuccess::DefineAgain
            | OnSuccess::Hold { .. }
            | OnSuccess::Forget(_)
            | OnSuccess::Attempt(_)
            | OnSuccess::Describe { .. }
            | OnSuccess::Compare { .. } => {}
            OnSuccess::Check(Some(findings)) => server.on_checked(self.core, &findings),
            OnSuccess::Check(None) => {
                let text = "the server's answer is malformed";
                self.on_failed_check(&ErrorFields::error(NodeError::Malformed.with(text)));
            }
            OnSuccess::ReadSettings => {
                server.unread.end(&mut server.conn, &mut server.pins);
                server.note_found_pins(self.core);
                server.note_pins(self.core, self.state, None);
            }
            OnSuccess::Ping => note_answer(&server.conn, micros()),
            OnSuccess::Begin => {
                self.transaction.take_begin();
                server.transaction.deferred.take_begin();
                server.exchange.end_replay();
            }
            OnSuccess::Align(settings) => server.conn.state.settings = settings,
            OnSuccess::Run(effects) => {
                server.pins.join(effects.pins);
                (self.core.account.login.names).add_those_of(effects.changes());
                for change in effects.changes() {
                    server.change(self.state, self.identity, change);
                }
                server.note_pins(self.core, self.state, Some(&effects.text));
            }
        }
    }

    /// Handles a check that the server has not answered.
    #[cold]
    pub(crate) fn on_failed_check(&mut self, fields: &ErrorFields) {
        if let Some(warning) = self
            .server
            .on_failed_check(self.core, self.entry.id(), fields)
        {
            self.client
                .encode(&self.core.ctx, |out| warning.encode(out));
        }
    }

    /// Settles a request whose ReadyForQuery has arrived.
    #[inline]
    pub(crate) fn settle(&mut self) {
        let server = &*self.server;
        // The answer to a timed statement was noted when the statement was counted.
        if (server.request.config.as_ref()).is_some_and(|config| !config.pgsql.times_statements()) {
            note_answer(&server.conn, micros());
        }
        self.end_request();
    }

    /// Settles the request in flight, which is a `command` that the session has answered.
    pub(crate) fn on_deferred(&mut self, command: Command) {
        let transaction = &mut self.server.transaction;
        let status = match &command {
            Command::Begin(begin) => {
                transaction.settings.note_text(begin.facts(), None);
                TransactionStatus::InTransaction
            }
            Command::Savepoint { .. } | Command::Release(_) => TransactionStatus::InTransaction,
            Command::End(_) => {
                self.server.conn.traffic().transactions.add(1);
                TransactionStatus::Idle
            }
        };
        let pause = || (self.identity.worker.pauses).begin(self.entry.signaller(Signal::Review));
        self.server.transaction.deferred.add(command, pause);
        self.on_ready(status);
        self.end_request();
    }

    fn end_request(&mut self) {
        const ENDS: Effects = Effects::MAY_UNPIN
            .with(Effects::UNLISTEN)
            .with(Effects::DISCARD_TEMP);
        let server = &*self.server;
        if server.request.writes == Writes::Data {
            self.core
                .note_write(&self.config().pgsql, server.conn.hostgroup());
        }
        let server = &mut *self.server;
        server
            .check
            .doubt_pins_if(server.request.effects.intersects(ENDS));
        // PostgreSQL 18 leaves the pipeline's transaction open here. After a Sync that runs
        // nothing, it then reports no transaction, still has one, and fails the next statement.
        server.conn.tainted |= server.request.opening == Opening::EndsPipeline
            && server.conn.status == TransactionStatus::InTransaction;
        server.request.evaluated = None;
        server.end_write(false);
        server.unread.note_commits(&server.request, server.pins);
        server.warnings.settle(server.is_kept());
        server.exchange = Exchange::Plain;
        server.cancellation = None;
        if server.request.may_notify()
            && let Some(notifier) = &mut server.conn.state.notifier
        {
            notifier.end();
        }
        server.note_pins(self.core, self.state, None);
        let is_idle = server.conn.status == TransactionStatus::Idle;
        if is_idle && !server.transaction.schema.is_announced() {
            server.announce_ddl(self.core);
        }
        let has_ddl = is_idle && server.transaction.schema.ddl().is_some();
        server.settle_hold(self.core, self.state, has_ddl);
        if is_idle {
            let ended = std::mem::take(&mut server.transaction);
            for key in ended.spoiled {
                server.conn.state.prepared.retire(key);
            }
            if ended.schema.has_new_defaults() {
                self.core.ctx.dialer.renew_connections();
            }
            self.state.portals.clear();
            if server.warnings.has_lowered_level() {
                server.warnings.restore_level(&mut server.conn);
            }
            if ended.settings.sets_date_style() {
                server.complete_date_style(self.state, self.identity);
            }
        }
    }

    /// Handles a CommandComplete. `tag` is the command tag with its terminating NUL.
    pub(super) fn on_complete(&mut self, tag: &[u8]) {
        let server = &mut *self.server;
        let Some(head) = server.conn.due.head_mut() else {
            return;
        };
        if head.expects == Expects::OwnCommands && tag == b"DISCARD ALL\0" {
            return;
        }
        let rows = rows_of(tag);
        if tag == b"RELEASE\0" && head.audience == Audience::Client {
            server.transaction.deferred.forget_savepoints();
        }
        let read = server
            .request
            .read
            .take_if(|_| head.audience == Audience::Client);
        if head.is_logged {
            self.entry.log.with(|trace| trace.add_rows(rows));
        }
        if let Some(timer) = &mut head.timer {
            timer.rows.affected += rows.affected;
            timer.rows.sent += rows.sent;
        }
        if let OnSuccess::Run(effects) = &mut head.on_success {
            effects.completed += 1;
        }
        if let Some(read) = read {
            server.conn.note_read(&read, rows.sent <= MAX_ROWS);
        }
        match tag {
            b"DISCARD ALL\0" => {
                server.on_discard_all(self.core, self.entry, self.state, self.identity)
            }
            b"DEALLOCATE ALL\0" => server.conn.state.prepared.clear(),
            b"DO\0" if server.request.effects.contains(Effects::DEFINES_FUNCTION) => {
                server.transaction.schema.note_new_functions()
            }
            _ if CODE_TAGS.iter().any(|object| tag.ends_with(object)) => {
                server.transaction.schema.note_new_functions()
            }
            b"ALTER ROLE\0" | b"DROP ROLE\0" | b"ALTER DATABASE\0" | b"DROP DATABASE\0" => {
                server.transaction.schema.note_new_defaults()
            }
            b"SAVEPOINT\0" => server.doubt_transaction(&self.state.settings),
            b"COMMIT\0" => {
                server.transaction.deferred.forget_savepoints();
                server.transaction.settings.commit();
                // The client may read this tag long before the request ends, or chain a transaction.
                server.announce_ddl(self.core);
                server.transaction.schema.note_commit(server.request.class);
            }
            b"PREPARE TRANSACTION\0" => {
                server.transaction.deferred.forget_savepoints();
                server.transaction.settings.commit();
            }
            b"ROLLBACK\0" => {
                server.transaction.deferred.forget_savepoints();
                server.check.doubt_pins();
                server.undo_settings(self.state);
            }
            _ => {}
        }
    }

    /// Handles a ParameterDescription, a RowDescription or NoData.
    pub(crate) fn on_description(&mut self, message: u8, body: &[u8]) -> Result<(), ChangedRows> {
        let server = &mut *self.server;
        let conn = &mut ***server.conn;
        let share = |statement: &PreparedStatement, types, rows| {
            let parsed = ParsedStatement {
                id: statement.id(),
                text: Rc::clone(&statement.text),
                settings: conn.state.settings.parse_parameters(),
                types,
                rows,
                is_private: server.transaction.settings.has_local() || server.pins.has_state(),
            };
            self.identity.worker.registry.borrow_mut().settle(parsed)
        };
        let mut map = StatementMap::new(&mut conn.state.prepared, &mut conn.due);
        map.on_description(&mut self.state.statements, message, body, share)
    }
}

/// The endings of the command tags of statements that create or change functions.
const CODE_TAGS: [&[u8]; 4] = [
    b" FUNCTION\0",
    b" PROCEDURE\0",
    b" ROUTINE\0",
    b" EXTENSION\0",
];

impl AttachedServer {
    /// Forgets all state of the session, as its server has done.
    #[cold]
    fn on_discard_all(
        &mut self,
        core: &mut PgsqlCore,
        entry: &SessionEntry,
        state: &mut SessionState,
        identity: &PgsqlIdentity,
    ) {
        self.conn.tainted |=
            self.pins.has_hidden_state() || self.conn.state.init_connect().is_some();
        self.unread.end(&mut self.conn, &mut self.pins);
        self.pins.discard();
        core.parking.close_all();
        core.hold.discard();
        // From here on, the session counts as another client. This connection keeps its seed.
        core.reset_marked();
        core.owner = Owner::default();
        let has_residue = self.conn.state.residue.exists();
        self.conn.mark_if(has_residue, &core.owner);
        self.conn.claim();
        self.conn.state.forget();
        self.conn.state.settings = identity.start.discarded();
        state.settings = identity.start.clone();
        state.sequences.discard();
        core.account.login.first_asked = None;
        self.check.giving_way.begin();
        core.account.pool.close_reserved_of(entry.holder());
    }

    /// Attributes new pins to `text`, or else to the request's last statement.
    #[inline]
    fn note_pins(&mut self, core: &PgsqlCore, state: &SessionState, text: Option<&KnownStatement>) {
        if self.pins.is_empty() {
            return;
        }
        let bound = || state.portals.last().map(|portal| &*portal.text.scanned);
        let unknown = KnownStatement::default();
        let text = text
            .or(self.request.text.as_deref())
            .or_else(bound)
            .unwrap_or(&unknown);
        let pins = (self.pins, &mut self.tickets);
        core.note_pins(pins, self.conn.hostgroup(), "", PinSource::Statement(text));
    }

    /// Tells all nodes of the transaction's DDL, if it has any.
    #[inline]
    fn announce_ddl(&mut self, core: &PgsqlCore) {
        if let Some(notice) = self.transaction.schema.notice(core, self.conn.hostgroup()) {
            self.delivery = core.ctx.announce(&notice);
        }
    }

    /// Records the answered request if its verdict is outdated. With `has_ddl`, the request has ended
    /// a transaction with DDL.
    #[inline]
    fn settle_hold(&mut self, core: &mut PgsqlCore, state: &SessionState, has_ddl: bool) {
        if let Some(view) = core.lookup.outdated_view(self.request.verdict.basis) {
            // The texts of a provisional request were recorded when they were sent. Any other
            // request may have waited for the DDL's lock, and then run its code.
            let is_recorded = has_ddl || self.request.verdict.basis.is_provisional();
            let bound = state.portals.iter().map(|portal| &portal.text.scanned);
            let texts = (self.request.text.iter().chain(bound)).filter(|_| !is_recorded);
            let catalogs = &core.ctx.catalogs;
            (core.hold).record(catalogs, &view, &mut self.conn, "", texts, has_ddl);
        }
    }
}

/// Affected and returned rows of a CommandComplete: `SELECT 5`, `INSERT 0 1`, `COPY 3`.
pub(crate) fn rows_of(tag: &[u8]) -> RowCounts {
    let tag = tag.strip_suffix(b"\0").unwrap_or(tag);
    let digits = tag
        .rsplit(|byte| !byte.is_ascii_digit())
        .next()
        .unwrap_or_default();
    let count = digits.iter().fold(0, |count: u64, digit| {
        count.wrapping_mul(10).wrapping_add(u64::from(digit - b'0'))
    });
    let returns = [&b"SELECT "[..], b"FETCH ", b"SHOW "]
        .iter()
        .any(|start| tag.starts_with(start));
    RowCounts {
        affected: if returns { 0 } else { count },
        sent: if returns { count } else { 0 },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_of_command_tags() {
        let table: [(&[u8], (u64, u64)); 8] = [
            (b"SELECT 5\0", (0, 5)),
            (b"FETCH 2\0", (0, 2)),
            (b"INSERT 0 3\0", (3, 0)),
            (b"UPDATE 4\0", (4, 0)),
            (b"COPY 7\0", (7, 0)),
            (b"BEGIN\0", (0, 0)),
            (b"CREATE TABLE\0", (0, 0)),
            (b"SHOW\0", (0, 0)),
        ];
        for (tag, want) in table {
            let rows = rows_of(tag);
            assert_eq!(
                (rows.affected, rows.sent),
                want,
                "{}",
                String::from_utf8_lossy(tag)
            );
        }
    }
}
