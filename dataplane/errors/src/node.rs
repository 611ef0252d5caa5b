//! The columns of the table of [`NodeError`], and the message that goes with a row.

use quorumsql_types::Protocol;

use crate::NodeError;

/// One row of the table.
pub(crate) struct Row {
    pub(crate) class: ErrorClass,
    /// The number and the SQLSTATE; `None` if no MySQL client gets the error.
    pub(crate) mysql: Option<(u16, &'static str)>,
    /// The SQLSTATE; `None` if no PostgreSQL client gets the error.
    pub(crate) pgsql: Option<&'static str>,
    /// MySQL's text, PostgreSQL's if that differs, and then other wordings. `…` stands for a part
    /// that varies.
    pub(crate) texts: &'static [&'static str],
}

/// The meaning of an error for the health of the service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorClass {
    /// A sound statement could not be served: no connection, a full disk.
    Outage,
    /// The statement or its transaction has lost its server connection.
    Lost,
    /// The statement is wrong, forbidden, over a limit or too slow.
    Rejected,
    /// Healthy applications provoke and handle the error: a duplicate key, a deadlock.
    Ordinary,
}

/// The origin of an error that a client gets. One code may mean a fault of the service from one
/// origin, and a client's own mistake from another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sender {
    /// This node.
    Node(NodeError),
    /// A database server that answers a statement.
    Server,
    /// A database server that refuses this node's login.
    ServerLogin,
    /// The server of a writer hostgroup, which refuses a write because the server is read-only.
    ReadOnlyWriter,
    /// The application itself: its trigger or function has chosen the error, or it has written in
    /// its own read-only transaction.
    Application,
}

/// The number and the SQLSTATE of an ERR packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MysqlCode {
    /// The error number.
    pub number: u16,
    /// Five characters.
    pub sqlstate: &'static str,
}

impl NodeError {
    /// The class under which the statistics count the error, in both protocols.
    #[must_use]
    pub const fn class(self) -> ErrorClass {
        self.row().class
    }

    /// The code for a MySQL client; `ER_UNKNOWN_ERROR` if only PostgreSQL has the error.
    #[must_use]
    pub fn mysql(self) -> MysqlCode {
        let (number, sqlstate) = self.row().mysql.unwrap_or((1105, "HY000"));
        MysqlCode { number, sqlstate }
    }

    /// The SQLSTATE for a PostgreSQL client; `internal_error` if only MySQL has the error.
    #[must_use]
    pub fn pgsql(self) -> &'static str {
        self.row().pgsql.unwrap_or("XX000")
    }

    /// MySQL's number or PostgreSQL's SQLSTATE, as the statistics show it.
    #[must_use]
    pub fn code(self, protocol: Protocol) -> String {
        match protocol {
            Protocol::Mysql => self.mysql().number.to_string(),
            Protocol::Pgsql => self.pgsql().into(),
        }
    }

    /// The message of a row whose text has no varying part.
    #[must_use]
    pub fn text(self, protocol: Protocol) -> &'static str {
        let row = self.row();
        let text = match (protocol, row.texts) {
            (Protocol::Pgsql, [_, pgsql, ..]) if row.mysql.is_some() => pgsql,
            (_, texts) => texts[0],
        };
        debug_assert!(!text.contains('…'), "{self:?} needs a message");
        text
    }

    /// The error with `message`, which fills in the varying parts of one of the row's texts.
    #[must_use]
    pub fn with(self, message: impl Into<String>) -> ErrorMessage {
        let message = message.into();
        // Operators search the reference for the words that they see, and programs match them.
        debug_assert!(
            self.row().texts.iter().any(|text| fits(text, &message)),
            "{self:?} has no text like {message:?}"
        );
        ErrorMessage {
            error: self,
            message: Some(message),
        }
    }

    /// The row of a refused change of the configuration. Raft stores and sends such a refusal as
    /// its codes.
    #[must_use]
    pub fn of_refused_change(mysql_number: u16, pgsql_state: &str) -> Option<Self> {
        let rows = [
            Self::AdminSql,
            Self::AdminRequired,
            Self::ConfigReadOnly,
            Self::ChangeUnknown,
            Self::RevisionConflict,
            Self::AdminBusy,
            Self::AdminLocked,
            Self::AdminTransactionDiscarded,
            Self::ChangeTooLarge,
        ];
        rows.into_iter()
            .find(|row| row.mysql().number == mysql_number && row.pgsql() == pgsql_state)
    }

    /// Whether a refused change only means "not now": there is no quorum, or no room.
    #[must_use]
    pub const fn is_transient(self) -> bool {
        matches!(
            self,
            Self::ConfigReadOnly
                | Self::AdminBusy
                | Self::AdminLocked
                | Self::AdminTransactionDiscarded
        )
    }
}

/// Whether `message` contains all fixed parts of `text`.
fn fits(text: &str, message: &str) -> bool {
    text.split('…').all(|part| message.contains(part.trim()))
}

/// A [`NodeError`] on its way to a client, with the message if the row's text has varying parts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ErrorMessage {
    /// The row.
    pub error: NodeError,
    message: Option<String>,
}

impl ErrorMessage {
    /// The message for a client of `protocol`.
    #[must_use]
    pub fn into_text(self, protocol: Protocol) -> String {
        self.message
            .unwrap_or_else(|| self.error.text(protocol).into())
    }
}

impl From<NodeError> for ErrorMessage {
    fn from(error: NodeError) -> Self {
        Self {
            error,
            message: None,
        }
    }
}
