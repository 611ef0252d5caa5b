//! Reads a server's messages whole, one at a time, for logins and for internal commands on an
//! otherwise idle connection. Sessions relay responses instead.

use quorumsql_io::{Chunk, Link};
use quorumsql_wire::pgsql::backend::{self, TransactionStatus, tag};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::{WireError, frame, frontend};

use super::names::SettingNames;
use super::pending::{Expects, OnSuccess, PendingResponse};
use super::settings::{Settings, encode};
use super::{BackendError, PgBackend, ends_connection};
use crate::machine::{self, Machine};

/// The most bytes that a server may send in response to an internal command.
const ANSWER_LIMIT: usize = 1 << 20;

/// Reads whole messages from a server, up to a total size.
pub struct MessageReader<'a> {
    /// The connection to read from.
    pub link: &'a mut Link,
    buffer: Vec<u8>,
    /// How many more bytes the server may send.
    limit: usize,
}

impl<'a> MessageReader<'a> {
    /// A reader that accepts at most `limit` bytes in total.
    pub fn new(link: &'a mut Link, limit: usize) -> Self {
        Self {
            link,
            buffer: Vec::new(),
            limit,
        }
    }

    /// The tag and body of the next message.
    pub async fn next(&mut self) -> Result<(u8, Vec<u8>), BackendError> {
        loop {
            if let Some(frame) = frame::decode(&self.buffer, self.limit)? {
                let message = (frame.tag, frame.body.to_vec());
                let size = frame.size();
                self.buffer.drain(..size);
                self.limit = self.limit.saturating_sub(size);
                return Ok(message);
            }
            let chunk = self.link.recv().await?;
            if chunk.is_empty() {
                return Err(BackendError::Closed);
            }
            self.buffer.extend_from_slice(&chunk);
        }
    }

    /// Reads a response up to its ReadyForQuery, and passes each message to `on_message`. Reading
    /// continues after an error unless the error ends the connection.
    pub(crate) async fn answer(
        mut self,
        mut on_message: impl FnMut(u8, &[u8]) -> Result<(), WireError>,
    ) -> Result<(), BackendError> {
        let mut refused = Ok(());
        loop {
            let (message, body) = self.next().await?;
            if message == tag::ERROR {
                let fields = ErrorFields::decode(&body)?;
                let is_last = ends_connection(fields.severity);
                refused = Err(BackendError::Server(Box::new(fields)));
                if is_last {
                    return refused;
                }
            }
            on_message(message, &body)?;
            if message == tag::READY {
                self.end()?;
                return refused;
            }
        }
    }

    /// Puts the buffered bytes back into the link for its next reader.
    pub fn unread(self) {
        self.link.unread(Chunk::from_vec(self.buffer));
    }

    /// Ends the exchange. Fails if the server has sent more than was read.
    pub(crate) fn end(self) -> Result<(), BackendError> {
        self.buffer
            .first()
            .map_or(Ok(()), |tag| Err(BackendError::Unexpected(*tag)))
    }
}

impl PgBackend {
    /// Gives the connection the settings of a session.
    ///
    /// # Errors
    /// [`BackendError::Server`] if the server rejects a value. After any other error the connection
    /// must be closed.
    pub async fn align(&mut self, want: &Settings) -> Result<(), BackendError> {
        if self.state.residue.exists() {
            self.reset().await?;
        }
        let steps = self.state.steps_to(want);
        if !steps.is_empty() {
            let mut request = Vec::with_capacity(256);
            self.state.encode_steps(&mut request, &steps);
            self.run(&request).await?;
        }
        self.state.settings = want.clone();
        Ok(())
    }

    /// Defines, without a value, each of these custom settings that the connection has not seen.
    pub async fn define(&mut self, names: &SettingNames) -> Result<(), BackendError> {
        let unknown = names.iter().filter(|name| !self.state.names.has(name));
        let steps: Vec<_> = unknown.map(|name| (name, None)).collect();
        if steps.is_empty() {
            return Ok(());
        }
        let mut request = Vec::new();
        encode(&mut request, &steps);
        self.run(&request).await.map(drop)
    }

