//! The proxy's internal commands to a MySQL server, and the prepares that it repeats for clients.
//! Their responses reach no client.

use std::io;
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_errors::ServerErrorKind;
use quorumsql_io::{Chunk, IdleCheck};
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::packet::{HEADER_LEN, decode_packet};
use quorumsql_wire::mysql::reader::Reader;
use quorumsql_wire::mysql::scanner::{MAX_CONTROL, ResponseKind, ResponseScanner, ServerResponse};
use quorumsql_wire::mysql::{Capabilities, ErrPacket, PacketWriter, WireError};
use quorumsql_wire::sql::quote;
use thiserror::Error;

use super::Backend;
use crate::backend::AckWait;

/// Overrides the settings that would affect the queries of the catalog.
pub(crate) const CATALOG_SETTINGS: &str = "SET NAMES utf8mb4, sql_mode = '', \
    sql_select_limit = 18446744073709551615, autocommit = 1, sql_big_selects = 1 \
    /*M! , max_statement_time = 0 */ /*!50708 , max_execution_time = 0 */";

/// The most warnings that are read for a session. A message has at most 512 characters.
const MAX_WARNINGS: u64 = 64;

/// The result of SHOW WARNINGS.
#[derive(Debug)]
pub enum ShownWarnings {
    /// The connection has no warnings.
    Empty,
    /// The payloads of the result set, without the packet that ends it.
    Packets(Vec<Vec<u8>>),
    /// The warnings are too many, or the server has refused to show them.
    Unread,
}

/// The values of a text row.
type Row = Vec<Option<String>>;

/// A value of a text row, with the type code and the flags of its column.
pub(super) struct TypedValue {
    pub(super) code: u8,
    pub(super) flags: u16,
    pub(super) bytes: Option<Vec<u8>>,
}

/// An error after which a server connection is unusable.
#[derive(Debug, Error)]
pub enum BrokenBackend {
    /// The socket failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The server closed the connection.
    #[error("server closed the connection")]
    Closed,
    /// The server ended the connection after the login, because its `init_connect` failed for the
    /// account.
    #[error("{}", .0.message)]
    Aborted(ErrPacket),
    /// The server violated the protocol.
    #[error(transparent)]
    Wire(#[from] WireError),
}

/// The result of a command: the response, or the payload of the ERR packet.
pub(crate) type Outcome = Result<ServerResponse, Vec<u8>>;

/// The payload of a COM_QUERY.
pub(crate) fn query(sql: &str) -> Vec<u8> {
    [&[byte::QUERY], sql.as_bytes()].concat()
}

impl Backend {
    /// Sends a command and reads its whole response.
    pub async fn call(
        &mut self,
        kind: ResponseKind,
        payload: &[u8],
    ) -> Result<Outcome, BrokenBackend> {
        self.send_commands(&[payload]).await?;
        let mut unread = Vec::new();
        let (outcome, _) = self.read_response(kind, MAX_CONTROL, &mut unread).await?;
        expect_end(&unread)?;
        Ok(outcome)
    }

    /// Sends commands in one write and reads their responses, each of which must be a single packet
    /// (OK, EOF or ERR).
    pub(crate) async fn pipeline(
        &mut self,
        payloads: &[Vec<u8>],
    ) -> Result<Vec<Outcome>, BrokenBackend> {
        self.send_commands(&payloads.iter().map(Vec::as_slice).collect::<Vec<_>>())
            .await?;
        let mut unread = Vec::new();
        let mut outcomes = Vec::with_capacity(payloads.len());
        for _ in payloads {
            outcomes.push(
                self.read_response(ResponseKind::Simple, MAX_CONTROL, &mut unread)
                    .await?
                    .0,
            );
        }
        expect_end(&unread)?;
        Ok(outcomes)
    }

