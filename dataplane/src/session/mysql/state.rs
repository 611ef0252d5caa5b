//! The part of a session that follows the client from connection to connection.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_config::origin::Origin;
use quorumsql_servers::backend::mysql::settings::Settings;
use quorumsql_servers::pins::mysql::ConnectionAffinity;
use quorumsql_wire::mysql::Status;
use quorumsql_wire::sql::SettingChanges;

use super::statements::{LongData, Statements};
use crate::session::parts::{DeferredBegin, Scope};
use crate::worker::WorkerContext;

/// One client's logical state.
#[derive(Debug)]
pub(crate) struct SessionState {
    /// Whose it is.
    pub(crate) origin: Arc<Origin>,
    /// What it has set. The schema is that of the login, which may not exist, or the last that a server took.
    pub(crate) settings: Settings,
    /// Its `wait_timeout`, which is asked for behind each command; `None` = it has set none.
    pub(crate) wait_timeout: Option<Duration>,
    /// Collation id of the handshake, to which COM_RESET_CONNECTION returns.
    pub(crate) login_charset: u8,
    /// How strings are read, as the status of the last answer told: `NO_BACKSLASH_ESCAPES`, `ANSI_QUOTES`.
    pub(crate) modes: Status,
    /// The same at the login, and after a reset.
    pub(crate) login_modes: Status,
    /// `LAST_INSERT_ID()`, unless the connection in hand knows better.
    pub(crate) last_insert_id: u64,
    /// `FOUND_ROWS()`, in the same way; `None` = no answer has told it.
    pub(crate) found_rows: Option<u64>,
    /// `ROW_COUNT()`, in the same way.
    pub(crate) row_count: i64,
    /// The flag at which the rules start for its next statement: `next_query_flagIN`.
    pub(crate) flag: u32,
    /// Prepared statements.
    pub(crate) statements: Statements,
    /// What has come for their next executions.
    pub(crate) long_data: LongData,
    /// Why the connection in hand is kept.
    pub(crate) affinity: ConnectionAffinity,
    /// The BEGIN of a transaction that has had no statement yet.
    pub(crate) begin: Option<Box<DeferredBegin>>,
    /// The open transaction was lost with its connection, which the client has not heard: the text of its error.
    pub(crate) transaction_lost: Option<Box<str>>,
}

impl SessionState {
    /// The state after login.
    pub(crate) fn new(
        origin: Arc<Origin>,
        login_charset: u8,
        modes: Status,
        multi_statements: bool,
    ) -> Self {
        let settings = Settings {
            schema: origin.schema.to_string(),
            ..Settings::of_login(login_charset, multi_statements)
        };
        Self {
            origin,
            settings,
            wait_timeout: None,
            login_charset,
            modes,
            login_modes: modes,
            last_insert_id: 0,
            found_rows: Some(0),
            row_count: 0,
            flag: 0,
            statements: Statements::default(),
            long_data: LongData::default(),
            affinity: ConnectionAffinity::default(),
            begin: None,
            transaction_lost: None,
        }
    }

    /// COM_RESET_CONNECTION: everything returns to its value after login, but the schema and, as with servers, the counts.
    pub(crate) fn reset(&mut self) {
        let (statements, found_rows, row_count) =
            (self.statements.forgotten(), self.found_rows, self.row_count);
        let of_reset = Settings::of_reset(self.login_charset, self.settings.multi_statements);
        let settings = Settings {
            schema: self.origin.schema.to_string(),
            ..of_reset
        };
        let of_login = Self::new(
            Arc::clone(&self.origin),
            self.login_charset,
            self.login_modes,
            settings.multi_statements,
        );
        *self = Self {
            settings,
            statements,
            found_rows,
            row_count,
            ..of_login
        };
    }

    /// Whether the client has an open transaction, of which a server may not know yet.
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.affinity.transaction || self.begin.is_some()
    }

    /// `LAST_INSERT_ID()`, as far as it is known without the connection in hand.
    pub(crate) fn known_insert_id(&self) -> u64 {
        if self.affinity.told_id == 0 {
            self.last_insert_id
        } else {
            self.affinity.told_id
        }
    }

    /// A statement has changed so many rows, or given so many; neither = it has failed.
    pub(crate) fn note_counts(&mut self, changed: Option<u64>, given: Option<u64>) {
        self.row_count = changed.map_or(-1, |rows| i64::try_from(rows).unwrap_or(i64::MAX));
        self.found_rows = given.or(self.found_rows);
    }

    /// Backslashes in strings are themselves.
    pub(crate) fn no_backslash_escapes(&self) -> bool {
        self.modes.contains(Status::NO_BACKSLASH_ESCAPES)
    }

    /// Takes over what a SET says.
    #[cold]
    pub(crate) fn apply(&mut self, changes: &SettingChanges) {
        self.settings.apply(changes);
        let seconds = self
            .settings
            .variables
            .get("wait_timeout")
            .and_then(|literal| literal.parse().ok());
        // A server takes 0 for 1; a timer would take it for "never".
        self.wait_timeout = seconds.map(|seconds: u64| Duration::from_secs(seconds.max(1)));
    }

    /// The session as its parts see it.
    #[inline]
    pub(crate) fn scope<'a>(&'a self, ctx: &'a Rc<WorkerContext>) -> Scope<'a> {
        Scope {
            ctx,
            protocol: Protocol::Mysql,
            origin: &self.origin,
        }
    }
}
