//! The settle step: applies the server's answers to a session and its connection.
//!
//! A statement changes the session's state only when the server has answered it, because the
//! statement may fail.

use std::rc::Rc;

use quorumsql_config::rules::Multiplex;
use quorumsql_errors::NodeError;
use quorumsql_io::ticker::micros;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_servers::backend::pgsql::names::UNKNOWN_NAMES;
use quorumsql_servers::backend::pgsql::pending::{
    Audience, Expects, OnSuccess, PendingResponse, TextEffects,
};
use quorumsql_servers::backend::pgsql::prepared::{
    ChangedRows, ParsedStatement, PreparedStatement, StatementMap,
};
use quorumsql_servers::backend::pgsql::settings::{APPLICATION_NAME, DATE_STYLE, changes_literals};
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::Owner;
use quorumsql_servers::pool::pipelining::MAX_ROWS;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::sharing::{CatalogSource, CodeEffects, may_add_code};
use quorumsql_wire::pgsql::backend::{self, TransactionStatus};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::sql::{Effects, SessionChange, SettingValue, StatementClass, Transaction};

use super::relay::Replacement;
use crate::frontend::pgsql::attached::required;
use crate::frontend::pgsql::observe::log::count;
use crate::frontend::pgsql::plan::names::note_sent;
use crate::frontend::pgsql::request::{Opening, Writes};
use crate::frontend::pgsql::{
    AttachedServer, Exchange, PgsqlCore, PgsqlIdentity, PgsqlSession, SessionState,
};
use crate::session::parts::{PinSource, note_answer};
use crate::worker::session::SessionEntry;

/// The effects of statements after which a ParameterStatus is expected.
pub(crate) const SETS: Effects = Effects::SESSION_SETTING
    .with(Effects::SET_CONFIG)
    .with(Effects::TRANSACTION_SETTING)
    .with(Effects::DISCARD_ALL);

impl PgsqlSession {
    /// Handles a response that has completed without an error.
    pub(crate) fn on_success(&mut self, done: PendingResponse) {
        if done.limit.is_some() {
            self.deadline.end_statement();
        }
        if done.is_logged {
            self.entry.log.with(|trace| trace.finish());
        }
        let server = required(self.server.as_deref());
        if let Some(timer) = &done.timer {
            let ended = count(self.log(), Some(server), &self.config(), timer);
            note_answer(&server.conn, ended);
            let prepared = &mut required(self.server.as_deref_mut()).conn.state.prepared;
            prepared.note_time(ended - timer.started);
        }
        if let Some(capture) = done.mirrored {
            required(self.server.as_deref()).end_mirror(
                &self.core,
                &self.state,
                &self.identity.worker,
                &self.config(),
                *capture,
            );
        }
        let server = required(self.server.as_deref_mut());
        server.note_for_replay(&done.on_success);
        let names = &mut self.state.statements;
        let effect = (server.conn.statements()).on_success(names, done.expects, done.on_success);
        if !matches!(effect, OnSuccess::Nothing) {
            self.take_effect(effect);
        }
    }

    /// Applies an effect that does not concern prepared statements.
    #[inline(never)]
    fn take_effect(&mut self, effect: OnSuccess) {
        let server = required(self.server.as_deref_mut());
        match effect {
            OnSuccess::Nothing
            | OnSuccess::Define { .. }
            | OnSuccess::DefineAgain
            | OnSuccess::Hold { .. }
            | OnSuccess::Forget(_)
            | OnSuccess::Attempt(_)
            | OnSuccess::Describe { .. }
            | OnSuccess::Compare { .. } => {}
            OnSuccess::Check(Some(findings)) => server.on_checked(&mut self.core, &findings),
            OnSuccess::Check(None) => {
                let text = "the server's answer is malformed";
                self.on_failed_check(&ErrorFields::error(NodeError::Malformed.with(text)));
            }
            OnSuccess::ReadSettings => {
                server.end_reading();
                server.note_found_pins(&self.core);
                server.note_pins(&self.core, &self.state, None);
            }
            OnSuccess::Ping => note_answer(&server.conn, micros()),
            OnSuccess::Begin => self.begin = None,
            OnSuccess::Align(settings) => server.conn.state.settings = settings,
            OnSuccess::Run(effects) => {
                server.pins.join(effects.pins);
                (self.core.account.login.names).add_those_of(effects.changes());
                for change in effects.changes() {
                    server.change(&mut self.state, &self.identity, change);
                }
                server.note_pins(&self.core, &self.state, Some(&effects.text));
            }
        }
    }

