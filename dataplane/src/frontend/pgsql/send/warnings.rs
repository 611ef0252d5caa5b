//! Keeps the server's warnings on while a request may commit.
//!
//! A commit whose wait for a standby is cancelled directly on the server, or ended by
//! `statement_timeout`, reports success. Only a warning shows that no standby has the commit. So for
//! a client with `client_min_messages = error` the session lowers the level, drops the warnings
//! itself, and restores the level after the transaction.
//!
//! A request can also raise the level itself, in its text or in code that it runs. The answer step
//! then confirms its commit.

use quorumsql_servers::backend::pgsql::MESSAGE_LEVEL;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{
    CodeEffects, Effects, SessionChange, SettingValue, StatementClass, StatementFacts, Suspect,
    Transaction, quote,
};

use crate::frontend::pgsql::changes::ChangedSettings;
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::request::Request;

/// Lowers a level that only the server knows, until the transaction ends.
const SHOW_UNTIL_COMMIT: &str = "SELECT pg_catalog.set_config('client_min_messages', 'warning', true) \
    WHERE pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error'";

/// The effects of statements after which a ParameterStatus is expected.
pub(crate) const SETS: Effects = Effects::SESSION_SETTING
    .with(Effects::SET_CONFIG)
    .with(Effects::TRANSACTION_SETTING)
    .with(Effects::DISCARD_ALL);

/// What a session knows about `client_min_messages` on its connection.
#[derive(Default)]
pub(crate) struct Warnings {
    /// The server has a lower `client_min_messages` than the session.
    has_lowered_level: bool,
    hiding: Hiding,
}

/// For how long the level may be `error` although the session has not lowered it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
enum Hiding {
    #[default]
    No,
    /// The session knows of the change once the request has ended.
    InRequest,
    /// The change may last as long as the session keeps its connection.
    WhileKept,
}

fn is_error(level: &str) -> bool {
    level.eq_ignore_ascii_case("error")
}

impl Warnings {
    /// Notes whether a text that is sent may raise the level, by its `changes` or by its `code`.
    pub(crate) fn note_text(
        &mut self,
        conn: &Connection,
        text: &StatementFacts,
        changes: &[SessionChange],
        code: &CodeEffects,
    ) {
        let resets_to_error = || {
            is_error(conn.state.default_message_level())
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
        let is_unread = code.lifelong().is_some() || code.suspects.has(&Suspect::Anything);
        if code.hides_warnings || is_unread || sets_any {
            self.hiding = Hiding::WhileKept;
        } else if changes.iter().any(raises) {
            self.hiding = self.hiding.max(Hiding::InRequest);
        }
    }

    /// Forgets the doubts that end with the request.
    #[inline]
    pub(crate) fn settle(&mut self, is_kept: bool) {
        if self.hiding != Hiding::WhileKept || !is_kept {
            self.hiding = Hiding::No;
        }
    }

    /// Whether the server may have hidden a warning about the commit of `request`.
    #[inline]
    pub(crate) fn may_be_hidden(&self, conn: &Connection, request: &Request) -> bool {
        // A batch may have begun as a read, for which nothing lowers the level.
        let is_missed =
            || !self.has_lowered_level && !request.ends && is_error(conn.state.message_level());
        self.hiding != Hiding::No || is_missed()
    }

    #[inline]
    pub(crate) fn has_lowered_level(&self) -> bool {
        self.has_lowered_level
    }

    /// Precedes the request in flight with a statement that lowers the level, if it needs one.
    #[inline]
    pub(crate) fn show(
        &mut self,
        conn: &mut Connection,
        request: &Request,
        pins: PinSet,
        settings: &ChangedSettings,
        config: &Snapshot,
    ) {
        if !request.may_write() && !request.ends {
            return;
        }
        let is_hidden = is_error(conn.state.message_level());
        if is_hidden || settings.has_local() || pins.has(Pin::Unread) {
            self.lower_level(conn, request, pins, settings, config, is_hidden);
        }
    }

    #[cold]
    fn lower_level(
        &mut self,
        conn: &mut Connection,
        request: &Request,
        pins: PinSet,
        settings: &ChangedSettings,
        config: &Snapshot,
        is_hidden: bool,
    ) {
        let status = conn.status;
        // A writer may have got its synchronous standbys after the login.
        let may_wait = conn.state.is_synchronous() || config.pgsql.is_writer(conn.hostgroup());
        if !may_wait || status == TransactionStatus::Failed || !request.may_commit_in(status) {
            return;
        }
        let is_open = status == TransactionStatus::InTransaction;
        let only_commits = request.class == StatementClass::Transaction(Transaction::Commit);
        let mut local = settings.local().iter();
        let may_be_hidden =
            local.any(|name| name == MESSAGE_LEVEL || name.is_empty()) || pins.has(Pin::Unread);
        if is_hidden && !(is_open && only_commits) {
            self.has_lowered_level = true;
            precede_request(conn, request, "SET client_min_messages = warning");
        } else if is_open && (is_hidden || may_be_hidden) {
            precede_request(conn, request, SHOW_UNTIL_COMMIT);
        }
    }

    /// Whether a notice is a warning that the client has turned off.
    pub(crate) fn is_unwanted(
        &self,
        conn: &Connection,
        request: &Request,
        settings: &ChangedSettings,
        notice: &[u8],
    ) -> bool {
        let mut fields = notice.split(|byte| *byte == 0);
        (self.has_lowered_level || request.ends)
            && is_error(conn.state.message_level())
            && !request.effects.intersects(SETS)
            && !settings.has_local()
            && fields.any(|field| field == b"VWARNING")
    }

    /// Gives an idle connection its session's level again.
    #[cold]
    pub(crate) fn restore_level(&mut self, conn: &mut Connection) {
        self.has_lowered_level = false;
        let state = &conn.state;
        // A RESET would also undo what `init_connect` has set.
        let is_set = state.settings.get(MESSAGE_LEVEL).is_some() || state.init_connect().is_some();
        let sql = match state.message_level() {
            level if is_set && !level.is_empty() => {
                format!("SET {MESSAGE_LEVEL} = {}", quote::string(level))
            }
            _ => format!("RESET {MESSAGE_LEVEL}"),
        };
        conn.send_question(OnSuccess::Nothing, &sql);
    }
}

fn precede_request(conn: &mut Connection, request: &Request, sql: &str) {
    // A Query would close the unnamed portal, which only the client's own Query does too.
    if request.text.is_some() {
        conn.send_question(OnSuccess::Nothing, sql);
    } else {
        conn.send_own_statement(sql);
    }
}