    /// Sends commands and counts their responses as due, so that the connection is not reused if
    /// the caller stops waiting for them.
    async fn send_commands(&mut self, payloads: &[&[u8]]) -> Result<(), BrokenBackend> {
        let mut bytes = Vec::new();
        for payload in payloads {
            self.count(payload);
            PacketWriter::new(&mut bytes, 0).payload(payload);
        }
        if !bytes.is_empty() {
            self.state.due += u32::try_from(payloads.len()).unwrap_or(u32::MAX);
            self.state.is_new = false;
            self.link.send_bytes(&bytes).await?;
        }
        Ok(())
    }

    /// Reads one response, and also returns the payloads of its packets. Later bytes stay in
    /// `unread`.
    ///
    /// The response may have `limit` bytes. A prepare may be a
    /// client's, whose response has up to 65,535 definitions of parameters and as many of columns.
    /// Of that response only the last packet is kept, so the cap applies to each packet.
    async fn read_response(
        &mut self,
        kind: ResponseKind,
        limit: usize,
        unread: &mut Vec<u8>,
    ) -> Result<(Outcome, Vec<Vec<u8>>), BrokenBackend> {
        let capabilities = self.state.capabilities;
        let mut scanner = ResponseScanner::new(kind, capabilities, capabilities);
        let mut payloads = Vec::new();
        let mut left = limit;
        let mut at = 0;
        while !scanner.is_done() {
            let Some(packet) = decode_packet(&unread[at..], left)? else {
                unread.drain(..std::mem::take(&mut at));
                let chunk = self.link.recv().await?;
                if chunk.is_empty() {
                    return Err(BrokenBackend::Closed);
                }
                unread.extend_from_slice(&chunk);
                continue;
            };
            let payload = packet.payload.into_owned();
            let consumed = packet.consumed;
            scanner.scan(&mut unread[at..at + consumed])?;
            at += consumed;
            if kind == ResponseKind::Prepare {
                payloads.clear();
            } else {
                left = left.saturating_sub(consumed);
            }
            payloads.push(payload);
        }
        unread.drain(..at);
        self.state.due -= 1;
        let answer = scanner.into_answer();
        self.state.on_answer(&answer);
        if let Some(error) = answer
            .error
            .as_ref()
            .filter(|error| error.kind() == ServerErrorKind::ConnectionAborted)
        {
            return Err(BrokenBackend::Aborted(error.clone()));
        }
        let outcome = if answer.error.is_some() {
            Err(payloads.pop().unwrap_or_default())
        } else {
            Ok(answer)
        };
        Ok((outcome, payloads))
    }

    /// Whether the connection is open and the server has sent nothing unrequested. A server does
    /// that only to say why it closes; the next read returns those bytes.
    pub fn is_quiet(&mut self) -> bool {
        match self.link.check_idle() {
            IdleCheck::Quiet => true,
            IdleCheck::Closed => false,
            IdleCheck::Bytes(bytes) => {
                self.link.unread(bytes);
                false
            }
        }
    }

    /// Sends one command that has a response; `bytes` includes the packet headers. Does not wait:
    /// the next receive reports a broken connection.
    pub fn send(&mut self, bytes: &[u8]) {
        self.note_sent(bytes);
        self.link.send_bytes(bytes);
    }

    /// Like [`Self::send`], by [`quorumsql_io::Link::send_in_slices`].
    pub fn send_in_slices(&mut self, bytes: Rc<Chunk>) {
        self.note_sent(&bytes);
        self.link.send_in_slices(bytes);
    }

    fn note_sent(&mut self, bytes: &[u8]) {
        self.state.due += 1;
        self.state.is_new = false;
        self.count(bytes.get(HEADER_LEN..=HEADER_LEN).unwrap_or_default());
    }

    /// Counts a command in the statistics, by the first bytes of its payload.
    fn count(&self, payload: &[u8]) {
        let stats = self.cells.protocol(Protocol::Mysql);
        match payload {
            [byte::STMT_EXECUTE | byte::STMT_BULK_EXECUTE, ..] => stats.server_executes.add(1),
            [byte::STMT_PREPARE, ..] => stats.server_prepares.add(1),
            [byte::STMT_CLOSE, ..] => stats.server_closes.add(1),
            [byte::INIT_DB, ..] => stats.server_init_dbs.add(1),
            [byte::QUERY, sql @ ..] if sql.starts_with(b"SET NAMES ") => {
                stats.server_set_names.add(1)
            }
            _ => {}
        }
    }

