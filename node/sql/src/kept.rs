//! Caps the memory of the prepared statements and portals that one connection keeps.
//!
//! Their number alone is no cap: each can be as large as a message, and each portal copies its
//! statement for the price of a few bytes.

use quorumsql_errors::NodeError;

use crate::database::{MAX_MESSAGE_BYTES, Session, SqlError};

/// Refuses a new statement or portal, if with it the connection would keep `bytes`.
pub(crate) fn check_room(session: &impl Session, bytes: usize) -> Result<(), SqlError> {
    let limit = (16 * session.max_message_bytes()).min(MAX_MESSAGE_BYTES);
    if bytes <= limit {
        return Ok(());
    }
    let text = format!(
        "the prepared statements of one connection can have {limit} bytes together; close some"
    );
    Err(SqlError::of(NodeError::AdminTooManyStatements.with(text)))
}
