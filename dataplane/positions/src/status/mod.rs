//! The queries for a server's identity, role, source and position, and the meaning of their answers.
//! The monitor, the pools, the executor, setup, the cutover and the agent all read a server through
//! this module, each on its own kind of connection.

pub mod gtids;
pub mod mysql;
pub mod pgsql;

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A replica's source, under the address that the replica uses.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ReplicationSource {
    /// Host name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// The source's `server_id`; 0 if unknown, and always 0 on PostgreSQL.
    pub server_id: u64,
    /// The IO thread is connected, or the WAL receiver streams.
    pub receiving: bool,
    /// The SQL thread runs, or replay is not paused.
    pub applying: bool,
    /// `Last_IO_Errno`; 0 = none.
    pub error: u32,
}

impl ReplicationSource {
    /// Whether the replica knows its source under this address.
    pub fn is_at(&self, host: &str, port: u16) -> bool {
        self.host == host && self.port == port
    }

    /// Whether the replica both receives and applies.
    pub fn is_running(&self) -> bool {
        self.receiving && self.applying
    }
}

/// The values of a row by the names of their columns, in any case.
pub trait Columns<'a>: Copy {
    /// The value; `None` if the value is NULL, or the column is missing.
    fn get(self, name: &str) -> Option<&'a str>;

    /// The value, unless it is empty.
    fn text(self, name: &str) -> Option<&'a str> {
        self.get(name).filter(|text| !text.is_empty())
    }

    /// The value, if it is a number of this type.
    fn number<N: FromStr>(self, name: &str) -> Option<N> {
        self.get(name)?.parse().ok()
    }

    /// The value of a switch; `None` if the value is neither on nor off.
    fn flag(self, name: &str) -> Option<bool> {
        let text = self.get(name)?;
        let is_any = |words: &[&str]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
        // The last two are values of `read_only` in MariaDB 12.
        let on = is_any(&["1", "t", "ON", "NO_LOCK", "NO_LOCK_NO_ADMIN"]);
        (on || is_any(&["0", "f", "OFF"])).then_some(on)
    }
}

/// A row of an answer in the server's text format.
#[derive(Clone, Copy, Debug)]
pub struct TextRow<'a> {
    /// The column names.
    pub columns: &'a [String],
    /// One value for each column; `None` is NULL.
    pub values: &'a [Option<String>],
}

impl<'a> Columns<'a> for TextRow<'a> {
    fn get(self, name: &str) -> Option<&'a str> {
        let at = (self.columns.iter()).position(|column| column.eq_ignore_ascii_case(name))?;
        self.values.get(at)?.as_deref()
    }
}

impl<'a> Columns<'a> for &[(&str, &'a str)] {
    fn get(self, name: &str) -> Option<&'a str> {
        let pair = (self.iter()).find(|(column, _)| column.eq_ignore_ascii_case(name))?;
        Some(pair.1)
    }
}
