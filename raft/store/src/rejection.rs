//! The refusals that clients see, with their error codes in both protocols.

use quorumsql_proto::log as pb;

use crate::command::{Rejection, RejectionKind};

impl Rejection {
    /// The prefix that ProxySQL puts before every admin error message.
    pub const ADMIN_PREFIX: &str = "ProxySQL Admin Error: ";

    pub(crate) fn new(mysql: (u16, &str), pgsql_state: &str, message: impl Into<String>) -> Self {
        Self {
            mysql_code: mysql.0,
            mysql_state: mysql.1.into(),
            pgsql_state: pgsql_state.into(),
            message: message.into(),
            kind: RejectionKind::Other,
        }
    }

    /// An SQL or command error: 1045 / 28000, with ProxySQL's prefix.
    pub fn admin(message: impl AsRef<str>) -> Self {
        Self::new(
            (1045, "28000"),
            "28000",
            format!("{}{}", Self::ADMIN_PREFIX, message.as_ref()),
        )
    }

    /// A conflict with another editor: 1213 / 40001.
    pub fn conflict(message: impl Into<String>) -> Self {
        Self::new((1213, "40001"), "40001", message)
    }

    /// The change is too large: 1153 / 54000.
    pub fn too_large(bytes: usize, limit: usize) -> Self {
        Self::new(
            (1153, "08S01"),
            "54000",
            format!("change of {bytes} bytes exceeds {limit}"),
        )
    }

    /// The statement is too long to be parsed: 1153 / 54000.
    pub fn long_statement(bytes: usize, limit: usize) -> Self {
        Self::new(
            (1153, "08S01"),
            "54000",
            format!("statement of {bytes} bytes exceeds {limit}"),
        )
    }

    /// Too many writes are waiting: 1205 / 53000.
    pub fn queue_full() -> Self {
        Self::new(
            (1205, "HY000"),
            "53000",
            "too many configuration changes in progress, try again",
        )
    }

    /// The statement ran past its deadline: 3024 / 57014.
    pub fn interrupted() -> Self {
        let message = "statement interrupted: it did not end within its deadline; it has no effect";
        Self::new((3024, "HY000"), "57014", message)
    }

    /// No answer came in time, so the outcome is unknown.
    pub fn no_answer(waited_ms: u128, client: &[u8; 16], seq: u64) -> Self {
        let client: String = client.iter().map(|byte| format!("{byte:02x}")).collect();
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

    /// The configuration cannot be changed through this node now: 1290 / 25006.
    pub fn read_only(message: impl Into<String>) -> Self {
        Self::new((1290, "HY000"), "25006", message)
    }

    /// Whether the refusal only means "not now". Such a refusal says nothing about an earlier
    /// attempt at the same request.
    pub fn is_transient(&self) -> bool {
        matches!(self.mysql_code, 1205 | 1290)
    }

    /// The change may or may not have been applied: 1105 / 08007.
    pub fn unknown(message: impl Into<String>) -> Self {
        Self::new((1105, "HY000"), "08007", message)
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
