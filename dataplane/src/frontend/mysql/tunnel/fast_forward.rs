//! Sessions of `fast_forward` users. No rule sees their statements, which all run on one server
//! connection that is opened for the session and closed with it.
//!
//! Such a session is not a tunnel. COM_CHANGE_USER and KILL refer to the proxy's accounts and ids
//! and must not reach the server, and only by following the answers can the proxy tell a command
//! from the bytes of a file.

use quorumsql_errors::{ErrorMessage, NodeError};
use quorumsql_servers::pins::PinSet;

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::acquire::connection::HeldServer;
use crate::frontend::mysql::client::ClientSide;
use crate::frontend::mysql::reply::Reply;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::tunnel::ending::{self, Activity, Ending};
use crate::worker::session::SessionEntry;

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
pub(crate) fn reason_to_end(
    core: &MysqlCore,
    entry: &SessionEntry,
    held: &HeldServer,
    pins: PinSet,
) -> Option<Ending> {
    let held = held.get().filter(|_| entry.is_fast_forward())?;
    let activity = if pins.in_transaction() {
        Activity::InTransaction
    } else {
        Activity::Idle
    };
    ending::review(&core.ctx, &core.origin, held, activity)
}

/// Tells a `fast_forward` session's client why the session ends. `sequence` is the sequence id of
/// the answer to the client's current or next command.
#[cold]
pub(crate) fn tell_ending(
    client: &mut ClientSide,
    core: &MysqlCore,
    state: &mut SessionState,
    ending: &Ending,
    sequence: u8,
) {
    tracing::info!(
        session = client.entry.id(),
        user = &*core.origin.user,
        client = %client.link.peer_addr(),
        "Fast forward connection ends: {ending}"
    );
    let _told = Reply::new(client, core, state).error(sequence, error_of(ending));
}
