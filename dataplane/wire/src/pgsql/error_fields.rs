//! ErrorResponse and NoticeResponse (PostgreSQL manual, "Error and Notice Message Fields").

use quorumsql_errors::{ErrorMessage, NodeError, Sender, ServerErrorKind, SqlstateClass};
use quorumsql_types::Protocol;

use super::frame::{encode, put_text};
use super::reader::{Reader, WireError};

/// The severity, in the fields `S` and `V`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Severity {
    /// The statement failed.
    Error,
    /// The connection ends.
    Fatal,
    /// The server is going down.
    Panic,
    /// A warning (NoticeResponse).
    Warning,
    /// A notice (NoticeResponse), or one of the lower levels.
    Notice,
}

impl Severity {
    /// The word on the wire.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Error => "ERROR",
            Self::Fatal => "FATAL",
            Self::Panic => "PANIC",
            Self::Warning => "WARNING",
            Self::Notice => "NOTICE",
        }
    }

    fn parse(word: &[u8]) -> Self {
        match word {
            b"ERROR" => Self::Error,
            b"FATAL" => Self::Fatal,
            b"PANIC" => Self::Panic,
            b"WARNING" => Self::Warning,
            _ => Self::Notice,
        }
    }
}

/// The field `R`, by which programs distinguish errors that share a SQLSTATE. An error that
/// imitates PostgreSQL's names PostgreSQL's routine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Routine {
    /// Any error that needs no such mark.
    General,
    /// A workload limit or breaker has refused the statement.
    Workload,
    /// A prepared statement's result columns have changed. asyncpg, pgjdbc and Rails prepare the
    /// statement again.
    StalePlan,
    /// No prepared statement has the name. postgres.js prepares it again.
    UnknownStatement,
    /// A prepared statement has the name already.
    DuplicateStatement,
    /// A write in a read-only transaction.
    ReadOnly,
    /// A statement in a failed transaction.
    FailedTransaction,
    /// A cancel request, a timeout or an operator has ended the statement or the session.
    Interrupt,
    /// A wrong password.
    Password,
    /// A database that does not exist.
    UnknownDatabase,
}

impl Routine {
    const MARKED: [Self; 9] = [
        Self::Workload,
        Self::StalePlan,
        Self::UnknownStatement,
        Self::DuplicateStatement,
        Self::ReadOnly,
        Self::FailedTransaction,
        Self::Interrupt,
        Self::Password,
        Self::UnknownDatabase,
    ];

    /// The routine's name, and its file in PostgreSQL's source (field `F`).
    const fn source(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::General => ("quorumsql", None),
            Self::Workload => ("quorumsql_workload", None),
            Self::StalePlan => ("RevalidateCachedQuery", Some("plancache.c")),
            Self::UnknownStatement => ("FetchPreparedStatement", Some("prepare.c")),
            Self::DuplicateStatement => ("StorePreparedStatement", Some("prepare.c")),
            Self::ReadOnly => ("PreventCommandIfReadOnly", Some("utility.c")),
            Self::FailedTransaction => ("exec_simple_query", Some("postgres.c")),
            Self::Interrupt => ("ProcessInterrupts", Some("postgres.c")),
            Self::Password => ("auth_failed", Some("auth.c")),
            Self::UnknownDatabase => ("InitPostgres", Some("postinit.c")),
        }
    }

    /// The routine in which PostgreSQL usually raises `code`, if the code has only one meaning.
    fn of_code(code: &str) -> Self {
        match ServerErrorKind::of_pgsql(code.as_bytes()) {
            ServerErrorKind::UnknownStatement => Self::UnknownStatement,
            ServerErrorKind::DuplicateStatement => Self::DuplicateStatement,
            ServerErrorKind::FailedTransaction => Self::FailedTransaction,
            ServerErrorKind::QueryCanceled
            | ServerErrorKind::Terminated
            | ServerErrorKind::IdleSessionTimeout
            | ServerErrorKind::TransactionTimeout => Self::Interrupt,
            ServerErrorKind::WrongPassword => Self::Password,
            ServerErrorKind::UnknownDatabase => Self::UnknownDatabase,
            _ => Self::General,
        }
    }

    fn parse(name: &[u8]) -> Self {
        let is_named = |routine: &Self| routine.source().0.as_bytes() == name;
        Self::MARKED
            .into_iter()
            .find(is_named)
            .unwrap_or(Self::General)
    }
}

