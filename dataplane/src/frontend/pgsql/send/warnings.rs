//! Keeps the server's warnings on while a request may commit.
//!
//! A commit whose wait for a standby is cancelled directly on the server, or ended by
//! `statement_timeout`, reports success. Only a warning shows that no standby has the commit. So for
//! a client with `client_min_messages = error` the session lowers the level, drops the warnings
//! itself, and restores the level after the transaction.
//!
//! A request can also raise the level itself, in its text or in code that it runs. Its commit is then
//! *confirmed*: the session commits one more WAL record with warnings on, and only then passes the
//! request's ReadyForQuery. A standby that has this record has all earlier ones.

use std::error::Error;

use quorumsql_servers::backend::pgsql::MESSAGE_LEVEL;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::sharing::CodeEffects;
use quorumsql_wire::pgsql::backend::{TransactionStatus, tag};
use quorumsql_wire::pgsql::frontend;
use quorumsql_wire::sql::{
    Effects, SessionChange, SettingValue, StatementClass, StatementFacts, Suspect, Transaction,
    quote,
};

use crate::frontend::pgsql::answer::settle::SETS;
use crate::frontend::pgsql::failure::failover::ends_ack_wait;
use crate::frontend::pgsql::request::Writes;
use crate::frontend::pgsql::{AttachedServer, PgsqlCore};

/// Lowers a level that only the server knows, until the transaction ends.
const SHOW_UNTIL_COMMIT: &str = "SELECT pg_catalog.set_config('client_min_messages', 'warning', true) \
    WHERE pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error'";

/// Commits a WAL record where commits wait for a standby, and returns no row. Every role may write
/// such a message, which changes no table.
const CONFIRM: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
    SET LOCAL client_min_messages = warning; SELECT WHERE CASE WHEN pg_catalog.pg_is_in_recovery() \
    OR pg_catalog.current_setting('synchronous_standby_names') OPERATOR(pg_catalog.=) '' THEN false \
    ELSE pg_catalog.pg_logical_emit_message(true, 'quorumsql', '') IS NULL END";

/// Why the outcome of a request is unknown if its confirmation fails.
const UNCONFIRMED: &str = "it may have set client_min_messages = error, and this node could not \
    confirm that a standby has its commit";

/// For how long the level may be `error` although the session has not lowered it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Hiding {
    No,
    /// The session knows of the change once the request has ended.
    InRequest,
    /// The change may last as long as the session keeps its connection.
    WhileKept,
}

fn is_error(level: &str) -> bool {
    level.eq_ignore_ascii_case("error")
}

impl AttachedServer {
    /// Notes whether a text that is sent may raise the level, by its `changes` or by its `code`.
    pub(crate) fn note_hiding(
        &mut self,
        text: &StatementFacts,
        changes: &[SessionChange],
        code: &CodeEffects,
    ) {
        let resets_to_error = || {
            is_error(self.conn.state.default_message_level())
                && !text.effects.contains(Effects::DISCARD_ALL)
        };
        let raises = |change: &SessionChange| match change {
            SessionChange::Set(name, SettingValue::Text(level)) => {
                name == MESSAGE_LEVEL && is_error(level)
            }
            SessionChange::Reset(name) => name == MESSAGE_LEVEL && resets_to_error(),
            SessionChange::ResetAll => resets_to_error(),
            SessionChange::Set(name, _)
            | SessionChange::Unread(name)
            | SessionChange::Local(name) => name == MESSAGE_LEVEL || name.is_empty(),
            SessionChange::Call(_) | SessionChange::Unfollowed => true,
            SessionChange::Deallocate(_) | SessionChange::DeallocateAll => false,
        };
        let sets_any = text.effects.contains(Effects::SET_CONFIG)
            && changes.contains(&SessionChange::Unfollowed);
        let is_unread = code.pin().is_some() || code.suspects.has(&Suspect::Anything);
        if code.hides_warnings || is_unread || sets_any {
            self.hiding = Hiding::WhileKept;
        } else if changes.iter().any(raises) {
            self.hiding = self.hiding.max(Hiding::InRequest);
        }
    }

    /// Forgets the doubts that end with the request.
    #[inline]
    pub(crate) fn settle_hiding(&mut self) {
        if self.hiding != Hiding::WhileKept || !self.is_kept() {
            self.hiding = Hiding::No;
        }
    }

    /// Handles the ReadyForQuery of a write, or a message that answers its confirmation. Returns
    /// whether the client does not get the message. An error says why the outcome is unknown.
    #[inline]
    pub(crate) fn confirm_commit(
        &mut self,
        core: &PgsqlCore,
        message: u8,
        body: &[u8],
    ) -> Result<bool, Box<dyn Error>> {
        if self.is_confirming {
            return self.on_confirmation(message, body);
        }
        // A batch may have begun as a read, for which nothing lowers the level.
        let is_missed = || {
            !self.has_lowered_level
                && !self.request.ends
                && is_error(self.conn.state.message_level())
        };
        if self.hiding == Hiding::No && !is_missed() {
            return Ok(false);
        }
        self.begin_confirmation(core, TransactionStatus::decode(body)?)
    }

