//! Notifications name their sender by the process id that its driver shows, where the sender is known.

use std::sync::Arc;

use quorumsql_servers::notifiers::Notifiers;
use quorumsql_wire::pgsql::frame::HEADER_LENGTH;
use quorumsql_wire::sql::{Effects, StatementClass};

use super::AttachedServer;
use super::request::Request;

impl Request {
    /// Whether it may send notifications or listen to them.
    pub(super) fn may_notify(&self) -> bool {
        self.class != StatementClass::Read || !self.effects.is_empty()
    }
}

impl AttachedServer {
    /// Such a request of `session` begins.
    pub(super) fn note_notifier(&mut self, notifiers: &Arc<Notifiers>, session: u32) {
        if self.request.effects.contains(Effects::LISTEN) {
            self.listens.get_or_insert_with(|| notifiers.listen());
        }
        let state = &mut self.conn.state;
        if let Some(key) = &state.key {
            state
                .notifier
                .get_or_insert_with(|| notifiers.register(&key.address, key.pid))
                .begin(session);
        }
    }

    /// The notification with its sender's id in place of the server's.
    #[cold]
    pub(super) fn with_sender(
        &self,
        notifiers: &Notifiers,
        session: u32,
        message: &[u8],
    ) -> Option<Vec<u8>> {
        let own = self.conn.state.key.as_ref()?;
        let (pid, rest) = message.get(HEADER_LENGTH..)?.split_first_chunk()?;
        let pid = u32::from_be_bytes(*pid);
        let sender = if pid == own.pid {
            session
        } else {
            notifiers.sender(self.listens?, &own.address, pid)?
        };
        Some([&message[..HEADER_LENGTH], &sender.to_be_bytes(), rest].concat())
    }
}