/// An error or notice that the node originates, or the relevant fields of a server's.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ErrorFields {
    /// `S` and `V`.
    pub severity: Severity,
    /// `C`: SQLSTATE.
    pub code: String,
    /// `M`.
    pub message: String,
    /// `D`.
    pub detail: Option<String>,
    /// `H`.
    pub hint: Option<String>,
    /// `P`: position in the statement, 1 = its first character.
    pub position: Option<u32>,
    /// `R`.
    pub routine: Routine,
    /// Who has made the error. It is not sent.
    pub sender: Sender,
}

impl ErrorFields {
    /// An error or notice whose code another program has chosen.
    #[must_use]
    pub fn with_code(severity: Severity, code: &str, message: impl Into<String>) -> Self {
        Self {
            severity,
            code: code.into(),
            message: message.into(),
            detail: None,
            hint: None,
            position: None,
            routine: Routine::of_code(code),
            sender: Sender::Server,
        }
    }

    /// An error of the node, after which the connection goes on.
    #[must_use]
    pub fn error(error: impl Into<ErrorMessage>) -> Self {
        let message = error.into();
        let error = message.error;
        let text = message.into_text(Protocol::Pgsql);
        let fields = Self {
            sender: Sender::Node(error),
            ..Self::with_code(Severity::Error, error.pgsql(), text)
        };
        // Other errors have the SQLSTATEs of these, so programs tell them by the routine.
        match error {
            NodeError::WorkloadLimited => fields.routine(Routine::Workload),
            NodeError::StalePlan => fields.routine(Routine::StalePlan),
            NodeError::ReadOnlyTransaction | NodeError::RoutingGuard => {
                fields.routine(Routine::ReadOnly)
            }
            _ => fields,
        }
    }

    /// An error of the node, after which the connection is closed.
    #[must_use]
    pub fn fatal(error: impl Into<ErrorMessage>) -> Self {
        Self {
            severity: Severity::Fatal,
            ..Self::error(error)
        }
    }

    /// A warning of the node.
    #[must_use]
    pub fn warning(message: impl Into<String>) -> Self {
        Self::with_code(Severity::Warning, "01000", message)
    }

    /// A notice of the node.
    #[must_use]
    pub fn notice(message: impl Into<String>) -> Self {
        Self::with_code(Severity::Notice, "00000", message)
    }

    /// The meaning of the SQLSTATE.
    #[must_use]
    pub fn kind(&self) -> ServerErrorKind {
        ServerErrorKind::of_pgsql(self.code.as_bytes())
    }

    /// The class of the SQLSTATE.
    #[must_use]
    pub fn sqlstate_class(&self) -> SqlstateClass {
        SqlstateClass::of(self.code.as_bytes())
    }

