//! Finds the changed rows of a table in the binary log of MySQL or MariaDB.
//!
//! ```text
//! server ─► node (has the password) ─► follower ─► decoder ─► keys and a position, or a pass
//! ```
//!
//! The log supplies only keys. The rows are then read with SQL, on a connection that has passed
//! [`wait_for`]. Any event that may have changed rows without naming their keys requests a *pass*:
//! a scan of the whole table.

mod decoder;
mod follower;
mod gtids;
mod key;
mod layout;
mod position;
mod rows;
mod statement;
#[cfg(test)]
mod tests;
mod visibility;

use quorumsql_ai_tool::ToolError;
use quorumsql_proto::ai::{Protocol, Target};
use quorumsql_proto::binlog::binlog_client::BinlogClient;
use quorumsql_proto::binlog::{LocateRequest, Server};
use tonic::transport::Channel;
use tonic::{Code, Status};

pub(crate) use self::follower::Follower;
pub(crate) use self::position::Position;
pub(crate) use self::visibility::wait_for;
use crate::machine::{ReadError, Reader};

/// The largest message from the node: an event of 8 MiB and the events that arrived with it.
const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// The table of a source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Table {
    /// `None` for the target's default schema.
    pub schema: Option<String>,
    /// The table's name, unquoted.
    pub name: String,
    /// The columns that identify a row.
    pub key_columns: Vec<String>,
}

/// The next result of following the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Item {
    /// The rows with these keys may have been changed or deleted up to `position`, and no other
    /// rows.
    Keys {
        /// The keys in the form that the index stores; may be empty.
        keys: Vec<String>,
        /// The position to continue from, once those rows are stored.
        position: Position,
    },
    /// Any row may have changed. Take a new [`position()`], read the whole table, and follow anew.
    Pass(PassReason),
}

/// Why the log cannot tell which rows have changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum PassReason {
    /// The server refuses to begin at the position, or lacks transactions.
    #[error("the binary log has a gap: {0}")]
    Gap(String),
    /// ALTER, TRUNCATE, RENAME, DROP and the like.
    #[error("DDL has changed the table, or one to which it refers")]
    Ddl,
    /// A session with another `binlog_format` has written.
    #[error("a change was logged as a statement, not as rows")]
    Statement,
    /// InnoDB does not log the rows that a cascade changes.
    #[error("a foreign key may have cascaded into the table")]
    Cascade,
    /// An event is larger than 8 MiB.
    #[error("an event is too large")]
    Oversized,
    /// The text says what is wrong with the event.
    #[error("an event cannot be decoded: {0}")]
    Undecodable(String),
    /// A transaction has changed more than 100,000 rows.
    #[error("a transaction has changed too many rows")]
    TooManyKeys,
    /// The transaction's rows were logged when it was prepared, before the follower began.
    #[error("an XA transaction was committed that was prepared before the position")]
    Xa,
    /// Rows that were read from the former server may have been lost with it.
    #[error("the binary log comes from another server now")]
    OtherServer,
    /// A deferred scan was stored with the position.
    #[error("an earlier change was not in the binary log")]
    Deferred,
}

/// Why the log cannot be followed now.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub(crate) enum BinlogError {
    /// The text says what the servers, the account or the table lack.
    #[error("mode binlog is not possible: {0}")]
    Unsuitable(String),
    /// No server is sending its log.
    #[error("the binary log cannot be read: {0}")]
    Unavailable(String),
    /// The server of a connection has not applied the position.
    #[error("the server that rows are read from is behind the binary log")]
    Behind,
    /// A statement of the worker has failed.
    #[error(transparent)]
    Sql(#[from] ToolError),
    /// The server that rows are read from gives no connection.
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl BinlogError {
    /// Whether the error lasts until an operator acts.
    #[must_use]
    pub(crate) const fn is_permanent(&self) -> bool {
        matches!(self, Self::Unsuitable(_))
    }
}

impl From<Status> for BinlogError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::FailedPrecondition => Self::Unsuitable(status.message().into()),
            _ => Self::Unavailable(status.message().into()),
        }
    }
}

/// The current end of the binary log, if possible on the machine of `reader`.
///
/// # Errors
/// No server of the target's hostgroup has a suitable log, or none answers.
pub(crate) async fn position(channel: &Channel, reader: &Reader) -> Result<Position, BinlogError> {
    Position::at_end_of(&locate(channel, reader).await?)
}

async fn locate(channel: &Channel, reader: &Reader) -> Result<Server, BinlogError> {
    let target = reader.target();
    let request = LocateRequest {
        target_id: target.id.clone(),
        preferred_server_id: reader.server_id(),
    };
    Ok(client(channel, target)?.locate(request).await?.into_inner())
}

fn client(channel: &Channel, target: &Target) -> Result<BinlogClient<Channel>, BinlogError> {
    if target.protocol() != Protocol::Mysql {
        let text = "PostgreSQL has no binary log; use mode column or hash";
        return Err(BinlogError::Unsuitable(text.into()));
    }
    Ok(BinlogClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES))
}