    /// Settles a request whose ReadyForQuery has arrived.
    pub(crate) fn settle(&mut self) {
        const ENDS: Effects = Effects::MAY_UNPIN
            .with(Effects::UNLISTEN)
            .with(Effects::DISCARD_TEMP);
        let server = required(self.server.as_deref());
        if server.request.writes == Writes::Data {
            self.core
                .note_write(&self.config().pgsql, server.conn.hostgroup());
        }
        let server = required(self.server.as_deref_mut());
        // The answer to a timed statement was noted when the statement was counted.
        if (server.request.config.as_ref()).is_some_and(|config| !config.pgsql.times_statements()) {
            note_answer(&server.conn, micros());
        }
        server.check.may_have_ended |= server.request.effects.intersects(ENDS);
        // PostgreSQL 18 leaves the pipeline's transaction open here. After a Sync that runs
        // nothing, it then reports no transaction, still has one, and fails the next statement.
        server.conn.tainted |= server.request.opening == Opening::EndsPipeline
            && server.conn.status == TransactionStatus::InTransaction;
        server.request.evaluated = None;
        server.end_write(false);
        server.note_commits_of_unread();
        server.settle_hiding();
        (server.exchange, server.cancellation) = (Exchange::Plain, None);
        if server.request.may_notify()
            && let Some(notifier) = &mut server.conn.state.notifier
        {
            notifier.end();
        }
        server.note_pins(&self.core, &self.state, None);
        let is_idle = server.conn.status == TransactionStatus::Idle;
        if is_idle && !server.transaction.is_announced {
            server.announce_ddl(&self.core);
        }
        let has_ddl = is_idle && server.transaction.ddl.is_some();
        server.settle_hold(&mut self.core, &self.state, has_ddl);
        if is_idle {
            let ended = std::mem::take(&mut server.transaction);
            for key in ended.spoiled {
                server.conn.state.prepared.retire(key);
            }
            if ended.redefines {
                self.core.ctx.dialer.renew_connections();
            }
            self.state.portals.clear();
            if server.has_lowered_level {
                server.restore_level();
            }
            if ended.sets_date_style {
                server.complete_date_style(&mut self.state, &self.identity);
            }
        }
    }
}

/// The lower-case name of a reported parameter, if it follows a session whose dynamic SQL has set it.
fn followed_name(reported: &[u8]) -> Option<&'static str> {
    ["datestyle", "intervalstyle", "search_path", "timezone"]
        .into_iter()
        .find(|name| reported.eq_ignore_ascii_case(name.as_bytes()))
}

/// Affected and returned rows of a CommandComplete: `SELECT 5`, `INSERT 0 1`, `COPY 3`.
pub(crate) fn rows_of(tag: &[u8]) -> RowCounts {
    let tag = tag.strip_suffix(b"\0").unwrap_or(tag);
    let digits = tag
        .rsplit(|byte| !byte.is_ascii_digit())
        .next()
        .unwrap_or_default();
    let count = String::from_utf8_lossy(digits).parse().unwrap_or(0);
    let returns = [&b"SELECT "[..], b"FETCH ", b"SHOW "]
        .iter()
        .any(|start| tag.starts_with(start));
    RowCounts {
        affected: if returns { 0 } else { count },
        sent: if returns { count } else { 0 },
    }
}

impl AttachedServer {
    /// Applies a statement's change to the session and its open transaction.
    #[cold]
    fn change(
        &mut self,
        state: &mut SessionState,
        identity: &PgsqlIdentity,
        change: &SessionChange,
    ) {
        state.made_names.add_those_of(std::slice::from_ref(change));
        state.made_names.remove(UNKNOWN_NAMES);
        let name = match change {
            SessionChange::Deallocate(name) => {
                return drop(state.statements.remove(name.as_bytes()));
            }
            SessionChange::DeallocateAll => {
                return state.statements.retain(|name, _| name.is_empty());
            }
            // Custom settings, which have a dot in their names, do not affect the server.
            SessionChange::Local(name) if name.contains('.') => return,
            SessionChange::Local(name) if self.transaction.local.contains(name) => return,
            SessionChange::Local(name) => return self.transaction.local.push(name.clone()),
            SessionChange::Unfollowed | SessionChange::Call(_) => return self.pins.add(Pin::Set),
            SessionChange::Set(name, _)
            | SessionChange::Reset(name)
            | SessionChange::Unread(name) => name.as_str(),
            SessionChange::ResetAll => "",
        };
        // RESET ALL does not restore what a function in `init_connect` has set.
        self.conn.tainted |= name.is_empty() && self.conn.state.init_connect().is_some();
        if self.transaction.is_opaque || matches!(change, SessionChange::Unread(_)) {
            return self.doubt(name, &state.settings);
        }
        let transaction = &mut self.transaction;
        transaction
            .before
            .get_or_insert_with(|| state.settings.clone());
        transaction.sets_date_style |=
            matches!(change, SessionChange::Set(..)) && name == DATE_STYLE;
        let all = state.settings.names().filter(|_| name.is_empty());
        for name in all.chain([name]) {
            if transaction.changed.len() >= crate::frontend::pgsql::acquire::unread::LIMIT {
                // The list could not be read back from the server anyway.
                self.pins.add(Pin::Set);
            } else if !transaction.changed.iter().any(|known| known == name) {
                transaction.changed.push(name.into());
            }
        }
        self.follow(state, identity, change);
    }

