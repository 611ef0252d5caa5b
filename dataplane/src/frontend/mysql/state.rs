//! The state of a MySQL session that is independent of any one server connection.

use std::time::Duration;

use quorumsql_config::intern::Interner;
use quorumsql_servers::backend::mysql::Product;
use quorumsql_servers::backend::mysql::prepared::StatementText;
use quorumsql_servers::backend::mysql::settings::Settings;
use quorumsql_servers::pins::mysql::{ConnectionAffinity, InsertId, SelectCount};
use quorumsql_wire::mysql::Status;
use quorumsql_wire::sql::SettingChanges;

use super::send::statements::{LongData, Statements};
use crate::session::parts::DeferredBegin;
use crate::worker::WorkerContext;

/// The origin of a session's `autocommit`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AutocommitSource {
    /// The greeting has told the value, and no primary has confirmed it yet.
    Login,
    /// Like `Login`, after a reset, for which a server does not run its `init_connect`.
    Reset,
    /// The client has set the value, or a primary has confirmed it.
    Settled,
}

/// A transaction that no server has any more, and that its client has not ended.
pub(crate) struct LostTransaction {
    /// The text of error 1213.
    pub(crate) text: Box<str>,
    /// A statement has got that error.
    pub(crate) is_told: bool,
}

/// The warnings or the error that the session's last statements have left.
pub(crate) struct Warnings {
    pub(crate) place: WarningsPlace,
    /// The product of the server that has given them.
    pub(crate) product: Product,
    /// Their number in the server's answer, which may exceed those that it lists. An error has none.
    pub(crate) count: usize,
}

/// Where a session's warnings are.
pub(crate) enum WarningsPlace {
    /// On the connection that the session holds.
    Connection,
    /// In these payloads of SHOW WARNINGS, which were read before the connection went.
    Session(Vec<Vec<u8>>),
    Lost,
}

/// One client's logical state.
pub(crate) struct SessionState {
    /// The session's settings. The schema is the last one that a server accepted, or else the
    /// login's, which may not exist.
    pub(crate) settings: Settings,
    /// The session's own `wait_timeout`, if set. Kept parsed because it is needed after every
    /// command.
    pub(crate) wait_timeout: Option<Duration>,
    /// Collation id of the handshake, to which COM_RESET_CONNECTION returns.
    pub(crate) login_charset: u8,
    /// The quoting modes in the status flags of the last response: `NO_BACKSLASH_ESCAPES` and
    /// `ANSI_QUOTES`.
    pub(crate) modes: Status,
    /// The status flags after the login and after a reset: the quoting modes and `AUTOCOMMIT`.
    pub(crate) login_modes: Status,
    pub(crate) autocommit_source: AutocommitSource,
    /// The session has used servers that differ in their global `NO_BACKSLASH_ESCAPES`.
    pub(crate) has_mixed_escapes: bool,
    /// The servers' default `sql_mode` is taken to have `ANSI_QUOTES`.
    pub(crate) has_ansi_default: bool,
    /// `LAST_INSERT_ID()`, unless the held connection has a newer value.
    pub(crate) last_insert_id: u64,
    /// A connection was lost with an id that only it knew, and the client has not been told. Counts
    /// only while `last_insert_id` is 0.
    pub(crate) has_lost_insert_id: bool,
    /// The client has read the id together with a count, so each write gets the id first.
    pub(crate) reads_id_with_counts: bool,
    /// `FOUND_ROWS()`; `None` if at most the held connection knows it.
    pub(crate) found_rows: Option<u64>,
    /// `ROW_COUNT()`, which follows from the last response to the client.
    pub(crate) row_count: i64,
    /// The `flagIN` at which the rules start for the next statement, set by `next_query_flagIN`.
    pub(crate) flag: u32,
    /// A string of the session has shown DDL, which an EXECUTE may run.
    pub(crate) has_composed_ddl: bool,
    /// Prepared statements.
    pub(crate) statements: Statements,
    /// Parameter data from COM_STMT_SEND_LONG_DATA, kept for each statement's next execution.
    pub(crate) long_data: LongData,
    /// The reasons why the session keeps its server connection.
    pub(crate) affinity: ConnectionAffinity,
    /// The BEGIN of a transaction that has had no statement yet.
    pub(crate) begin: Option<Box<DeferredBegin>>,
    pub(crate) lost_transaction: Option<Box<LostTransaction>>,
    pub(crate) warnings: Option<Box<Warnings>>,
}

impl SessionState {
    /// The state after login.
    pub(crate) fn new(
        schema: &str,
        login_charset: u8,
        modes: Status,
        multi_statements: bool,
    ) -> Self {
        let settings = Settings {
            schema: schema.to_owned(),
            autocommit: modes.contains(Status::AUTOCOMMIT),
            ..Settings::of_login(login_charset, multi_statements)
        };
        Self {
            settings,
            wait_timeout: None,
            login_charset,
            modes,
            login_modes: modes,
            autocommit_source: AutocommitSource::Login,
            has_mixed_escapes: false,
            has_ansi_default: false,
            last_insert_id: 0,
            has_lost_insert_id: false,
            reads_id_with_counts: false,
            found_rows: Some(0),
            row_count: 0,
            flag: 0,
            has_composed_ddl: false,
            statements: Statements::default(),
            long_data: LongData::default(),
            affinity: ConnectionAffinity::default(),
            begin: None,
            lost_transaction: None,
            warnings: None,
        }
    }

