//! Sessions of `fast_forward` users. No rule sees their statements, which all run on one server
//! connection that is opened for the session and closed with it.
//!
//! Such a session is not a tunnel. COM_CHANGE_USER and KILL refer to the proxy's accounts and ids
//! and must not reach the server, and only by following the answers can the proxy tell a command
//! from the bytes of a file.

use quorumsql_errors::{ErrorMessage, NodeError};

use crate::frontend::mysql::MysqlSession;
use crate::frontend::tunnel::ending::{self, Activity, Ending};

/// The error for an ending. Drivers and replicas reconnect after 1053.
pub(crate) fn error_of(ending: &Ending) -> ErrorMessage {
    let error = match ending {
        Ending::Protected => NodeError::Forbidden,
        Ending::ServerLost(_) => NodeError::ConnectionLost,
        Ending::Killed => NodeError::DedicatedKilled,
        Ending::Protocol(_) => NodeError::UnknownCommand,
        _ => NodeError::MustReconnect,
    };
    error.with(ending.to_string())
}

/// Why a `fast_forward` session must end, if it must. Returns `None` while a statement is running,
/// which has checks of its own.
pub(crate) fn reason_to_end(session: &MysqlSession) -> Option<Ending> {
    let held = session
        .held
        .as_ref()
        .filter(|_| session.entry.is_fast_forward())?;
    let activity = if session.state.affinity.pins.in_transaction() {
        Activity::InTransaction
    } else {
        Activity::Idle
    };
    ending::review(&session.core.ctx, &session.core.origin, held, activity)
}
