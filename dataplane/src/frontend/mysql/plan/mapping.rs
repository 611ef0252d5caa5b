//! Moves a MySQL session to its user's new default hostgroup, or ends the session.

use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::mysql::command::{byte, has_no_response};

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::acquire::connection::HeldServer;
use crate::frontend::mysql::input::packet::CommandPacket;
use crate::frontend::mysql::state::SessionState;
use crate::session::parts::CannotFollow;
use crate::worker::session::SessionEntry;

/// How far a session has followed its mapping.
pub(crate) enum Mapped {
    /// The next command may run: the session has followed, or its transaction must finish first.
    MayGoOn,
    /// Only soft pins kept this connection at the old place. The session follows once it is back.
    GiveBack(PooledConnection<Mysql>),
    /// The session ends at its next command, unless that [`runs_in_ending_session`].
    Stuck(CannotFollow),
}

/// Adopts the mapping of `config` before the next command.
#[cold]
pub(crate) fn follow(
    core: &mut MysqlCore,
    entry: &SessionEntry,
    state: &mut SessionState,
    held: &mut HeldServer,
    config: &Snapshot,
) -> Mapped {
    let pins = state.affinity.pins;
    if state.is_in_transaction() || pins.has(Pin::Uncommitted) {
        return Mapped::MayGoOn;
    }
    let Err(why) = core.follow_mapping(entry, config, held.hostgroup()) else {
        return Mapped::MayGoOn;
    };
    if why == CannotFollow::Pinned
        && let Some(server) = held.take_if(|_| !pins.is_hard())
    {
        state.affinity.pins.expire();
        return Mapped::GiveBack(server);
    }
    Mapped::Stuck(why)
}

/// Whether a command discards the session's state anyway, or has no answer that could carry an
/// error.
pub(crate) fn runs_in_ending_session(packet: &CommandPacket) -> bool {
    packet.payload().first().is_some_and(|command| {
        matches!(
            *command,
            byte::QUIT | byte::RESET_CONNECTION | byte::CHANGE_USER
        ) || has_no_response(*command)
    })
}