    /// Rolls back a client's open transaction and clears all session state.
    ///
    /// # Errors
    /// After any error the connection must be closed.
    pub async fn reset(&mut self) -> Result<(), BackendError> {
        if self.status != TransactionStatus::Idle {
            self.query("ROLLBACK").await?;
        }
        for sql in self.state.begin_reset() {
            self.query(&sql).await?;
        }
        self.run_init_connect().await?;
        let is_restored = self.read_state().await? == self.state.at_login;
        is_restored.then_some(()).ok_or(BackendError::NotRestored)
    }

    /// Returns a fingerprint of the connection's state: the reported parameters and, on servers
    /// with login triggers (17 and later), the user and `search_path`, which such triggers often
    /// set.
    pub(super) async fn read_state(&mut self) -> Result<Vec<u8>, BackendError> {
        const QUESTION: &str = "SELECT EXISTS (SELECT FROM pg_catalog.pg_event_trigger WHERE evtevent OPERATOR(pg_catalog.=) 'login'), \
    current_user, pg_catalog.current_setting('search_path')";
        let mut state = Vec::new();
        if self.state.major_version() >= Some(17) {
            state = self.select_row(QUESTION).await?;
            let row = backend::decode_data_row(&state).unwrap_or_default();
            self.state.has_login_trigger = row.first() != Some(&Some(&b"f"[..]));
        }
        self.state.welcome(&mut state);
        Ok(state)
    }

    /// Asks which machine the connection has reached, whether directly, whether commits there wait
    /// for a standby, and which messages the server sends.
    pub(super) async fn note_server(&mut self) -> Result<(), BackendError> {
        const IS_SYNCHRONOUS: &str = "pg_catalog.pg_is_in_recovery() OR \
            pg_catalog.current_setting('synchronous_standby_names') OPERATOR(pg_catalog.<>) ''";
        /// No system has process ids this large, but poolers make them up. Another node would pin
        /// the connection for the question.
        const MADE_UP: u32 = 1 << 24;
        let pid = (self.state.key.as_ref().map(|key| key.pid)).filter(|pid| *pid < MADE_UP);
        let is_direct = pid.map_or("false".into(), |pid| {
            format!("pg_catalog.pg_backend_pid() OPERATOR(pg_catalog.=) {pid}")
        });
        let sql = format!(
            "{}, {is_direct}, {IS_SYNCHRONOUS}, pg_catalog.current_setting('{}')",
            machine::PGSQL_QUERY,
            super::MESSAGE_LEVEL
        );
        let row = self.select_row(&sql).await?;
        let mut values = backend::decode_data_row(&row).unwrap_or_default();
        let level = values.pop().flatten().unwrap_or_default();
        self.state.default_message_level = String::from_utf8_lossy(level).into_owned();
        // A server that rejects the question may have synchronous standbys.
        let is_synchronous = values.pop().flatten() != Some(b"f");
        self.state.is_direct = values.pop().flatten() == Some(b"t");
        self.state.machine = Machine::of_row(&values);
        if let Some(key) = &mut self.state.key {
            key.is_synchronous = is_synchronous;
        }
        Ok(())
    }

    /// Asks for the default of `client_min_messages`, unless the answer of [`Self::note_server`] still
    /// holds. The server may get synchronous standbys only later.
    pub(super) async fn note_message_level(&mut self) -> Result<(), BackendError> {
        if self.state.init_connect().is_none() && !self.state.default_message_level.is_empty() {
            return Ok(());
        }
        let sql = format!(
            "SELECT pg_catalog.current_setting('{}')",
            super::MESSAGE_LEVEL
        );
        let row = self.select_row(&sql).await?;
        let mut values = backend::decode_data_row(&row).unwrap_or_default();
        let level = values.pop().flatten().unwrap_or_default();
        self.state.default_message_level = String::from_utf8_lossy(level).into_owned();
        Ok(())
    }

    /// Returns the body of a query's last row, which is empty if the server rejects the query.
    pub(crate) async fn select_row(&mut self, sql: &str) -> Result<Vec<u8>, BackendError> {
        // An account's default of SERIALIZABLE fails on a standby, and with DEFERRABLE it waits.
        let sql = format!("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {sql}");
        let mut request = Vec::new();
        frontend::query(&mut request, sql.as_bytes());
        match self.run(&request).await {
            Err(BackendError::Server(fields)) if !ends_connection(fields.severity) => {
                Ok(Vec::new())
            }
            row => row,
        }
    }

