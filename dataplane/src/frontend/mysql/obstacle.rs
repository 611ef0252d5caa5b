//! The reasons for which a step cannot take a request further. The step returns the reason, and
//! [`failure`](super::failure) carries out what follows from it.

use quorumsql_errors::ErrorMessage;
use quorumsql_wire::mysql::WireError;

use crate::session::parts::Wait;
use crate::worker::session::{Interruption, Signal};

/// Why a request is not sent on the connection that it has.
pub(crate) enum Obstacle {
    /// The client gets this error. The connection stays usable.
    Refused(ClientError),
    Lost(LossCause),
    /// The node is fenced, with this error text.
    Fenced(String),
    /// The state that stored code has left went with another connection, so the session ends.
    StateLost,
    /// A write must wait for the proof of its writer.
    Unproven(Wait),
    /// The request must wait for the verdict on the session's last write.
    EarlierVerdict,
    /// A reader cannot be prepared for the request, which goes to the writer.
    UnfitReader,
    /// A switchover or a pause has begun, so the request needs another connection.
    MustMove,
}

impl Obstacle {
    #[cold]
    pub(crate) fn refused(error: impl Into<ErrorMessage>) -> Self {
        Self::Refused(ClientError::Node(error.into()))
    }
}

/// The error for a request that has not run.
pub(crate) enum ClientError {
    Node(ErrorMessage),
    /// The payload with which a server has refused an internal command.
    Server(Vec<u8>),
    /// The payload with which a server has refused the login.
    ServerLogin(Vec<u8>),
}

/// The session's connection has not answered an internal query, and is closed.
pub(crate) struct ConnectionLost;

/// The reason why a request cannot finish on its connection. The connection is discarded.
#[derive(Debug)]
pub(crate) enum LossCause {
    /// The server closed, its socket broke, or it went out of service.
    Server(String),
    /// The server broke the protocol.
    Protocol(WireError),
    /// The client closed, or its session was killed.
    ClientGone,
    /// A KILL QUERY arrived before the request was sent.
    Stopped,
    /// The request has exceeded its time limit.
    TimedOut,
}

impl LossCause {
    pub(crate) fn out_of_service() -> Self {
        Self::Server("the server was taken out of service".into())
    }
}

impl From<Interruption> for LossCause {
    fn from(interruption: Interruption) -> Self {
        match interruption {
            Interruption::Signal(Signal::KillQuery) => Self::Stopped,
            Interruption::Signal(Signal::ServerGone) => Self::out_of_service(),
            Interruption::ClientGone | Interruption::Signal(_) => Self::ClientGone,
        }
    }
}
