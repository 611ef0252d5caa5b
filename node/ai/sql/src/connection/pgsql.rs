//! A PostgreSQL client that reads rows value by value, as text. It sends callers' statements only
//! by the extended protocol, in which the server refuses a second statement.

use std::time::Duration;

use quorumsql_errors::NodeError;
use quorumsql_wire::pgsql::backend::{decode_backend_key_data, tag};
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Routine};
use quorumsql_wire::pgsql::frontend::{self, Target};
use quorumsql_wire::pgsql::startup;
use serde_json::Value;

use super::failure::{Failure, ServerError, shortened};
use super::socket::Socket;
use crate::rows::{Collector, Encoding, Field, MAX_WARNINGS};

/// The most bytes that are kept of a message other than a row. The description of 1664 columns
/// fits.
const MAX_CONTROL_BYTES: usize = 256 * 1024;

/// The time after which a cancel request is repeated. A request that arrives before its statement
/// has no effect.
const CANCEL_AGAIN: Duration = Duration::from_millis(250);

pub(super) struct Client {
    socket: Socket,
    path: String,
    cancel_request: Vec<u8>,
    /// The OIDs for the Parse message of a statement with parameters.
    pub(super) parameter_types: Vec<u8>,
    /// The OIDs of pgvector's types, which differ in each database.
    pub(super) vector_types: Vec<u32>,
    /// Whether part of an answer is still unread.
    pub(super) is_busy: bool,
}

impl Client {
    /// Logs in with the start-up `parameters`.
    pub(super) async fn connect(path: &str, parameters: &[(&str, &str)]) -> Result<Self, Failure> {
        let mut client = Self {
            socket: Socket::connect(path).await?,
            path: path.to_owned(),
            cancel_request: Vec::new(),
            parameter_types: Vec::new(),
            vector_types: Vec::new(),
            is_busy: false,
        };
        let mut out = Vec::new();
        startup::startup_message(&mut out, parameters.iter().copied());
        client.socket.send(&out).await?;
        loop {
            let (tag, length) = client.header().await?;
            let body = client.body(length).await?;
            match tag {
                tag::BACKEND_KEY_DATA => {
                    let (pid, key) = decode_backend_key_data(&body)?;
                    startup::cancel_request(&mut client.cancel_request, pid, key);
                }
                tag::ERROR => return Err(Failure::Server(server_error(body))),
                tag::READY => return Ok(client),
                _ => {}
            }
        }
    }

    /// Opens the read-only transaction and runs `sql` in it. The first statement takes the
    /// snapshot, after which the server refuses `SET TRANSACTION READ WRITE`.
    pub(super) async fn begin(
        &mut self,
        sql: &str,
        collector: &mut Collector,
    ) -> Result<(), Failure> {
        let mut out = Vec::new();
        frontend::query(&mut out, b"BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY");
        frontend::query(&mut out, sql.as_bytes());
        self.exchange(&out, collector).await?;
        self.is_busy = true;
        self.read_answer(collector).await
    }

    /// Runs one statement inside the open transaction. The server stops after `max_rows`.
    pub(super) async fn query(
        &mut self,
        sql: &str,
        parameters: &[Value],
        max_rows: usize,
        collector: &mut Collector,
    ) -> Result<(), Failure> {
        let mut out = Vec::new();
        let types = self
            .parameter_types
            .get(..size_of::<u32>() * parameters.len());
        frontend::parse(&mut out, b"", sql.as_bytes(), types.unwrap_or_default());
        frontend::bind(&mut out, b"", b"", &arguments(parameters));
        frontend::describe(&mut out, Target::Portal, b"");
        // Zero is no limit.
        let max_rows = i32::try_from(max_rows).unwrap_or(0);
        frontend::execute(&mut out, b"", max_rows.cast_unsigned());
        frontend::sync(&mut out);
        self.exchange(&out, collector).await
    }

    /// Asks for a statement's parameters and columns, without running it.
    pub(super) async fn describe(
        &mut self,
        sql: &str,
        collector: &mut Collector,
    ) -> Result<(), Failure> {
        let mut out = Vec::new();
        frontend::parse(&mut out, b"", sql.as_bytes(), &[]);
        frontend::describe(&mut out, Target::Statement, b"");
        frontend::sync(&mut out);
        self.exchange(&out, collector).await
    }