    /// Sets the field `D`.
    #[must_use]
    pub fn detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = Some(detail.into());
        self
    }

    /// Sets the field `H`.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Sets the field `P`.
    #[must_use]
    pub const fn position(mut self, position: u32) -> Self {
        self.position = Some(position);
        self
    }

    /// Sets the field `R`.
    const fn routine(mut self, routine: Routine) -> Self {
        self.routine = routine;
        self
    }

    /// Reads the body of a server's `E` or `N`. Missing fields are empty (an error without a
    /// SQLSTATE is legal), and unknown fields are skipped. A truncated body yields the fields
    /// before the cut.
    ///
    /// # Errors
    ///
    /// The body is empty.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(body);
        let mut fields = Self::with_code(Severity::Error, "", "");
        let mut localized = None;
        let mut severity = None;
        loop {
            let kind = match reader.byte() {
                Ok(0) => break,
                Ok(kind) => kind,
                Err(_) if severity.or(localized).is_some() => break,
                Err(error) => return Err(error),
            };
            let Ok(value) = reader.text() else { break };
            let text = || String::from_utf8_lossy(value).into_owned();
            match kind {
                b'S' => localized = Some(value),
                b'V' => severity = Some(value),
                b'C' => fields.code = text(),
                b'M' => fields.message = text(),
                b'D' => fields.detail = Some(text()),
                b'H' => fields.hint = Some(text()),
                b'P' => fields.position = text().parse().ok(),
                b'R' => fields.routine = Routine::parse(value),
                _ => {}
            }
        }
        fields.severity = severity
            .or(localized)
            .map_or(Severity::Error, Severity::parse);
        Ok(fields)
    }

    /// Appends the message: ErrorResponse, or NoticeResponse for a warning or notice.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let tag = if matches!(self.severity, Severity::Warning | Severity::Notice) {
            b'N'
        } else {
            b'E'
        };
        encode(out, tag, |out| {
            let mut field = |kind: u8, value: &str| {
                out.push(kind);
                put_text(out, value.as_bytes());
            };
            field(b'S', self.severity.as_str());
            field(b'V', self.severity.as_str());
            field(b'C', &self.code);
            field(b'M', &self.message);
            if let Some(detail) = &self.detail {
                field(b'D', detail);
            }
            if let Some(hint) = &self.hint {
                field(b'H', hint);
            }
            if let Some(position) = self.position {
                field(b'P', &position.to_string());
            }
            let (routine, file) = self.routine.source();
            if let Some(file) = file {
                field(b'F', file);
            }
            field(b'R', routine);
            out.push(0);
        });
    }

    /// The whole message.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        self.encode(&mut out);
        out
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame;
    use super::*;

    #[test]
    fn bytes_of_an_error() {
        let mut out = Vec::new();
        ErrorFields::with_code(Severity::Fatal, "28000", "no")
            .hint("try")
            .encode(&mut out);
        assert_eq!(
            out,
            b"E\0\0\0\x2eSFATAL\0VFATAL\0C28000\0Mno\0Htry\0Rquorumsql\0\0"
        );
    }

    #[test]
    fn errors_come_back_as_they_went() {
        for fields in [
            ErrorFields::with_code(Severity::Error, "42P01", "relation \"x\" does not exist")
                .position(15),
            ErrorFields::with_code(Severity::Fatal, "57P01", "bye")
                .detail("d")
                .hint("h"),
            ErrorFields::with_code(
                Severity::Warning,
                "25P01",
                "there is no transaction in progress",
            ),
            ErrorFields::with_code(Severity::Notice, "00000", ""),
            ErrorFields::with_code(Severity::Error, "57014", "limited").routine(Routine::Workload),
        ] {
            let mut out = Vec::new();
            fields.encode(&mut out);
            let frame = frame::decode(&out, 1000).unwrap().unwrap();
            assert_eq!(ErrorFields::decode(frame.body), Ok(fields));
        }
    }

    #[test]
    fn odd_server_errors() {
        type Seen = Option<(Severity, &'static str, &'static str)>;
        let cases: [(&[u8], Seen); 5] = [
            (b"", None),
            (b"\0", Some((Severity::Error, "", ""))),
            (
                b"SERREUR\0VERROR\0C42601\0Merreur\0\0",
                Some((Severity::Error, "42601", "erreur")),
            ),
            (
                b"SFATAL\0Mno code\0\0",
                Some((Severity::Fatal, "", "no code")),
            ),
            (
                b"SERROR\0C22012\0Mcut of",
                Some((Severity::Error, "22012", "")),
            ),
        ];
        for (body, expected) in cases {
            let fields = ErrorFields::decode(body).ok();
            assert_eq!(
                fields
                    .as_ref()
                    .map(|f| (f.severity, f.code.as_str(), f.message.as_str())),
                expected,
                "{body:?}"
            );
        }
    }
}