    /// Sends COM_STMT_CLOSE for these server-side statement ids. The command has no response.
    pub fn close_statements(&mut self, ids: impl IntoIterator<Item = u32>) {
        let mut bytes = Vec::new();
        for id in ids {
            self.count(&[byte::STMT_CLOSE]);
            PacketWriter::new(&mut bytes, 0)
                .payload(&[&[byte::STMT_CLOSE], &id.to_le_bytes()[..]].concat());
        }
        if !bytes.is_empty() {
            self.link.send_bytes(&bytes);
        }
    }

    /// Runs an internal query and returns its first row as text. The result is empty if the query
    /// fails or has no rows.
    pub async fn select_row(&mut self, sql: &str) -> Result<Vec<Option<String>>, BrokenBackend> {
        Ok(self.select_rows(&[sql]).await?.pop().unwrap_or_default())
    }

    /// Like [`Self::select_row`], for several queries in one round trip.
    pub async fn select_rows(
        &mut self,
        queries: &[&str],
    ) -> Result<Vec<Vec<Option<String>>>, BrokenBackend> {
        let answers = self.try_select_rows(queries).await?;
        Ok(answers.into_iter().map(Result::unwrap_or_default).collect())
    }

    /// Like [`Self::select_rows`], with the error's number for a query that fails.
    pub(super) async fn try_select_rows(
        &mut self,
        queries: &[impl AsRef<str>],
    ) -> Result<Vec<Result<Row, u16>>, BrokenBackend> {
        let commands: Vec<_> = queries.iter().map(|sql| query(sql.as_ref())).collect();
        self.send_commands(&commands.iter().map(Vec::as_slice).collect::<Vec<_>>())
            .await?;
        let mut unread = Vec::new();
        let mut rows = Vec::new();
        for _ in queries {
            let all = self.read_rows(MAX_CONTROL, &mut unread).await?;
            rows.push(all.map(|all| all.into_iter().next().unwrap_or_default()));
        }
        expect_end(&unread)?;
        Ok(rows)
    }

    /// Like [`Self::select_row`], with the types and the exact bytes of the values.
    pub(super) async fn select_typed_row(
        &mut self,
        sql: &str,
    ) -> Result<Vec<TypedValue>, BrokenBackend> {
        self.send_commands(&[&query(sql)]).await?;
        let mut unread = Vec::new();
        let response = self.read_response(ResponseKind::Results, MAX_CONTROL, &mut unread);
        let (outcome, payloads) = response.await?;
        expect_end(&unread)?;
        let has_one_row = outcome.is_ok_and(|answer| answer.rows == 1);
        let ([count, definitions @ .., row, _end], true) = (&payloads[..], has_one_row) else {
            return Ok(Vec::new());
        };
        let count = Reader::new(count).lenenc("column count")?;
        let mut row = Reader::new(row);
        let decode = |(definition, _): (&Vec<u8>, u64)| {
            // After the type and the flags come the decimals and two unused bytes.
            let Some(&[code, low, high, _, _, _]) = definition.last_chunk() else {
                return Err(WireError::Malformed("column definition"));
            };
            Ok(TypedValue {
                code,
                flags: u16::from_le_bytes([low, high]),
                bytes: row.nullable_bytes("value")?.map(<[u8]>::to_vec),
            })
        };
        let values = definitions.iter().zip(0..count).map(decode);
        Ok(values.collect::<Result<_, _>>()?)
    }

    /// Runs an internal query and returns its rows as text; `None` if the query fails.
    pub(super) async fn select_all(
        &mut self,
        sql: &str,
    ) -> Result<Option<Vec<Row>>, BrokenBackend> {
        self.send_commands(&[&query(sql)]).await?;
        let mut unread = Vec::new();
        let rows = self.read_rows(MAX_CONTROL, &mut unread).await?;
        expect_end(&unread)?;
        Ok(rows.ok())
    }

