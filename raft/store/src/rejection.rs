//! The refusals that clients see.

use data_encoding::HEXLOWER;
use quorumsql_errors::NodeError;
use quorumsql_proto::log as pb;

use crate::command::{Rejection, RejectionKind};

impl Rejection {
    /// The prefix that ProxySQL puts before every admin error message.
    pub const ADMIN_PREFIX: &str = "ProxySQL Admin Error: ";

    pub(crate) fn new(error: NodeError, message: impl Into<String>) -> Self {
        Self {
            mysql_code: error.mysql().number,
            mysql_state: error.mysql().sqlstate.into(),
            pgsql_state: error.pgsql().into(),
            message: message.into(),
            kind: RejectionKind::Other,
        }
    }

    /// An SQL or command error, with ProxySQL's prefix.
    pub fn admin(message: impl AsRef<str>) -> Self {
        Self::new(
            NodeError::AdminSql,
            format!("{}{}", Self::ADMIN_PREFIX, message.as_ref()),
        )
    }

    /// A conflict with another editor.
    pub fn conflict(message: impl Into<String>) -> Self {
        Self::new(NodeError::RevisionConflict, message)
    }

    /// The change is too large.
    pub fn too_large(bytes: usize, limit: usize) -> Self {
        Self::new(
            NodeError::ChangeTooLarge,
            format!("change of {bytes} bytes exceeds {limit}"),
        )
    }

    /// The statement is too long to be parsed.
    pub fn long_statement(bytes: usize, limit: usize) -> Self {
        Self::new(
            NodeError::ChangeTooLarge,
            format!("statement of {bytes} bytes exceeds {limit}"),
        )
    }

    /// Too many writes are waiting.
    pub fn queue_full() -> Self {
        Self::new(
            NodeError::AdminBusy,
            "too many configuration changes in progress, try again",
        )
    }

    /// The statement ran past its deadline.
    pub fn interrupted() -> Self {
        let message = "statement interrupted: it did not end within its deadline; it has no effect";
        Self::new(NodeError::AdminInterrupted, message)
    }

    /// No answer came in time, so the outcome is unknown.
    pub fn no_answer(waited_ms: u128, client: &[u8; 16], seq: u64) -> Self {
        let client = HEXLOWER.encode(client);
        Self::unknown(format!(
            "no answer within {waited_ms} ms; the change may still be applied (request {client}:{seq})"
        ))
    }

    /// A LOAD of `module` is refused because of one of its rows.
    pub fn invalid_row(module: &str, reason: &str) -> Self {
        Self {
            kind: RejectionKind::InvalidRow,
            ..Self::admin(invalid_row_text(module, reason))
        }
    }

    /// The configuration cannot be changed through this node now.
    pub fn read_only(message: impl Into<String>) -> Self {
        Self::new(NodeError::ConfigReadOnly, message)
    }

    /// Whether the refusal only means "not now". Such a refusal says nothing about an earlier
    /// attempt at the same request.
    pub fn is_transient(&self) -> bool {
        self.error().is_some_and(NodeError::is_transient)
    }

    /// The row that the codes stand for, if callers act on it.
    pub fn error(&self) -> Option<NodeError> {
        NodeError::of_refused_change(self.mysql_code, &self.pgsql_state)
    }

    /// The change may or may not have been applied.
    pub fn unknown(message: impl Into<String>) -> Self {
        Self::new(NodeError::ChangeUnknown, message)
    }
}

/// The message of [`RejectionKind::InvalidRow`].
#[must_use]
pub fn invalid_row_text(module: &str, reason: &str) -> String {
    format!("LOAD {module} TO RUNTIME refused: {reason}")
}

impl RejectionKind {
    /// The kind as it is sent and stored.
    pub fn encode(self) -> pb::RejectionKind {
        match self {
            Self::Other => pb::RejectionKind::Other,
            Self::EmptiesTable => pb::RejectionKind::EmptiesTable,
            Self::InvalidRow => pb::RejectionKind::InvalidRow,
        }
    }

    /// Decodes the kind of a refusal that another node sent, or that was stored for a repeated
    /// request.
    ///
    /// Earlier builds send and store no kind, and such a build may lead during a rolling upgrade.
    /// Their kind is recognised by the message, which is safe because a released build's wording
    /// cannot change.
    pub fn decode(kind: pb::RejectionKind, message: &str) -> Self {
        match kind {
            pb::RejectionKind::EmptiesTable => Self::EmptiesTable,
            pb::RejectionKind::InvalidRow => Self::InvalidRow,
            pb::RejectionKind::Unspecified if message.contains("TO RUNTIME refused:") => {
                Self::InvalidRow
            }
            pb::RejectionKind::Unspecified if message.ends_with("add FORCE to confirm") => {
                Self::EmptiesTable
            }
            pb::RejectionKind::Unspecified | pb::RejectionKind::Other => Self::Other,
        }
    }
}
