//! How far a source has followed the binary log. A position is made of GTIDs, so it is valid on
//! every server with the same history.

use std::fmt;
use std::str::FromStr;

use quorumsql_proto::binlog::Server;
use serde::{Deserialize, Serialize};

use super::BinlogError;
use super::gtids::Gtids;

/// The longest GTID set. The set is part of the cursor, which is in every Raft entry of the source.
const MAX_GTIDS_BYTES: usize = 2800;
const PASS_DUE: &str = " pass due";

/// A position in the binary log, stored as a text such as `0-1-55 on server 1`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Position {
    pub(super) gtids: Gtids,
    /// The server whose log was read last.
    pub(super) server_id: u32,
    /// Whether a scan is deferred. The flag is stored so that a new leader does not forget the
    /// scan.
    pub(super) is_pass_due: bool,
}

/// The error for a text that is not a [`Position`].
#[derive(Debug, thiserror::Error)]
#[error("not a position in a binary log")]
pub struct BadPosition;

impl Position {
    pub(super) fn at_end_of(server: &Server) -> Result<Self, BinlogError> {
        let gtids = Gtids::parse(&server.gtids);
        let gtids = gtids.filter(|gtids| gtids.to_string().len() <= MAX_GTIDS_BYTES);
        let unfit = || {
            let address = &server.address;
            BinlogError::Unsuitable(format!(
                "{address} needs a GTID set of at most {MAX_GTIDS_BYTES} bytes"
            ))
        };
        Ok(Self {
            gtids: gtids.ok_or_else(unfit)?,
            server_id: server.server_id,
            is_pass_due: false,
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pass = if self.is_pass_due { PASS_DUE } else { "" };
        write!(f, "{} on server {}{pass}", self.gtids, self.server_id)
    }
}

impl FromStr for Position {
    type Err = BadPosition;

    fn from_str(text: &str) -> Result<Self, BadPosition> {
        let (gtids, server) = text.split_once(" on server ").ok_or(BadPosition)?;
        let server_id = server.trim_end_matches(PASS_DUE).parse();
        Ok(Self {
            gtids: Gtids::parse(gtids).ok_or(BadPosition)?,
            server_id: server_id.map_err(|_| BadPosition)?,
            is_pass_due: server.ends_with(PASS_DUE),
        })
    }
}

impl From<Position> for String {
    fn from(position: Position) -> Self {
        position.to_string()
    }
}

impl TryFrom<String> for Position {
    type Error = BadPosition;

    fn try_from(text: String) -> Result<Self, BadPosition> {
        text.parse()
    }
}