    /// See [`Dialect::read_catalog`](crate::pool::Dialect::read_catalog). A reset must follow.
    pub(super) async fn select_catalog(
        &mut self,
        sql: &str,
        limit: usize,
    ) -> Result<Option<Vec<Vec<String>>>, BrokenBackend> {
        // The timeout bounds the time for which a locked table takes the connection from the clients.
        let settings = [CATALOG_SETTINGS, "SET lock_wait_timeout = 1"].map(query);
        if !self.pipeline(&settings).await?.iter().all(Result::is_ok) {
            return Ok(None);
        }
        self.send_commands(&[&query(sql)]).await?;
        let mut unread = Vec::new();
        let rows = self.read_rows(limit, &mut unread).await?;
        expect_end(&unread)?;
        let texts = |row: Row| row.into_iter().map(Option::unwrap_or_default).collect();
        Ok((rows.ok()).map(|rows| rows.into_iter().map(texts).collect()))
    }

    /// Reads a result set, or the number of an error.
    async fn read_rows(
        &mut self,
        limit: usize,
        unread: &mut Vec<u8>,
    ) -> Result<Result<Vec<Row>, u16>, BrokenBackend> {
        let response = self.read_response(ResponseKind::Results, limit, unread);
        let (answer, payloads) = match response.await? {
            (Ok(answer), payloads) => (answer, payloads),
            (Err(payload), _) => {
                let code = payload.get(1..).and_then(<[u8]>::first_chunk);
                return Ok(Err(code.map_or(0, |code| u16::from_le_bytes(*code))));
            }
        };
        // Before the rows come the column count, the definitions and, without DEPRECATE_EOF, an EOF.
        let columns = payloads
            .first()
            .and_then(|count| count.first())
            .copied()
            .filter(|count| *count < 0xfb)
            .map_or(0, usize::from);
        let has_eof = !(self.state.capabilities).contains(Capabilities::DEPRECATE_EOF);
        let count = usize::try_from(answer.rows).unwrap_or(usize::MAX);
        let rows = payloads.iter().skip(1 + columns + usize::from(has_eof));
        let decode = |row: &Vec<u8>| {
            let mut reader = Reader::new(row);
            let cells = (0..columns).map(|_| {
                Ok(reader
                    .nullable_bytes("value")?
                    .map(|text| String::from_utf8_lossy(text).into_owned()))
            });
            cells.collect::<Result<Row, WireError>>()
        };
        Ok(Ok(rows
            .take(count)
            .map(decode)
            .collect::<Result<_, _>>()?))
    }

    /// Asks whether commits of this user, and the commit of connection `thread` in particular, are
    /// waiting for a semi-synchronous replica.
    pub async fn ack_wait(&mut self, thread: u32) -> Result<AckWait, BrokenBackend> {
        const IS_ON: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Rpl_semi_sync_master_status', 'Rpl_semi_sync_source_status') AND Value = 'ON'";
        if self.select_row(IS_ON).await?.is_empty() {
            return Ok(AckWait::Never);
        }
        // A pooled connection may have a client's `character_set_results` and `sql_select_limit`.
        let waiters = format!(
            "SELECT CAST(MAX(ID = {thread}) AS BINARY) FROM information_schema.PROCESSLIST \
             WHERE STATE LIKE 'Waiting for semi-sync ACK%' LIMIT 1"
        );
        Ok(AckWait::of_waiters(
            self.select_row(&waiters)
                .await?
                .pop()
                .flatten()
                .as_deref()
                .map(str::as_bytes),
        ))
    }

    /// Whether a statement of this user waits for disk space, as a write to a full binary log does.
    pub async fn lacks_disk_space(&mut self) -> Result<bool, BrokenBackend> {
        const WAITERS: &str = "SELECT 1 FROM information_schema.PROCESSLIST \
            WHERE STATE IN ('Waiting for disk space', 'Waiting for someone to free space') LIMIT 1";
        self.shows_full_disk(WAITERS).await
    }