    /// Commits a sink's transaction, and disconnects.
    pub(super) async fn commit(mut self) -> Result<(), Failure> {
        let mut out = Vec::new();
        frontend::query(&mut out, b"COMMIT");
        self.socket.send(&out).await?;
        match self.read_answer(&mut Collector::for_page()).await {
            // `read_answer` reports the end of the transaction as an escape, which COMMIT intends.
            Ok(()) | Err(Failure::Escaped(_)) => {}
            Err(failure) => return Err(failure),
        }
        out.clear();
        frontend::terminate(&mut out);
        Ok(self.socket.send(&out).await?)
    }

    /// Rolls back and disconnects. PostgreSQL keeps running a statement whose client has gone, so a
    /// running statement is cancelled first.
    pub(super) async fn close(mut self) -> Result<(), Failure> {
        let mut out = Vec::new();
        frontend::query(&mut out, b"ROLLBACK");
        frontend::terminate(&mut out);
        if !self.is_busy {
            self.socket.send(&out).await?;
            return Ok(self.socket.drain().await?);
        }
        let cancel = async || {
            let mut socket = Socket::connect(&self.path).await?;
            socket.send(&self.cancel_request).await?;
            socket.drain().await
        };
        cancel().await?;
        self.socket.send(&out).await?;
        // The server notices a cancel request only while the client reads its rows.
        while tokio::time::timeout(CANCEL_AGAIN, self.socket.drain())
            .await
            .is_err()
        {
            cancel().await?;
        }
        Ok(())
    }

    /// Sends `messages`, and reads the answer to the first of them that ends in ReadyForQuery.
    async fn exchange(
        &mut self,
        messages: &[u8],
        collector: &mut Collector,
    ) -> Result<(), Failure> {
        self.is_busy = true;
        self.socket.send(messages).await?;
        self.read_answer(collector).await
    }

    /// Reads up to ReadyForQuery, or until the limit on bytes is reached.
    async fn read_answer(&mut self, collector: &mut Collector) -> Result<(), Failure> {
        let mut error = None;
        while !collector.is_full() {
            let (tag, length) = match self.header().await {
                Ok(header) => header,
                // A fatal error explains more than the closed connection that follows it.
                Err(lost) => return Err(error.map_or(lost, Failure::Server)),
            };
            if tag == tag::DATA_ROW && collector.begin_row() {
                self.read_row(collector).await?;
                continue;
            }
            let body = self.body(length).await?;
            match tag {
                tag::ROW_DESCRIPTION => add_fields(&body, &self.vector_types, collector)?,
                tag::PARAMETER_DESCRIPTION => {
                    let count = body.first_chunk().copied().unwrap_or_default();
                    collector.result.parameters = u16::from_be_bytes(count);
                }
                tag::ERROR => error = Some(server_error(body)),
                tag::NOTICE if collector.result.warnings.len() < MAX_WARNINGS => {
                    let notice = shortened(&server_error(body).message);
                    collector.result.warnings.push(notice);
                }
                tag::COPY_IN | tag::COPY_OUT | tag::COPY_BOTH => {
                    return Err(Failure::Escaped("began a COPY"));
                }
                tag::READY => {
                    self.is_busy = false;
                    return match error {
                        Some(error) => Err(Failure::Server(error)),
                        None if body == b"T" => Ok(()),
                        None => Err(Failure::Escaped("ended the read-only transaction")),
                    };
                }
                _ => {}
            }
        }
        Ok(())
    }

    async fn read_row(&mut self, collector: &mut Collector) -> Result<(), Failure> {
        let count = u16::from_be_bytes(self.socket.array().await?);
        if usize::from(count) != collector.result.fields.len() {
            return Err(Failure::protocol("a row does not fit its description"));
        }
        let mut head = Vec::new();
        for _ in 0..count {
            // A length of -1 is NULL.
            match usize::try_from(i32::from_be_bytes(self.socket.array().await?)) {
                Ok(length) => {
                    head.clear();
                    let keep = collector.wanted_bytes();
                    self.socket.read_head(length, keep, &mut head).await?;
                    collector.push(&head, length);
                }
                Err(_) => collector.push_null(),
            }
            if collector.is_full() {
                break;
            }
        }
        Ok(())
    }

