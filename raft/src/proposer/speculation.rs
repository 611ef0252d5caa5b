//! A connection that runs users' statements in a transaction that is always rolled back. The connection is the leader's
//! second connection to `state.db`, or a connection to a private copy.
//!
//! Statements are prepared under an authorizer, and [`capture`] records the changed rows.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use quorumsql_proto::log as pb;
use quorumsql_store::command::{MAX_CHANGE_BYTES, Rejection, Value};
use quorumsql_store::sqlite_message::SqliteMessage;
use quorumsql_store::sqlname;
use quorumsql_store::state_machine::{StorageError, copy_to_memory, open_connection};
use quorumsql_store::tables::Schema;
use rusqlite::config::DbConfig;
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::{Connection, ErrorCode, params_from_iter};
use tokio::time::Instant;

use super::authorizer::{self, Access};
use super::capture::{self, capture_ddl};

/// SQLite instructions between two checks of the deadline (about 2 µs). An instruction can add 16 MiB to a
/// temporary table in memory, so this also bounds how far a late statement grows.
const INSTRUCTIONS_PER_CHECK: i32 = 200;

/// The size limit of a value, a row and a statement.
const MAX_VALUE_BYTES: i32 = 16 << 20;

/// The state that the connection shares with its hooks.
#[derive(Debug, Default)]
struct Guard {
    /// Set while a user's statement is prepared and run.
    user: bool,
    /// The time at which any running statement is interrupted.
    deadline: Option<Instant>,
    /// The bytes that the running statement has added to rows. Its change has at least as many.
    grown_bytes: usize,
    /// The reason for the authorizer's first denial.
    reason: Option<String>,
    /// An error which shows that `state.db` cannot be used.
    broken_file: Option<StorageError>,
}

impl Guard {
    fn is_over(&self) -> bool {
        self.deadline
            .is_some_and(|deadline| Instant::now() >= deadline)
    }
}

#[derive(Debug)]
pub(crate) struct Speculation {
    connection: Connection,
    /// The tables whose changes are captured.
    schema: &'static Schema,
    guard: Arc<Mutex<Guard>>,
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct CapturedChange {
    /// The written rows in order, including rows whose values did not change.
    pub(crate) change: pb::Change,
}

impl Speculation {
    /// Opens `state.db` itself. The caller must keep all other writers out meanwhile.
    pub(crate) fn open(path: &Path) -> Result<Self, StorageError> {
        let connection = open_connection(path)?;
        connection.pragma_update(None, "temp_store", "MEMORY")?;
        #[cfg(test)]
        super::tests::hold::register(&connection, super::tests::hold::Place::State)?;
        Self::on(connection)
    }

    /// Opens a copy of `state.db` in the in-memory database `name`. Sorts and temporary tables use files, because a
    /// statement on a copy may run as long as the client waits.
    pub(crate) fn copy_of(path: &Path, name: &str) -> Result<Self, StorageError> {
        let connection = copy_to_memory(path, name)?;
        connection.pragma_update(None, "temp_store", "FILE")?;
        #[cfg(test)]
        super::tests::hold::register(&connection, super::tests::hold::Place::Copy)?;
        Self::on(connection)
    }