    /// See [`Dialect::read_catalog`](crate::pool::Dialect::read_catalog).
    pub(super) async fn select_catalog(
        &mut self,
        sql: &str,
        limit: usize,
    ) -> Result<Option<Vec<Vec<String>>>, BackendError> {
        // The timeout bounds the time for which a locked catalog takes the connection from the clients.
        const SETTINGS: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL role = none; \
            SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL client_encoding = UTF8; \
            SET LOCAL standard_conforming_strings = on; SET LOCAL quote_all_identifiers = off; \
            SET LOCAL jit = off; SET LOCAL statement_timeout = 5000";
        // The server parses a whole message before it runs any of it. The settings need an earlier
        // message only if they decide what the query's text means, which they do not for a poll.
        let needs_block = !sql.is_ascii() || sql.contains('\\');
        let mut request = Vec::new();
        let mut rows = Vec::new();
        let mut outcome = Ok(());
        if needs_block {
            outcome = self.query(&format!("BEGIN; {SETTINGS}")).await;
            frontend::query(&mut request, sql.as_bytes());
        } else {
            frontend::query(&mut request, format!("{SETTINGS}; {sql}").as_bytes());
        }
        let keep = |body: &[u8]| {
            let text =
                |value: Option<&[u8]>| String::from_utf8_lossy(value.unwrap_or_default()).into();
            rows.push(
                backend::decode_data_row(body)?
                    .into_iter()
                    .map(text)
                    .collect(),
            );
            Ok(())
        };
        if outcome.is_ok() {
            outcome = self.run_with(&request, limit, keep).await;
        }
        let rows = match outcome {
            Ok(()) => Some(rows),
            Err(BackendError::Server(fields)) if !ends_connection(fields.severity) => None,
            Err(error) => return Err(error),
        };
        if needs_block {
            self.query("ROLLBACK").await?;
        }
        Ok(rows)
    }

    /// Runs `init_connect` if it does more than set parameters. Then restores the client's start-up
    /// parameters, which take precedence.
    pub(super) async fn run_init_connect(&mut self) -> Result<(), BackendError> {
        let Some(sql) = self.state.init_connect() else {
            return Ok(());
        };
        self.query(&sql).await?;
        let mut resets = Vec::new();
        encode(&mut resets, &Settings::default().align(&self.state.opened));
        self.run(&resets).await.map(drop)
    }

    /// Runs a statement and discards its rows. An empty statement serves as a ping.
    ///
    /// # Errors
    /// After any error the connection must be closed.
    pub(crate) async fn query(&mut self, sql: &str) -> Result<(), BackendError> {
        let mut request = Vec::with_capacity(sql.len() + 6);
        frontend::query(&mut request, sql.as_bytes());
        self.run(&request).await.map(drop)
    }

    /// Sends a request that yields one ReadyForQuery and waits for it. Returns the last row.
    pub(super) async fn run(&mut self, request: &[u8]) -> Result<Vec<u8>, BackendError> {
        let mut row = Vec::new();
        let keep = |body: &[u8]| {
            row = body.to_vec();
            Ok(())
        };
        self.run_with(request, ANSWER_LIMIT, keep).await?;
        Ok(row)
    }

    async fn run_with(
        &mut self,
        request: &[u8],
        limit: usize,
        mut on_row: impl FnMut(&[u8]) -> Result<(), WireError>,
    ) -> Result<(), BackendError> {
        // The pending entry keeps the connection from being reused if the caller stops waiting.
        self.due.push(PendingResponse::own(
            Expects::OwnCommands,
            OnSuccess::Nothing,
        ));
        self.link.send_bytes(request).await?;
        let Self {
            link,
            state,
            status,
            due,
            ..
        } = self;
        state.prepared.unnamed = 0;
        let answer = MessageReader::new(link, limit).answer(|message, body| {
            match message {
                tag::PARAMETER_STATUS => state.on_parameter_status(body),
                tag::DATA_ROW => on_row(body)?,
                tag::READY => {
                    *status = TransactionStatus::decode(body)?;
                    let _answered = due.take(message);
                }
                _ => {}
            }
            Ok(())
        });
        answer.await
    }
}
