//! The state of a MySQL session that is independent of any one server connection.
//!
//! Each feature has its type in the folder of the step that changes it. Any step may ask it.

use std::borrow::Cow;
use std::num::NonZeroU64;
use std::time::Duration;

use quorumsql_config::intern::Interner;
use quorumsql_servers::backend::mysql::prepared::StatementText;
use quorumsql_servers::backend::mysql::settings::Settings;
use quorumsql_servers::backend::mysql::{Backend, Leftovers};
use quorumsql_servers::pins::mysql::ConnectionAffinity;
use quorumsql_wire::mysql::params::{ExecuteBody, Value};
use quorumsql_wire::mysql::{Command, Status};
use quorumsql_wire::sql::{Encoding, ScanOptions, SettingChanges};

use super::acquire::autocommit::FirstAutocommit;
use super::answer::announce::ComposedDdl;
use super::answer::counts::Counts;
use super::answer::insert_id::LastInsertId;
use super::answer::warnings::Warnings;
use super::input::packet::CommandPacket;
use super::request::Request;
use super::send::begin::LocalTransaction;
use super::send::quoting::Quoting;
use super::send::statements::{LongData, LongValue, Statements};
use crate::worker::WorkerContext;

/// One client's logical state.
pub(crate) struct SessionState {
    /// The session's settings. The schema is the last one that a server accepted, or else the
    /// login's, which may not exist.
    pub(crate) settings: Settings,
    /// The seconds of the session's own `wait_timeout`, if set. Kept parsed because it is needed
    /// after every command.
    wait_timeout: Option<NonZeroU64>,
    /// Collation id of the handshake, to which COM_RESET_CONNECTION returns.
    login_charset: u8,
    pub(crate) quoting: Quoting,
    pub(crate) first_autocommit: FirstAutocommit,
    pub(crate) insert_id: LastInsertId,
    pub(crate) counts: Counts,
    /// The `flagIN` at which the rules start for the next statement, set by `next_query_flagIN`.
    pub(crate) flag: u32,
    pub(crate) composed_ddl: ComposedDdl,
    /// Prepared statements.
    pub(crate) statements: Statements,
    /// Parameter data from COM_STMT_SEND_LONG_DATA, kept for each statement's next execution.
    pub(crate) long_data: LongData,
    /// The reasons why the session keeps its server connection.
    pub(crate) affinity: ConnectionAffinity,
    pub(crate) transaction: LocalTransaction,
    pub(crate) warnings: Warnings,
}

/// The parts of a [`SessionState`] that tell what a request's text and values are.
#[derive(Clone, Copy)]
pub(crate) struct Texts<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) statements: &'a Statements,
    quoting: &'a Quoting,
    long_data: &'a LongData,
}

