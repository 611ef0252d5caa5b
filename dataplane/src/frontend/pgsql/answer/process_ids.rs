//! Translates between the servers' process ids and the proxy's session ids, which drivers show in
//! their place: in notifications, `pg_terminate_backend` and `pg_cancel_backend`.
//!
//! The server runs such a call, so that it checks the right to call the function and computes the
//! argument. For an unknown id it sends a warning and returns false. The proxy takes that warning
//! as the request: if it finds the session, it drops the warning and changes the result to true.

use std::sync::Arc;

use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::notifiers::Notifiers;
use quorumsql_wire::pgsql::backend;
use quorumsql_wire::pgsql::frame::HEADER_LENGTH;
use quorumsql_wire::sql::{Effects, StatementClass};

use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::{AttachedServer, Exchange};

impl AttachedServer {
    /// The effects of the statement that is being answered, if it cancels or terminates a backend.
    fn running_kill(&self) -> Option<Effects> {
        let OnSuccess::Run(running) = &self.conn.due.head()?.on_success else {
            return None;
        };
        Some(running.text.effects)
            .filter(|effects| effects.intersects(Effects::KILLS | Effects::CANCELS))
    }

    /// Holds a notice back if it is the warning about an unknown process id.
    #[cold]
    pub(crate) fn hold_kill(&mut self, body: &[u8], raw: &[u8]) -> Option<()> {
        let effects = self
            .running_kill()
            .filter(|_| matches!(self.exchange, Exchange::Plain | Exchange::Killed))?;
        let session = backend::decode_unknown_process(body)?;
        self.exchange = Exchange::Killing {
            session,
            query_only: effects.contains(Effects::CANCELS),
            warning: raw.into(),
        };
        Some(())
    }

    /// Whether the relay is paused after the warning, until the target session's node has answered.
    pub(crate) fn is_killing(&self) -> bool {
        matches!(self.exchange, Exchange::Killing { .. })
    }

    /// Changes the result of a successful kill to true, in text or binary format. If an OFFSET has
    /// skipped that row, `row` belongs to another statement and stays unchanged.
    #[cold]
    pub(crate) fn confirm_kill(&mut self, row: &[u8]) -> Option<Vec<u8>> {
        self.exchange = Exchange::Plain;
        match self.running_kill().and(row.split_last())? {
            (b'f', start) => Some([start, b"t"].concat()),
            (0, start) => Some([start, &[1]].concat()),
            _ => None,
        }
    }

    /// Registers `session` as a possible sender or listener, at the start of a request that may
    /// notify.
    pub(crate) fn note_notifier(&mut self, notifiers: &Arc<Notifiers>, session: u32) {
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
    pub(crate) fn with_sender(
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

impl Request {
    /// Whether the request may send notifications or listen to them.
    pub(crate) fn may_notify(&self) -> bool {
        self.class != StatementClass::Read || !self.effects.is_empty()
    }
}
