//! A connection of the executor, with known session settings and with rows whose columns are read
//! by name.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::{MAX_ANSWER, ProbeConnection, QueryRows};

use crate::error::ExecutorError;

/// The pause between two polls while the executor waits for a server.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A session on a server. No method has a deadline.
pub struct Connection {
    probe: ProbeConnection,
    /// The statement that overrides the account's and the server's defaults; `None` once it has
    /// run.
    setup: Option<&'static str>,
    /// The most bytes of a response.
    max_answer: usize,
}

/// The values of a row, by column name in lower case. A NULL value is absent.
#[derive(Clone, Default)]
pub struct Row(BTreeMap<String, String>);

impl Connection {
    /// `setup` runs before the first statement.
    pub fn new(probe: ProbeConnection, setup: &'static str) -> Self {
        Self {
            probe,
            setup: Some(setup),
            max_answer: MAX_ANSWER,
        }
    }

    /// Skips the setup, for a session of another account than the executor's.
    pub(crate) fn leave_session_alone(&mut self) {
        self.setup = None;
    }

    /// Sets the most bytes of a response.
    pub fn with_max_answer(self, max_answer: usize) -> Self {
        Self { max_answer, ..self }
    }

    /// Waits for a limited time until the server has ended the session.
    pub async fn close(self) {
        self.probe.close().await;
    }

    /// Like [`Self::rows`], for a caller that looks at the server's error.
    pub async fn try_rows(&mut self, sql: &str) -> Result<Vec<Row>, ConnectError> {
        if let Some(setup) = self.setup {
            self.probe.query(setup).await?;
            self.setup = None;
        }
        let QueryRows { columns, rows } = self.probe.query_up_to(sql, self.max_answer).await?;
        let named = |values: Vec<Option<String>>| {
            let pairs = columns.iter().zip(values);
            (pairs.filter_map(|(name, value)| Some((name, value?)))).collect()
        };
        Ok(rows.into_iter().map(named).collect())
    }

    /// Runs `sql`, and returns the rows of its answer.
    pub async fn rows(&mut self, sql: &str) -> Result<Vec<Row>, ExecutorError> {
        Ok(self.try_rows(sql).await?)
    }

    /// The rows, or none if the server answers with an error, as for a missing privilege.
    pub async fn rows_if_allowed(&mut self, sql: &str) -> Result<Vec<Row>, ExecutorError> {
        match self.try_rows(sql).await {
            Err(ConnectError::Server { .. }) => Ok(Vec::new()),
            rows => Ok(rows?),
        }
    }

    /// The last row of the answer, which must have one.
    pub async fn row(&mut self, sql: &str) -> Result<Row, ExecutorError> {
        self.rows(sql).await?.pop().ok_or(ExecutorError::NoRow)
    }

    /// Runs a statement that holds no secret, and names the statement in its error.
    pub async fn execute(&mut self, sql: &str) -> Result<(), ExecutorError> {
        let rows = self.try_rows(sql).await;
        rows.map(drop).map_err(|error| ExecutorError::Statement {
            statement: sql.into(),
            message: error.to_string(),
            kind: error.server_kind(),
        })
    }

    /// Runs a statement that may hold `password`. An error names the statement by `title`.
    pub(crate) async fn execute_secret(
        &mut self,
        title: &str,
        sql: &str,
        password: &str,
    ) -> Result<(), ExecutorError> {
        let rows = self.try_rows(sql).await;
        rows.map(drop).map_err(|error| ExecutorError::Statement {
            statement: title.into(),
            message: redact(&error.to_string(), password),
            kind: error.server_kind(),
        })
    }
}

impl Row {
    /// The value; `None` for NULL.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The value, or the empty text for NULL.
    pub fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    /// The value, which must not be NULL.
    pub fn required(&self, name: &str) -> Result<&str, ExecutorError> {
        (self.get(name)).ok_or_else(|| ExecutorError::MissingValue(name.into()))
    }

    /// The value, which must be a number.
    pub fn number<T: FromStr>(&self, name: &str) -> Result<T, ExecutorError> {
        let text = self.required(name)?;
        text.parse().map_err(|_| ExecutorError::NotANumber {
            name: name.into(),
            text: text.into(),
        })
    }

    /// Whether the value is true, in any of the servers' spellings.
    pub fn is_on(&self, name: &str) -> bool {
        matches!(self.text(name), "t" | "on" | "ON" | "1" | "Yes")
    }

    /// The names and values of the columns that are not NULL.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> + Clone {
        (self.0.iter()).map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

impl<'a> quorumsql_topology::status::Columns<'a> for &'a Row {
    fn get(self, name: &str) -> Option<&'a str> {
        Row::get(self, &name.to_ascii_lowercase())
    }
}

impl<N: AsRef<str>, V: Into<String>> FromIterator<(N, V)> for Row {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let entry = |(name, value): (N, V)| (name.as_ref().to_ascii_lowercase(), value.into());
        Self(pairs.into_iter().map(entry).collect())
    }
}

pub(crate) async fn pause() {
    tokio::time::sleep(POLL_INTERVAL).await;
}

/// Cuts a message off at its first quotation. Servers quote pieces of a statement, so a search for
/// the whole password would miss some.
fn redact(message: &str, password: &str) -> String {
    let quotes = ['\'', '"', '`', '«', '»', '„', '“'];
    let quotation = message.find(quotes);
    let bare = message.find(password).filter(|_| !password.is_empty());
    match quotation.into_iter().chain(bare).min() {
        Some(end) => format!("{}…", &message[..end]),
        None => message.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_piece_of_a_password_is_left_in_an_error() {
        for (message, expected) in [
            ("syntax error near 'ter2', PORT=1'", "syntax error near …"),
            ("String 'hunt...' is too long", "String …"),
            ("Syntaxfehler bei »hunt«", "Syntaxfehler bei …"),
            ("bad value hunter2", "bad value …"),
            ("Access denied", "Access denied"),
        ] {
            assert_eq!(redact(message, "hunter2"), expected);
        }
    }
}
