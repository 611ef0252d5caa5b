//! Moves a MySQL session to its user's new default hostgroup, or ends the session.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_errors::NodeError;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::mysql::command::{byte, has_no_response};

use crate::frontend::drive::Next;
use crate::frontend::mysql::MysqlSession;
use crate::frontend::mysql::input::packet::CommandPacket;
use crate::session::parts::CannotFollow;

impl MysqlSession {
    /// Adopts the mapping of `config` before the next command, unless a transaction must finish
    /// first. Breaks to give back a connection that only soft pins keep at the old place.
    #[cold]
    pub(crate) fn follow_mapping(
        &mut self,
        config: &Snapshot,
    ) -> ControlFlow<Next, Option<CannotFollow>> {
        let pins = self.state.affinity.pins;
        if self.state.is_in_transaction() || pins.has(Pin::Uncommitted) {
            return Continue(None);
        }
        let held = self.held.as_ref().map(PooledConnection::hostgroup);
        let obstacle = self.core.follow_mapping(&self.entry, config, held).err();
        if obstacle == Some(CannotFollow::Pinned)
            && let Some(held) = self.held.take_if(|_| !pins.is_hard())
        {
            self.state.affinity.pins.expire();
            return Break(self.keep_or_release(held));
        }
        Continue(obstacle)
    }

    /// Ends a session that cannot follow, unless its command [`runs_in_ending_session`].
    #[cold]
    pub(crate) fn end_at_command(
        &mut self,
        why: &CannotFollow,
        packet: CommandPacket,
        config: Rc<Snapshot>,
    ) -> Next {
        if runs_in_ending_session(&packet) {
            return self.begin_command(packet, config);
        }
        let error = NodeError::MustReconnect.with(why.to_string());
        let _told = self.reply().error(packet.sequence, error);
        self.end()
    }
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
