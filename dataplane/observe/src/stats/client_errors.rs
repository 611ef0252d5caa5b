//! The errors that clients have received, whether a server or the node made them, and the logins
//! that the node has refused. An error that a retry has hidden from the client is not counted.

use std::time::Instant;

use quorumsql_errors::{ErrorClass, Sender, ServerErrorKind, SqlstateClass};
use quorumsql_types::Protocol;

/// Texts are truncated to this many characters.
const MAX_TEXT: usize = 512;

/// A count of errors or refused logins, and the newest of them.
#[derive(Clone, Debug, Default)]
pub struct Tally<T> {
    /// The number since the process started.
    pub count: u64,
    /// The newest occurrence and its time.
    pub last: Option<(Instant, T)>,
}

/// An error that a client has received.
#[derive(Clone, Debug, Default)]
pub struct StatementError {
    /// MySQL's error number or PostgreSQL's SQLSTATE.
    pub code: String,
    /// The message, which may quote the client's values. Empty if a server has answered the
    /// statement with it, because such a message may hold values without quotation marks.
    pub message: String,
}

/// The reason why the node has refused a login.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RefusalCause {
    /// The node does not admit the client: a wrong password, a limit, an access rule.
    #[default]
    Denied,
    /// The node could not check the account, for example because no server answers.
    Unchecked,
}

/// A login that the node has refused.
#[derive(Clone, Debug, Default)]
pub struct RefusedLogin {
    /// The name that the client gave, which need not be a user's.
    pub user: String,
    /// The client's address.
    pub client: String,
    /// The text that the client has received.
    pub message: String,
    /// The reason for the refusal.
    pub cause: RefusalCause,
}

/// The errors of one protocol's clients, on one worker or summed over all.
#[derive(Clone, Debug, Default)]
pub struct ClientErrors {
    /// Sound statements that could not be served.
    pub outages: Tally<StatementError>,
    /// The part of `outages` that has lost a server connection. A healthy server also ends
    /// connections: after KILL, an oversized packet, or too long a pause in a transaction.
    pub lost: u64,
    /// Statements that are wrong, forbidden, over a limit or too slow.
    pub rejections: Tally<StatementError>,
    /// Errors that healthy applications handle, such as a duplicate key.
    pub ordinary: u64,
    /// Logins that the node has refused, for any reason.
    pub logins: Tally<RefusedLogin>,
}

impl<T: Clone> Tally<T> {
    fn note(&mut self, occurrence: T) {
        self.count += 1;
        self.last = Some((Instant::now(), occurrence));
    }

    fn add(&mut self, other: &Self) {
        let time = |tally: &Self| tally.last.as_ref().map(|(time, _)| *time);
        self.count += other.count;
        if time(other) > time(self) {
            self.last.clone_from(&other.last);
        }
    }
}

impl ClientErrors {
    /// Counts an error that a client receives for a statement.
    pub fn note(&mut self, protocol: Protocol, sender: Sender, code: String, message: &str) {
        let tally = match classify(protocol, sender, &code) {
            ErrorClass::Ordinary => return self.ordinary += 1,
            ErrorClass::Outage => &mut self.outages,
            ErrorClass::Lost => {
                self.lost += 1;
                &mut self.outages
            }
            ErrorClass::Rejected => &mut self.rejections,
        };
        let message = match sender {
            Sender::Node(_) | Sender::ServerLogin => cut(message),
            Sender::Server | Sender::ReadOnlyWriter | Sender::Application => String::new(),
        };
        tally.note(StatementError { code, message });
    }

    /// Counts a login that the node refuses.
    pub fn note_login(&mut self, user: &str, client: &str, message: &str, cause: RefusalCause) {
        self.logins.note(RefusedLogin {
            user: cut(user),
            client: client.into(),
            message: cut(message),
            cause,
        });
    }

    /// Adds another worker's counts.
    pub fn add(&mut self, other: &Self) {
        self.outages.add(&other.outages);
        self.lost += other.lost;
        self.rejections.add(&other.rejections);
        self.ordinary += other.ordinary;
        self.logins.add(&other.logins);
    }

    /// The number of statements that have failed, in all classes.
    #[must_use]
    pub fn statements(&self) -> u64 {
        self.outages.count + self.rejections.count + self.ordinary
    }
}

fn cut(text: &str) -> String {
    text.chars().take(MAX_TEXT).collect()
}

/// Whether an error says that a sound statement could not be served.
#[must_use]
pub fn is_outage(protocol: Protocol, sender: Sender, code: &str) -> bool {
    classify(protocol, sender, code) == ErrorClass::Outage
}