    /// The request's own entry stays due, and the confirmation's ReadyForQuery completes it.
    #[cold]
    fn begin_confirmation(
        &mut self,
        core: &PgsqlCore,
        status: TransactionStatus,
    ) -> Result<bool, Box<dyn Error>> {
        let due = &self.conn.due;
        let is_synchronous = self.conn.state.is_synchronous();
        let may_wait = is_synchronous || core.ctx.config().pgsql.is_writer(self.conn.hostgroup());
        let only_sets = self.request.writes == Writes::Settings;
        if !may_wait || due.is_own_next() || only_sets || !self.may_commit() {
            return Ok(false);
        }
        let is_last =
            (due.head().zip(due.last())).is_some_and(|(head, last)| std::ptr::eq(head, last));
        if status == TransactionStatus::Idle && is_last {
            self.end_replay();
            self.write(|out| frontend::query(out, CONFIRM.as_bytes()));
            // A Query destroys the server's unnamed statement.
            self.conn.state.prepared.unnamed = 0;
            self.is_confirming = true;
            return Ok(true);
        }
        // The next transaction has begun, so the connection can commit nothing of its own.
        let has_committed = self.request.ends || status == TransactionStatus::Idle;
        if has_committed && is_synchronous && self.conn.state.is_direct {
            return Err(self.unconfirmed());
        }
        Ok(false)
    }

    #[cold]
    fn on_confirmation(&mut self, message: u8, body: &[u8]) -> Result<bool, Box<dyn Error>> {
        match message {
            tag::NOTICE if ends_ack_wait(body) => Err(self.unacknowledged()),
            // A server that only speaks the protocol rejects the question, as it did at the login.
            tag::ERROR if self.conn.state.is_direct => Err(self.unconfirmed()),
            tag::NOTIFICATION | tag::PARAMETER_STATUS => Ok(false),
            tag::READY => {
                self.is_confirming = false;
                Ok(false)
            }
            _ => Ok(true),
        }
    }

    fn unconfirmed(&mut self) -> Box<dyn Error> {
        self.request.ends = true;
        self.end_replay();
        UNCONFIRMED.into()
    }

    /// Precedes the request in flight with a statement that lowers the level, if it needs one.
    #[inline]
    pub(crate) fn show_warnings(&mut self, config: &Snapshot) {
        if !self.request.may_write() && !self.request.ends {
            return;
        }
        let is_hidden = is_error(self.conn.state.message_level());
        if is_hidden || !self.transaction.local.is_empty() || self.pins.has(Pin::Unread) {
            self.lower_level(config, is_hidden);
        }
    }

    #[cold]
    fn lower_level(&mut self, config: &Snapshot, is_hidden: bool) {
        let status = self.conn.status;
        // A writer may have got its synchronous standbys after the login.
        let may_wait =
            self.conn.state.is_synchronous() || config.pgsql.is_writer(self.conn.hostgroup());
        if !may_wait || status == TransactionStatus::Failed || !self.request.may_commit_in(status) {
            return;
        }
        let is_open = status == TransactionStatus::InTransaction;
        let only_commits = self.request.class == StatementClass::Transaction(Transaction::Commit);
        let mut local = self.transaction.local.iter();
        let may_be_hidden = local.any(|name| name == MESSAGE_LEVEL || name.is_empty())
            || self.pins.has(Pin::Unread);
        if is_hidden && !(is_open && only_commits) {
            self.has_lowered_level = true;
            self.precede_request("SET client_min_messages = warning");
        } else if is_open && (is_hidden || may_be_hidden) {
            self.precede_request(SHOW_UNTIL_COMMIT);
        }
    }

    /// Whether a notice is a warning that the client has turned off.
    pub(crate) fn is_unwanted(&self, notice: &[u8]) -> bool {
        let mut fields = notice.split(|byte| *byte == 0);
        (self.has_lowered_level || self.request.ends)
            && is_error(self.conn.state.message_level())
            && !self.request.effects.intersects(SETS)
            && self.transaction.local.is_empty()
            && fields.any(|field| field == b"VWARNING")
    }

    /// Gives an idle connection its session's level again.
    #[cold]
    pub(crate) fn restore_level(&mut self) {
        self.has_lowered_level = false;
        let state = &self.conn.state;
        // A RESET would also undo what `init_connect` has set.
        let is_set = state.settings.get(MESSAGE_LEVEL).is_some() || state.init_connect().is_some();
        let sql = match state.message_level() {
            level if is_set && !level.is_empty() => {
                format!("SET {MESSAGE_LEVEL} = {}", quote::string(level))
            }
            _ => format!("RESET {MESSAGE_LEVEL}"),
        };
        self.send_question(OnSuccess::Nothing, &sql);
    }

    fn precede_request(&mut self, sql: &str) {
        // A Query would close the unnamed portal, which only the client's own Query does too.
        if self.request.text.is_some() {
            self.send_question(OnSuccess::Nothing, sql);
        } else {
            self.send_own_statement(sql);
        }
    }
}
