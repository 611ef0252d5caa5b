//! A statement that has ended, as the logs tell it.

use std::time::{SystemTime, UNIX_EPOCH};

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_wire::mysql::ErrPacket;
use quorumsql_wire::pgsql::error_fields::ErrorFields;

/// How a statement was sent. The numbers are ProxySQL's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum EventKind {
    /// As text.
    #[default]
    Query = 0,
    /// A prepared statement was executed.
    Execute = 16,
    /// A statement was prepared.
    Prepare = 17,
}

impl EventKind {
    /// Its name in JSON.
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
    /// Empty where it could quote a value that is not to be logged.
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

/// Where a statement's time went, in microseconds. The parts add up to its duration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Times {
    /// In this node, mostly waiting for a connection.
    pub queue: u64,
    /// Opening a connection, and giving it the session's state.
    pub connect: u64,
    /// Waiting for the server's answer.
    pub server: u64,
    /// Waiting for the client to read that answer.
    pub client: u64,
}

/// One statement.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QueryEvent {
    /// How it was sent.
    pub kind: EventKind,
    /// The session's id.
    pub session: u32,
    /// The session's user.
    pub user: String,
    /// Its schema or database.
    pub schema: String,
    /// The client, with its port.
    pub client: String,
    /// The server that got it last; `None` = none did.
    pub server: Option<(HostgroupId, String)>,
    /// Microseconds since 1970.
    pub start_time: u64,
    /// Microseconds since 1970.
    pub end_time: u64,
    /// MySQL: the client's id of the prepared statement.
    pub statement_id: Option<u32>,
    /// `None` = it is a read or a prepare, or has failed.
    pub rows_affected: Option<u64>,
    /// Rows that the client got.
    pub rows_sent: u64,
    /// 0 = none.
    pub insert_id: u64,
    /// The hash of its digest text.
    pub digest: u64,
    /// Its text.
    pub text: Vec<u8>,
    /// The values of its parameters, as a JSON array.
    pub parameters: Option<String>,
    /// `None` = it has succeeded.
    pub error: Option<EventError>,
    /// Where its time went.
    pub times: Times,
}

impl QueryEvent {
    /// About the memory that it takes.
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

/// Microseconds since 1970.
pub(super) fn unix_micros() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_micros() as u64)
}

/// `YYYY-MM-DD HH:MM:SS.uuuuuu` in UTC.
#[must_use]
pub fn timestamp(micros: u64) -> String {
    let (seconds, fraction) = (micros / 1_000_000, micros % 1_000_000);
    // Years begin in March here, so that the leap day is the last. 400 years have 146,097 days,
    // and 1970 began on day 719,468 after the first of March of the year 0.
    let days = seconds / 86_400 + 719_468;
    let (era, day) = (days / 146_097, days % 146_097);
    let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    format!(
        "{:04}-{:02}-{:02} {:02}:{:02}:{:02}.{fraction:06}",
        era * 400 + year + u64::from(month >= 10),
        (month + 2) % 12 + 1,
        day - (153 * month + 2) / 5 + 1,
        seconds / 3_600 % 24,
        seconds / 60 % 60,
        seconds % 60,
    )
}
