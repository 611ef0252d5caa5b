//! The record of a finished statement, which the logs, spans and `ctl tail` share.

use std::time::{SystemTime, UNIX_EPOCH};

use chrono::DateTime;
use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_wire::mysql::ErrPacket;
use quorumsql_wire::pgsql::error_fields::ErrorFields;

/// The way in which a statement was sent. The discriminants are ProxySQL's event types.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum EventKind {
    /// A statement was sent as plain text.
    #[default]
    Query = 0,
    /// A prepared statement was executed.
    Execute = 16,
    /// A statement was prepared.
    Prepare = 17,
}

impl EventKind {
    /// The value of the `event` key in the JSON log.
    #[must_use]
    pub const fn name(self, protocol: Protocol) -> &'static str {
        match (protocol, self) {
            (Protocol::Mysql, Self::Query) => "COM_QUERY",
            (Protocol::Mysql, Self::Execute) => "COM_STMT_EXECUTE",
            (Protocol::Mysql, Self::Prepare) => "COM_STMT_PREPARE",
            (Protocol::Pgsql, Self::Query) => "PGSQL_QUERY",
            (Protocol::Pgsql, Self::Execute) => "PGSQL_STMT_EXECUTE",
            (Protocol::Pgsql, Self::Prepare) => "PGSQL_STMT_PREPARE",
        }
    }
}

/// The error with which a statement has ended.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EventError {
    /// MySQL's error number; 0 for PostgreSQL, which has none.
    pub number: u16,
    /// SQLSTATE.
    pub sqlstate: String,
    /// The error message. Empty if literals must not be logged, because a message can quote them.
    pub message: String,
}

impl From<&ErrPacket> for EventError {
    fn from(error: &ErrPacket) -> Self {
        Self {
            number: error.code,
            sqlstate: String::from_utf8_lossy(&error.sqlstate).into_owned(),
            message: error.message.clone(),
        }
    }
}

impl From<&ErrorFields> for EventError {
    fn from(fields: &ErrorFields) -> Self {
        Self {
            number: 0,
            sqlstate: fields.code.clone(),
            message: fields.message.clone(),
        }
    }
}

impl EventError {
    /// MySQL's error number, or PostgreSQL's SQLSTATE.
    #[must_use]
    pub fn code(&self) -> String {
        match self.number {
            0 => self.sqlstate.clone(),
            number => number.to_string(),
        }
    }
}

/// The breakdown of a statement's duration, in microseconds. The parts add up to the duration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Times {
    /// Time in the proxy, mostly waiting for a connection.
    pub queue: u64,
    /// Time to open a connection and to apply the session's state to it.
    pub connect: u64,
    /// Time waiting for the server's response.
    pub server: u64,
    /// Time waiting for the client to read the response.
    pub client: u64,
}

/// The log record of one finished statement.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QueryEvent {
    /// The way in which the statement was sent.
    pub kind: EventKind,
    /// The session's id.
    pub session: u32,
    /// The session's user.
    pub user: String,
    /// The session's schema or database.
    pub schema: String,
    /// The client's address and port.
    pub client: String,
    /// The hostgroup and server that the statement was last sent to; `None` if it reached no
    /// server.
    pub server: Option<(HostgroupId, String)>,
    /// The start, in microseconds since the Unix epoch.
    pub start_time: u64,
    /// The end, in microseconds since the Unix epoch.
    pub end_time: u64,
    /// MySQL: the client's id of the prepared statement.
    pub statement_id: Option<u32>,
    /// The affected rows; `None` for a read, a prepare or a failed statement.
    pub rows_affected: Option<u64>,
    /// The rows sent to the client.
    pub rows_sent: u64,
    /// The generated insert id, or 0.
    pub insert_id: u64,
    /// The hash of the digest text.
    pub digest: u64,
    /// The statement text, or the digest text if literals must not be logged.
    pub text: Vec<u8>,
    /// The bound parameter values, as a JSON array.
    pub parameters: Option<String>,
    /// The error; `None` if the statement succeeded.
    pub error: Option<EventError>,
    /// The breakdown of the duration.
    pub times: Times,
}

impl QueryEvent {
    /// The approximate memory use of the event, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let lengths = [
            Some(self.user.len() + self.schema.len() + self.client.len() + self.text.len()),
            self.server.as_ref().map(|(_, server)| server.len()),
            self.parameters.as_ref().map(String::len),
            self.error.as_ref().map(|error| error.message.len()),
        ];
        size_of::<Self>() + lengths.into_iter().flatten().sum::<usize>()
    }
}

/// The current time in microseconds since the Unix epoch.
pub(super) fn unix_micros() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_micros() as u64)
}

/// Formats microseconds since the Unix epoch as `YYYY-MM-DD HH:MM:SS.uuuuuu` in UTC.
#[must_use]
pub fn timestamp(micros: u64) -> String {
    let time = DateTime::from_timestamp_secs((micros / 1_000_000) as i64).unwrap_or_default();
    format!("{}.{:06}", time.naive_utc(), micros % 1_000_000)
}