impl SessionState {
    /// The state after a login whose greeting has the status flags `modes`.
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
            quoting: Quoting::new(modes),
            first_autocommit: FirstAutocommit::new(modes),
            insert_id: LastInsertId::default(),
            counts: Counts::OF_LOGIN,
            flag: 0,
            composed_ddl: ComposedDdl::default(),
            statements: Statements::default(),
            long_data: LongData::default(),
            affinity: ConnectionAffinity::default(),
            transaction: LocalTransaction::default(),
            warnings: Warnings::default(),
        }
    }

    /// Handles COM_CHANGE_USER. Only the statement ids and what is known of the servers remain.
    pub(crate) fn change_user(&mut self, schema: &str, charset: u8) {
        let modes = self.first_autocommit.login_modes();
        *self = Self {
            statements: self.statements.forgotten(),
            quoting: self.quoting.after_reset(modes),
            first_autocommit: self.first_autocommit.after_reset(),
            ..Self::new(schema, charset, modes, self.settings.multi_statements)
        };
    }

    /// Handles COM_RESET_CONNECTION: restores the state after login, except for the schema and, as
    /// on a server, `FOUND_ROWS()`.
    pub(crate) fn reset(&mut self, schema: &str) {
        let counts = self.counts.after_reset();
        self.change_user(schema, self.login_charset);
        self.counts = counts;
        self.settings = Settings {
            schema: schema.to_owned(),
            autocommit: self.settings.autocommit,
            ..Settings::of_reset(self.login_charset, self.settings.multi_statements)
        };
    }

    pub(crate) fn login_charset(&self) -> u8 {
        self.login_charset
    }

    /// The session's own `wait_timeout`, if it has set one.
    #[inline]
    pub(crate) fn wait_timeout(&self) -> Option<Duration> {
        let seconds = self.wait_timeout?;
        Some(Duration::from_secs(seconds.get()))
    }

    /// Whether the client has an open transaction, including one whose BEGIN is still deferred.
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.affinity.pins.in_transaction() || self.transaction.is_deferred()
    }

    #[inline]
    pub(crate) fn texts(&self) -> Texts<'_> {
        Texts {
            settings: &self.settings,
            statements: &self.statements,
            quoting: &self.quoting,
            long_data: &self.long_data,
        }
    }

    /// The reasons to keep the connection, for a change that follows from a text.
    #[inline]
    pub(crate) fn affinity_and_texts(&mut self) -> (&mut ConnectionAffinity, Texts<'_>) {
        let texts = Texts {
            settings: &self.settings,
            statements: &self.statements,
            quoting: &self.quoting,
            long_data: &self.long_data,
        };
        (&mut self.affinity, texts)
    }

    /// Applies the changes of a SET statement.
    #[cold]
    pub(crate) fn apply(&mut self, changes: &SettingChanges) {
        self.settings.apply(changes);
        if changes.autocommit.is_some() {
            self.first_autocommit.settle();
        }
        let literal = self.settings.variables.get("wait_timeout");
        let seconds = literal.and_then(|literal| literal.parse().ok());
        // Servers treat 0 as 1 second, whereas the timer would treat it as no limit.
        self.wait_timeout =
            seconds.map(|seconds| NonZeroU64::new(seconds).unwrap_or(NonZeroU64::MIN));
    }

    /// Applies `changes` that have taken effect on `server` to the session and to that connection.
    pub(crate) fn follow_settings(&mut self, server: &mut Backend, changes: &SettingChanges) {
        if server.state.has_typed_variables
            && (server.state.settings.user_variables).are_retyped_by(&changes.user_variables)
        {
            server.state.leave(Leftovers::OfSession);
        }
        self.apply(changes);
        server.state.settings.apply(changes);
        // The proxy never restores a variable that the hostgroup ignores.
        if let Some(setup) = &server.state.setup
            && (changes.variables.iter()).any(|(name, _)| setup.ignores(name))
        {
            server.state.leave(Leftovers::OfSession);
        }
    }

    /// Forgets the held connection, and returns what the session knew about it.
    pub(crate) fn take_affinity(&mut self) -> ConnectionAffinity {
        let affinity = std::mem::take(&mut self.affinity);
        self.insert_id.on_connection_lost(affinity.insert_id);
        self.warnings.on_connection_lost();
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
            quoting,
            first_autocommit,
            insert_id,
            counts,
            flag,
            composed_ddl,
            statements,
            long_data,
            affinity,
            transaction,
            warnings,
        } = self;
        let statements = statements.detach();
        let transaction = transaction.detach();
        move |ctx, texts| Self {
            settings,
            wait_timeout,
            login_charset,
            quoting,
            first_autocommit,
            insert_id,
            counts,
            flag,
            composed_ddl,
            statements: statements(ctx, texts),
            long_data,
            affinity,
            transaction: transaction(),
            warnings,
        }
    }
}

impl<'a> Texts<'a> {
    /// Sets the `options` with which a server would read `sql`, and returns the text's encoding.
    #[inline]
    pub(crate) fn mode(self, sql: &[u8], options: &mut ScanOptions) -> Encoding {
        self.quoting.text_mode(self.settings, sql, options)
    }

    /// The request's text as the scan reads it.
    pub(crate) fn plain(self, request: &'a Request) -> (Cow<'a, [u8]>, ScanOptions) {
        let sql = request.text(self.statements);
        let mut options = ScanOptions::MYSQL;
        (self.mode(sql, &mut options).plain(sql), options)
    }

    /// The schema in which the request's unqualified names are resolved.
    pub(crate) fn schema_of(self, request: &Request) -> &'a str {
        let prepared = request.command.statement(self.statements);
        prepared.map_or(&self.settings.schema, |bound| &bound.text.schema)
    }

    /// The parameter values of the COM_STMT_EXECUTE in `packet`, which executes statement `id`.
    pub(crate) fn values(self, packet: &'a CommandPacket, id: u32) -> Option<Vec<Value<'a>>> {
        let Ok(Command::Execute { body, .. }) = Command::decode(packet.payload()) else {
            return None;
        };
        let statement = self.statements.get(id)?;
        let body = ExecuteBody::decode(body, statement.parameters).ok()?;
        let long_data = |index| self.long_data.get(id, index).map(LongValue::whole);
        body.decode_values(&statement.types, long_data).ok()
    }
}
