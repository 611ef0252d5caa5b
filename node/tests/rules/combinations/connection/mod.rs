//! A client of either protocol. Unlike a driver, it can send any mix of batches and pipelines,
//! and vanish in the middle of an answer.

mod mysql;
mod pgsql;

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use anyhow::Result;
use bytes::BytesMut;
use quorumsql_harness::client::Protocol;
use quorumsql_harness::wire::pgsql::{CancelKey, cancel_at};
use tokio::io::BufReader;
use tokio::net::TcpStream;

use super::servers::DIRECT_SUFFIX;

/// Longer rows are compared by hash.
const LONGEST_SHOWN_ROW: usize = 200;

#[derive(Clone, Debug)]
pub(super) struct Login {
    pub(super) protocol: Protocol,
    pub(super) address: String,
    /// The password is the user's name.
    pub(super) user: &'static str,
    pub(super) database: String,
    /// The value of `?` in statements, which names the session's rows.
    pub(super) owner: usize,
}

/// How the statements of one step are sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Form {
    /// All in one text.
    Text,
    /// A text each, without waiting for answers.
    Pipeline,
    /// Prepared for one execution. PostgreSQL: unnamed, in one batch.
    OneShot,
    /// Prepared at the first use, and kept. PostgreSQL: named, in one batch.
    Prepared,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Transaction {
    #[default]
    None,
    /// Also while MySQL's `autocommit` is off.
    Open,
    Failed,
}

#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Answer {
    /// Columns, rows, counts, notices and error messages, in order of arrival.
    pub(super) lines: Vec<String>,
    /// Error codes, and [`CLOSED`].
    pub(super) errors: Vec<String>,
    long_rows: u64,
    pub(super) transaction: Transaction,
    /// The settings that PostgreSQL has reported.
    pub(super) settings: BTreeMap<String, String>,
}

/// Stands for the error code when a connection ends.
pub(super) const CLOSED: &str = "closed";

pub(super) struct Connection {
    login: Login,
    stream: BufReader<TcpStream>,
    /// The bytes that follow the last PostgreSQL message that was read.
    received: BytesMut,
    /// Identifies the session in a cancel request or KILL.
    pub(super) key: CancelKey,
    pub(super) transaction: Transaction,
    /// The ids of prepared statements, by text.
    prepared: HashMap<String, u32>,
    last_statement_id: u32,

    settings: BTreeMap<String, String>,
    answer: Answer,
}

impl Connection {
    pub(super) async fn open(login: &Login) -> Result<Self> {
        let stream = TcpStream::connect(&login.address).await?;
        stream.set_nodelay(true)?;
        let mut connection = Self {
            login: login.clone(),
            stream: BufReader::new(stream),
            received: BytesMut::new(),
            key: CancelKey::default(),
            transaction: Transaction::None,
            prepared: HashMap::new(),
            last_statement_id: 0,

            settings: BTreeMap::new(),
            answer: Answer::default(),
        };
        match login.protocol {
            Protocol::Mysql => mysql::log_in(&mut connection).await?,
            Protocol::Pgsql => pgsql::log_in(&mut connection).await?,
        }
        Ok(connection)
    }

    pub(super) async fn run(&mut self, form: Form, statements: &[String]) -> Answer {
        let outcome = match self.login.protocol {
            Protocol::Mysql => mysql::run(self, form, statements).await,
            Protocol::Pgsql => pgsql::run(self, form, statements).await,
        };
        self.take_answer(outcome)
    }

    /// Resets the session, as an application's pool does.
    pub(super) async fn reset(&mut self) -> Answer {
        self.prepared.clear();
        let outcome = match self.login.protocol {
            Protocol::Mysql => mysql::reset(self).await,
            Protocol::Pgsql => pgsql::run(self, Form::Text, &["DISCARD ALL".into()]).await,
        };
        self.take_answer(outcome)
    }

    pub(super) async fn quit(mut self) {
        let _may_be_closed = match self.login.protocol {
            Protocol::Mysql => mysql::quit(&mut self).await,
            Protocol::Pgsql => pgsql::quit(&mut self).await,
        };
    }

    /// Cancels what a session runs, and returns when the request is confirmed.
    pub(super) async fn cancel(through: &Login, key: &CancelKey) -> Result<()> {
        match through.protocol {
            Protocol::Mysql => mysql::cancel(through, key).await,
            Protocol::Pgsql => cancel_at(&through.address, key).await,
        }
    }

    fn take_answer(&mut self, outcome: Result<()>) -> Answer {
        if let Err(error) = outcome {
            let is_closed = error.is::<std::io::Error>();
            let code = if is_closed { CLOSED } else { "malformed" };
            self.note_error(code, &error.to_string());
        }
        self.answer.transaction = self.transaction;
        self.answer.settings = self.settings.clone();
        std::mem::take(&mut self.answer)
    }

    fn texts(&self, form: Form, statements: &[String]) -> Vec<String> {
        let owner = self.login.owner.to_string();
        let texts = statements.iter().map(|sql| sql.replace('?', &owner));
        let texts: Vec<_> = texts.collect();
        if form == Form::Text {
            return vec![texts.join("; ")];
        }
        texts
    }

    fn note(&mut self, line: String) {
        self.answer.lines.push(line);
    }

    fn note_error(&mut self, code: &str, message: &str) {
        self.answer.errors.push(code.into());
        self.note(message.replace(DIRECT_SUFFIX, ""));
    }

    /// Leaves out the rows of other owners, which depend on timing.
    fn note_row(&mut self, row: &[u8]) {
        if row.len() > LONGEST_SHOWN_ROW {
            let mut hasher = DefaultHasher::new();
            (self.answer.long_rows, row).hash(&mut hasher);
            self.answer.long_rows = hasher.finish();
            return;
        }
        let text = row.escape_ascii().to_string().replace("\\x00", ".");
        if !text.contains("owner ") || text.contains(&format!("owner {}:", self.login.owner)) {
            self.note(text);
        }
    }
}