    /// Whether every table of this name is InnoDB's, and so is full only when the disk is.
    pub async fn fills_disk(&mut self, table: &str) -> Result<bool, BrokenBackend> {
        let name = quote::mysql_hex_string(table);
        let sql = format!(
            "SELECT MIN(ENGINE = 'InnoDB') AS on_disk FROM information_schema.TABLES \
             WHERE TABLE_NAME = {name} HAVING on_disk LIMIT 1"
        );
        self.shows_full_disk(&sql).await
    }

    async fn shows_full_disk(&mut self, sql: &str) -> Result<bool, BrokenBackend> {
        Ok(match self.run(sql).await? {
            Ok(answer) => answer.rows > 0,
            // MySQL needs space for a temporary table to answer.
            Err(payload) => matches!(
                ErrPacket::decode(&payload)?.kind(),
                ServerErrorKind::DiskFull | ServerErrorKind::TableFull
            ),
        })
    }

    /// Reads the warnings and the error of the connection's last statement, in the session's
    /// character set and language.
    pub async fn show_warnings(&mut self) -> Result<ShownWarnings, BrokenBackend> {
        let sql = format!("SHOW WARNINGS LIMIT {}", MAX_WARNINGS + 1);
        self.send_commands(&[&query(&sql)]).await?;
        let mut unread = Vec::new();
        let response = self.read_response(ResponseKind::Results, MAX_CONTROL, &mut unread);
        let (outcome, mut payloads) = response.await?;
        expect_end(&unread)?;
        payloads.pop();
        Ok(match outcome.map(|answer| answer.rows) {
            Ok(0) => ShownWarnings::Empty,
            Ok(1..=MAX_WARNINGS) => ShownWarnings::Packets(payloads),
            Ok(_) | Err(_) => ShownWarnings::Unread,
        })
    }

    /// Reads these session variables. The result is empty if the server rejects the query.
    pub async fn select_variables(
        &mut self,
        names: &[&str],
    ) -> Result<Vec<Option<String>>, BrokenBackend> {
        // The cast makes the values independent of `character_set_results`.
        let column = |name| format!("CAST(@@SESSION.{name} AS BINARY)");
        let columns: Vec<_> = names.iter().map(column).collect();
        self.select_row(&format!("SELECT {} LIMIT 1", columns.join(", ")))
            .await
    }

    /// The server's `max_connections`, and its open connections; `None` if it does not tell.
    pub async fn connection_use(&mut self) -> Result<Option<(u64, u64)>, BrokenBackend> {
        const QUERIES: [&str; 2] = [
            "SELECT @@global.max_connections LIMIT 1",
            "SHOW GLOBAL STATUS LIKE 'Threads_connected'",
        ];
        let rows = self.select_rows(&QUERIES).await?;
        let mut numbers = rows.iter().map(|row| row.last()?.as_ref()?.parse().ok());
        Ok(numbers.next().flatten().zip(numbers.next().flatten()))
    }

    /// Whether the server is in service and has run a KILL since it started.
    pub async fn has_killed(&mut self) -> Result<bool, BrokenBackend> {
        const KILLS: &str = "SHOW GLOBAL STATUS WHERE Variable_name = 'Com_kill' AND Value > 0";
        // A Galera node that loses its cluster closes its connections but still accepts logins.
        const IS_APART: &str = "SHOW GLOBAL STATUS WHERE Variable_name = 'wsrep_cluster_status' AND Value = 'non-Primary'";
        Ok(
            !self.select_row(KILLS).await?.is_empty()
                && self.select_row(IS_APART).await?.is_empty(),
        )
    }

    /// Runs a statement of our own that has no result set.
    pub async fn run(&mut self, sql: &str) -> Result<Outcome, BrokenBackend> {
        self.call(ResponseKind::Results, &query(sql)).await
    }
}

fn expect_end(unread: &[u8]) -> Result<(), WireError> {
    if unread.is_empty() {
        Ok(())
    } else {
        Err(WireError::Malformed("bytes after the end of an answer"))
    }
}