    /// The next message's tag and the length of its body.
    async fn header(&mut self) -> Result<(u8, usize), Failure> {
        let [tag, length @ ..] = self.socket.array::<5>().await?;
        Ok((tag, (u32::from_be_bytes(length) as usize).saturating_sub(4)))
    }

    async fn body(&mut self, length: usize) -> Result<Vec<u8>, Failure> {
        let mut body = Vec::new();
        self.socket
            .read_head(length, MAX_CONTROL_BYTES, &mut body)
            .await?;
        Ok(body)
    }
}

/// The end of a Bind message: parameters and results, all as text.
fn arguments(parameters: &[Value]) -> Vec<u8> {
    let mut out = vec![0, 0];
    out.extend((parameters.len() as u16).to_be_bytes());
    for parameter in parameters {
        let text = match parameter {
            Value::Null => {
                out.extend((-1_i32).to_be_bytes());
                continue;
            }
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        out.extend((text.len() as u32).to_be_bytes());
        out.extend(text.as_bytes());
    }
    out.extend([0, 0]);
    out
}

/// Reads an error or a notice.
fn server_error(mut body: Vec<u8>) -> ServerError {
    if body.len() == MAX_CONTROL_BYTES {
        // The message quotes a long value and was cut. Two NULs end the last field and the list of
        // fields.
        body.extend([0, 0]);
    }
    let fields = ErrorFields::decode(&body)
        .unwrap_or_else(|error| ErrorFields::error(NodeError::Malformed.with(error.to_string())));
    let parts = [Some(fields.message), fields.detail, fields.hint];
    ServerError {
        errno: None,
        sqlstate: fields.code,
        message: parts.into_iter().flatten().collect::<Vec<_>>().join("; "),
        is_limited: fields.routine == Routine::Workload,
    }
}

fn add_fields(body: &[u8], vector_types: &[u32], collector: &mut Collector) -> Result<(), Failure> {
    let malformed = || Failure::protocol("a row description ends early");
    let mut rest = body.get(2..).ok_or_else(malformed)?;
    while let Some(end) = rest.iter().position(|byte| *byte == 0) {
        let name = &rest[..end];
        let after = &rest[end + 1..];
        // The table's OID and the attribute number precede the type; length, modifier and format
        // follow it.
        let (fixed, after) = after.split_first_chunk::<18>().ok_or_else(malformed)?;
        let oid = u32::from_be_bytes([fixed[6], fixed[7], fixed[8], fixed[9]]);
        let (type_name, encoding) = if vector_types.contains(&oid) {
            (None, Encoding::VectorText)
        } else {
            describe_type(oid)
        };
        collector.add_field(Field {
            name: String::from_utf8_lossy(name).into_owned(),
            type_name: type_name.map_or_else(|| oid.to_string(), str::to_owned),
            encoding,
        })?;
        rest = after;
    }
    Ok(())
}

/// The name and encoding of a common type. `name_types` looks up the other names on the server.
fn describe_type(oid: u32) -> (Option<&'static str>, Encoding) {
    let (name, encoding) = match oid {
        16 => ("boolean", Encoding::Boolean),
        17 => ("bytea", Encoding::Hex),
        19 => ("name", Encoding::Text),
        20 => ("bigint", Encoding::Integer),
        21 => ("smallint", Encoding::Integer),
        23 => ("int", Encoding::Integer),
        25 => ("text", Encoding::Text),
        26 => ("oid", Encoding::Integer),
        114 => ("json", Encoding::Json),
        700 => ("real", Encoding::Float),
        701 => ("float8", Encoding::Float),
        1042 => ("char", Encoding::Text),
        1043 => ("varchar", Encoding::Text),
        1082 => ("date", Encoding::Text),
        1083 => ("time", Encoding::Text),
        1114 => ("timestamp", Encoding::Text),
        1184 => ("timestamptz", Encoding::Text),
        1186 => ("interval", Encoding::Text),
        1700 => ("numeric", Encoding::Text),
        2950 => ("uuid", Encoding::Text),
        3802 => ("jsonb", Encoding::Json),
        _ => return (None, Encoding::Text),
    };
    (Some(name), encoding)
}
