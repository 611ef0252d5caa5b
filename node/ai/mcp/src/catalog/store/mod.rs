//! The SQLite file `mcp_catalog.db`. The file is only a copy, so it is emptied and filled again if
//! it is damaged, has another layout, or comes from another cluster.
//!
//! Each run and each target has a full-text table of its own. In a shared table, scores would
//! depend on text that the caller may not see, and on which runs a node happens to have loaded.

mod entries;
mod runs;
#[cfg(test)]
mod tests;
mod vectors;

use std::path::Path;
use std::time::Duration;

use quorumsql_ai_tool::{ErrorCode, ToolError, first_chars};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, Row, Transaction, TransactionBehavior};
use serde::de::DeserializeOwned;

pub(crate) use self::runs::{Listed, Order};

/// The version of `layout.sql`, and of the way in which text is indexed.
pub(crate) const LAYOUT: u32 = 2;
const TOKENIZER: &str = "tokenize = 'porter unicode61 remove_diacritics 2'";
/// The most characters of a snippet. FTS5 limits only the words, and a word can be long.
const MAX_SNIPPET_CHARS: usize = 240;

/// Why work on the store failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// An error of the tool that is using the store.
    #[error(transparent)]
    Tool(#[from] ToolError),
}

/// An open `mcp_catalog.db`. All methods block.
pub(crate) struct Store {
    connection: Connection,
}

/// Runs `work` on the store in `slot`, which is opened if necessary.
pub(crate) fn run<T>(
    slot: &mut Option<Store>,
    path: &Path,
    work: impl FnOnce(&mut Store) -> Result<T, Error>,
) -> Result<T, ToolError> {
    let opened = slot.take().map_or_else(|| Store::open(path), Ok);
    let error = match opened.and_then(|store| work(slot.insert(store))) {
        Ok(result) => return Ok(result),
        Err(Error::Tool(error)) => return Err(error),
        Err(error) => error,
    };
    let message = format!("mcp_catalog.db: {error}");
    if !is_damage(&error) {
        return Err(ToolError::internal(message));
    }
    tracing::warn!(%error, "mcp_catalog.db is damaged and is made again");
    if let Some(store) = slot.take() {
        store.clear().map_err(ToolError::internal)?;
    }
    Err(ToolError::new(ErrorCode::StaleCatalog, message).hint("try again"))
}

fn is_damage(error: &Error) -> bool {
    use rusqlite::ErrorCode::{DatabaseCorrupt, NotADatabase};
    matches!(error, Error::Sqlite(error)
        if matches!(error.sqlite_error_code(), Some(DatabaseCorrupt | NotADatabase)))
}

impl Store {
    fn open(path: &Path) -> Result<Self, Error> {
        let connection = Connection::open(path)?;
        // During a restart of the node, two workers have the file open.
        connection.busy_timeout(Duration::from_secs(10))?;
        let store = Self { connection };
        match store.layout() {
            Ok(LAYOUT) => store.configure()?,
            Err(error) if !is_damage(&error) => return Err(error),
            Ok(_) | Err(_) => store.clear()?,
        }
        Ok(store)
    }

    fn layout(&self) -> Result<u32, Error> {
        let version = |row: &Row<'_>| row.get(0);
        Ok(self
            .connection
            .pragma_query_value(None, "user_version", version)?)
    }

    fn configure(&self) -> Result<(), Error> {
        self.connection.pragma_update(None, "journal_mode", "WAL")?;
        Ok(self
            .connection
            .pragma_update(None, "synchronous", "NORMAL")?)
    }

    /// Empties the file, even a damaged one, and creates the tables.
    fn clear(&self) -> Result<(), Error> {
        let reset = |on| {
            self.connection
                .set_db_config(DbConfig::SQLITE_DBCONFIG_RESET_DATABASE, on)
        };
        reset(true)?;
        let emptied = self.connection.execute_batch("VACUUM");
        reset(false)?;
        emptied?;
        self.configure()?;
        let transaction = self.begin()?;
        transaction.execute_batch(include_str!("layout.sql"))?;
        transaction.pragma_update(None, "user_version", LAYOUT)?;
        Ok(transaction.commit()?)
    }

    fn begin(&self) -> rusqlite::Result<Transaction<'_>> {
        Transaction::new_unchecked(&self.connection, TransactionBehavior::Immediate)
    }

    /// Reads the rows of a query, until `read` has returned `limit` values.
    fn first<T>(
        &self,
        limit: usize,
        sql: &str,
        parameters: impl rusqlite::Params,
        mut read: impl FnMut(&Row<'_>) -> Result<Option<T>, Error>,
    ) -> Result<Vec<T>, Error> {
        let mut statement = self.connection.prepare_cached(sql)?;
        let mut rows = statement.query(parameters)?;
        let mut found = Vec::new();
        while found.len() < limit
            && let Some(row) = rows.next()?
        {
            found.extend(read(row)?);
        }
        Ok(found)
    }

    fn all<T>(
        &self,
        sql: &str,
        parameters: impl rusqlite::Params,
        mut read: impl FnMut(&Row<'_>) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        self.first(usize::MAX, sql, parameters, |row| read(row).map(Some))
    }

    fn one<T>(
        &self,
        sql: &str,
        parameters: impl rusqlite::Params,
        mut read: impl FnMut(&Row<'_>) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        Ok(self
            .first(1, sql, parameters, |row| read(row).map(Some))?
            .pop())
    }
}

/// An item that a search has found. A higher score is better.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Hit<T> {
    pub(crate) item: T,
    pub(crate) score: f64,
    pub(crate) snippet: String,
}

impl<T> Hit<T> {
    fn new(item: T, row: &Row<'_>) -> Result<Self, Error> {
        let snippet: String = row.get("snippet")?;
        Ok(Self {
            item,
            score: row.get("score")?,
            snippet: first_chars(&snippet, MAX_SNIPPET_CHARS),
        })
    }
}

fn document<T: DeserializeOwned>(row: &Row<'_>) -> Result<T, Error> {
    Ok(serde_json::from_str(&row.get::<_, String>("document")?)?)
}

fn number(row: &Row<'_>, column: &str) -> Result<u64, Error> {
    Ok(row.get::<_, i64>(column)?.cast_unsigned())
}
