//! Restricts a reading statement: no hidden tables and no writes.

use std::sync::Arc;

use parking_lot::Mutex;
use quorumsql_sql::engine::EngineError;
use quorumsql_stats::events::{LITERAL_COLUMNS, has_literals};
use rusqlite::Connection;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

use super::opened::opened_tables;

const READ_ONLY: &str = "attempt to write a readonly database";

/// The authoriser of one statement.
pub(super) struct ReadGuard {
    /// Stored tables that do not exist for the statement.
    pub(super) hidden: Arc<Vec<String>>,
    /// Whether the columns of `*_query_events` that hold clients' values read as NULL.
    pub(super) hides_literals: bool,
}

/// The observations of the authoriser while a statement is prepared.
#[derive(Debug, Default)]
struct Noted {
    tables: Vec<String>,
    denied: Option<String>,
    hides_literals: bool,
}

impl ReadGuard {
    /// Checks that `sql` is allowed, and returns the tables that are read.
    pub(super) fn check(
        &self,
        connection: &mut Connection,
        sql: &str,
    ) -> Result<Vec<String>, EngineError> {
        let prepare = |connection: &Connection| {
            Ok(connection
                .prepare(sql)
                .map(|found| (found.readonly(), found.is_explain() > 0))?)
        };
        let ((only_reads, is_explain), mut noted) = self.noting(connection, prepare)?;
        if !only_reads {
            return Err(EngineError::Sql(READ_ONLY.into()));
        }
        for (schema, table) in if is_explain {
            Vec::new()
        } else {
            opened_tables(connection, sql)?
        } {
            if !noted.may_read(&schema, &table, &self.hidden) {
                return Err(EngineError::Sql(format!("no such table: {table}")));
            }
        }
        // SQLite does not report the columns of these joins to the authoriser.
        let is_join =
            |word: &str| word.eq_ignore_ascii_case("USING") || word.eq_ignore_ascii_case("NATURAL");
        if self.hides_literals
            && let Some(table) = noted.tables.iter().find(|table| has_literals(table))
            && sql
                .split(|sign: char| !sign.is_ascii_alphabetic())
                .any(is_join)
        {
            return Err(EngineError::Sql(format!(
                "this session may join {table} by ON only, not by USING or NATURAL"
            )));
        }
        Ok(noted.tables)
    }

    /// Runs `work` under the authoriser.
    pub(super) fn run<T>(
        &self,
        connection: &mut Connection,
        work: impl FnOnce(&Connection) -> Result<T, EngineError>,
    ) -> Result<T, EngineError> {
        self.noting(connection, work).map(|(result, _)| result)
    }

    fn noting<T>(
        &self,
        connection: &mut Connection,
        work: impl FnOnce(&Connection) -> Result<T, EngineError>,
    ) -> Result<(T, Noted), EngineError> {
        let noted = Arc::new(Mutex::new(Noted {
            hides_literals: self.hides_literals,
            ..Noted::default()
        }));
        let hidden = Arc::clone(&self.hidden);
        let shared = Arc::clone(&noted);
        connection.authorizer(Some(move |context: AuthContext<'_>| {
            shared.lock().judge(&context, &hidden)
        }))?;
        let result = work(connection);
        connection.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;
        let noted = std::mem::take(&mut *noted.lock());
        match result {
            Ok(result) => Ok((result, noted)),
            Err(error) => Err(noted.denied.map_or(error, EngineError::Sql)),
        }
    }
}

impl Noted {
    fn judge(&mut self, context: &AuthContext<'_>, hidden: &[String]) -> Authorization {
        let is_allowed = match context.action {
            AuthAction::Select | AuthAction::Function { .. } | AuthAction::Recursive => true,
            AuthAction::Read { table_name, .. } => {
                self.may_read(context.database_name.unwrap_or("main"), table_name, hidden)
            }
            AuthAction::Pragma {
                pragma_name: "table_info" | "table_xinfo",
                ..
            } => true,
            _ => {
                self.denied.get_or_insert_with(|| READ_ONLY.into());
                false
            }
        };
        match context.action {
            _ if !is_allowed => Authorization::Deny,
            AuthAction::Read {
                table_name,
                column_name,
            } if self.hides_literals
                && has_literals(table_name)
                && LITERAL_COLUMNS.contains(&column_name) =>
            {
                Authorization::Ignore
            }
            _ => Authorization::Allow,
        }
    }

    fn may_read(&mut self, schema: &str, table: &str, hidden: &[String]) -> bool {
        let name = table.to_ascii_lowercase();
        let internal = name.starts_with("sqlite_")
            || (name.starts_with("pragma_")
                && !matches!(name.as_str(), "pragma_table_info" | "pragma_table_xinfo"));
        if internal || (schema.eq_ignore_ascii_case("main") && hidden.contains(&name)) {
            self.denied
                .get_or_insert_with(|| format!("no such table: {table}"));
            return false;
        }
        if !self.tables.contains(&name) {
            self.tables.push(name);
        }
        true
    }
}
