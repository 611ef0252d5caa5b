//! Keeps the server's warnings on while a request may commit.
//!
//! A commit whose wait for a standby is cancelled directly on the server, or ended by
//! `statement_timeout`, reports success. Only a warning shows that no standby has the commit. So for
//! a client with `client_min_messages = error` the session lowers the level, drops the warnings
//! itself, and restores the level after the transaction.

use quorumsql_servers::backend::pgsql::MESSAGE_LEVEL;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{StatementClass, Transaction, quote};

use super::AttachedServer;

/// Lowers a level that only the server knows, until the transaction ends.
const SHOW_UNTIL_COMMIT: &str = "SELECT pg_catalog.set_config('client_min_messages', 'warning', true) \
    WHERE pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error'";

impl AttachedServer {
    /// Precedes the request in flight with a statement that lowers the level, if it needs one.
    #[inline]
    pub(super) fn show_warnings(&mut self, config: &Snapshot) {
        if !self.request.may_write() && !self.request.ends {
            return;
        }
        let is_hidden = (self.conn.state.message_level()).eq_ignore_ascii_case("error");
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
    pub(super) fn is_unwanted(&self, notice: &[u8]) -> bool {
        let mut fields = notice.split(|byte| *byte == 0);
        (self.has_lowered_level || self.request.ends)
            && (self.conn.state.message_level()).eq_ignore_ascii_case("error")
            && !self.request.effects.intersects(super::settle::SETS)
            && self.transaction.local.is_empty()
            && fields.any(|field| field == b"VWARNING")
    }

    /// Gives an idle connection its session's level again.
    #[cold]
    pub(super) fn restore_level(&mut self) {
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