fn classify(protocol: Protocol, sender: Sender, code: &str) -> ErrorClass {
    // The statistics have only the number of a MySQL error, which says more than its SQLSTATE.
    let (kind, class) = match protocol {
        Protocol::Mysql => (
            ServerErrorKind::of_mysql(code.parse().unwrap_or(0)),
            SqlstateClass::Other,
        ),
        Protocol::Pgsql => (
            ServerErrorKind::of_pgsql(code.as_bytes()),
            SqlstateClass::of(code.as_bytes()),
        ),
    };
    match sender {
        Sender::Node(error) => error.class(),
        Sender::Application => ErrorClass::Ordinary,
        Sender::ReadOnlyWriter => ErrorClass::Outage,
        Sender::ServerLogin if is_login_outage(kind, class) => ErrorClass::Outage,
        Sender::Server | Sender::ServerLogin => classify_answer(kind, class),
    }
}

/// Whether a server has refused the node's login for a reason that the client has not chosen, as
/// it has chosen its database.
fn is_login_outage(kind: ServerErrorKind, class: SqlstateClass) -> bool {
    kind.is_login_denied()
        || kind.is_host_refused()
        || kind.is_connection_limit()
        || kind.is_unavailable()
        || kind == ServerErrorKind::ConnectionFailure
        || class == SqlstateClass::Resources
}

/// A server's answer is an outage only if no statement can provoke it on a healthy server. So a
/// full table, a missing file or an error about a foreign server is none.
fn classify_answer(kind: ServerErrorKind, class: SqlstateClass) -> ErrorClass {
    use ServerErrorKind::*;
    match (kind, class) {
        (ConnectionKilled, _) => ErrorClass::Lost,
        (DiskFull | WriteFailed | StorageFailure | OutOfMemory | ReplicationHookFailed, _)
        | (NotReady | ShuttingDown | Crashed | CannotConnectNow, _) => ErrorClass::Outage,
        (
            ConstraintViolation | TransactionConflict | Signal | Interrupted | FailedTransaction,
            _,
        )
        | (_, SqlstateClass::Constraint | SqlstateClass::Rollback | SqlstateClass::Raised) => {
            ErrorClass::Ordinary
        }
        _ => ErrorClass::Rejected,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_classed_by_its_code_and_its_sender() {
        use ErrorClass::{Lost, Ordinary, Outage, Rejected};
        use Sender::{Application, Node, ReadOnlyWriter, Server, ServerLogin};
        use quorumsql_errors::NodeError;
        for (sender, mysql, pgsql, expected) in [
            (Node(NodeError::ConnectTimeout), "9001", "08001", Outage),
            (Node(NodeError::RolledBack), "1213", "40001", Lost),
            (Node(NodeError::PinnedConnectionLost), "2013", "57P01", Lost),
            (Node(NodeError::Fenced), "1290", "25006", Outage),
            (Server, "1213", "40001", Ordinary),
            (Server, "1062", "23505", Ordinary),
            (ReadOnlyWriter, "1290", "25006", Outage),
            (Server, "1290", "25006", Rejected),
            (Application, "1030", "53100", Ordinary),
            (Server, "1021", "53100", Outage),
            (Server, "1114", "53400", Rejected),
            (Server, "1045", "58P01", Rejected),
            (Server, "1226", "08001", Rejected),
            (Server, "1146", "42P01", Rejected),
            (Server, "3037", "XX000", Rejected),
            (Server, "1030", "XX001", Outage),
            (ServerLogin, "1045", "57P03", Outage),
            (ServerLogin, "1049", "3D000", Rejected),
            (ServerLogin, "3118", "28P01", Outage),
            (Node(NodeError::TriggersUnchecked), "9001", "55P03", Outage),
            (Node(NodeError::Canceled), "1317", "57014", Ordinary),
            (Node(NodeError::WorkloadLimited), "9030", "57014", Rejected),
            (Server, "", "é", Rejected),
        ] {
            assert_eq!(
                classify(Protocol::Mysql, sender, mysql),
                expected,
                "{mysql}"
            );
            assert_eq!(
                classify(Protocol::Pgsql, sender, pgsql),
                expected,
                "{pgsql}"
            );
        }
    }

    #[test]
    fn the_text_of_a_servers_error_is_not_kept() {
        let (mut worker, mut sum) = <(ClientErrors, ClientErrors)>::default();
        let message = "value 4711 is out of range";
        worker.note(Protocol::Pgsql, Sender::Server, "22003".into(), message);
        sum.add(&worker);
        sum.add(&ClientErrors::default());
        let (_, last) = sum.rejections.last.as_ref().unwrap();
        assert_eq!((&*last.code, &*last.message), ("22003", ""));
        assert_eq!(sum.statements(), 1);
        // SIGNAL can give any text the number of a full disk.
        worker.note(Protocol::Mysql, Sender::Server, "1021".into(), message);
        assert_eq!(worker.outages.last.unwrap().1.message, "");
    }
}