    fn on(mut connection: Connection) -> Result<Self, StorageError> {
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, true)?;
        connection.pragma_update(None, "recursive_triggers", true)?;
        connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES)?;
        connection.set_limit(Limit::SQLITE_LIMIT_SQL_LENGTH, MAX_VALUE_BYTES)?;
        quorumsql_store::sqlfn::register(&connection)?;
        let schema = Schema::of(&connection)?;
        connection.execute_batch(&capture_ddl(schema))?;
        let guard = Arc::new(Mutex::new(Guard::default()));
        let watched = guard.clone();
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
        connection
            .create_scalar_function("qs_capturing", 0, flags, move |_| Ok(watched.lock().user))?;
        add_growth_limit(&connection, guard.clone(), flags)?;
        let watched = guard.clone();
        connection.authorizer(Some(move |context: AuthContext<'_>| {
            authorize(&watched, &context)
        }))?;
        let watched = guard.clone();
        connection.progress_handler(
            INSTRUCTIONS_PER_CHECK,
            Some(move || watched.lock().is_over()),
        )?;
        Ok(Self {
            connection,
            schema,
            guard,
        })
    }

    /// Whether `state.db` still has the schema version for which this connection was opened.
    pub(crate) fn is_current(&self) -> Result<bool, StorageError> {
        Ok(Schema::of(&self.connection)?.version == self.schema.version)
    }

    pub(crate) fn schema(&self) -> &'static Schema {
        self.schema
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Makes every statement fail from `deadline` on, with an error that [`StorageError::is_interrupt`] recognises.
    pub(super) fn interrupt_at(&self, deadline: Option<Instant>) {
        self.guard.lock().deadline = deadline;
    }

    /// Fails with SQLite's interrupt error after the deadline, for work outside SQLite.
    pub(super) fn check_time(&self) -> rusqlite::Result<()> {
        let interrupt = || {
            rusqlite::Error::SqliteFailure(
                rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_INTERRUPT),
                None,
            )
        };
        if self.guard.lock().is_over() {
            Err(interrupt())
        } else {
            Ok(())
        }
    }

    /// Runs one statement, and returns the changed rows or the refusal. The caller must roll the statement back.
    pub(crate) fn run(
        &self,
        text: &str,
        params: &[Value],
    ) -> Result<Result<CapturedChange, Rejection>, StorageError> {
        let sql = sqlname::rewrite_qualified(text, sqlname::replicated_name);
        match self.capture(&sql, params) {
            Ok(captured) => Ok(Ok(captured)),
            Err(StatementFailure::Refused(message)) => Ok(Err(Rejection::admin(message))),
            Err(StatementFailure::Sqlite(error))
                if error.sqlite_error_code() == Some(ErrorCode::OperationInterrupted) =>
            {
                Err(error.into())
            }
            Err(StatementFailure::Sqlite(error)) => Ok(Err(self.explain(error))),
        }
    }

    fn capture(&self, sql: &str, params: &[Value]) -> Result<CapturedChange, StatementFailure> {
        let counters = capture::counters(&self.connection)?;
        {
            let mut guard = self.guard.lock();
            (guard.user, guard.reason) = (true, None);
            guard.grown_bytes = 0;
        }
        let affected = self.execute(sql, params);
        self.guard.lock().user = false;
        let change = capture::collect(&self.connection, self.schema, affected?, &counters)?;
        Ok(CapturedChange { change })
    }

    fn execute(&self, sql: &str, params: &[Value]) -> Result<usize, StatementFailure> {
        let mut statement = self.connection.prepare(sql)?;
        if statement.readonly() || statement.is_explain() != 0 {
            return Err(StatementFailure::Refused(
                "this statement changes nothing and cannot be replicated".into(),
            ));
        }
        if statement.column_count() > 0 {
            return Err(StatementFailure::Refused(
                "RETURNING is not available: read the table after the change".into(),
            ));
        }
        Ok(statement.execute(params_from_iter(params))?)
    }

    /// Converts an error for the client: the authorizer's reason, or SQLite's message with the visible table names.
    fn explain(&self, error: rusqlite::Error) -> Rejection {
        if let Some(reason) = self.guard.lock().reason.take() {
            return Rejection::admin(reason);
        }
        let grown_bytes = std::mem::take(&mut self.guard.lock().grown_bytes);
        if grown_bytes > MAX_CHANGE_BYTES {
            return Rejection::too_large(grown_bytes, MAX_CHANGE_BYTES);
        }
        let rejection = Rejection::admin(visible_names(self.schema, &message_of(&error)));
        self.note(error.into());
        rejection
    }

    /// Remembers an error that shows a broken file, and so concerns more than one statement.
    pub(super) fn note(&self, error: StorageError) {
        if error.is_broken_file() {
            self.guard.lock().broken_file.get_or_insert(error);
        }
    }

    /// Takes the error that [`Self::note`] has remembered.
    pub(super) fn take_broken_file(&self) -> Option<StorageError> {
        self.guard.lock().broken_file.take()
    }
}

/// Adds the functions with which the capture triggers stop a statement as soon as its change is too large.
fn add_growth_limit(
    connection: &Connection,
    guard: Arc<Mutex<Guard>>,
    flags: FunctionFlags,
) -> rusqlite::Result<()> {
    connection.create_scalar_function("qs_size", -1, flags, |call| {
        let size = |at| call.get_raw(at).as_bytes().map_or(0, <[u8]>::len);
        Ok((0..call.len()).map(size).sum::<usize>() as i64)
    })?;
    connection.create_scalar_function("qs_grow", 1, flags, move |call| {
        let growth = usize::try_from(call.get::<i64>(0)?).unwrap_or(0);
        let mut guard = guard.lock();
        guard.grown_bytes = guard.grown_bytes.saturating_add(growth);
        if guard.grown_bytes > MAX_CHANGE_BYTES {
            return Err(rusqlite::Error::UserFunctionError(
                "the change is too large".into(),
            ));
        }
        Ok(true)
    })
}

enum StatementFailure {
    Sqlite(rusqlite::Error),
    Refused(String),
}

impl From<rusqlite::Error> for StatementFailure {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sqlite(error)
    }
}

fn message_of(error: &rusqlite::Error) -> String {
    match error {
        rusqlite::Error::SqlInputError { msg, .. }
        | rusqlite::Error::SqliteFailure(_, Some(msg)) => msg.clone(),
        rusqlite::Error::MultipleStatement => "one statement at a time".into(),
        rusqlite::Error::Utf8Error(..) => "text must be UTF-8".into(),
        other => other.to_string(),
    }
}

/// Rewords SQLite's message: physical table names become the visible names, and missing or read-only tables are
/// explained.
fn visible_names(schema: &Schema, message: &str) -> String {
    if let Some(reason) = schema.explain(message) {
        return reason;
    }
    let parsed = SqliteMessage::parse(message);
    if let SqliteMessage::NoSuchTable(name) = parsed {
        let bare = name.rsplit('.').next().unwrap_or(name);
        if name.starts_with("monitor.") || name.starts_with("stats.") || bare.starts_with("stats_")
        {
            return format!(
                "{name} is this node's own: a change of the configuration can read it only in a SELECT or subquery"
            );
        }
    }
    if let SqliteMessage::ReadOnlyView(name) = parsed {
        return authorizer::mirror_is_read_only(name);
    }
    schema
        .tables
        .iter()
        .fold(message.to_string(), |text, table| {
            text.replace(&format!("disk_{}", table.name), table.name)
        })
}

fn authorize(guard: &Mutex<Guard>, context: &AuthContext<'_>) -> Authorization {
    let mut guard = guard.lock();
    if !guard.user {
        return Authorization::Allow;
    }
    match authorizer::check(context) {
        Access::Allowed => Authorization::Allow,
        Access::Denied(reason) => {
            guard.reason.get_or_insert(reason);
            Authorization::Deny
        }
    }
}
