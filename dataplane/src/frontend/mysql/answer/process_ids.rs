//! The id that a client learns from `CONNECTION_ID()`, and those that it reads from a server.
//!
//! In a transaction or with a lock, that is the server's id, because tools such as gh-ost compare it
//! with `IS_USED_LOCK()`. A client may KILL that id at any later time, so no other client ever gets
//! that connection.
//!
//! A server's process list has the ids of all connections, which go on changing clients. Such an id
//! names a session only if that session already had the connection when the list was read.

use std::time::Instant;

use quorumsql_config::User;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::PinSet;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::sql::{Effects, MysqlCommand, SessionValue};

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::acquire::connection::HeldServer;
use crate::frontend::mysql::request::Request;
use crate::worker::session::SessionEntry;

/// The server's id of the connection that no other client will get: the one `in_hand`, or the one
/// that the pool reserves for the session.
pub(crate) fn kept_id(
    core: &MysqlCore,
    entry: &SessionEntry,
    in_hand: Option<&PooledConnection<Mysql>>,
    pins: PinSet,
) -> Option<u32> {
    match in_hand {
        Some(server) if pins.is_hard() || server.is_reserved() => Some(server.state.thread_id),
        _ => (core.account.pool).reserved_id(entry.holder(), || core.default_hostgroup.get()),
    }
}

/// The session's own answer to `SELECT CONNECTION_ID()`.
pub(crate) fn tell_connection_id(
    core: &MysqlCore,
    entry: &SessionEntry,
    held: &mut HeldServer,
    pins: PinSet,
    user: &User,
) -> u32 {
    let Some(id) = kept_id(core, entry, held.get(), pins) else {
        return entry.id();
    };
    if let Some(held) = held.get_mut().filter(|held| held.state.thread_id == id) {
        dedicate(held);
    }
    note_told_id(core, entry, user, id);
    id
}

/// Notes whom the id of `server` names from now on, and whether `request` may list such ids.
#[inline]
pub(crate) fn note_use(
    entry: &SessionEntry,
    server: &mut PooledConnection<Mysql>,
    request: &Request,
) {
    server.state.tenure.pass_to(entry.id());
    if request.facts.effects.contains(Effects::ASKS_STATE) && request.command.runs() {
        entry.view.listed_at.set(Some(Instant::now()));
    }
}

/// Notes that `server` has told its id, if it has in its answer to `request`.
#[inline]
pub(crate) fn note_connection_id(
    core: &MysqlCore,
    entry: &SessionEntry,
    user: &User,
    server: &mut PooledConnection<Mysql>,
    request: &Request,
) {
    // In a pipeline, a connection passes to the next session with its answer.
    server.state.tenure.pass_to(entry.id());
    if !request.facts.effects.contains(Effects::CONNECTION_ID) || !request.command.runs() {
        return;
    }
    let is_alone = matches!(
        request.facts.command.as_deref(),
        Some(MysqlCommand::Select(SessionValue::ConnectionId, _))
    );
    // Any other statement that has called the function has pinned the session.
    if is_alone || server.state.is_dedicated {
        dedicate(server);
        note_told_id(core, entry, user, server.state.thread_id);
    }
}

#[cold]
fn note_told_id(core: &MysqlCore, entry: &SessionEntry, user: &User, id: u32) {
    if entry.view.told_id.replace(Some(id)) != Some(id) {
        let told = &core.ctx.shared().told_ids;
        told.add(id, entry.id(), &user.name);
    }
}

/// Has a connection closed when its session gives it back. In session mode the session keeps the
/// connection in the pool, and closes it at its end.
fn dedicate(server: &mut PooledConnection<Mysql>) {
    if !server.is_reserved() {
        server.state.is_dedicated = true;
    }
}
