//! The id that a client learns from `CONNECTION_ID()`, and those that it reads from a server.
//!
//! In a transaction or with a lock, that is the server's id, because tools such as gh-ost compare it
//! with `IS_USED_LOCK()`. A client may KILL that id at any later time, so no other client ever gets
//! that connection.
//!
//! A server's process list has the ids of all connections, which go on changing clients. Such an id
//! names a session only if that session already had the connection when the list was read.

use std::time::Instant;

use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::sql::{Effects, MysqlCommand, SessionValue};

use crate::frontend::mysql::MysqlSession;
use crate::frontend::mysql::request::Request;
use crate::worker::inspect::Inspect as _;

impl MysqlSession {
    /// The session's own answer to `SELECT CONNECTION_ID()`.
    pub(crate) fn tell_connection_id(&mut self) -> u32 {
        let Some(id) = self.server_ids().kept else {
            return self.entry.id();
        };
        if let Some(held) = self.held.as_mut().filter(|held| held.state.thread_id == id) {
            dedicate(held);
        }
        self.note_told_id(id);
        id
    }

    /// Notes whom the id of `server` names from now on, and whether `request` may list such ids.
    #[inline]
    pub(crate) fn note_use(&self, server: &mut PooledConnection<Mysql>, request: &Request) {
        server.state.tenure.pass_to(self.entry.id());
        if request.facts.effects.contains(Effects::ASKS_STATE) && request.command.runs() {
            self.entry.view.listed_at.set(Some(Instant::now()));
        }
    }

    /// Notes that `server` has told its id, if it has in its answer to `request`.
    #[inline]
    pub(crate) fn note_connection_id(
        &self,
        server: &mut PooledConnection<Mysql>,
        request: &Request,
    ) {
        // In a pipeline, a connection passes to the next session with its answer.
        server.state.tenure.pass_to(self.entry.id());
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
            self.note_told_id(server.state.thread_id);
        }
    }

    #[cold]
    fn note_told_id(&self, id: u32) {
        if self.entry.view.told_id.replace(Some(id)) != Some(id) {
            let told = &self.core.ctx.shared().told_ids;
            told.add(id, self.entry.id(), &self.identity.user.name);
        }
    }
}

/// Has a connection closed when its session gives it back. In session mode the session keeps the
/// connection in the pool, and closes it at its end.
fn dedicate(server: &mut PooledConnection<Mysql>) {
    if !server.is_reserved() {
        server.state.is_dedicated = true;
    }
}
