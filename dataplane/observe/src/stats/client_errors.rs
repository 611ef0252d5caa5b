//! The errors that clients have received, whether a server or the node made them, and the logins
//! that the node has refused. An error that a retry has hidden from the client is not counted.

use std::time::Instant;

use quorumsql_types::Protocol;

/// Texts are truncated to this many characters.
const MAX_TEXT: usize = 512;

/// The origin of an error. One code may mean a fault of the service from one origin, and a client's
/// own mistake from another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sender {
    /// This node.
    Node,
    /// A database server that answers a statement.
    Server,
    /// A database server that refuses this node's login.
    ServerLogin,
    /// The server of a writer hostgroup, which refuses a write because the server is read-only.
    ReadOnlyWriter,
    /// The application itself: its stored code has chosen the error, or it has written in its own
    /// read-only transaction.
    Application,
}

/// The meaning of an error for the health of the service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ErrorClass {
    /// A sound statement could not be served: no connection, a full disk.
    Outage,
    /// The statement or its transaction has lost its server connection.
    Lost,
    /// The statement is wrong, forbidden, over a limit or too slow.
    Rejected,
    /// Healthy applications provoke and handle it: a duplicate key, a deadlock.
    Ordinary,
}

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
    /// The message, which may quote the client's values. Empty if a server has rejected the
    /// statement, because such a message may hold values without quotation marks.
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
        let (tally, message) = match (classify(protocol, sender, &code), sender) {
            (ErrorClass::Ordinary, _) => return self.ordinary += 1,
            (ErrorClass::Outage, _) => (&mut self.outages, message),
            (ErrorClass::Lost, _) => {
                self.lost += 1;
                (&mut self.outages, message)
            }
            (ErrorClass::Rejected, Sender::Node) => (&mut self.rejections, message),
            (ErrorClass::Rejected, _) => (&mut self.rejections, ""),
        };
        let message = cut(message);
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

/// A server's answer is an outage only if no statement can provoke it on a healthy server.
fn classify(protocol: Protocol, sender: Sender, code: &str) -> ErrorClass {
    match (sender, protocol) {
        (Sender::Application, _) => ErrorClass::Ordinary,
        (Sender::ReadOnlyWriter, _) => ErrorClass::Outage,
        (_, Protocol::Mysql) => classify_mysql(sender, code.parse().unwrap_or(0)),
        (_, Protocol::Pgsql) => classify_pgsql(sender, code),
    }
}

fn classify_mysql(sender: Sender, code: u16) -> ErrorClass {
    match (sender, code) {
        (Sender::Node, 2013 | 1213) | (Sender::Server, 1927) => ErrorClass::Lost,
        // No connection, or the node is fenced.
        (Sender::Node, 9001 | 9002 | 1290)
        // Storage, memory and commits fail, or the server is not ready or shuts down. 1114 is
        // missing because a MEMORY table that a client has filled gives it too.
        | (Sender::Server, 3 | 1021 | 1037 | 1041 | 1047 | 1053 | 1180 | 1181 | 1030 | 3100)
        | (Sender::ServerLogin, 1040 | 1045 | 1047 | 1053 | 1129 | 1130 | 1203 | 1226 | 1927) => {
            ErrorClass::Outage
        }
        // A draining node asks its clients to reconnect; KILL QUERY.
        (Sender::Node, 1053) | (_, 1317)
        // Constraints.
        | (_, 1022 | 1048 | 1062 | 1169 | 1216 | 1217 | 1451 | 1452 | 1586 | 3819 | 4025)
        // Conflicts between transactions, SIGNAL, and a write in a read-only transaction.
        | (_, 1020 | 1213 | 3101 | 1644 | 1792) => ErrorClass::Ordinary,
        _ => ErrorClass::Rejected,
    }
}

fn classify_pgsql(sender: Sender, code: &str) -> ErrorClass {
    match (sender, code.get(..2).unwrap_or_default(), code) {
        // The client has broken the protocol.
        (_, _, "08P01") => ErrorClass::Rejected,
        (Sender::Node, _, "08006" | "08007" | "40001" | "57P01") => ErrorClass::Lost,
        // No connection, a refused server login, or a fenced node. From a server, classes 08 and
        // 28 are about a foreign server that the statement has named.
        (Sender::Node, "08" | "28" | "53", _)
        | (Sender::Node, _, "25006")
        // A full or failing disk, corrupt data, or a server that restarts. Other codes of these
        // classes also stand for a missing file, `temp_file_limit` or an extension's bad input.
        | (_, _, "53100" | "58030" | "XX001" | "XX002" | "57P02" | "57P03") => ErrorClass::Outage,
        // Constraints, conflicts between transactions, RAISE, and what follows an earlier error.
        (_, "23" | "40" | "P0", _) | (_, _, "25P02") => ErrorClass::Ordinary,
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
        for (sender, mysql, pgsql, expected) in [
            (Node, "9001", "08001", Outage),
            (Node, "1213", "40001", Lost),
            (Node, "2013", "57P01", Lost),
            (Node, "1290", "25006", Outage),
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
            (Node, "9002", "28P01", Outage),
            (Node, "9030", "57014", Rejected),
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
    fn the_text_of_a_servers_rejection_is_not_kept() {
        let (mut worker, mut sum) = <(ClientErrors, ClientErrors)>::default();
        let message = "value 4711 is out of range";
        worker.note(Protocol::Pgsql, Sender::Server, "22003".into(), message);
        sum.add(&worker);
        sum.add(&ClientErrors::default());
        let (_, last) = sum.rejections.last.as_ref().unwrap();
        assert_eq!((&*last.code, &*last.message), ("22003", ""));
        assert_eq!(sum.statements(), 1);
    }
}