    /// Handles COM_RESET_CONNECTION: restores the state after login, except for the schema and, as
    /// on a server, `FOUND_ROWS()`.
    pub(crate) fn reset(&mut self, schema: &str) {
        let statements = self.statements.forgotten();
        let found_rows = self.found_rows;
        let of_reset = Settings::of_reset(self.login_charset, self.settings.multi_statements);
        let settings = Settings {
            schema: schema.to_owned(),
            autocommit: self.login_modes.contains(Status::AUTOCOMMIT),
            ..of_reset
        };
        let of_login = Self::new(
            schema,
            self.login_charset,
            self.login_modes,
            settings.multi_statements,
        );
        *self = Self {
            settings,
            statements,
            found_rows,
            has_ansi_default: self.has_ansi_default,
            autocommit_source: AutocommitSource::Reset,
            ..of_login
        };
    }

    /// Whether the client has an open transaction, including one whose BEGIN is still deferred.
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.affinity.pins.in_transaction() || self.begin.is_some()
    }

    /// The last insert id that the session has heard of, for `PROXYSQL INTERNAL SESSION`.
    pub(crate) fn known_insert_id(&self) -> u64 {
        self.affinity
            .insert_id
            .reported()
            .unwrap_or(self.last_insert_id)
    }

    /// Records a SELECT of one row that the session has answered without a server.
    pub(crate) fn note_local_select(&mut self) {
        self.note_internal_select();
        self.found_rows = Some(1);
        if self.affinity.count == SelectCount::Unreported {
            self.affinity.count = SelectCount::Known;
        }
    }

    /// Records a SELECT of one row that the held connection has run for the proxy.
    pub(crate) fn note_internal_select(&mut self) {
        if self.found_rows != Some(1) {
            self.affinity.count = SelectCount::Foreign;
        }
    }

    /// Whether a backslash in a string literal is an ordinary character.
    pub(crate) fn no_backslash_escapes(&self) -> bool {
        self.modes.contains(Status::NO_BACKSLASH_ESCAPES)
    }

    /// Applies the changes of a SET statement.
    #[cold]
    pub(crate) fn apply(&mut self, changes: &SettingChanges) {
        self.settings.apply(changes);
        if changes.autocommit.is_some() {
            self.autocommit_source = AutocommitSource::Settled;
        }
        let seconds = self
            .settings
            .variables
            .get("wait_timeout")
            .and_then(|literal| literal.parse().ok());
        // Servers treat 0 as 1 second, whereas the timer would treat it as no limit.
        self.wait_timeout = seconds.map(|seconds: u64| Duration::from_secs(seconds.max(1)));
    }

    /// Forgets the held connection, and returns what the session knew about it.
    pub(crate) fn take_affinity(&mut self) -> ConnectionAffinity {
        let affinity = std::mem::take(&mut self.affinity);
        // Only the connection knows the id. The id in an INSERT's answer may be one that the
        // statement gave explicitly, which leaves `LAST_INSERT_ID()` as it was.
        if affinity.insert_id != InsertId::Unchanged {
            self.last_insert_id = 0;
            self.has_lost_insert_id = true;
        }
        if let Some(warnings) = &mut self.warnings
            && matches!(warnings.place, WarningsPlace::Connection)
        {
            warnings.place = WarningsPlace::Lost;
        }
        affinity
    }

    /// Takes the state off its worker. The returned function attaches it to another worker.
    pub(crate) fn detach(
        self,
    ) -> impl FnOnce(&WorkerContext, &mut Interner<StatementText>) -> Self + Send {
        let Self {
            settings,
            wait_timeout,
            login_charset,
            modes,
            login_modes,
            autocommit_source,
            has_mixed_escapes,
            has_ansi_default,
            last_insert_id,
            has_lost_insert_id,
            reads_id_with_counts,
            found_rows,
            row_count,
            flag,
            has_composed_ddl,
            statements,
            long_data,
            affinity,
            lost_transaction,
            warnings,
            begin: _,
        } = self;
        let statements = statements.detach();
        move |ctx, texts| Self {
            settings,
            wait_timeout,
            login_charset,
            modes,
            login_modes,
            autocommit_source,
            has_mixed_escapes,
            has_ansi_default,
            last_insert_id,
            has_lost_insert_id,
            reads_id_with_counts,
            found_rows,
            row_count,
            flag,
            has_composed_ddl,
            statements: statements(ctx, texts),
            long_data,
            affinity,
            lost_transaction,
            warnings,
            begin: None,
        }
    }
}