    /// Applies `change` to the settings of the session and of its connection.
    pub(crate) fn follow(
        &mut self,
        state: &mut SessionState,
        identity: &PgsqlIdentity,
        change: &SessionChange,
    ) {
        let has_name =
            self.conn.state.settings.get(APPLICATION_NAME) == state.settings.get(APPLICATION_NAME);
        if state.settings.apply(change, &identity.start).is_err() {
            self.pins.add(Pin::Set);
        }
        state.settings = std::mem::take(&mut state.settings)
            .shared(&mut identity.worker.parameters.borrow_mut());
        let settings = state.settings.behind(change);
        let sets_name = matches!(change, SessionChange::Set(name, _) if name == APPLICATION_NAME);
        self.conn.state.settings = if has_name || sets_name {
            settings
        } else {
            settings.without_name()
        };
    }

    /// Attributes new pins to `text`, or else to the request's last statement.
    #[inline]
    pub(crate) fn note_pins(
        &mut self,
        core: &PgsqlCore,
        state: &SessionState,
        text: Option<&KnownStatement>,
    ) {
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

    /// Restores the settings from before a transaction that was, or will be, rolled back.
    #[cold]
    pub(crate) fn undo_settings(&mut self, state: &mut SessionState) {
        if !self.transaction.is_opaque
            && let Some(before) = self.transaction.before.take()
        {
            self.conn.state.settings = before.clone();
            state.settings = before;
        }
    }

    /// Handles a ParameterStatus. A change that no SET explains was made by a function, or by a
    /// reload of the server's configuration.
    #[cold]
    pub(crate) fn on_parameter(
        &mut self,
        state: &mut SessionState,
        identity: &PgsqlIdentity,
        body: &[u8],
    ) -> Replacement {
        let (name, value) = backend::decode_parameter_status(body)?;
        let before = str::from_utf8(name)
            .ok()
            .and_then(|name| self.conn.state.reported(name))
            .map(str::to_owned);
        self.conn.state.note_parameter(name, value);
        let is_own = self
            .conn
            .due
            .head()
            .is_some_and(|head| head.expects == Expects::OwnCommands)
            && !self.conn.due.is_attempt_next();
        let changes = !self.transaction.local.is_empty()
            || !self.transaction.changed.is_empty()
            || !self.unread.names.is_empty()
            || self.request.effects.intersects(SETS);
        let is_expected = is_own || changes;
        if name == b"in_hot_standby" {
            // `in_hot_standby` changes when the server is promoted, so have the server probed.
            self.conn.suspect();
        } else if !is_expected
            && self.check.suspects_anything()
            && let Some(name) = followed_name(name)
        {
            self.doubt(name, &state.settings);
        } else if !is_expected {
            self.note_surprise(name, before);
        }
        if is_own || name != APPLICATION_NAME.as_bytes() {
            return Ok(is_own.then(Vec::new));
        }
        // Server connections are opened without an `application_name`, so a reset reports an empty
        // one. The client expects its start-up value.
        let value = if value.is_empty() {
            identity
                .start
                .get(APPLICATION_NAME)
                .unwrap_or_default()
                .as_bytes()
        } else {
            value
        };
        let mut message = Vec::new();
        if *state.told_name != *value {
            state.told_name = value.into();
            backend::parameter_status(&mut message, name, value);
        }
        Ok(Some(message))
    }

    /// Handles a CommandComplete. `tag` is the command tag with its terminating NUL.
    pub(crate) fn on_complete(
        &mut self,
        core: &mut PgsqlCore,
        entry: &SessionEntry,
        state: &mut SessionState,
        identity: &PgsqlIdentity,
        tag: &[u8],
    ) {
        let Some(head) = self.conn.due.head_mut() else {
            return;
        };
        if head.expects == Expects::OwnCommands && tag == b"DISCARD ALL\0" {
            return;
        }
        let rows = rows_of(tag);
        let read = self
            .request
            .read
            .take_if(|_| head.audience == Audience::Client);
        if head.is_logged {
            entry.log.with(|trace| trace.add_rows(rows));
        }
        if let Some(timer) = &mut head.timer {
            timer.rows.affected += rows.affected;
            timer.rows.sent += rows.sent;
        }
        if let OnSuccess::Run(effects) = &mut head.on_success {
            effects.completed += 1;
        }
        if let Some(read) = read {
            self.conn.note_read(&read, rows.sent <= MAX_ROWS);
        }
        match tag {
            b"DISCARD ALL\0" => {
                self.conn.tainted |=
                    self.pins.has_hidden_state() || self.conn.state.init_connect().is_some();
                self.end_reading();
                self.pins.discard();
                core.parking.close_all();
                core.hold.discard();
                // From here on, the session counts as another client. This connection keeps its seed.
                core.reset_marked();
                core.owner = Owner::default();
                self.mark_if(self.conn.state.residue.exists(), core);
                self.conn.claim();
                self.conn.state.forget();
                self.conn.state.settings = identity.start.discarded();
                state.settings = identity.start.clone();
                state.sequences.discard();
                core.account.login.first_asked = None;
                self.give_way();
                core.account.pool.close_reserved_of(entry.holder());
            }
            b"DEALLOCATE ALL\0" => self.conn.state.prepared.clear(),
            b"DO\0" => {
                self.transaction.has_new_functions |=
                    self.request.effects.contains(Effects::DEFINES_FUNCTION)
            }
            _ if [
                &b" FUNCTION\0"[..],
                b" PROCEDURE\0",
                b" ROUTINE\0",
                b" EXTENSION\0",
            ]
            .iter()
            .any(|object| tag.ends_with(object)) =>
            {
                self.transaction.has_new_functions = true;
            }
            b"ALTER ROLE\0" | b"DROP ROLE\0" | b"ALTER DATABASE\0" | b"DROP DATABASE\0" => {
                self.transaction.redefines = true
            }
            b"SAVEPOINT\0" => self.doubt_transaction(&state.settings),
            b"COMMIT\0" => {
                self.transaction.before = None;
                // The client may read this tag long before the request ends, or chain a transaction.
                self.announce_ddl(core);
                // Other requests may run some of their DDL only after the COMMIT.
                self.transaction.is_announced =
                    self.request.class == StatementClass::Transaction(Transaction::Commit);
            }
            b"PREPARE TRANSACTION\0" => self.transaction.before = None,
            b"ROLLBACK\0" => {
                self.check.may_have_ended = true;
                self.undo_settings(state);
            }
            _ => {}
        }
    }

    /// Stores DateStyle as the server reports it, with both halves (format and field order).
    #[cold]
    fn complete_date_style(&mut self, state: &mut SessionState, identity: &PgsqlIdentity) {
        let Some(style) = self.conn.state.reported("DateStyle") else {
            return;
        };
        let change = SessionChange::Set(DATE_STYLE.into(), SettingValue::Text(style.into()));
        for settings in [&mut state.settings, &mut self.conn.state.settings] {
            if settings.apply(&change, &identity.start).is_err() {
                self.pins.add(Pin::Set);
            }
            *settings =
                std::mem::take(settings).shared(&mut identity.worker.parameters.borrow_mut());
        }
    }

    /// The effects that a text will have on its session if it succeeds. `bound` has the text's
    /// changes with the bound values, and `multiplex` comes from its rules.
    pub(crate) fn text_effects(
        &mut self,
        core: &mut PgsqlCore,
        identity: &PgsqlIdentity,
        config: &Snapshot,
        text: &Rc<KnownStatement>,
        bound: Option<Vec<SessionChange>>,
        multiplex: Option<Multiplex>,
    ) -> OnSuccess {
        let is_declared_stateless = multiplex == Some(Multiplex::AssumeStateless);
        let judgement = if is_declared_stateless {
            CodeEffects::default()
        } else {
            self.judge_text(core, config, text)
        };
        self.transaction.has_locks = self.transaction.has_locks && !text.ends
            || text.leaves_locks
            || judgement.writes && !text.calls_only_vectors;
        // No name tells whether code that drops a table drops the temporary one.
        let may_drop = judgement.writes || text.class == StatementClass::Other;
        self.check.may_have_ended |= may_drop && self.pins.has(Pin::Temporary);
        // A function's `SET search_path = …, pg_temp` makes no temporary object.
        self.check.may_have_ended |= text.effects.contains(Effects::TEMP_TABLE)
            && (text.definition.as_ref())
                .is_some_and(|ddl| ddl.may_have_effects || !ddl.routines.is_empty());
        self.mark_if(judgement.needs_reset, core);
        if !judgement.suspects.is_empty() {
            self.suspect(core, &judgement.suspects, Some(text));
        }
        self.transaction.has_ddl |= may_add_code(text);
        if let Some(definition) = &text.definition {
            self.transaction
                .ddl
                .get_or_insert_default()
                .merge(definition);
            self.transaction.is_announced = false;
        }
        if judgement.pin().is_none()
            && !is_declared_stateless
            && let Some(view) = core.lookup.outdated_view(self.request.verdict.basis)
        {
            (core.hold).record(&core.ctx.catalogs, &view, &mut self.conn, "", [text], false);
        }
        let is_judged =
            self.request.verdict.source == CatalogSource::Read && !is_declared_stateless;
        self.note_local_settings(text, is_judged.then_some(&judgement));
        if text.class == StatementClass::Write {
            self.note_weak_write(core, identity);
        }
        if text.effects.is_empty() && text.changes.is_empty() && judgement == CodeEffects::default()
        {
            return OnSuccess::Nothing;
        }
        let changes = bound.as_deref().unwrap_or(&text.changes);
        self.note_weak_changes(core, text, changes);
        self.note_hiding(text, changes, &judgement);
        let is_local = |change: &SessionChange| matches!(change, SessionChange::Local(_));
        self.transaction.has_local_settings |= changes.iter().any(is_local);
        // Noted before the answer, because a change that fails or is rolled back counts too.
        self.conn.state.has_other_literals |= changes.iter().any(changes_literals);
        let account = &mut core.account;
        let seen = &mut self.conn.state.names;
        let known = seen.len();
        note_sent(&mut account.login, seen, changes);
        if judgement.names_settings {
            account.login.names.add(UNKNOWN_NAMES);
            seen.add(UNKNOWN_NAMES);
        }
        identity.worker.names.note(&account.key, seen);
        if seen.len() > known && !account.login.takes_any_names {
            let counts = &core.ctx.shared().named_connections;
            counts.note(&core.origin.user, seen, known == 0);
        }
        let mut pins = if is_declared_stateless {
            PinSet::default()
        } else {
            PinSet::of_text(text)
        };
        // A reserved connection stays with its session anyway, and is reused after that.
        if self.conn.is_reserved() {
            pins.remove(Pin::BackendId);
        }
        self.conn.tainted |= pins.has(Pin::BackendId);
        let is_unfollowed = changes.contains(&SessionChange::Unfollowed);
        pins.add_if(Pin::Set, is_unfollowed && !is_declared_stateless);
        if let Some(pin) = judgement.pin().filter(|pin| !self.pins.has(*pin)) {
            pins.add(pin);
        }
        if pins.is_empty()
            && text.changes.is_empty()
            && !text.effects.intersects(Effects::KILLS | Effects::CANCELS)
        {
            return OnSuccess::Nothing;
        }
        OnSuccess::Run(Box::new(TextEffects {
            text: Rc::clone(text),
            bound,
            pins,
            completed: 0,
        }))
    }

    /// Handles a ParameterDescription, a RowDescription or NoData.
    pub(crate) fn on_description(
        &mut self,
        state: &mut SessionState,
        identity: &PgsqlIdentity,
        message: u8,
        body: &[u8],
    ) -> Result<(), ChangedRows> {
        let conn = &mut **self.conn;
        let share = |statement: &PreparedStatement, types, rows| {
            let parsed = ParsedStatement {
                id: statement.id(),
                text: Rc::clone(&statement.text),
                settings: conn.state.settings.parse_parameters(),
                types,
                rows,
                is_private: !self.transaction.local.is_empty() || self.pins.has_state(),
            };
            identity.worker.registry.borrow_mut().settle(parsed)
        };
        let mut map = StatementMap::new(&mut conn.state.prepared, &mut conn.due);
        map.on_description(&mut state.statements, message, body, share)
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
