//! Notifications, whose sender a client knows by the proxy's session id and not by a server's
//! process id.

use std::sync::Arc;

use quorumsql_servers::notifiers::{ListenStart, Notifiers};
use quorumsql_wire::pgsql::frame::HEADER_LENGTH;
use quorumsql_wire::sql::Effects;

use crate::frontend::pgsql::connection::Connection;

/// Since when the session listens on its connection, if it does.
#[derive(Default)]
pub(crate) struct Listener(Option<ListenStart>);

impl Listener {
    /// Registers `session` as a possible sender or listener, at the start of a request that may
    /// notify.
    pub(crate) fn begin_request(
        &mut self,
        conn: &mut Connection,
        effects: Effects,
        notifiers: &Arc<Notifiers>,
        session: u32,
    ) {
        if effects.contains(Effects::LISTEN) {
            self.0.get_or_insert_with(|| notifiers.listen());
        }
        let state = &mut conn.state;
        if let Some(key) = &state.key {
            state
                .notifier
                .get_or_insert_with(|| notifiers.register(&key.address, key.pid))
                .begin(session);
        }
    }

    /// The notification with its sender's id in place of the server's.
    #[cold]
    pub(crate) fn with_sender(
        &self,
        conn: &Connection,
        notifiers: &Notifiers,
        session: u32,
        message: &[u8],
    ) -> Option<Vec<u8>> {
        let own = conn.state.key.as_ref()?;
        let (pid, rest) = message.get(HEADER_LENGTH..)?.split_first_chunk()?;
        let pid = u32::from_be_bytes(*pid);
        let sender = if pid == own.pid {
            session
        } else {
            notifiers.sender(self.0?, &own.address, pid)?
        };
        Some([&message[..HEADER_LENGTH], &sender.to_be_bytes(), rest].concat())
    }
}
